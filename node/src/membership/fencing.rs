//! Fencing: a host stops the replicas that the cluster has removed or superseded without it.
//!
//! Hosts exchange their [`Era`] and map version when they start, wake from a pause, miss a peer or a controller, and
//! their era in every poll. One that is behind fetches its [`Roster`] and stops what that supersedes. It records a new
//! era last, so a crash repeats the steps. The new controller ignores it until then.

use std::time::Duration;

use godwit_control::proto::{Departures, EraReply, EraRequest, IdentifyReply};
use placement::{Era, HostId, Roster};
use storage::seeded_bug;
use tonic::Status;

use super::Membership;
use super::discovery::PROBE_TIMEOUT;
use crate::host::{HostFailure, LocalShard, ShardMap};
use crate::replicas::RecoverError;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A host that was paused for less has not even been marked down.
const PAUSE_MS_MIN: u64 = 3_000;

#[derive(Default)]
pub(super) struct Fencing {
    /// Held during a fetch. It has the map version of the last roster.
    fetching: tokio::sync::Mutex<u64>,
}

impl Membership {
    /// What a host that is behind has to know.
    pub(crate) async fn describe_era(&self, request: EraRequest) -> Result<EraReply, Status> {
        let caller = HostId(request.host_id);
        let reply = self.host.look_at_placement(|state| EraReply {
            era: state.era().0,
            controller_term: state.controller_term().0,
            map: Some(ShardMap::of(state).update()),
            roster: serde_json::to_vec(&state.roster(caller))
                .expect("plain fields make a document")
                .into(),
        });
        match (reply, self.host.channels().followed()) {
            (Some(reply), _) => Ok(reply),
            (None, Some(address)) if !request.is_forwarded => {
                self.request_era(
                    &address,
                    EraRequest {
                        is_forwarded: true,
                        ..request
                    },
                )
                .await
            }
            (None, _) => Err(Status::unavailable("this host has no placement replica")),
        }
    }

    /// Stops this host if it is among them. What a superseded placement group has decided does not count.
    pub(super) fn heed_departures(&self, departures: &Departures) {
        if Some(&departures.cluster_id) == self.host.cluster_id().as_ref()
            && Era(departures.era) >= self.host.era()
            && departures.hosts.contains(&self.host.id().0)
        {
            self.host.fail(HostFailure::Decommissioned(self.host.id()));
        }
    }

    /// Follows the host at `address` into its era, in the background, if that is a later one.
    pub(crate) fn note_era(&self, era: Era, address: String) {
        if era > self.host.era() {
            self.catch_up_later(address, era, 0);
        }
    }

    /// Acts on the answer to a probe at once, since the rest of a survey may take seconds.
    pub(super) fn note_member(&self, member: &IdentifyReply) {
        // Seeded bug B82: a host that wakes ignores what its probes find.
        if Some(&member.cluster_id) == self.host.cluster_id().as_ref() && !seeded_bug::is_on("B82") {
            member
                .departures
                .iter()
                .for_each(|departures| self.heed_departures(departures));
            self.catch_up_later(member.address.clone(), Era(member.era), member.map_version);
        }
    }

    /// For a host that has not opened its replicas yet.
    pub(super) async fn catch_up_with_all(&self, members: &[IdentifyReply]) {
        for member in members.iter().filter(|member| member.host_id != self.host.id().0) {
            self.catch_up_with(&member.address, Era(member.era), member.map_version)
                .await;
        }
    }

    /// Seeks contact where the cluster may have gone on without this host. Its own groups need not show that: with
    /// other lost hosts it can have quorums, and even a controller.
    pub(crate) async fn watch_for_removal(self) {
        let mut checked_ms = self.host.now_ms();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // By the wall clock, which also counts a suspend.
            let before_ms = std::mem::replace(&mut checked_ms, self.host.now_ms());
            let was_paused = checked_ms >= before_ms.saturating_add(PAUSE_MS_MIN);
            let mut missed = self.host.unresponsive_peers();
            missed.extend(self.host.recorded_as_down().unwrap_or_default());
            let map = self.host.map();
            for (_, peer) in map
                .hosts
                .iter()
                .filter(|(id, _)| was_paused || missed.contains(id))
            {
                let (this, address) = (self.clone(), peer.address.clone());
                self.host
                    .spawn(async move { drop(this.probe(&address, PROBE_TIMEOUT).await) });
            }
        }
    }

    /// Stops the replicas that the map does not list, once the roster supersedes them.
    ///
    /// Those of an earlier era run until a rebuilt placement group has adopted or superseded them. A frozen one is left
    /// over if its host was dead when the controller ended the merge, and up again when that was applied: the host then
    /// gets neither an order nor a tombstone.
    pub(crate) async fn fence_unlisted(self) {
        let mut judged_version = 0;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let (era, map) = (self.host.era(), self.host.map());
            let is_in_doubt = |local: &LocalShard| {
                let is_old = Era::of(local.group.replica()) < era;
                match map.route(local.group.id()) {
                    None => is_old || local.store.is_frozen(),
                    // A route lists no standbys, so those are judged once for each map.
                    Some(route) => {
                        is_old && map.version > judged_version && !route.hosts.contains(&self.host.id().0)
                    }
                }
            };
            if !self.host.shards_where(is_in_doubt).is_empty()
                && let Ok(reply) = self.describe_era(self.era_request()).await
                && Era(reply.era) == era
                && let Some(roster) = roster_of(&reply)
            {
                match self
                    .replicas
                    .retire_frozen(&roster)
                    .await
                    .and(self.follow_roster(reply).await)
                {
                    Ok(version) => judged_version = version,
                    Err(error) => tracing::error!(%error, "cannot fence a superseded replica"),
                }
            }
        }
    }

    fn catch_up_later(&self, address: String, era: Era, map_version: u64) {
        if self.host.is_member() {
            let this = self.clone();
            self.host
                .spawn(async move { this.catch_up_with(&address, era, map_version).await });
        }
    }

    /// A failure is made up for at the next contact.
    async fn catch_up_with(&self, address: &str, era: Era, map_version: u64) {
        let fetching = self.shared.fencing.fetching.lock();
        let Ok(mut fetched) = tokio::time::timeout(PROBE_TIMEOUT, fetching).await else {
            return;
        };
        if (era, map_version) <= (self.host.era(), *fetched) {
            return;
        }
        match self.request_era(address, self.era_request()).await {
            Ok(reply) => match self.follow_roster(reply).await {
                Ok(version) => *fetched = version.max(*fetched),
                Err(error) => tracing::error!(%error, "cannot fence a superseded replica"),
            },
            Err(status) => tracing::debug!(address, error = status.message(), "no roster from there"),
        }
    }

    fn era_request(&self) -> EraRequest {
        EraRequest {
            cluster_id: self.host.cluster_id().unwrap_or_default(),
            host_id: self.host.id().0,
            is_forwarded: false,
        }
    }

    async fn request_era(&self, address: &str, request: EraRequest) -> Result<EraReply, Status> {
        let control = self.host.channels().control(address);
        let mut control = control.map_err(|error| Status::unavailable(error.to_string()))?;
        let reply = wire::stall_timeout(PROBE_TIMEOUT, control.era(request)).await;
        Ok(reply
            .map_err(|_| Status::deadline_exceeded("no answer"))??
            .into_inner())
    }

    /// Returns the roster's map version, or 0 if it was of no use.
    async fn follow_roster(&self, reply: EraReply) -> Result<u64, RecoverError> {
        let era = Era(reply.era);
        let Some(roster) = roster_of(&reply) else {
            return Ok(0);
        };
        let Some(Ok(map)) = reply
            .map
            .filter(|_| era >= self.host.era())
            .map(ShardMap::from_update)
        else {
            return Ok(0);
        };
        let (version, is_new_era) = (map.version, era > self.host.era());
        let _changing = self.replicas.lock_changes().await;
        let retired = self.replicas.retire_superseded(&roster, &map).await?;
        if !self.host.is_member() {
            self.replicas.note_roster_at_start(roster);
        }
        if retired > 0 {
            tracing::warn!(
                replicas = retired,
                "fenced the replicas that the cluster has replaced"
            );
        }
        if is_new_era || retired > 0 {
            self.host.set_map(map);
        }
        if is_new_era {
            self.replicas.write_era(era, reply.controller_term)?;
            // The new placement group may never have heard of this host.
            if self.host.is_member() && !self.host.map().hosts.contains_key(&self.host.id()) {
                self.called_back().notify_one();
            }
        }
        Ok(version)
    }
}

fn roster_of(reply: &EraReply) -> Option<Roster> {
    serde_json::from_slice(&reply.roster)
        .inspect_err(|error| tracing::error!(%error, "cannot read the roster of this host's replicas"))
        .ok()
}
