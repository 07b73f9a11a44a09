//! The memory of a key, and the time of a restart, on one host.
//!
//! A key's memory is the growth of the process's anonymous resident memory, so it includes what the allocator wastes.

use std::time::Duration;

use tokio::time::Instant;

use super::GrowOptions;
use super::cluster::{Cluster, View};
use super::dataset::Dataset;
use crate::peer::within;
use crate::report::Report;

/// Caches and unsaved rows would count as index.
const SETTINGS: [&str; 3] = [
    "checkpoint.row_cache_bytes=0",
    "log.tail_bytes=1MiB",
    "checkpoint.interval_ms=2000",
];
pub(super) const FOLDING: [&str; 2] = ["limits.retention_ms=20000", "index.bytes_max=16MiB"];
pub(super) const RETENTION: Duration = Duration::from_secs(20);
const KEY_BYTES_MAX: f64 = 120.0;
/// From so many keys on, the index is mostly folded, and a restart has targets of its own.
const FOLDED_KEYS_MIN: usize = 10_000_000;
const FOLDED_KEY_BYTES_MAX: f64 = 15.0;
const RESTART_S_MAX: f64 = 4.0;
/// Memory has settled when it has not changed by a percent for so long. Idle files drop their pages within 10 s.
const STEADY: Duration = Duration::from_secs(12);
const RESTART_TIMEOUT: Duration = Duration::from_secs(900);

pub(super) async fn measure(
    options: &GrowOptions,
    cluster: &mut Cluster,
    dataset: &Dataset,
    report: &mut Report,
) -> anyhow::Result<()> {
    // An idle allocator would keep some tens of megabytes of free pages, which would count as index too.
    cluster.environment = vec![("MIMALLOC_PURGE_DELAY".to_owned(), "0".to_owned())];
    cluster.add_hosts(1, &[&SETTINGS[..], &FOLDING].concat())?;
    cluster.init().await?;
    let (empty_bytes, mut loaded) = (memory_bytes(&cluster.view), 0);
    report.add("Memory of the empty host, MB", empty_bytes as f64 / 1e6);
    for keys in options.keys.iter().map(|keys| *keys as usize) {
        let (phase, began) = (format!("{keys} keys"), Instant::now());
        let per_key = |bytes: u64| bytes.saturating_sub(empty_bytes) as f64 / keys as f64;
        dataset.fill(cluster, loaded..keys, u64::MAX).await?;
        report.add(
            &format!("{phase}: puts per second"),
            (keys - loaded) as f64 / began.elapsed().as_secs_f64(),
        );
        loaded = keys;
        tokio::time::sleep(RETENTION.min(began.elapsed())).await;
        let bytes = settled_memory_bytes(cluster).await?;
        report.at_most(
            &format!("{phase}: bytes per key after loading"),
            per_key(bytes),
            KEY_BYTES_MAX,
        );
        report.add(&format!("{phase}: shards"), cluster.view.shards.len() as f64);
        cluster
            .measure_files(&phase, dataset.bytes_of(keys), report)
            .await?;
        let (name, seconds) = (
            format!("{phase}: restart, seconds"),
            restart(cluster).await?.as_secs_f64(),
        );
        match keys {
            FOLDED_KEYS_MIN => report.at_most(&name, seconds, RESTART_S_MAX),
            _ => report.add(&name, seconds),
        }
        let bytes = settled_memory_bytes(cluster).await?;
        report.at_most(
            &format!("{phase}: bytes per key after a restart"),
            per_key(bytes),
            if keys >= FOLDED_KEYS_MIN {
                FOLDED_KEY_BYTES_MAX
            } else {
                KEY_BYTES_MAX
            },
        );
    }
    dataset.read_back(cluster).await
}

fn memory_bytes(view: &View) -> u64 {
    view.usage.values().map(|usage| usage.memory_bytes).sum()
}

async fn settled_memory_bytes(cluster: &mut Cluster) -> anyhow::Result<u64> {
    let (mut level, mut since) = (0, Instant::now());
    let is_steady = |view: &View| {
        if memory_bytes(view).abs_diff(level) > (level / 100).max(1 << 20) {
            (level, since) = (memory_bytes(view), Instant::now());
        }
        since.elapsed() >= STEADY && view.is_quiet()
    };
    cluster.wait("steady memory", is_steady).await?;
    Ok(memory_bytes(&cluster.view))
}

/// The time from the start of the process, after SIGKILL and with a cold page cache, until every shard has answered a linearizable read.
async fn restart(cluster: &Cluster) -> anyhow::Result<Duration> {
    cluster.evict_files()?;
    cluster.processes.restart(0)?;
    let began = Instant::now();
    let read_each = || async {
        // The SDK's pauses between retries would grow, and add to the time.
        let client = cluster.connect().await?.with_deadline(Duration::from_millis(250));
        for shard in &cluster.view.shards {
            client.get([&shard.start[..], &[0]].concat()).await?;
        }
        Ok(began.elapsed())
    };
    within(RESTART_TIMEOUT, "every shard serves", read_each).await
}
