//! Changes of leader. A leader transfer takes one Raft term; every further term is an unplanned election.
//!
//! A migration explains terms only in its own group, and only until the first poll after its end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Context;
use client::AdminClient;
use client::proto::{MigrationStatus, MigrationsRequest, MoveHomeRequest, ShardsRequest};
use futures_util::future::try_join_all;
use tokio::time::Instant;

/// A move that takes longer fails the run.
const MOVE_MAX: Duration = Duration::from_secs(600);
/// Seldom enough that a look is no load of its own.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// The terms and migrations of all groups, including the placement group.
#[derive(Default)]
pub(crate) struct Elections {
    /// Each group's newest term with a leader, and that leader's host.
    leaders: BTreeMap<u64, (u64, u64)>,
    /// The number of terms that each migration has explained.
    explained: BTreeMap<u64, u64>,
    /// The migrations that the last poll found ended, and the poll before it.
    ended: [BTreeSet<u64>; 2],
    home_moves: u64,
    unplanned: Vec<(u64, u64)>,
}

impl Elections {
    pub(crate) async fn begin(admin: &AdminClient, endpoints: &[String]) -> anyhow::Result<Self> {
        let mut elections = Self::default();
        elections.observe(admin, endpoints).await?;
        elections.home_moves = 0;
        elections.ended[1] = elections.ended[0].clone();
        Ok(elections)
    }

    /// Reads terms before migrations, so that no term is seen without its cause. Returns the migrations.
    pub(crate) async fn observe(
        &mut self,
        admin: &AdminClient,
        endpoints: &[String],
    ) -> anyhow::Result<Vec<MigrationStatus>> {
        let hosts = try_join_all(
            endpoints
                .iter()
                .map(|endpoint| admin.replica_ends_of(endpoint, 0)),
        )
        .await?;
        let request = MigrationsRequest {
            include_ended: true,
            limit: u32::MAX,
        };
        let mut migrations = admin.migrations(request).await?.migrations;
        migrations.sort_by_key(|migration| migration.migration_id);
        let leaders = hosts
            .iter()
            .flat_map(|host| &host.replicas)
            .filter(|replica| replica.role == "leader");
        self.record(
            leaders.map(|leader| (leader.shard_id, leader.term, leader.host_id)),
            &migrations,
        );
        Ok(migrations)
    }

    /// Home moves that have ended.
    pub(crate) fn planned(&self) -> u64 {
        self.home_moves
    }

    /// The group and term of each unplanned election.
    pub(crate) fn unplanned(&self) -> &[(u64, u64)] {
        &self.unplanned
    }

    fn record(&mut self, leaders: impl IntoIterator<Item = (u64, u64, u64)>, migrations: &[MigrationStatus]) {
        for (group, term, host) in leaders {
            let (known, leader) = *self.leaders.entry(group).or_insert((term, host));
            for term in known + 1..=term {
                let mut own = migrations.iter().filter(|migration| migration.shard_id == group);
                if !own.any(|migration| self.explain(migration, leader)) {
                    self.unplanned.push((group, term));
                }
                self.leaders.insert(group, (term, host));
            }
        }
        self.ended[1] = self.ended[0].clone();
        for migration in migrations.iter().filter(|migration| migration.ended_ms > 0) {
            self.home_moves +=
                u64::from(self.ended[0].insert(migration.migration_id) && migration.kind == "home");
        }
    }

    /// Charges a term to the migration, if it has a transfer left.
    fn explain(&mut self, migration: &MigrationStatus, leader: u64) -> bool {
        let transfers = match migration.kind.as_str() {
            _ if self.ended[1].contains(&migration.migration_id) => 0,
            "home" => 1,
            // A leader that loses its vote first hands over to a voter that keeps one.
            "shift" => 2,
            "move" | "remove" => u64::from(migration.from_host == leader),
            _ => 0,
        };
        let explained = self.explained.entry(migration.migration_id).or_default();
        let has_transfer = *explained < transfers;
        *explained += u64::from(has_transfer);
        has_transfer
    }
}

/// Moves one home to the next replica. Successive rounds take the keyspace and each shard in rotation.
/// Shards that begin with the prefix `spared` stay.
pub(crate) async fn move_home(admin: &AdminClient, round: usize, spared: &str) -> anyhow::Result<()> {
    let reply = admin.shards(ShardsRequest::default()).await?;
    let keyspaces = reply
        .keyspaces
        .iter()
        .filter_map(|keyspace| keyspace.shard.as_ref());
    let settled = keyspaces
        .chain(&reply.shards)
        .filter(|shard| shard.migration_id == 0 && !shard.start.starts_with(spared.as_bytes()));
    let shard = settled.cycle().nth(round).context("every shard is moving")?;
    let hosts = shard.replicas.iter().map(|replica| replica.host_id);
    let request = MoveHomeRequest {
        shard_id: shard.shard_id,
        to_host: hosts
            .min_by_key(|host| (*host <= shard.home, *host))
            .context("no replica")?,
        reason: "soak".to_owned(),
    };
    let reply = admin.move_home(request).await?;
    anyhow::ensure!(reply.refused.is_empty(), "refused: {}", reply.refused);
    let deadline = Instant::now() + MOVE_MAX;
    loop {
        let request = MigrationsRequest {
            include_ended: true,
            limit: 0,
        };
        let known = admin.migrations(request).await?.migrations;
        let ours = known.iter().find(|it| it.migration_id == reply.migration_id);
        match ours.filter(|migration| migration.ended_ms > 0) {
            Some(ended) if ended.state == "Done" => return Ok(()),
            Some(ended) => anyhow::bail!("the move ended as {}: {ended:?}", ended.state),
            None => anyhow::ensure!(Instant::now() < deadline, "no end of the move: {ours:?}"),
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(migration_id: u64, shard_id: u64, kind: &str) -> MigrationStatus {
        MigrationStatus {
            migration_id,
            shard_id,
            kind: kind.to_owned(),
            from_host: 1,
            ended_ms: 1,
            ..MigrationStatus::default()
        }
    }

    #[test]
    fn a_move_explains_one_term_of_its_own_group() {
        let mut elections = Elections::default();
        let moves = [ended(10, 1, "home"), ended(10, 1, "home"), ended(11, 2, "home")];
        elections.record([(1, 4, 1), (2, 1, 1), (1, 6, 2), (1, 5, 3)], &moves);
        assert_eq!((elections.planned(), elections.unplanned()), (2, &[(1, 6)][..]));
    }

    #[test]
    fn copies_and_past_migrations_explain_nothing() {
        for (kind, leader, polls, unplanned) in [
            ("shift", 1, 1, 0),
            ("shift", 1, 2, 1),
            ("move", 1, 1, 0),
            ("move", 2, 1, 1),
            ("addstandby", 1, 1, 1),
        ] {
            let (mut elections, migrations) = (Elections::default(), [ended(10, 1, kind)]);
            (0..polls).for_each(|_| elections.record([(1, 4, leader)], &migrations));
            elections.record([(1, 5, 3)], &migrations);
            assert_eq!(elections.unplanned().len(), unplanned, "{kind}");
        }
    }
}
