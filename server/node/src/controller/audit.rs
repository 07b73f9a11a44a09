//! Compares the placement state with the replicas that hosts really run.
//!
//! A discrepancy that lasts raises an alarm, and a member that stays absent is logged as missing, so that repair
//! replaces it or its migration aborts.
//! Superseded replicas are deleted only while there is no discrepancy and every shard has a majority.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use placement::{Action, ClusterVersion, Command, HostId, Placed, ReplicaId, Shard, ShardId};
use tokio::time::Instant;

use super::Controller;
use super::observe::Presence;
use crate::host::Discrepancy;

const ROUND_PAUSE: Duration = Duration::from_secs(2);
/// Time for a split to reach the map, and for `clear_strays` to create a replica that a host has never had.
const GRACE: Duration = Duration::from_secs(7);

type Discrepancies = BTreeSet<(ShardId, Discrepancy)>;

impl Controller {
    pub(super) async fn audit_replicas(&self) {
        let mut first_seen: BTreeMap<(ShardId, Discrepancy), Instant> = BTreeMap::new();
        self.host.note_discrepancies(Discrepancies::new());
        loop {
            tokio::time::sleep(ROUND_PAUSE).await;
            let now = Instant::now();
            let found = self.off_runtime(Self::discrepancies).await.into_iter();
            first_seen = found
                .map(|it| (it, first_seen.get(&it).copied().unwrap_or(now)))
                .collect();
            let lasting = first_seen.iter().filter(|(_, since)| now >= **since + GRACE);
            let lasting = Discrepancies::from_iter(lasting.map(|(it, _)| *it));
            let commands = self.changes_of_missing(&lasting);
            self.host.note_discrepancies(lasting);
            join_all(Vec::from_iter(
                commands.into_iter().map(|it| self.write_batched(it)),
            ))
            .await;
            if first_seen.is_empty() {
                self.delete_superseded().await;
            }
        }
    }

    fn discrepancies(&self) -> Discrepancies {
        let state = self.local.machine.state();
        let mut found = Discrepancies::new();
        for shard in state.shards().values().filter(|shard| shard.ready) {
            found.extend(
                shard
                    .unconfirmed
                    .as_ref()
                    .map(|_| (shard.id, Discrepancy::Unconfirmed)),
            );
            for (replica, host) in members(shard) {
                let discrepancy = match self.observer.presence(shard.id, replica, host) {
                    Presence::Runs { generation } if generation > shard.epoch.generation => {
                        Discrepancy::RangeAhead
                    }
                    Presence::Absent | Presence::Fenced => Discrepancy::Absent(host),
                    Presence::Runs { .. } | Presence::Unknown => continue,
                };
                found.insert((shard.id, discrepancy));
            }
        }
        found
    }

    fn changes_of_missing(&self, lasting: &Discrepancies) -> Vec<Command> {
        let (now_ms, state) = (self.clock.now_ms(), self.local.machine.state());
        let change = |shard: &Shard| {
            let is_missing = |&(replica, host): &(ReplicaId, HostId)| {
                let was_missing = shard.missing.contains(&replica);
                (was_missing || lasting.contains(&(shard.id, Discrepancy::Absent(host))))
                    && match self.observer.presence(shard.id, replica, host) {
                        Presence::Runs { .. } => false,
                        Presence::Unknown => was_missing,
                        Presence::Absent => !self.may_come(shard, replica, host),
                        // A forced recovery can still use it.
                        Presence::Fenced => was_missing || shard.is_established() && shard.active.is_none(),
                    }
            };
            let replicas = BTreeSet::from_iter(members(shard).filter(is_missing).map(|(replica, _)| replica));
            (replicas != shard.missing).then_some(Command::SetMissing {
                shard: shard.id,
                replicas,
                now_ms,
            })
        };
        match state.supports(ClusterVersion::ADOPTION) {
            true => state.shards().values().filter_map(change).collect(),
            false => Vec::new(),
        }
    }

    /// Whether the host has yet to apply the split that makes this replica.
    fn may_come(&self, shard: &Shard, replica: ReplicaId, host: HostId) -> bool {
        shard.predecessors.get(&replica).is_some_and(|of| {
            let presence = self.observer.presence(of.shard, of.replica, host);
            matches!(presence, Presence::Runs { generation } if generation < of.generation)
        })
    }

    async fn delete_superseded(&self) {
        let mut superseded = self.observer.superseded();
        {
            let state = self.local.machine.state();
            if superseded.is_empty() || state.shards_without_majority().next().is_some() {
                return;
            }
            superseded.retain(|(id, it)| {
                state
                    .shard(*id)
                    .is_none_or(|shard| !shard.replicas.contains_key(&it.replica))
            });
        }
        for (shard, Placed { replica, host }) in superseded {
            let action = Action::DestroyReplica { host, replica };
            if let Err(error) = self.carry_out(shard, None, &action, 0).await {
                return tracing::info!(%shard, %host, %error, "failed to delete a superseded replica; retrying");
            }
        }
    }
}

/// Includes learners: a migration would otherwise keep copying to a replica that is gone.
fn members(shard: &Shard) -> impl Iterator<Item = (ReplicaId, HostId)> + '_ {
    shard.replicas.iter().map(|(id, member)| (*id, member.host))
}
