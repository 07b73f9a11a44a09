//! Keeps the WAL in proportion to what is not yet checkpointed.
//!
//! Raft purges by the number of entries, whatever their size. This task purges by bytes, and only what no replica
//! is known to need. `log.live_bytes_max` remains the hard limit, at which groups are purged regardless.
//! Only the logs that copies need are exempt from it, within limits of their own.

use std::collections::BTreeSet;
use std::time::Duration;

use storage::log::LogGroup;

use super::former_ranges::purge_withheld_splits;
use crate::host::Host;

const INTERVAL: Duration = Duration::from_secs(1);
/// Segments' worth of recent entries that stay although they are checkpointed, so that a new leader can serve a
/// follower that lags a little.
const KEPT_SEGMENTS: u64 = 2;
/// Spare segments that were not needed for this many passes are deleted.
const SPARE_PASSES: usize = 15;
/// A copy outruns its shard's writers, so one whose log is this many times the shard's size will not catch up.
const COPIED_LOG_TIMES_MAX: u64 = 2;
/// Entries that a host keeps for copies. Each takes 48 bytes of memory.
const COPIED_ENTRIES_MAX: u64 = 4 << 20;

/// A log that is kept for a copy of its shard.
#[derive(Clone, Copy)]
struct CopiedLog {
    group: LogGroup,
    entries: u64,
    bytes: u64,
    shard_bytes: u64,
}

/// Purges checkpointed entries, and deletes the spare segments that a burst has left.
pub(crate) async fn trim_wal(host: Host) {
    loop {
        for _ in 0..SPARE_PASSES {
            tokio::time::sleep(INTERVAL).await;
            purge_withheld_splits(&host).await;
            trim_logs(&host).await;
        }
        let log = host.log().clone();
        if let Err(error) = host.background(move || log.release_unused_spares()).await {
            tracing::warn!(%error, "a spare WAL segment was not deleted");
        }
    }
}

/// Every group keeps the same share of its log.
async fn trim_logs(host: &Host) {
    let kept_bytes = host.config().log.segment_bytes * KEPT_SEGMENTS;
    let live_bytes = host.log().stats().live_bytes;
    if live_bytes <= kept_bytes {
        return;
    }
    for group in host.groups() {
        if let Err(error) = group.trim_log(kept_bytes * 100 / live_bytes).await {
            tracing::debug!(shard = %group.id(), %error, "the log was not trimmed");
        }
    }
}

/// Exempts the logs that copies need from `log.live_bytes_max`, as far as there is room for them.
pub(super) fn exempt_copied_logs(host: &Host) {
    let shards = host.shards();
    let logs = shards.iter().filter_map(|local| {
        let (entries, bytes) = local.group.log_kept_for_copy()?;
        Some(CopiedLog {
            group: LogGroup(local.group.replica().0),
            entries,
            bytes,
            shard_bytes: local.store.file_size().ok()?.live_bytes,
        })
    });
    let room_bytes = host.space().own().0.room_bytes(&host.config().storage);
    host.log()
        .exempt(affordable(logs.collect(), room_bytes.unwrap_or(0)));
}

/// The logs that fit, the shortest first. Together they are no larger than the room that is left beside them.
fn affordable(mut logs: Vec<CopiedLog>, room_bytes: u64) -> BTreeSet<LogGroup> {
    logs.retain(|log| log.bytes <= log.shard_bytes.saturating_mul(COPIED_LOG_TIMES_MAX));
    logs.sort_by_key(|log| log.bytes);
    let (mut entries, mut bytes) = (0, 0);
    let fitting = logs.iter().take_while(|log| {
        (entries, bytes) = (entries + log.entries, bytes + log.bytes);
        entries <= COPIED_ENTRIES_MAX && bytes <= room_bytes
    });
    fitting.map(|log| log.group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn copied_logs_are_bounded_by_their_shards_the_disk_and_memory() {
        let log = |group, entries, gib| CopiedLog {
            group: LogGroup(group),
            entries,
            bytes: gib * GIB,
            shard_bytes: 4 * GIB,
        };
        let cases: [(_, _, &[u64]); 5] = [
            ([log(1, 1_000, 3), log(2, 1_000, 2)], 5, &[1, 2]),
            ([log(1, 1_000, 3), log(2, 1_000, 2)], 4, &[2]),
            ([log(1, 1_000, 3), log(2, 1_000, 2)], 0, &[]),
            ([log(1, 1_000, 8), log(2, 1_000, 9)], 100, &[1]),
            ([log(1, 1_000, 1), log(2, COPIED_ENTRIES_MAX, 2)], 100, &[1]),
        ];
        for (logs, room_gib, exempt) in cases {
            let exempt: BTreeSet<_> = exempt.iter().copied().map(LogGroup).collect();
            assert_eq!(affordable(logs.to_vec(), room_gib * GIB), exempt);
        }
    }
}
