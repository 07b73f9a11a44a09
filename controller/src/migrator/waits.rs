//! What each active migration last waited for, which `admin migrations` and `--wait` show.

use std::collections::BTreeMap;

use godwit_control::sync::lock_unpoisoned as lock;
use placement::{Action, HostId, Migration, MigrationId, WaitReason};

use super::{Migrator, OrderError};

pub(super) type Waits = BTreeMap<MigrationId, Wait>;

/// Each text completes "it waits for".
#[derive(Debug, thiserror::Error)]
pub(super) enum Wait {
    #[error("{0}")]
    Step(WaitReason),
    #[error("the rows of the absorbed shard to be copied ahead")]
    Staging,
    #[error("room on host {}: {shortage}", host.0)]
    Space { host: HostId, shortage: String },
    #[error("host {} to {task}{}", host.0, failure.as_ref().map(|it| format!(": {it}")).unwrap_or_default())]
    Order {
        host: HostId,
        task: &'static str,
        failure: Option<OrderError>,
    },
}

impl Migrator {
    /// `None` for a migration that has just made a step.
    pub(crate) fn waits_for(&self, migration: MigrationId) -> Option<String> {
        lock(&self.waits).get(&migration).map(Wait::to_string)
    }

    pub(super) fn note_wait(&self, migration: MigrationId, wait: Wait) {
        lock(&self.waits).insert(migration, wait);
    }

    pub(super) fn forget_wait(&self, migration: MigrationId) {
        lock(&self.waits).remove(&migration);
    }

    /// An order is repeated until its effect shows, so the migration waits for the host that got it.
    pub(super) fn note_order(&self, migration: &Migration, action: &Action, failure: Option<OrderError>) {
        let leader = |shard| self.observer.leader_host(shard);
        let (host, task) = match *action {
            Action::CreateReplica { host, .. } => (Some(host), "create a replica"),
            Action::CreateSuccessor { made, .. } => (Some(made.host), "create a replica"),
            Action::DestroyReplica { host, .. } => (Some(host), "delete a replica"),
            Action::DestroyAbsorbed { doomed, .. } => (Some(doomed.host), "delete a replica"),
            Action::FenceReplica { host, .. } => (Some(host), "fence its replica"),
            Action::ReopenReplica { host, .. } => (Some(host), "reopen its replica"),
            Action::StepMerge { shard, .. } => (leader(shard), "commit a step of the merge"),
            Action::Split { .. } => (leader(migration.shard), "commit the split"),
            Action::TransferLeader { .. } => (leader(migration.shard), "hand over the leadership"),
            Action::AddLearner { .. }
            | Action::Switch { .. }
            | Action::SetVoters { .. }
            | Action::RemoveReplica { .. } => (leader(migration.shard), "change the shard's members"),
            Action::Propose(_) | Action::Wait { .. } => return,
        };
        let is_silent = |host| {
            self.observer
                .reading(host)
                .is_none_or(|reading| reading.is_silent)
        };
        let wait = match host {
            None => Wait::Step(WaitReason::Leader(migration.shard)),
            Some(host) if is_silent(host) => Wait::Step(WaitReason::SilentHost(host)),
            Some(host) => Wait::Order { host, task, failure },
        };
        self.note_wait(migration.id, wait);
    }
}
