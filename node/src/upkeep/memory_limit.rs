//! Follows the memory limit of the host's container, which can change while it runs.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::host::Host;

const INTERVAL: Duration = Duration::from_millis(500);

/// `available_bytes` reads the limit, or 0 if it cannot. The `given` settings stay as they are.
pub(crate) async fn follow_memory_limit(host: Host, given: BTreeSet<String>, available_bytes: fn() -> u64) {
    let mut previous = host.memory_sizes().limit_bytes;
    while previous > 0 {
        tokio::time::sleep(INTERVAL).await;
        let found = available_bytes();
        if found == 0 {
            continue;
        }
        // A rise counts when it is seen twice, since a file that could not be read looks like one.
        let limit_bytes = found.min(std::mem::replace(&mut previous, found));
        let before = host.memory_sizes();
        let sizes = before.refitted(limit_bytes, &given);
        if sizes != before {
            tracing::info!(
                limit_bytes,
                before = before.limit_bytes,
                "the memory limit has changed"
            );
            host.resize_memory(sizes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::memory::{Sizes, defaults_for};
    use crate::serve::testing::{Served, eventually};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_host_follows_its_limit_down_and_up() {
        static AVAILABLE: AtomicU64 = AtomicU64::new(0);
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        let host = &served.host;
        host.resize_memory(Sizes::of(&defaults_for(64 << 30)));
        host.spawn(follow_memory_limit(host.clone(), BTreeSet::new(), || {
            AVAILABLE.load(SeqCst)
        }));
        for limit_bytes in [8_u64 << 30, 32 << 30] {
            AVAILABLE.store(limit_bytes, SeqCst);
            eventually(|| host.budget().memory_bytes() as u64 == limit_bytes).await;
            assert_eq!(host.memory_sizes(), Sizes::of(&defaults_for(limit_bytes)));
            assert_eq!(host.checkpoint_config().row_cache_bytes, limit_bytes / 4);
        }
        served.stop().await;
    }
}
