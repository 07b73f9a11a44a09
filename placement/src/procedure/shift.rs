//! The steps of a vote shift: one joint change of the voters, then a leader transfer. No data is copied.

use std::collections::BTreeSet;

use super::actions::{Action, Look, leads};
use super::evidence::{heirs, lag_now};
use super::observation::LeaderView;
use super::wait::WaitReason;
use crate::ids::{HostId, ReplicaId};
use crate::migration::{AbortReason, Evidence, MigrationState};

impl Look<'_> {
    /// The host of a lagging replica that the start must wait for: one that is to get a vote, or any voter if the move
    /// is speculative. The shard's leader checks again when it promotes.
    pub(super) fn lagging_host(&self) -> Option<HostId> {
        let leader = self.leader?;
        let lag_max = self.placement.limits().catch_up_lag_max;
        let tolerates_down = self
            .placement
            .tolerates_down_voters(self.migration.kind, &self.migration.reasons);
        let is_excused = |replica: ReplicaId| {
            let mut voters = self.shard.voters();
            tolerates_down && voters.any(|(id, host)| id == replica && !self.placement.is_up(host))
        };
        let counts = |replica: &&ReplicaId| match self.shard.is_voter(**replica) {
            true => self.migration.origin.is_speculative() && !is_excused(**replica),
            false => self.migration.voters.contains(replica),
        };
        let mut replicas = self.shard.replicas.keys().filter(counts);
        let lagging =
            replicas.find(|replica| lag_now(leader, **replica, self.observation) > Some(lag_max))?;
        Some(self.shard.replicas.get(lagging)?.host)
    }

    pub(super) fn shift(&self) -> Action {
        let Some(leader) = self.leader else {
            return self.wait_for_leader();
        };
        let (membership, conf_ver) = (&leader.membership, self.shard.epoch.conf_ver);
        let committed = |conf_ver: u64| membership.is_switched(self.migration.id, conf_ver);
        let evidence = Evidence::Switched {
            membership_index: membership.log_index,
            conf_ver: membership.conf_ver,
            migration: self.migration.id,
        };
        match self.migration.state {
            MigrationState::Transferring => self.move_home_after_shift(leader),
            _ if committed(conf_ver + 1) => self.advance(MigrationState::Transferring, evidence),
            _ if !membership.is_uniform() => self.set_voters(self.migration.voters.clone(), conf_ver + 1),
            MigrationState::Aborting if committed(conf_ver) => {
                self.advance(MigrationState::Aborted, evidence)
            }
            MigrationState::Aborting => {
                self.set_voters(self.shard.voters().map(|(id, _)| id).collect(), conf_ver)
            }
            // A later controller has fenced the shift.
            _ if committed(conf_ver) => self.wait(WaitReason::Membership),
            _ => self.begin_shift(leader),
        }
    }

    fn begin_shift(&self, leader: &LeaderView) -> Action {
        let voters = &self.migration.voters;
        if self
            .shard
            .standbys()
            .any(|(id, host)| voters.contains(&id) && !self.placement.is_up(host))
        {
            return self.give_up(MigrationState::Aborting, AbortReason::DestinationLost);
        }
        if self.is_overdue() {
            return self.give_up(MigrationState::Aborting, AbortReason::Deadline);
        }
        if voters.contains(&leader.replica) {
            return self.set_voters(voters.clone(), self.shard.epoch.conf_ver + 1);
        }
        let heirs = heirs(
            None,
            self.shard,
            leader,
            self.observation,
            self.placement.limits(),
        );
        let is_up = |id: &ReplicaId| {
            self.shard
                .replicas
                .get(id)
                .is_some_and(|at| self.placement.is_up(at.host))
        };
        let staying = heirs.into_iter().find(|id| voters.contains(id) && is_up(id));
        staying.map_or_else(
            || self.wait(WaitReason::Successor),
            |to| Action::TransferLeader { to },
        )
    }

    fn move_home_after_shift(&self, leader: &LeaderView) -> Action {
        let home = self
            .migration
            .dst
            .filter(|home| self.placement.is_up(home.host) && !self.is_overdue());
        match home {
            Some(home) if home.replica != leader.replica => self.hand_over_to(leader, home.replica),
            _ if self.shard.is_voter(leader.replica) => self.advance(MigrationState::Done, leads(leader)),
            // Elected under the joint configuration, it leads on without a vote.
            _ => self.hand_over(leader),
        }
    }

    fn set_voters(&self, voters: BTreeSet<ReplicaId>, conf_ver: u64) -> Action {
        Action::SetVoters {
            voters,
            conf_ver,
            migration: self.migration.id,
        }
    }
}
