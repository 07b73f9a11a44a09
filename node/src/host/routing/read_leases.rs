//! The read leases that the shard map assigns.

use placement::{HostId, ShardId};

use crate::host::{Host, ShardMap};

/// What became of a read under a rule that allows leases.
#[derive(Clone, Copy, Debug)]
pub enum LocalRead {
    /// The home took it.
    Home,
    /// A holder served it.
    Holder,
    /// A replica had no valid lease, and sent it to the home.
    Refused,
}

impl ShardMap {
    /// Whether a shard's read rule allows leases.
    pub fn allows_leases(&self, shard: ShardId) -> bool {
        self.route(shard).is_some_and(|route| route.lease_reads)
    }

    /// The holder that is nearer to `host` than the shard's home: itself, or else one in its region.
    pub fn holder_near(&self, shard: ShardId, host: HostId) -> Option<HostId> {
        let route = self.route(shard).filter(|route| !route.holders.is_empty())?;
        let region = |id: HostId| self.hosts.get(&id).map(|known| &known.region);
        let readers = std::iter::once(&route.home)
            .chain(&route.holders)
            .map(|id| HostId(*id));
        let nearest = readers
            .filter(|id| region(*id) == region(host))
            .min_by_key(|id| *id != host);
        nearest.filter(|id| id.0 != route.home)
    }
}

impl Host {
    /// Counts a read for the metrics.
    pub fn count_local_read(&self, read: LocalRead) {
        self.metrics().local_reads[read as usize].inc();
    }

    /// The reads that this host has served as a holder.
    pub fn holder_reads(&self) -> u64 {
        self.metrics().local_reads[LocalRead::Holder as usize].get()
    }
}
