//! Samples the process's memory for the alarm NOMEMORY, and evicts stalled clients under pressure.

use std::time::Duration;

use godwit_budget::{EVICTION_INTERVAL, Pressure};

use super::memory_relief::relieve_memory;
use super::space::{Resource, tell_neighbours};
use crate::config::StorageConfig;
use crate::host::{Host, Look, Turn};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// From here on, stalled clients lose their connections, whose buffers the budget does not see.
const EVICTION_PERCENT: u64 = 65;

pub(crate) async fn evict_stalled_clients(host: Host) {
    let (budget, mut logged) = (host.budget(), 0);
    loop {
        tokio::time::sleep(EVICTION_INTERVAL).await;
        let threshold = host.memory_sizes().limit_bytes / 100 * EVICTION_PERCENT;
        budget.evict(match host.memory().own().0.used_bytes > threshold {
            true => Pressure::Process,
            false => Pressure::Budget,
        });
        let count = budget.evictions() - logged;
        if count > 0 {
            logged += count;
            tracing::warn!(
                count,
                "closed connections that held memory and did not read or send"
            );
        }
    }
}

pub(crate) async fn watch_memory(host: Host) {
    let limit_bytes = host.config().limits.memory_bytes_max;
    if limit_bytes > 0 {
        host.spawn(relieve_memory(host.clone()));
    }
    let (mut notified, mut was_tight) = (Duration::ZERO, false);
    while limit_bytes > 0
        && let Some(used_bytes) = host.used_memory_bytes()
    {
        let limit_bytes = host.memory_sizes().limit_bytes;
        let quota = StorageConfig {
            quota_bytes: host.memory_alarm_bytes(),
            free_bytes_min: 0,
        };
        host.budget().note_usage(used_bytes as usize);
        let cache_bytes = host.row_cache().stats().bytes;
        host.stored()
            .note_sample(quota.quota_bytes, used_bytes, cache_bytes);
        let change = host.memory().note_own(
            Look {
                used_bytes,
                free_bytes: 0,
            },
            &quota,
            host.now_ms(),
        );
        match change {
            Turn::Raised => tracing::error!(
                used_bytes,
                limit_bytes,
                "alarm NOMEMORY: refusing writes that add data"
            ),
            Turn::Cleared => tracing::info!(used_bytes, limit_bytes, "alarm NOMEMORY cleared"),
            Turn::Same => {}
        }
        let is_short = host.memory().own().1.is_some();
        let headroom = host.stored().headroom();
        let has_turned = change != Turn::Same || headroom.is_some() != was_tight;
        was_tight = headroom.is_some();
        if has_turned || (is_short || was_tight) && host.uptime() >= notified + NOTICE_INTERVAL {
            notified = host.uptime();
            // A host that does not replicate is no reason for the others to refuse writes.
            let (teller, is_short) = (host.clone(), is_short && !host.is_disk_hung());
            let resource = Resource::Memory(headroom.filter(|_| !host.is_disk_hung()));
            host.spawn(async move { tell_neighbours(&teller, resource, is_short).await });
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
