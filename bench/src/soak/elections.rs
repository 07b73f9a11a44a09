//! Changes of leader. A home move takes one Raft term; every further term is an unplanned election.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use client::AdminClient;
use client::proto::{MigrationStatus, MigrationsRequest, MoveHomeRequest, ShardsRequest};
use tokio::time::Instant;

use crate::layout_change::wait_for;

/// The terms and home moves of all groups, including the placement group.
#[derive(Default)]
pub(super) struct Elections {
    /// Each group's first and newest term.
    terms: BTreeMap<u64, (u64, u64)>,
    /// The ids of the moves that are counted, or had ended before the run.
    known: BTreeSet<u64>,
    /// The number of moves of each group.
    moves: BTreeMap<u64, u64>,
}

impl Elections {
    pub(super) async fn begin(admin: &AdminClient, endpoints: &[String]) -> anyhow::Result<Self> {
        let mut elections = Self::default();
        let ended = home_moves(admin)
            .await?
            .into_iter()
            .filter(|status| status.ended_ms > 0);
        elections.known.extend(ended.map(|status| status.migration_id));
        elections.observe(admin, endpoints).await?;
        Ok(elections)
    }

    /// Reads terms before moves, so that no term is seen without the move that caused it.
    pub(super) async fn observe(&mut self, admin: &AdminClient, endpoints: &[String]) -> anyhow::Result<()> {
        for endpoint in endpoints {
            for replica in admin.replica_ends_of(endpoint, 0).await?.replicas {
                self.record_term(replica.shard_id, replica.term);
            }
        }
        for status in home_moves(admin).await? {
            self.record_move(status.shard_id, status.migration_id);
        }
        Ok(())
    }

    pub(super) fn planned(&self) -> u64 {
        self.moves.values().sum()
    }

    pub(super) fn unplanned(&self) -> u64 {
        let moves = |shard| self.moves.get(shard).copied().unwrap_or(0);
        self.terms
            .iter()
            .map(|(shard, (first, newest))| (newest - first).saturating_sub(moves(shard)))
            .sum()
    }

    fn record_term(&mut self, shard: u64, term: u64) {
        let (_, newest) = self.terms.entry(shard).or_insert((term, term));
        *newest = term.max(*newest);
    }

    fn record_move(&mut self, shard: u64, id: u64) {
        *self.moves.entry(shard).or_default() += u64::from(self.known.insert(id));
    }
}

/// Moves one home to the next replica. Successive rounds take the keyspace and each shard in rotation.
pub(super) async fn move_home(admin: &AdminClient, round: usize) -> anyhow::Result<()> {
    let reply = admin.shards(ShardsRequest::default()).await?;
    let keyspaces = reply
        .keyspaces
        .iter()
        .filter_map(|keyspace| keyspace.shard.as_ref());
    let settled = keyspaces
        .chain(&reply.shards)
        .filter(|shard| shard.migration_id == 0);
    let shard = settled.cycle().nth(round).context("every shard is moving")?;
    let hosts = shard.replicas.iter().map(|replica| replica.host_id);
    let request = MoveHomeRequest {
        shard_id: shard.shard_id,
        to_host: hosts
            .min_by_key(|host| (*host <= shard.home, *host))
            .context("no replica")?,
        reason: "soak".to_owned(),
    };
    wait_for(admin, &admin.move_home(request).await?, Instant::now())
        .await
        .map(drop)
}

async fn home_moves(admin: &AdminClient) -> anyhow::Result<Vec<MigrationStatus>> {
    let request = MigrationsRequest {
        include_ended: true,
        limit: 0,
    };
    let mut migrations = admin.migrations(request).await?.migrations;
    migrations.retain(|status| status.kind == "home");
    Ok(migrations)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_explains_one_term_of_its_own_group() {
        let mut elections = Elections::default();
        for (shard, term) in [(1, 4), (2, 1), (1, 6), (1, 5)] {
            elections.record_term(shard, term);
        }
        for (shard, id) in [(1, 10), (1, 10), (2, 11)] {
            elections.record_move(shard, id);
        }
        assert_eq!((elections.planned(), elections.unplanned()), (2, 1));
    }
}
