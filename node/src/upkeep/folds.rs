//! When a host folds the key indexes of its replicas into their files.
//!
//! While the indexes take more than their share of memory, it folds those that free most. A fold may rewrite its
//! shard's whole table, so it must free a fair part of the index. A shard with much garbage folds at its next
//! checkpoint by itself; the rest of the garbage is collected from here.

use std::collections::BTreeMap;
use std::time::Duration;

use placement::ReplicaId;
use raft::Urgency;
use storage::shard::FoldGain;
use tokio::time::{Instant, sleep};

use super::maintenance::file_failed;
use crate::config::HostConfig;
use crate::host::{DiskClaim, DiskJob, Host, LocalShard};
use crate::replicas::Replicas;

const INTERVAL: Duration = Duration::from_millis(500);
/// While the process uses less than the indexes may.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const GARBAGE_INTERVAL: Duration = Duration::from_secs(3_600);
/// The same while the disk is short of space.
const URGENT_GARBAGE_INTERVAL: Duration = Duration::from_secs(10);
/// A fold must free this part of what the whole index would take.
const GAIN_PART: u64 = 16;
/// The same while the indexes take twice their share.
const URGENT_GAIN_PART: u64 = 128;
/// A fold must also be worth its sync: it frees this much, or a 256th of a very small share.
const GAIN_BYTES_MIN: u64 = 64 << 10;
/// A split that has kept a shard whole for this long after its copy was abandoned.
const STAGE_LIFE: Duration = Duration::from_secs(600);
/// Requests after a restart have the disk first.
const VERIFICATION_DELAY: Duration = Duration::from_secs(10);

/// The memory for key indexes; `None` without any limit.
pub(crate) fn index_bytes_max(config: &HostConfig, limit_bytes: u64) -> Option<u64> {
    let limits = [config.index.bytes_max, limit_bytes / 4];
    limits.into_iter().find(|bytes| *bytes > 0)
}

/// The default share shrinks once the process, less its row cache, uses half of its limit. Otherwise indexes within their
/// share could keep it at the threshold of `NOMEMORY` for good.
fn share_under_pressure(config: &HostConfig, limit_bytes: u64, bytes_max: u64, uncached_bytes: u64) -> u64 {
    match config.index.bytes_max == 0 && uncached_bytes > limit_bytes / 2 {
        true => bytes_max / 4,
        false => bytes_max,
    }
}

/// The part of a shard's whole index that a fold must free, when the host's indexes take `bytes`.
fn gain_part(bytes: u64, share: u64) -> u64 {
    match bytes / 2 > share {
        true => URGENT_GAIN_PART,
        false => GAIN_PART,
    }
}

pub(crate) async fn keep_indexes_small(host: Host, replicas: Replicas) {
    let (mut collected, mut checked, mut staged) = (Instant::now(), Instant::now(), BTreeMap::new());
    loop {
        let bytes_max = index_bytes_max(host.config(), host.memory_sizes().limit_bytes).unwrap_or(u64::MAX);
        let may_exceed = !(1..bytes_max).contains(&host.memory().own().0.used_bytes) && bytes_max < u64::MAX;
        sleep(if may_exceed { INTERVAL } else { IDLE_INTERVAL }).await;
        if may_exceed {
            free_memory(&host, &replicas, bytes_max).await;
        }
        if checked.elapsed() >= STAGE_LIFE / 10 {
            drop_abandoned_stages(&host, &mut staged).await;
            checked = Instant::now();
        }
        let interval = match host.space().own().1 {
            Some(_) => URGENT_GARBAGE_INTERVAL,
            None => GARBAGE_INTERVAL,
        };
        if collected.elapsed() >= interval {
            collect_garbage(&host, &replicas, bytes_max).await;
            collected = Instant::now();
        }
    }
}

async fn free_memory(host: &Host, replicas: &Replicas, bytes_max: u64) {
    let shards = host.shards();
    let mut bytes: u64 = shards.iter().map(|local| local.store.index_bytes()).sum();
    let limit_bytes = host.memory_sizes().limit_bytes;
    let share = share_under_pressure(
        host.config(),
        limit_bytes,
        bytes_max,
        host.uncached_memory_bytes(),
    );
    if bytes <= share {
        return;
    }
    let part = gain_part(bytes, share);
    let gains = shards
        .iter()
        .filter_map(|local| Some((local, local.store.fold_gain()?)))
        .filter(|(_, gain)| gain.memory_bytes >= GAIN_BYTES_MIN.min(bytes_max / 256));
    let mut gains =
        Vec::from_iter(gains.filter(|(local, it)| it.memory_bytes > local.store.live_index_bytes() / part));
    gains.sort_by_key(|(_, gain)| std::cmp::Reverse(gain.memory_bytes));
    for (local, gain) in gains {
        if bytes <= share {
            break;
        }
        // At a low priority the writers would outrun it.
        if fold(host, replicas, local, gain, Urgency::Awaited).await {
            bytes = bytes.saturating_sub(gain.memory_bytes);
        }
    }
}

/// `staged`: since when each replica has been seen to wait for a split.
async fn drop_abandoned_stages(host: &Host, staged: &mut BTreeMap<ReplicaId, Instant>) {
    let before = std::mem::take(staged);
    let is_copying = |local: &LocalShard| host.is_running(local.group.id(), DiskJob::BegunSplit);
    let shards = host.shards_where(|local| local.store.is_staged());
    for local in shards.into_iter().filter(|local| !is_copying(local)) {
        let (replica, store) = (local.group.replica(), local.store.clone());
        match before.get(&replica).copied().unwrap_or_else(Instant::now) {
            since if since.elapsed() < STAGE_LIFE => drop(staged.insert(replica, since)),
            _ => host.blocking(move || store.drop_stage()).await,
        }
    }
}

async fn collect_garbage(host: &Host, replicas: &Replicas, bytes_max: u64) {
    for local in host.shards() {
        if let Some(gain) = local.store.fold_gain().filter(|gain| gain.garbage_bytes > 0) {
            fold(host, replicas, &local, gain, Urgency::Background).await;
            // A pass can take minutes, and the indexes grow meanwhile.
            free_memory(host, replicas, bytes_max).await;
        }
    }
}

/// Returns whether the replica was folded.
async fn fold(
    host: &Host,
    replicas: &Replicas,
    local: &LocalShard,
    gain: FoldGain,
    urgency: Urgency,
) -> bool {
    // To wait for a rewrite would keep the indexes of all other replicas in memory.
    if local.store.is_file_busy() {
        return false;
    }
    let (shard, began) = (local.group.id(), Instant::now());
    let Ok(_claim) = host.claim_disk(shard, DiskJob::Fold, gain.written_bytes) else {
        return false;
    };
    local.store.request_fold();
    let outcome = local.group.try_checkpoint(urgency).await;
    match &outcome {
        Ok(()) => tracing::debug!(%shard, ?gain, took = ?began.elapsed(), "folded a key index"),
        Err(fault) if fault.is_harmless() => {}
        Err(fault) => file_failed(host, replicas, local, fault.to_string()).await,
    }
    outcome.is_ok()
}

/// Lets the next checkpoint fold for its garbage only if there is room. Hold the claim until its end.
pub(super) fn admit_own_fold(host: &Host, local: &LocalShard) -> Option<DiskClaim> {
    let gain = local.store.own_fold_gain()?;
    let claim = host.claim_disk(local.group.id(), DiskJob::Fold, gain.written_bytes);
    match claim {
        Ok(_) => local.store.resume_own_folds(),
        Err(_) => local.store.postpone_own_folds(),
    }
    claim.ok()
}

/// Verifies what opening the folded replicas has skipped. Damage raises the same alarm as that of any other read.
pub(crate) async fn verify_bases(host: Host) {
    sleep(VERIFICATION_DELAY).await;
    let unverified = host.shards_where(|local| local.store.is_unverified());
    // A handle would keep the file of a replica that leaves meanwhile.
    for shard in Vec::from_iter(unverified.into_iter().map(|local| local.group.id())) {
        if let Some(store) = host.shard(shard).map(|local| local.store)
            && let Err(error) = host.background(move || store.verify_base()).await
        {
            tracing::error!(%shard, %error, "a folded replica does not verify");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_share_shrinks_under_pressure() {
        let mut config = HostConfig::default();
        let shares = |config: &HostConfig| {
            let bytes_max = index_bytes_max(config, 1_600).unwrap();
            [800, 801].map(|used| share_under_pressure(config, 1_600, bytes_max, used))
        };
        assert_eq!(shares(&config), [400, 100]);
        let parts = shares(&config).map(|share| gain_part(300, share));
        assert_eq!(parts, [GAIN_PART, URGENT_GAIN_PART]);
        config.index.bytes_max = 700;
        assert_eq!(shares(&config), [700, 700]);
    }
}
