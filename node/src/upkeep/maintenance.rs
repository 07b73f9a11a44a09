//! Upkeep of the data folder: checkpoints, spread over time, and log space and memory given back.

use std::collections::BTreeMap;
use std::time::Duration;

use placement::ShardId;
use raft::{ChangeCursor, Group, MachineFault, Urgency};
use storage::engine::WriteEngineError;
use storage::shard::{RewriteError, RewriteLimits, RewriteReport, ShardStore};
use tokio::time::Instant;

use super::checkpoints;
use super::checkpoints::Unsaved;
use super::folds::admit_own_fold;
use crate::config::CheckpointConfig;
use crate::host::{DiskJob, Host, HostFailure, LocalShard};
use crate::replicas::Replicas;

/// How often the host looks for something to do.
const LOOK_PAUSE: Duration = Duration::from_millis(200);
/// How often shard files are looked at that may be mostly empty.
const REWRITE_PAUSE: Duration = Duration::from_secs(30);
/// The same while there is no space left.
const REWRITE_PAUSE_SHORT: Duration = Duration::from_secs(2);
/// What is rewritten then: nothing that is removed gives its space back otherwise.
const REWRITE_SHORT: RewriteLimits = RewriteLimits {
    file_bytes_min: 1 << 20,
    live_percent_min: 75,
};

/// Slices of forgotten versions that leave a shard's index ahead of one checkpoint, at most: the checkpoints of others wait.
const SWEEP_SLICES_MAX: usize = 512;

/// How much more may be unsaved of a replica that does not vote. It is fed old log, and for as long as that takes it falls behind
/// with what it saves: nobody waits for it, but for what is not left to the background all who wait for answers on the host pay.
const NEWCOMER_TIMES: u64 = 4;

/// A checkpoint is left to the background for as long as that keeps up: what is unsaved takes memory, and is read again at
/// a start.
fn urgency(config: &CheckpointConfig, late: Duration, dirty_bytes: u64, is_voter: bool) -> Urgency {
    let dirty_max = config.dirty_bytes_max;
    let is_behind = match is_voter {
        true => late > checkpoints::short_interval(config) || dirty_bytes >= dirty_max,
        false => dirty_bytes >= dirty_max.saturating_mul(NEWCOMER_TIMES),
    };
    match is_behind {
        true => Urgency::Awaited,
        false => Urgency::Background,
    }
}

/// Requests are served between the slices: a capture would hold them up for all of it.
async fn sweep_ahead(store: &ShardStore) {
    for _ in (0..SWEEP_SLICES_MAX).take_while(|_| store.sweep_ahead()) {
        tokio::task::yield_now().await;
    }
}

/// Checkpoints the replicas that are [due](checkpoints::due), one at a time. A replica whose disk failed a
/// write stops the host: its log could never be purged again, and no new replica be made from it.
pub(crate) async fn keep_checkpoints(host: Host, replicas: Replicas) {
    // Measured by the runtime's clock: after a jump back of the wall clock nothing would be due for as long.
    let mut dirty: BTreeMap<ShardId, (Instant, u64)> = BTreeMap::new();
    let mut garbage_since: BTreeMap<ShardId, Instant> = BTreeMap::new();
    let mut cursor = ChangeCursor::default();
    let Some(raft) = host.raft() else { return };
    let mut saved = Vec::new();
    loop {
        tokio::time::sleep(LOOK_PAUSE).await;
        let (now, config) = (Instant::now(), host.checkpoint_config());
        for shard in raft.active_groups(&mut cursor).into_iter().chain(saved.drain(..)) {
            let group = raft.group(shard);
            if let Some(reason) = group.as_ref().and_then(Group::failure) {
                replica_failed(&host, &replicas, shard, reason).await;
                dirty.remove(&shard);
                continue;
            }
            match group.map_or(0, |group| group.dirty_bytes()) {
                0 => drop(dirty.remove(&shard)),
                bytes => dirty.entry(shard).or_insert((now, 0)).1 = bytes,
            }
            let garbage = host
                .shard(shard)
                .map_or(0, |local| local.store.collectable_bytes());
            if garbage >= checkpoints::SHARD_BYTES {
                garbage_since.entry(shard).or_insert(now);
            } else {
                garbage_since.remove(&shard);
            }
        }
        let unsaved = dirty.iter().map(|(&shard, &(since, bytes))| Unsaved {
            shard,
            bytes,
            age: now - since,
            garbage_age: garbage_since.get(&shard).map(|since| now - *since),
        });
        let unsaved: Vec<Unsaved> = unsaved.collect();
        let interval = match host.space().own().1 {
            Some(_) => checkpoints::short_interval(&config),
            None if host.is_memory_scarce() => checkpoints::short_interval(&config),
            None => Duration::from_millis(config.interval_ms),
        };
        let placement_bytes = host.placement().map_or(0, |local| local.machine.saved_bytes());
        for replica in checkpoints::due(&config, interval, placement_bytes, unsaved) {
            dirty.insert(replica.shard, (Instant::now(), replica.bytes));
            garbage_since.remove(&replica.shard);
            saved.push(replica.shard);
            let disk = host.shard(replica.shard).map(|local| local.disk);
            match checkpoint(&host, replica.shard, now.elapsed()).await {
                // The replica may have been destroyed meanwhile, so only its disk still shows the cause.
                Err(_) if disk.as_ref().is_some_and(|disk| disk.failure().is_some()) => {
                    replicas.stop_if_damaged(replica.shard).await;
                }
                Err(e) if !e.is_harmless() => {
                    replica_failed(&host, &replicas, replica.shard, e.to_string()).await
                }
                Ok(()) | Err(_) => {}
            }
        }
    }
}

/// Checkpoints one replica, which has waited behind others for `late`.
async fn checkpoint(host: &Host, shard: ShardId, late: Duration) -> Result<(), MachineFault> {
    let Some(group) = host.raft().and_then(|raft| raft.group(shard)) else {
        return Ok(());
    };
    let local = host.shard(shard);
    if let Some(local) = &local {
        // A rewrite can take minutes, and the checkpoints of all other replicas would wait behind this one.
        if local.store.is_file_busy() {
            return Err(MachineFault::Busy);
        }
        local.store.keep_written_rows(group.is_leader());
        sweep_ahead(&local.store).await;
    }
    let _claim = local.and_then(|local| admit_own_fold(host, &local));
    let urgency = urgency(
        &host.checkpoint_config(),
        late,
        group.dirty_bytes(),
        group.is_voter(),
    );
    group.try_checkpoint(urgency).await
}

/// Returns only if the host can go on without the replica.
async fn replica_failed(host: &Host, replicas: &Replicas, shard: ShardId, reason: String) {
    if !replicas.stop_if_damaged(shard).await {
        host.fail(HostFailure::Replica { shard, reason });
        std::future::pending().await
    }
}

/// Rewrites shard files of which little is live.
pub(crate) async fn keep_files_dense(host: Host, replicas: Replicas) {
    let mut waited = Duration::ZERO;
    loop {
        tokio::time::sleep(REWRITE_PAUSE_SHORT).await;
        waited += REWRITE_PAUSE_SHORT;
        let is_short = host.space().own().1.is_some();
        if !is_short && waited < REWRITE_PAUSE {
            continue;
        }
        waited = Duration::ZERO;
        for local in host.shards() {
            let (shard, store) = (local.group.id(), local.store.clone());
            let limits = if is_short {
                REWRITE_SHORT
            } else {
                store.rewrite_limits()
            };
            let owner = host.clone();
            let rewriting = host.background(move || rewrite_if_due(&owner, shard, &store, limits));
            match rewriting.await {
                Ok(Some(report)) => tracing::info!(%shard, ?report, "rewrote a sparse shard file"),
                Ok(None) | Err(RewriteError::Busy(_)) => {}
                Err(e @ RewriteError::UnknownOutcome(_)) => {
                    file_failed(&host, &replicas, &local, e.to_string()).await
                }
                Err(e) => tracing::error!(%shard, error = %e, "a sparse shard file was not rewritten"),
            }
        }
    }
}

/// `None`: the file is dense, or its copy has to wait for disk space.
fn rewrite_if_due(
    host: &Host,
    shard: ShardId,
    store: &ShardStore,
    limits: RewriteLimits,
) -> Result<Option<RewriteReport>, RewriteError> {
    if !store.is_sparser(limits).map_err(RewriteError::Size)? {
        return Ok(None);
    }
    let Ok(_claim) = host.claim_disk(shard, DiskJob::Rewrite, store.rewrite_bytes()) else {
        return Ok(None);
    };
    store.rewrite_if_sparser(limits)
}

/// Lets shards whose files are not used give up their cached pages.
pub(crate) async fn keep_caches_in_use(host: Host, replicas: Replicas) {
    let Some(pause) = idle_caches_pause(&host.config().checkpoint) else {
        return;
    };
    loop {
        tokio::time::sleep(pause).await;
        // It may lengthen a file, which a full disk may refuse.
        if host.space().own().1.is_some() {
            continue;
        }
        for local in host
            .shards()
            .into_iter()
            .filter(|local| local.store.is_cache_idle())
        {
            empty_cache(&host, &replicas, &local).await;
        }
    }
}

async fn empty_cache(host: &Host, replicas: &Replicas, local: &LocalShard) {
    let (shard, store) = (local.group.id(), local.store.clone());
    match host.background(move || store.empty_cache()).await {
        Ok(()) => {}
        Err(e @ WriteEngineError::Io(_)) => file_failed(host, replicas, local, e.to_string()).await,
        Err(e) => tracing::error!(%shard, error = %e, "the cache of an idle shard was not emptied"),
    }
}

/// Reports a file that takes no more writes. An idle shard has no next checkpoint that would.
pub(super) async fn file_failed(host: &Host, replicas: &Replicas, local: &LocalShard, reason: String) {
    // After a failed read the replica is set aside anyway, and may have been reopened since.
    if !replicas.has_tombstone(local.group.replica()) && local.disk.failure().is_none() {
        replica_failed(host, replicas, local.group.id(), reason).await;
    }
}

/// Lets groups that hold the oldest log segments give them up.
pub(crate) async fn keep_log_short(host: Host) {
    loop {
        tokio::time::sleep(LOOK_PAUSE * 10).await;
        super::wal::exempt_copied_logs(&host);
        let pinning = match host.space().own().0.is_scarce(&host.config().storage) {
            true => host.log().groups_in_full_segments(),
            false => host.log().pinning_groups(),
        };
        if pinning.is_empty() {
            continue;
        }
        for group in host.groups() {
            if !pinning.iter().any(|pin| pin.0 == group.replica().0) {
                continue;
            }
            if let Err(e) = group.release_log().await {
                tracing::warn!(shard = %group.id(), error = %e, "log space was not given back");
            }
        }
    }
}

/// How often idle caches are emptied; `None`: never.
fn idle_caches_pause(config: &CheckpointConfig) -> Option<Duration> {
    let are_emptied = config.cache_idle_ms > 0 && config.cache_bytes <= config.cache_idle_bytes_max;
    are_emptied.then(|| Duration::from_millis(config.cache_idle_ms))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use storage::failpoint::{Action, Failpoints, Firing};
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::serve::testing::{PATIENCE, Served, eventually};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_sync_that_fails_while_a_cache_is_emptied_stops_the_host() {
        let disk = Arc::new(SimDisk::new(1));
        let served = Served::start(&Arc::new(SimDisk::new(2)), |_, _| {}).await;
        served.init().await;
        let (host, mut local) = (served.host.clone(), served.host.shards().remove(0));
        let identity = storage::shard::ShardIdentity {
            cluster_id: "c".into(),
            shard_id: 1,
            replica_id: 1,
            start: Default::default(),
            end: None,
            r#gen: 1,
        };
        // On a disk of its own, no other sync can take the fault.
        local.store = ShardStore::create(disk.clone(), "/s".as_ref(), identity, Default::default()).unwrap();
        disk.fail_sync(1);
        let replicas = served.node.replicas.clone();
        tokio::spawn(async move { empty_cache(&host, &replicas, &local).await });
        eventually(|| served.host.stop().is_cancelled()).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_replica_that_is_being_rewritten_is_passed_over() {
        let (points, (release, held)) = (Failpoints::new(1), std::sync::mpsc::channel::<()>());
        let held = std::sync::Mutex::new(held);
        points.when_fired(move |_| assert!(held.lock().unwrap().recv().is_err()));
        points.arm(0, "shard.rewrite.begin", Action::Continue, Firing::Nth(1));
        let served = Served::start_with(&Arc::new(SimDisk::new(1)), points.host(0), |_, _| {}).await;
        served.init().await;
        let local = served.host.shards().remove(0);
        let rewriting = std::thread::spawn(move || while local.store.rewrite().is_err() {});
        eventually(|| points.passed().contains_key(&(0, "shard.rewrite.begin"))).await;
        let checkpoint = checkpoint(&served.host, local.group.id(), Duration::ZERO);
        let outcome = tokio::time::timeout(PATIENCE, checkpoint).await;
        drop(release);
        assert!(matches!(outcome, Ok(Err(MachineFault::Busy))), "{outcome:?}");
        rewriting.join().unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_rewrite_waits_until_there_is_room_for_its_copy() {
        const LIVE_BYTES: u64 = 4 << 20;
        const ALWAYS: RewriteLimits = RewriteLimits {
            file_bytes_min: 0,
            live_percent_min: 100,
        };
        let disk = Arc::new(SimDisk::new(1));
        let served = Served::start(&disk, |_, _| {}).await;
        served.init().await;
        let (host, local) = (&served.host, served.host.shards().remove(0));
        let client = client::Client::connect(client::ClientConfig::new([host.address()])).await;
        let client = client.unwrap().with_deadline(PATIENCE);
        for key in 0..16 {
            client
                .put(format!("{key}"), vec![7; LIVE_BYTES as usize / 16])
                .await
                .unwrap();
        }
        while local.store.rewrite_bytes() < LIVE_BYTES {
            drop(checkpoint(host, local.group.id(), Duration::ZERO).await);
            tokio::time::sleep(LOOK_PAUSE).await;
        }
        let rewrite = || rewrite_if_due(host, local.group.id(), &local.store, ALWAYS);
        disk.limit_writes(Some(LIVE_BYTES));
        eventually(|| host.space().own().1.is_some()).await;
        assert!(matches!(rewrite(), Ok(None)));
        assert_eq!(host.postponed_jobs().len(), 1);
        disk.limit_writes(None);
        eventually(|| matches!(rewrite(), Ok(Some(_)))).await;
        assert!(host.postponed_jobs().is_empty());
    }

    #[test]
    fn idle_caches_are_emptied_up_to_a_size_unless_that_is_turned_off() {
        let pause = |cache_idle_ms, cache_bytes| {
            idle_caches_pause(&CheckpointConfig {
                cache_idle_ms,
                cache_bytes,
                cache_idle_bytes_max: 1_000,
                ..CheckpointConfig::default()
            })
        };
        assert_eq!(pause(70, 1_000), Some(Duration::from_millis(70)));
        assert_eq!(pause(70, 1_001), None);
        assert_eq!(pause(0, 1_000), None);
        assert!(idle_caches_pause(&CheckpointConfig::default()).is_some());
    }

    #[test]
    fn checkpoints_are_left_to_the_background_until_they_fall_behind() {
        let config = CheckpointConfig::default();
        let (late_max, dirty_max) = (checkpoints::short_interval(&config), config.dirty_bytes_max);
        let later = late_max + Duration::from_millis(1);
        let urgency = |late, dirty_bytes, is_voter| urgency(&config, late, dirty_bytes, is_voter);
        assert_eq!(urgency(late_max, dirty_max - 1, true), Urgency::Background);
        assert_eq!(urgency(later, 1, true), Urgency::Awaited);
        assert_eq!(urgency(Duration::ZERO, dirty_max, true), Urgency::Awaited);
        // However late it is, nobody waits for a replica that does not vote: what it holds in memory is what counts.
        let newcomers_max = dirty_max * NEWCOMER_TIMES;
        assert_eq!(
            urgency(later * 100, newcomers_max - 1, false),
            Urgency::Background
        );
        assert_eq!(urgency(Duration::ZERO, newcomers_max, false), Urgency::Awaited);
    }
}
