//! Relief from memory pressure: the row cache shrinks, and memory that the key indexes have freed counts as free.
//!
//! Keys of all shards share the allocator's pages, so the process hardly shrinks when some are deleted or a replica
//! leaves. New keys reuse that memory. The alarm's threshold therefore rises by what the indexes have lost, less what
//! the process has shrunk by, which its usage already shows.

use std::time::Duration;

use crate::host::Host;

const INTERVAL: Duration = Duration::from_millis(250);
/// The row cache gives way to keep the process below this share of its limit.
const CACHE_PERCENT: u64 = 65;
/// It is resized in this many steps, and keeps one.
const CACHE_STEPS: u64 = 32;
/// Bounds the rise of the threshold, since allocations of other sizes cannot reuse the memory.
const REUSABLE_PERCENT_MAX: u64 = 15;

pub(super) async fn relieve_memory(host: Host) {
    let (mut capacity, mut peak) = (host.config().checkpoint.row_cache_bytes, Peak::default());
    loop {
        tokio::time::sleep(INTERVAL).await;
        let sizes = host.memory_sizes();
        let (limit, configured) = (sizes.limit_bytes, sizes.row_cache_bytes);
        let uncached = host.uncached_memory_bytes();
        let wanted = cache_bytes(configured, limit, uncached);
        if std::mem::replace(&mut capacity, wanted) != wanted {
            let cache = host.row_cache().clone();
            host.blocking(move || cache.resize(wanted)).await;
        }
        let mut index_bytes = None;
        if host.is_memory_scarce() {
            let shards = host.shards().into_iter();
            index_bytes = Some(
                host.blocking(move || shards.map(|local| local.store.index_bytes()).sum())
                    .await,
            );
        }
        let reusable = peak.reusable_bytes(index_bytes, uncached, limit);
        host.note_reusable_memory(reusable);
    }
}

fn cache_bytes(configured: u64, limit: u64, uncached: u64) -> u64 {
    let step = configured.div_ceil(CACHE_STEPS).max(1);
    let room = (limit / 100 * CACHE_PERCENT).saturating_sub(uncached);
    ((room / step).max(1) * step).min(configured)
}

/// The last sample at which the allocator held no freed index memory.
#[derive(Default)]
struct Peak {
    index_bytes: u64,
    used_bytes: u64,
    /// The most that the process has shrunk since. What it takes again is in use.
    returned_bytes: u64,
}

impl Peak {
    /// `index_bytes` is `None` while memory is plentiful: then the allocator has returned what was freed.
    fn reusable_bytes(&mut self, index_bytes: Option<u64>, used_bytes: u64, limit: u64) -> u64 {
        self.returned_bytes = self
            .returned_bytes
            .max(self.used_bytes.saturating_sub(used_bytes));
        let reusable = index_bytes.map_or(0, |bytes| {
            self.index_bytes.saturating_sub(bytes + self.returned_bytes)
        });
        if reusable == 0 {
            *self = Peak {
                index_bytes: index_bytes.unwrap_or(0),
                used_bytes,
                returned_bytes: 0,
            };
        }
        reusable.min(limit / 100 * REUSABLE_PERCENT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_gives_way_before_the_alarm() {
        assert_eq!(
            [100, 500, 700].map(|uncached| cache_bytes(320, 1_000, uncached)),
            [320, 150, 10]
        );
        assert_eq!(cache_bytes(0, 1_000, 0), 0);
    }

    #[test]
    fn memory_that_the_process_has_returned_does_not_count_twice() {
        let mut peak = Peak::default();
        let samples = [
            (500, 750),
            (400, 750),
            (400, 690),
            (400, 740),
            (400, 650),
            (380, 650),
        ];
        assert_eq!(
            samples.map(|(index, used)| peak.reusable_bytes(Some(index), used, 1_000)),
            [0, 100, 40, 40, 0, 20]
        );
    }

    #[test]
    fn freed_memory_counts_until_it_is_reused_or_returned() {
        let mut peak = Peak::default();
        let samples = [Some(500), Some(400), Some(100), Some(480), None, Some(100)];
        assert_eq!(
            samples.map(|bytes| peak.reusable_bytes(bytes, 750, 1_000)),
            [0, 100, 150, 20, 0, 0]
        );
    }
}
