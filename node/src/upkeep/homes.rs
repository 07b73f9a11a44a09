//! Leadership of the shards on this host: telling the placement group, and handing over before a stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use placement::{Command, Refusal, ReplicaId, Response, ShardId};
use tokio::time::Instant;

use crate::host::{Host, Worklist};

/// When what could not be told is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How often leadership is looked at where nothing tells that it has changed.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait with a shard that the placement group does not know yet: one that a split has just made.
const UNKNOWN_PAUSE: Duration = Duration::from_millis(200);
/// How long a stopping host waits for one group's new leader.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The same for all of them: peers that hang must not keep a host from stopping.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for other hosts to stop forwarding here. A keyspace's write cannot be retried once its connection breaks.
const FORWARDING_GRACE: Duration = Duration::from_millis(500);
/// Reports in flight at once. They share appends and fsyncs of the placement log.
const REPORTS_MAX: usize = 64;
/// Changes within this time share one pass over the shards.
const COALESCE_PAUSE: Duration = Duration::from_millis(5);
/// Time for the controller to record a switch and choose the new home, before a demoted leader chooses one itself.
const TRANSFER_ROUND_TRIPS: u32 = 8;

/// What the placement group was told.
#[derive(Default)]
struct Told {
    /// Of each shard, the term in which a replica here leads.
    terms: BTreeMap<ShardId, (ReplicaId, u64)>,
    /// The last term of each shard for which a line was logged.
    logged: BTreeMap<ShardId, u64>,
    /// Shards that it did not know, and when to try again.
    unknown_until: BTreeMap<ShardId, Instant>,
    /// Shards whose leadership has changed, or whose report has failed.
    pending: BTreeSet<ShardId>,
}

/// Reports each shard that this host begins to lead, once a term.
pub(crate) async fn announce_homes(host: Host) {
    let Some(raft) = host.raft() else {
        return;
    };
    let mut changes = raft.leaderships();
    let (mut told, mut cursor) = (Told::default(), raft::ChangeCursor::default());
    loop {
        changes.mark_unchanged();
        told.pending.extend(raft.changed_groups(&mut cursor));
        told.pending.remove(&ShardId::PLACEMENT);
        let pause = match announce_new(&host, raft, &mut told).await {
            true => LOOK_PAUSE,
            false => RETRY_PAUSE,
        };
        // Told or not, it is looked again.
        drop(tokio::time::timeout(pause, changes.changed()).await);
        tokio::time::sleep(COALESCE_PAUSE).await;
    }
}

/// Reports what was not told yet; whether all of it is.
async fn announce_new(host: &Host, raft: &raft::RaftHost, told: &mut Told) -> bool {
    let mut reports = Vec::new();
    for group in std::mem::take(&mut told.pending)
        .into_iter()
        .filter_map(|shard| raft.group(shard))
    {
        let Some(term) = group.leading_term() else {
            continue;
        };
        let (shard, replica) = (group.id(), group.replica());
        if told.terms.get(&shard) == Some(&(replica, term)) {
            continue;
        }
        if told.logged.insert(shard, term) != Some(term) {
            tracing::info!(%shard, term, "became the leader");
        }
        let unknown_until = told.unknown_until.get(&shard);
        if unknown_until.is_some_and(|until| Instant::now() < *until) {
            told.pending.insert(shard);
            continue;
        }
        let observed = Command::ObserveHome {
            shard,
            replica,
            raft_term: term,
            now_ms: host.now_ms(),
        };
        reports.push(async move { (shard, replica, term, host.propose(&observed).await) });
    }
    let mut reports = stream::iter(reports).buffer_unordered(REPORTS_MAX);
    while let Some((shard, replica, term, response)) = reports.next().await {
        match response {
            Ok(Response::Refused(Refusal::UnknownShard(_) | Refusal::UnknownReplica(_))) => {
                told.unknown_until.insert(shard, Instant::now() + UNKNOWN_PAUSE);
                told.pending.insert(shard);
            }
            Ok(_) => {
                told.terms.insert(shard, (replica, term));
                host.metrics().leaderships.inc();
            }
            Err(_) => drop(told.pending.insert(shard)),
        }
    }
    told.pending.is_empty()
}

/// Hands every group that this host leads to another voter, the placement group last.
pub(crate) async fn hand_over(host: &Host) {
    let led = stream::iter(host.shards_where(|local| local.group.is_leader()));
    let resigning = led.for_each_concurrent(REPORTS_MAX, |local| async move {
        local.log_lease_ages(host).await;
        local.group.resign(HANDOVER_TIMEOUT).await;
    });
    drop(tokio::time::timeout(SHUTDOWN_TIMEOUT, resigning).await);
    if let Some(local) = host.placement().filter(|local| local.group.is_leader()) {
        drop(tokio::time::timeout(SHUTDOWN_TIMEOUT, local.group.resign(HANDOVER_TIMEOUT)).await);
    }
    if !host.map().keyspaces.is_empty() {
        tokio::time::sleep(FORWARDING_GRACE).await;
    }
}

/// Hands over the shards that are led here by a standby, or by a replica that is stuck in a merge.
///
/// openraft lets a demoted voter lead on, but routes and migrations count on a leader that votes.
pub(crate) async fn resign_where_unfit(host: Host) {
    let mut worklist = Worklist::default();
    let mut unfit_since: BTreeMap<ShardId, Instant> = BTreeMap::new();
    loop {
        tokio::time::sleep(LOOK_PAUSE).await;
        let stuck = host.neighbours().stuck();
        let is_unfit = |group: &raft::Group| {
            group.leads_without_vote() || stuck.contains_key(&group.id()) && group.is_leader()
        };
        let before = std::mem::take(&mut unfit_since);
        for local in worklist.select(&host, |local| is_unfit(&local.group)) {
            let since = before
                .get(&local.group.id())
                .copied()
                .unwrap_or_else(Instant::now);
            unfit_since.insert(local.group.id(), since);
            if since.elapsed() >= LOOK_PAUSE + host.longest_round_trip() * TRANSFER_ROUND_TRIPS {
                local.group.resign(HANDOVER_TIMEOUT).await;
            }
        }
    }
}
