//! This host's identity, and what it knows of its cluster: the era, the version, distances and quorums.

pub(super) mod polled;
pub(super) mod quorums;
pub(super) mod round_trips;
pub(super) mod version;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use godwit_control::proto::Departures;
use placement::{Era, HostId, NewHost, Region, ReplicaId, Zone};
use tokio::sync::watch;

use crate::host::{Host, Identity};

/// The replica of the placement group on the first host.
pub(crate) const FIRST_REPLICA: ReplicaId = ReplicaId(1);

pub(super) struct State {
    identity: watch::Sender<Identity>,
    is_member: AtomicBool,
    era: AtomicU64,
    polled: polled::Polled,
    round_trips: round_trips::RoundTrips,
    quorums: quorums::Quorums,
}

impl State {
    pub(super) fn new(identity: Identity) -> Self {
        Self {
            identity: watch::Sender::new(identity),
            is_member: Default::default(),
            era: Default::default(),
            polled: Default::default(),
            round_trips: Default::default(),
            quorums: Default::default(),
        }
    }
}

impl Host {
    /// The host's id; 0 before it belongs to a cluster.
    pub fn id(&self) -> HostId {
        HostId(self.shared.cluster.identity.borrow().host_id)
    }

    /// The cluster's id, once known.
    pub fn cluster_id(&self) -> Option<String> {
        self.shared.cluster.identity.borrow().cluster_id.clone()
    }

    /// Whether the host belongs to a cluster and has opened its replicas.
    pub fn is_member(&self) -> bool {
        self.shared.cluster.is_member.load(Ordering::Acquire)
    }

    /// What this host says of itself when it joins.
    pub(crate) fn description(&self) -> NewHost {
        NewHost {
            address: self.address().to_owned(),
            zone: Zone(self.config().zone.clone()),
            region: Region(self.config().region.clone()),
            capacity_bytes: self.capacity_bytes(),
            token: self.shared.cluster.identity.borrow().token.clone(),
        }
    }

    pub(crate) fn set_member(&self, is_member: bool) {
        self.shared.cluster.is_member.store(is_member, Ordering::Release);
    }

    pub(crate) fn identities(&self) -> watch::Receiver<Identity> {
        self.shared.cluster.identity.subscribe()
    }

    pub(crate) fn round_trips(&self) -> &round_trips::RoundTrips {
        &self.shared.cluster.round_trips
    }

    /// The identity. It cannot be replaced while this is held.
    pub(crate) fn identity(&self) -> watch::Ref<'_, Identity> {
        self.shared.cluster.identity.borrow()
    }

    /// Replaces the identity. The data directory must have it already.
    pub(crate) fn publish_identity(&self, identity: Identity) {
        self.shared.cluster.identity.send_replace(identity);
    }

    /// The latest era whose obsolete replicas this host has fenced.
    pub(crate) fn era(&self) -> Era {
        Era(self.shared.cluster.era.load(Ordering::SeqCst))
    }

    /// Replaces the era. The data directory must have it already.
    pub(crate) fn publish_era(&self, era: Era) {
        self.shared.cluster.era.store(era.0, Ordering::SeqCst);
    }

    /// The hosts that have left the cluster, as far as this one knows.
    pub(crate) fn departures(&self) -> Departures {
        Departures {
            cluster_id: self.cluster_id().unwrap_or_default(),
            era: self.era().0,
            hosts: self.map().decommissioned.iter().map(|host| host.0).collect(),
        }
    }

    pub(crate) fn quorums(&self) -> &quorums::Quorums {
        &self.shared.cluster.quorums
    }
}
