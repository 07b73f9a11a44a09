//! The NOMEMORY alarm: writes that add data are refused before the kernel ends the process.
//!
//! It works like NOSPACE (see `space`), with the process's anonymous memory held against a quota.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use godwit_http::budget::{EVICTION_INTERVAL, Pressure};
use placement::{HostId, ShardId};

use super::space::{Look, Resource, Turn};
use crate::config::StorageConfig;
use crate::host::Host;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// The rest is for requests in flight, checkpoints, sockets and the program's code.
const ALARM_PERCENT: u64 = 75;
/// From here on, stalled clients lose their connections, whose buffers the budget does not see.
const EVICTION_PERCENT: u64 = 65;
/// A written byte is held several times over: in the request, the WAL's tail, the memtable and a checkpoint.
const COPIES: u64 = 8;
/// Too small for a burst of them to overshoot, so another client's burst does not refuse them.
const SMALL_WRITE_BYTES: usize = 4 << 10;

/// Bytes that clients may write until the next sample, so that no burst overshoots the limit unseen.
#[derive(Debug)]
pub(crate) struct WriteBudget(AtomicI64);

impl Default for WriteBudget {
    fn default() -> Self {
        Self(AtomicI64::new(i64::MAX))
    }
}

impl Host {
    /// Charges writes of `bytes` to `shard`. Returns the host that has no memory for them, if there is one.
    pub fn charge_memory(&self, shard: ShardId, bytes: usize) -> Option<HostId> {
        let is_spent = || {
            self.shared
                .resources
                .write_budget
                .0
                .fetch_sub(bytes as i64, Ordering::Relaxed)
                < 0
                && bytes > SMALL_WRITE_BYTES
        };
        self.short_of_memory(shard)
            .or_else(|| is_spent().then(|| self.id()))
    }

    /// This host or one with a voter of `shard`, if it is short of memory.
    pub fn short_of_memory(&self, shard: ShardId) -> Option<HostId> {
        self.first_short_of(&self.shared.resources.memory, shard)
    }

    /// The usage at which NOMEMORY is raised; 0 without a limit.
    pub(crate) fn memory_alarm_bytes(&self) -> u64 {
        let reusable = self.shared.resources.reusable_bytes.load(Ordering::Relaxed);
        self.config().limits.memory_bytes_max / 100 * ALARM_PERCENT + reusable
    }

    /// Whether unsaved changes should be checkpointed early, to free their memory.
    pub(crate) fn is_memory_scarce(&self) -> bool {
        let limit = self.config().limits.memory_bytes_max;
        limit > 0 && self.shared.resources.memory.own().0.used_bytes > limit / 2
    }

    pub(crate) async fn evict_stalled_clients(self) {
        let (budget, mut logged) = (self.budget(), 0);
        let threshold = self.config().limits.memory_bytes_max / 100 * EVICTION_PERCENT;
        loop {
            tokio::time::sleep(EVICTION_INTERVAL).await;
            budget.evict(match self.memory().own().0.used_bytes > threshold {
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

    pub(crate) async fn watch_memory(self) {
        let limit_bytes = self.config().limits.memory_bytes_max;
        if limit_bytes > 0 {
            self.spawn(self.clone().relieve_memory());
        }
        let mut notified = Duration::ZERO;
        while limit_bytes > 0
            && let Some(used_bytes) = self.used_memory_bytes()
        {
            let quota = StorageConfig {
                quota_bytes: self.memory_alarm_bytes(),
                free_bytes_min: 0,
            };
            self.budget().note_usage(used_bytes as usize);
            let budget = quota.quota_bytes.saturating_sub(used_bytes) / COPIES;
            self.shared
                .resources
                .write_budget
                .0
                .store(budget as i64, Ordering::Relaxed);
            let change = self.shared.resources.memory.note_own(
                Look {
                    used_bytes,
                    free_bytes: 0,
                },
                &quota,
                self.now_ms(),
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
            let is_short = self.shared.resources.memory.own().1.is_some();
            if change != Turn::Same || is_short && self.uptime() >= notified + NOTICE_INTERVAL {
                notified = self.uptime();
                // A host that does not replicate is no reason for the others to refuse writes.
                let (host, is_short) = (self.clone(), is_short && !self.is_disk_hung());
                self.spawn(async move { host.tell_neighbours(Resource::Memory, is_short).await });
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }
}
