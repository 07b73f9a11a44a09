//! The NOMEMORY alarm: writes that add data are refused before the kernel ends the process.
//!
//! It works like NOSPACE (see `space`), with the process's anonymous memory held against a quota.
//! It is the last resort: the shares of `stored` refuse the largest holder before.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use godwit_control::proto::Headroom;
use placement::{HostId, ShardId};
use tokio::time::sleep;

use super::stored::{Growth, Shortage};
use crate::host::{Host, LocalShard};

/// The rest is for requests in flight, checkpoints, sockets and the program's code.
const ALARM_PERCENT: u64 = 75;
/// Longer than the time between two samples of the memory.
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Host {
    /// Admits writes to a shard if each of its voters has the memory, and charges them to the shard's holder.
    pub fn admit_growth(&self, local: &LocalShard, growth: Growth) -> Result<(), Shortage> {
        let (stored, shard) = (self.stored(), local.group.id());
        // Deleting is the way out of NOMEMORY, so only the shares judge it.
        if !matches!(growth, Growth::Deletion(_))
            && let Some(full) = self.short_of_memory(shard)
        {
            return Err(Shortage::Host(full.0));
        }
        let voters = self.tight_voters(shard);
        let keyspace = local.is_keyspace.then_some(&*local.holding);
        stored.admit(self.id(), &voters, keyspace, growth)
    }

    /// Sets memory aside for one deletion of native keys, which the key `witness` names, in place of what it had.
    ///
    /// The memory is held until the deletion is applied here and sampled. Otherwise it is given up after `life`, or once
    /// no transaction has the key locked.
    pub(crate) fn reserve_deletion(
        &self,
        local: &LocalShard,
        witness: Bytes,
        bytes: u64,
        life: Duration,
    ) -> Result<(), Shortage> {
        let (shard, until) = (local.group.id(), self.uptime() + life);
        let name = (shard, witness);
        let Some(number) = self.stored().reserve_deletion(self.id(), &name, bytes)? else {
            return Ok(());
        };
        let host = self.clone();
        self.spawn(async move {
            let is_pending = |local: LocalShard| {
                !local.store.has_deleted(&name.1)
                    && (host.uptime() < until || local.store.may_delete(&name.1))
            };
            while host.native_shard(shard).is_some_and(is_pending) {
                sleep(DELETION_POLL_INTERVAL).await;
            }
            sleep(DELETION_POLL_INTERVAL).await;
            host.stored().release_deletion(&name, number);
        });
        Ok(())
    }

    /// The other voters of a shard, and their addresses.
    pub(crate) fn other_voters(&self, shard: ShardId) -> Vec<(HostId, String)> {
        let map = self.map();
        self.with_voters(shard, |voters| {
            let others = voters
                .iter()
                .map(|voter| HostId(*voter))
                .filter(|voter| *voter != self.id());
            Vec::from_iter(others.filter_map(|voter| Some((voter, map.hosts.get(&voter)?.address.clone()))))
        })
    }

    /// A deletion that takes more would not fit after a short wait either.
    pub(crate) fn deletion_bytes_max(&self) -> u64 {
        self.stored().deletion_bytes_max()
    }

    fn tight_voters(&self, shard: ShardId) -> Vec<(HostId, Headroom)> {
        let stored = self.stored();
        match stored.has_others() {
            true => self.with_voters(shard, |voters| stored.tight_among(voters)),
            false => Vec::new(),
        }
    }

    /// Whether a shard refuses even the smallest write, for lack of space or memory.
    pub(crate) fn is_full(&self, local: &LocalShard) -> bool {
        self.short_of_space(local.group.id()).is_some() || self.admit_growth(local, Growth::Write(0)).is_err()
    }

    /// A host on which this keyspace holds its share of memory.
    pub fn host_at_share(&self, local: &LocalShard) -> Option<HostId> {
        match self.admit_growth(local, Growth::Write(0)) {
            Err(Shortage::Share(host)) => Some(HostId(host)),
            _ => None,
        }
    }

    /// This host or one with a voter of `shard`, if it is short of memory.
    pub fn short_of_memory(&self, shard: ShardId) -> Option<HostId> {
        self.first_short_of(&self.shared.resources.memory, shard)
    }

    /// The usage at which NOMEMORY is raised; 0 without a limit.
    pub(crate) fn memory_alarm_bytes(&self) -> u64 {
        let reusable = self.shared.resources.reusable_bytes.load(Ordering::Relaxed);
        self.budget().memory_bytes() as u64 / 100 * ALARM_PERCENT + reusable
    }

    /// Whether unsaved changes should be checkpointed early, to free their memory.
    pub(crate) fn is_memory_scarce(&self) -> bool {
        let limit = self.budget().memory_bytes() as u64;
        limit > 0 && self.shared.resources.memory.own().0.used_bytes > limit / 2
    }

    /// Raises the threshold of NOMEMORY by what the key indexes have freed.
    pub(crate) fn note_reusable_memory(&self, bytes: u64) {
        self.shared
            .resources
            .reusable_bytes
            .store(bytes, Ordering::Relaxed);
    }

    /// The memory in use, less the row cache.
    pub(crate) fn uncached_memory_bytes(&self) -> u64 {
        self.memory()
            .own()
            .0
            .used_bytes
            .saturating_sub(self.row_cache().stats().bytes)
    }
}
