//! One policy's cluster in a replay: what its clients measure, and what it does by itself.

use std::collections::{BTreeMap, BTreeSet};

use client::proto::{MigrationStatus, PlanOutcome, ShardStatus};
use controller::config::PolicyName;
use ml::TrainedModel;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::results::Hour;
use super::store::Clients;
use super::usage::{Counters, Usage};
use super::{Cluster, DemoError, Replayer, Scenario};
use crate::replay::{Row, RowKind, Trace};

/// A cluster and its clients.
pub(super) struct Contender<'a> {
    pub(super) policy: PolicyName,
    pub(super) replayer: Replayer<'a, Clients>,
    pub(super) cluster: &'a Cluster,
    trace: &'a Trace,
    seen: Mutex<Seen<'a>>,
    /// At the end of the last hour.
    counters: Mutex<Counters>,
}

#[derive(Default)]
pub(super) struct Seen<'a> {
    /// Migrations that have ended and are counted.
    migrations: BTreeSet<u64>,
    /// The size of each record that was written.
    records: BTreeMap<&'a [u8], u64>,
}

impl<'a> Contender<'a> {
    pub(super) async fn new(
        policy: PolicyName,
        cluster: &'a Cluster,
        scenario: &'a Scenario,
    ) -> Result<Self, DemoError> {
        let contender = Self {
            policy,
            replayer: Replayer::new(&cluster.clients, &scenario.trace, &scenario.rtt),
            cluster,
            trace: &scenario.trace,
            seen: Mutex::default(),
            counters: Mutex::new(cluster.counters().await?),
        };
        // The migrations of the start belong to no hour.
        contender.observe(&[]).await?;
        Ok(contender)
    }

    /// Like [`Self::new`], and writes each record once.
    pub(super) async fn loaded(
        policy: PolicyName,
        cluster: &'a Cluster,
        scenario: &'a Scenario,
    ) -> Result<Self, DemoError> {
        let contender = Self::new(policy, cluster, scenario).await?;
        let records = contender.replayer.load(&scenario.plan).await?;
        contender.seen.lock().await.note_records(&scenario.trace, records);
        contender.new_usage().await?;
        Ok(contender)
    }

    /// Starts the count of CPU time, and of the disk's stalls, anew. Moves and their bytes stay in the price.
    pub(super) async fn restart_timing(&self) -> Result<(), DemoError> {
        let now = self.cluster.counters().await?;
        self.counters.lock().await.restart_timing(now);
        Ok(())
    }

    /// Replays the rows of an hour that lasts until `end`.
    pub(super) async fn play(
        &self,
        starts_at_ms: u64,
        rows: Vec<(Instant, Row)>,
        end: Instant,
    ) -> Result<Hour, DemoError> {
        let mut measured = self.replayer.replay_at(&rows).await;
        sleep_until(end).await;
        measured.usage = self.new_usage().await?;
        Ok(Hour {
            starts_at_ms,
            rows: rows.len(),
            latency_sum_us: measured.latency_mean_us() * measured.operations() as f64,
            measured,
            ..self.observe(&rows).await?
        })
    }

    async fn new_usage(&self) -> Result<Usage, DemoError> {
        let mut counters = self.counters.lock().await;
        let earlier = std::mem::replace(&mut *counters, self.cluster.counters().await?);
        Ok(counters.since(&earlier))
    }

    async fn observe(&self, rows: &[(Instant, Row)]) -> Result<Hour, DemoError> {
        let (cluster, mut seen) = (self.cluster, self.seen.lock().await);
        let rows = rows.iter().map(|(_, row)| row);
        seen.note_records(self.trace, rows.filter(|row| row.kind != RowKind::Read));
        let migrations = cluster.migrations().await?;
        let balancer = cluster.retry(|| cluster.admin.status()).await?.balancer;
        let shards = cluster.shards().await?;
        Ok(Hour {
            has_model: balancer.is_some_and(|status| TrainedModel::is_version(&status.forecaster)),
            model_home_moves: seen
                .uncounted(&migrations)
                .filter(|it| is_models_home_move(it))
                .count() as u64,
            ended: seen.count(&migrations, &shards),
            shards: shards.len() as u32,
            replicas: shards.iter().map(|shard| shard.replicas.len()).sum(),
            ..Hour::default()
        })
    }
}

impl<'a> Seen<'a> {
    pub(super) fn note_records<'r>(&mut self, trace: &'a Trace, rows: impl IntoIterator<Item = &'r Row>) {
        for row in rows {
            let key = trace.key(row).as_bytes();
            self.records.insert(key, key.len() as u64 + u64::from(row.bytes));
        }
    }

    fn uncounted<'m>(&self, migrations: &'m [MigrationStatus]) -> impl Iterator<Item = &'m MigrationStatus> {
        migrations
            .iter()
            .filter(|it| !self.migrations.contains(&it.migration_id))
    }

    /// The migrations that have ended since the last call.
    pub(super) fn count(&mut self, migrations: &[MigrationStatus], shards: &[ShardStatus]) -> PlanOutcome {
        let mut ended = PlanOutcome::default();
        for migration in migrations {
            if migration.ended_ms == 0 || !self.migrations.insert(migration.migration_id) {
                continue;
            }
            ended.proposed += 1;
            if migration.state != "Done" {
                ended.aborted += 1;
                continue;
            }
            ended.done += 1;
            match migration.kind.as_str() {
                "home" => ended.home_moves += 1,
                "shift" => ended.shifts += 1,
                "move" | "add" | "addstandby" => {
                    let shard = shards.iter().find(|shard| shard.shard_id == migration.shard_id);
                    ended.copies += 1;
                    ended.bytes_moved += shard.map_or(0, |shard| self.bytes_of(shard));
                }
                _ => {}
            }
        }
        ended
    }

    fn bytes_of(&self, shard: &ShardStatus) -> u64 {
        let from_start = self.records.range(&shard.start[..]..);
        let inside = from_start.take_while(|(key, _)| shard.end.is_empty() || **key < &shard.end[..]);
        inside.map(|(_, bytes)| bytes).sum()
    }
}

/// A reason begins with the policy and, unless the move is a reaction, with the forecaster in parentheses.
fn is_models_home_move(migration: &MigrationStatus) -> bool {
    let (proposer, _) = migration.reason.split_once(':').unwrap_or_default();
    migration.state == "Done"
        && migration.origin == "model"
        && matches!(migration.kind.as_str(), "home" | "shift")
        && proposer.split(['(', ')']).any(TrainedModel::is_version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reactions_and_the_moves_of_rules_are_not_the_models() {
        let counts = |proposer: &str| {
            is_models_home_move(&MigrationStatus {
                state: "Done".to_owned(),
                origin: "model".to_owned(),
                kind: "shift".to_owned(),
                reason: format!("{proposer}: to be nearer"),
                ..MigrationStatus::default()
            })
        };
        let proposers = [
            "burn-model (burn-3f2a91)",
            "burn-model (ewma-0.02)",
            "burn-model",
            "reactive",
        ];
        assert_eq!(proposers.map(counts), [true, false, false, false]);
    }
}
