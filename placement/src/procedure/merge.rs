//! The steps of a merge after its start: freeze the one shard, have the other absorb it, clear away what is left.

use super::actions::{Action, Look, MergeStep};
use super::wait::WaitReason;
use crate::ids::{HostId, ReplicaId};
use crate::migration::{AbortReason, Evidence, MergePlan, MigrationState, Placed};

/// How long a frozen shard's keys stay unavailable for the sake of a host that is down.
const FREEZE_PATIENCE_MS: u64 = 10_000;

impl Look<'_> {
    /// Whether a merge that has not started never can: a shard gets no replacement while it has a migration.
    pub(super) fn has_lost_merge_replica(&self) -> bool {
        self.migration.merge.as_ref().is_some_and(|plan| {
            let shards = || self.placement.shard(plan.shard).into_iter().chain([self.shard]);
            let mut hosts = plan.replicas.values().map(|placed| placed.host);
            hosts.any(|host| self.placement.host_is_lost(host) || shards().any(|it| it.is_missing_on(host)))
        })
    }

    /// Where a merge could come upon a replica that is missing, and wait for it for ever: none is made once it has begun.
    /// A host that is dead may come back without its own, and one that is down would not freeze.
    pub(super) fn host_without_merge_replicas(&self) -> Option<HostId> {
        let mut pairs = self.migration.merge.iter().flat_map(|plan| &plan.replicas);
        pairs.find_map(|(by, beside)| {
            let by = Placed {
                replica: *by,
                host: beside.host,
            };
            let is_missing = !self.observation.exists(by) || !self.observation.exists(*beside);
            (is_missing || !self.placement.is_up(beside.host)).then_some(beside.host)
        })
    }

    pub(super) fn merge(&self) -> Vec<Action> {
        let Some(plan) = &self.migration.merge else {
            return vec![self.wait(WaitReason::Cancellation)];
        };
        match self.migration.state {
            MigrationState::Freezing => vec![self.freeze(plan)],
            MigrationState::Absorbing => vec![self.absorb(plan)],
            MigrationState::Dissolving => self.dissolve(plan),
            _ => vec![self.thaw(plan)],
        }
    }

    /// Waits until every replica is durably frozen, not just a quorum. A host that logged the absorbing entry
    /// without a frozen replica, and returned after the merge, could never apply that entry.
    fn freeze(&self, plan: &MergePlan) -> Action {
        let generation = plan.frozen_generation();
        let unfrozen = || {
            plan.replicas
                .values()
                .filter(|replica| !self.observation.has_come_to(**replica, generation))
        };
        let source = self.placement.shard(plan.shard);
        let is_blocked = unfrozen()
            .filter_map(|replica| self.placement.host(replica.host))
            .any(|host| {
                host.is_lost()
                    || source.is_some_and(|source| source.is_missing_on(host.id))
                    || !self.placement.is_up(host.id)
                        && self.now_ms >= host.changed_ms.saturating_add(FREEZE_PATIENCE_MS)
            });
        match (self.other_generation(plan), unfrozen().next()) {
            (Some(found), None) if found == generation => {
                self.advance(MigrationState::Absorbing, Evidence::Frozen { generation })
            }
            _ if self.is_overdue() || is_blocked => {
                self.give_up(MigrationState::Thawing, AbortReason::Deadline)
            }
            (Some(found), Some(behind)) if found == generation => {
                self.wait_for_host(behind.host, WaitReason::Lag)
            }
            (Some(_), _) => Action::StepMerge {
                shard: plan.shard,
                step: MergeStep::Freeze {
                    generation: plan.generation,
                },
            },
            (None, _) => self.wait(WaitReason::Leader(plan.shard)),
        }
    }

    fn thaw(&self, plan: &MergePlan) -> Action {
        let generation = plan.thawed_generation();
        match self.other_generation(plan) {
            Some(found) if found == generation => {
                self.advance(MigrationState::Aborted, Evidence::Thawed { generation })
            }
            Some(_) => Action::StepMerge {
                shard: plan.shard,
                step: MergeStep::Thaw {
                    generation: plan.generation,
                },
            },
            None => self.wait(WaitReason::Leader(plan.shard)),
        }
    }

    fn absorb(&self, plan: &MergePlan) -> Action {
        let before = self.shard.epoch.generation;
        let generation = plan.merged_generation(before);
        match self.leader {
            Some(leader) if leader.generation == generation => {
                self.advance(MigrationState::Dissolving, Evidence::Absorbed { generation })
            }
            Some(_) => Action::StepMerge {
                shard: self.shard.id,
                step: MergeStep::Absorb {
                    generation: before,
                    absorbed: plan.shard,
                    absorbed_generation: plan.frozen_generation(),
                },
            },
            None => self.wait_for_leader(),
        }
    }

    /// Each host gives up its replica of the absorbed shard once the one beside it can do without; none before every host
    /// has absorbed its own, since a replica that is behind hears only from the others that it is frozen.
    fn dissolve(&self, plan: &MergePlan) -> Vec<Action> {
        let generation = self.shard.epoch.generation;
        let is_behind = |&(by, beside): &(&ReplicaId, &Placed)| {
            let by = Placed {
                replica: *by,
                host: beside.host,
            };
            !self.placement.replica_is_lost(self.shard, by.host)
                && !self.observation.has_come_to(by, generation)
        };
        if let Some((_, behind)) = plan.replicas.iter().find(is_behind) {
            return vec![self.wait_for_host(behind.host, WaitReason::Lag)];
        }
        let is_left = |(_, doomed): &(&ReplicaId, &Placed)| {
            !self.placement.host_is_lost(doomed.host) && !self.observation.is_destroyed(**doomed)
        };
        let left: Vec<_> = plan.replicas.iter().filter(is_left).collect();
        let Some(&(_, awaited)) = left.first() else {
            return vec![self.advance(MigrationState::Done, Evidence::Dissolved)];
        };
        // While every absorber is lost, the sources have the only copies of their rows.
        let is_lost = |beside: &Placed| self.placement.replica_is_lost(self.shard, beside.host);
        if plan.replicas.values().all(is_lost) {
            return vec![self.wait(WaitReason::Survivor)];
        }
        let reachable = left
            .into_iter()
            .filter(|(_, doomed)| self.placement.is_up(doomed.host));
        let orders = reachable.map(|(by, doomed)| Action::DestroyAbsorbed {
            shard: plan.shard,
            doomed: *doomed,
            by: *by,
            generation,
        });
        orders
            .chain([self.wait_for_host(awaited.host, WaitReason::Replica)])
            .collect()
    }

    /// The version of the other shard's range, as its leader says.
    fn other_generation(&self, plan: &MergePlan) -> Option<u64> {
        let other = self.placement.shard(plan.shard)?;
        let leader = self.observation.other_current_leader(other)?;
        Some(leader.generation)
    }
}
