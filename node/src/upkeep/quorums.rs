//! Finding the local replicas that have lost their quorum, and the end of the placement log's replay.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use placement::ShardId;

use crate::host::{Host, Worklist};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn watch_quorums(host: Host) {
    let patience = Duration::from_millis(host.config().raft.election_max_ms).max(2 * CHECK_INTERVAL);
    let mut silent_since: BTreeMap<ShardId, Duration> = BTreeMap::new();
    let (mut worklist, mut unresponsive) = (Worklist::default(), BTreeSet::new());
    let mut was_unready = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let now = host.uptime();
        let is_silent =
            |group: &raft::Group| !group.is_in_contact() && (group.is_leader() || is_known_voter(group));
        let peers = host.unresponsive_peers();
        // A hibernating group loses its quorum only with a peer.
        if peers != unresponsive {
            (worklist, unresponsive) = (Worklist::default(), peers);
        }
        let shards = worklist
            .select(&host, |local| is_silent(&local.group))
            .into_iter()
            .map(|local| local.group);
        let silent = shards.chain(host.placement().map(|local| local.group).filter(is_silent));
        silent_since = silent
            .map(|group| (group.id(), silent_since.get(&group.id()).copied().unwrap_or(now)))
            .collect();
        let lost = silent_since.iter().filter(|(_, since)| now >= **since + patience);
        host.quorums()
            .publish_lost(lost.map(|(shard, _)| *shard).collect(), now);
        let is_unready = host.unready_reason().is_some();
        let stays_unready = std::mem::replace(&mut was_unready, is_unready) && is_unready;
        host.quorums().publish_unready(stays_unready);
    }
}

pub(crate) async fn watch_placement_replay(host: Host) {
    loop {
        if !host.has_replayed_placement()
            && let Some(local) = host.placement()
            && let Ok(Ok(())) = tokio::time::timeout(10 * CHECK_INTERVAL, local.group.read_index_here()).await
        {
            host.quorums().note_caught_up(local.group.replica());
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// A new replica knows no membership yet, and has no quorum to lose.
fn is_known_voter(group: &raft::Group) -> bool {
    group
        .status()
        .voters
        .iter()
        .any(|voters| voters.contains(&group.replica()))
}
