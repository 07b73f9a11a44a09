//! Finding members whose addresses have changed.
//!
//! Addresses are recorded in the placement log, which cannot commit if most of its hosts have moved. A host
//! without a quorum or a controller therefore asks its seeds, and whoever they know of, who they are. What it
//! finds overrides the shard map until the log has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use client::tls::Rejection;
use futures_util::future::join_all;
use godwit_control::proto::control_client::ControlClient;
use godwit_control::proto::{IdentifyReply, IdentifyRequest};
use placement::HostId;
use tonic::Status;

use super::Membership;
use crate::sync;

const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a name may take to resolve, and a host to answer.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Discovery(Mutex<State>);

#[derive(Default)]
struct State {
    /// Where callers said that they are. Only a hint: the caller may be a clone that is about to be refused.
    hints: BTreeMap<HostId, String>,
    /// The most durable WAL records that each member has reported.
    wal_records: BTreeMap<HostId, u64>,
}

impl Membership {
    pub(crate) fn identify(&self, caller: IdentifyRequest) -> IdentifyReply {
        self.note_member_call(Some(&caller.cluster_id));
        let mut reply = IdentifyReply {
            cluster_id: self.host.cluster_id().unwrap_or_default(),
            host_id: self.host.id().0,
            address: self.host.address().to_owned(),
            incarnation: self.shared.incarnation,
            is_member: self.host.is_member(),
            era: self.host.era().0,
            map_version: self.host.map().version,
            departures: Some(self.host.departures()),
            ..IdentifyReply::default()
        };
        let caller_id = HostId(caller.host_id);
        // Also one that this host has never heard of: a forced recovery must not overlook it.
        if caller.cluster_id == reply.cluster_id
            && caller.host_id != 0
            && !self.host.map().decommissioned.contains(&caller_id)
        {
            reply.addresses = self.known_addresses().into_iter().collect();
            let mut state = self.discovery();
            state.hints.insert(caller_id, caller.address);
            reply.caller_wal_records = state.wal_records.get(&caller_id).copied().unwrap_or(0);
        }
        reply
    }

    pub(crate) fn note_wal_records(&self, host: HostId, records: u64) {
        let mut state = self.discovery();
        let known = state.wal_records.entry(host).or_default();
        *known = records.max(*known);
    }

    pub(crate) async fn discover_members(self) {
        loop {
            tokio::time::sleep(SURVEY_INTERVAL).await;
            let is_settled = self.host.outdated_addresses().is_empty();
            if !is_settled || self.host.is_unobserved() || !self.host.quorums().lost().is_empty() {
                self.host.follow_moves(&self.survey(PROBE_TIMEOUT).await);
            }
        }
    }

    /// The other hosts of this cluster that answer, with their addresses.
    pub(crate) async fn answering_members(&self, timeout: Duration) -> BTreeMap<HostId, String> {
        let members = self.survey(timeout).await.into_iter();
        members
            .map(|member| (HostId(member.host_id), member.address))
            .collect()
    }

    /// The other processes of this cluster that answer. Asks every known address and seed, and then the addresses
    /// that those know.
    pub(super) async fn survey(&self, timeout: Duration) -> Vec<IdentifyReply> {
        let mut pending = self.known_addresses();
        pending.extend(self.resolve_seeds(timeout).await);
        let (mut members, mut asked) = (Vec::new(), BTreeSet::new());
        for _round in 0..2 {
            for reply in join_all(pending.iter().map(|address| self.probe(address, timeout))).await {
                match reply {
                    Ok(reply) if reply.incarnation == self.shared.incarnation => {}
                    Ok(reply) if Some(&reply.cluster_id) == self.host.cluster_id().as_ref() => {
                        members.push(reply)
                    }
                    _ => {}
                }
            }
            asked.append(&mut pending);
            let heard_of = members.iter().flat_map(|member| &member.addresses);
            pending = heard_of
                .filter(|address| !asked.contains(*address))
                .cloned()
                .collect();
        }
        members
    }

    /// The `join` setting, with a name that stands for several hosts replaced by their addresses.
    pub(super) async fn resolve_seeds(&self, timeout: Duration) -> BTreeSet<String> {
        let resolving = self.host.config().join.iter().map(|seed| async move {
            let resolved = tokio::time::timeout(timeout, self.host.connector().resolve_all(seed)).await;
            resolved.unwrap_or_else(|_| vec![seed.clone()])
        });
        join_all(resolving).await.into_iter().flatten().collect()
    }

    /// Uses a new connection, since a name may stand for another host by now.
    pub(super) async fn probe(&self, address: &str, timeout: Duration) -> Result<IdentifyReply, Status> {
        let request = IdentifyRequest {
            cluster_id: self.host.cluster_id().unwrap_or_default(),
            host_id: self.host.id().0,
            address: self.host.address().to_owned(),
        };
        let asking = async {
            ControlClient::new(self.host.channels().connect(address).await?)
                .identify(request)
                .await
        };
        let reply = wire::stall_timeout(timeout, asking).await;
        let reply = reply
            .map_err(|_| Status::deadline_exceeded("no answer"))?
            .map(tonic::Response::into_inner);
        match &reply {
            Ok(member) => self.note_member(member),
            Err(status) if matches!(Rejection::find(status), Some(Rejection::Credentials(_))) => {
                if let Ok(Some(departures)) =
                    wire::stall_timeout(timeout, self.host.auth().departures_at(address)).await
                {
                    self.heed_departures(&departures);
                }
            }
            Err(_) => {}
        }
        reply
    }

    fn known_addresses(&self) -> BTreeSet<String> {
        let (map, recorded, state) = (self.host.map(), self.host.outdated_addresses(), self.discovery());
        map.hosts
            .values()
            .map(|host| &host.address)
            .chain(state.hints.values())
            .chain(&recorded)
            .cloned()
            .collect()
    }

    fn discovery(&self) -> MutexGuard<'_, State> {
        sync::lock(&self.shared.discovery.0)
    }
}
