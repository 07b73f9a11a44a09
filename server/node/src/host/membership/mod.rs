//! This host's identity, and how it founds, joins and finds its cluster.

pub(super) mod discovery;
mod fencing;
pub(super) mod founding;
pub(super) mod join;
pub(super) mod polled;
pub(super) mod restart;
pub(super) mod round_trips;
pub(super) mod version;

use std::sync::atomic::{AtomicBool, Ordering};

use placement::{HostId, NewHost, Region, Zone};
use tokio::sync::{Notify, watch};

use super::{Host, Identity};

pub(super) struct State {
    identity: watch::Sender<Identity>,
    /// Drawn at each start. It distinguishes this process from one with a copy of its data directory.
    incarnation: u64,
    is_member: AtomicBool,
    /// The cluster had given this host up, and hears it again.
    called_back: Notify,
    claim: founding::Claim,
    discovery: discovery::Discovery,
    fencing: fencing::Fencing,
    pub(super) polled: polled::Polled,
    round_trips: round_trips::RoundTrips,
}

impl State {
    pub(super) fn new(identity: Identity, incarnation: u64) -> Self {
        Self {
            identity: watch::Sender::new(identity),
            incarnation,
            is_member: Default::default(),
            called_back: Default::default(),
            claim: Default::default(),
            discovery: Default::default(),
            fencing: Default::default(),
            polled: Default::default(),
            round_trips: Default::default(),
        }
    }
}

impl Host {
    /// The host's id; 0 before it belongs to a cluster.
    pub fn id(&self) -> HostId {
        HostId(self.shared.membership.identity.borrow().host_id)
    }

    /// The cluster's id, once known.
    pub fn cluster_id(&self) -> Option<String> {
        self.shared.membership.identity.borrow().cluster_id.clone()
    }

    /// Whether the host belongs to a cluster and has opened its replicas.
    pub fn is_member(&self) -> bool {
        self.shared.membership.is_member.load(Ordering::Acquire)
    }

    /// What this host says of itself when it joins.
    pub(crate) fn description(&self) -> NewHost {
        NewHost {
            address: self.address().to_owned(),
            zone: Zone(self.config().zone.clone()),
            region: Region(self.config().region.clone()),
            capacity_bytes: self.capacity_bytes(),
            token: self.shared.membership.identity.borrow().token.clone(),
        }
    }

    pub(crate) fn set_member(&self, is_member: bool) {
        self.shared
            .membership
            .is_member
            .store(is_member, Ordering::Release);
    }

    pub(crate) fn identities(&self) -> watch::Receiver<Identity> {
        self.shared.membership.identity.subscribe()
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.shared.membership.incarnation
    }

    pub(crate) fn called_back(&self) -> &Notify {
        &self.shared.membership.called_back
    }

    pub(crate) fn round_trips(&self) -> &round_trips::RoundTrips {
        &self.shared.membership.round_trips
    }
}
