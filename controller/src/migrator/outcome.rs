//! Proposes the moves of a plan, waits for them, and counts what became of them.

use std::collections::BTreeSet;
use std::time::Duration;

use client::proto::PlanOutcome;
use futures_util::future::join_all;
use placement::{
    Accepted, Command, Migration, MigrationId, MigrationKind, MigrationState, Proposal, Response,
};
use tokio::time::Instant;

use super::Migrator;

impl Migrator {
    pub(crate) async fn propose_all(&self, proposals: Vec<Proposal>) -> Vec<Option<Response>> {
        let admitted = self.admitted(proposals).into_iter();
        join_all(admitted.map(|proposal| async move {
            let response = self.term.write_batched(Command::Propose(proposal?)).await;
            if !matches!(response, Some(Response::Accepted(_))) {
                tracing::debug!(?response, "a proposal was not accepted");
            }
            response
        }))
        .await
    }

    /// Waits until the migrations have ended, for at most `timeout`, and adds them to `outcome`.
    pub(crate) async fn carry_through(
        &self,
        outcome: &mut PlanOutcome,
        proposals: Vec<Proposal>,
        timeout: Duration,
    ) {
        let mut migrations = BTreeSet::new();
        for response in self.propose_all(proposals).await {
            match response {
                Some(Response::Accepted(Accepted::Proposed(migration))) => {
                    migrations.insert(migration);
                }
                // Unchanged: the same move is in shadow already.
                Some(Response::Accepted(Accepted::Shadowed | Accepted::Unchanged)) => outcome.shadowed += 1,
                _ => outcome.refused += 1,
            }
        }
        let (deadline, mut changes) = (Instant::now() + timeout, self.term.changes());
        while self.is_any_active(&migrations) && Instant::now() < deadline {
            drop(tokio::time::timeout_at(deadline, changes.changed()).await);
        }
        outcome.proposed += migrations.len() as u32;
        let (bytes, state) = (self.observer.shard_bytes(), self.term.state());
        for migration in migrations.iter().filter_map(|id| state.migration(*id)) {
            count(
                outcome,
                migration,
                bytes.get(&migration.shard).copied().unwrap_or(0),
            );
        }
    }

    /// A home move that follows a replica is part of that migration.
    fn is_any_active(&self, migrations: &BTreeSet<MigrationId>) -> bool {
        self.term
            .state()
            .active_migrations()
            .any(|active| migrations.contains(&active.follows.unwrap_or(active.id)))
    }
}

fn count(outcome: &mut PlanOutcome, migration: &Migration, bytes: u64) {
    match migration.state {
        MigrationState::Done => {
            outcome.done += 1;
            outcome.home_moves += u32::from(migration.kind == MigrationKind::Home || migration.take_home);
            outcome.shifts += u32::from(migration.kind == MigrationKind::Shift);
            if migration.kind.copies() {
                outcome.copies += 1;
                outcome.bytes_moved += bytes;
            }
        }
        state if state.is_terminal() => outcome.aborted += 1,
        _ => outcome.unfinished += 1,
    }
}
