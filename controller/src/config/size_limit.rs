//! The size at which shards are split, which follows from the cluster unless it is set.
//!
//! A put costs more the more Raft groups a host runs. So shards are small only until there are enough of them to balance.
//!
//! Must hold: the limit follows from the placement state alone, since a new controller has polled only some sizes and no
//! split by size is undone. Merges and the cap on shards use the small limit, so they cannot undo what either limit does.

use placement::Placement;

use super::ShardsConfig;

const SMALL_BYTES: u64 = 512 << 20;
const LARGE_BYTES: u64 = 4 << 30;
/// From so many replicas for each host on, shards are large. The smallest host still has room for as many.
const HOST_REPLICAS: u64 = 32;

/// The size above which a shard is split, for each number of shards.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeLimit {
    small_bytes: u64,
    large_bytes: u64,
    large_shards_min: u64,
}

impl ShardsConfig {
    /// The size above which shards are split now. 0: never.
    pub fn bytes_max_in(&self, state: &Placement) -> u64 {
        self.size_limit(state)
            .bytes_max(state.data_shards().count() as u64)
    }

    /// The lowest value that this can have in any cluster.
    pub fn lowest_bytes_max(&self) -> u64 {
        self.bytes_max.unwrap_or(SMALL_BYTES)
    }

    /// A host that is down counts, or its absence would raise the limit.
    pub(crate) fn size_limit(&self, state: &Placement) -> SizeLimit {
        let hosts = state.hosts().values().filter(|host| host.stays());
        let capacities = Vec::from_iter(hosts.map(|host| host.capacity_bytes));
        SizeLimit::new(self.bytes_max, &capacities, state.rules().replication_factor)
    }
}

impl SizeLimit {
    /// Counts the replicas that shards should have. Learners and standbys come and go, and the limit would with them.
    pub(crate) fn new(setting: Option<u64>, capacities: &[u64], replication_factor: u32) -> Self {
        let hosts = capacities.len() as u64;
        let shard_replicas = u64::from(replication_factor).min(hosts).max(1);
        let fitting_bytes = capacities.iter().min().map_or(0, |bytes| bytes / HOST_REPLICAS);
        Self {
            small_bytes: setting.unwrap_or(SMALL_BYTES),
            large_bytes: setting.unwrap_or(fitting_bytes.clamp(SMALL_BYTES, LARGE_BYTES)),
            large_shards_min: (HOST_REPLICAS * hosts).div_ceil(shard_replicas),
        }
    }

    /// 0: shards are never split for their size.
    pub(crate) fn bytes_max(self, shards: u64) -> u64 {
        match shards >= self.large_shards_min {
            true => self.large_bytes,
            false => self.small_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIB: u64 = 1 << 40;

    #[test]
    fn shards_grow_from_32_replicas_for_each_host_on() {
        for (hosts, factor, shards) in [(3, 3, 32), (4, 3, 43), (9, 3, 96), (5, 5, 32), (1, 3, 32)] {
            let limit = SizeLimit::new(None, &vec![TIB; hosts], factor);
            let around = [shards - 1, shards].map(|shards| limit.bytes_max(shards));
            assert_eq!(around, [SMALL_BYTES, LARGE_BYTES], "{hosts} hosts");
        }
    }

    #[test]
    fn the_smallest_host_has_room_for_32_large_shards() {
        let bytes_max = |gib: u64| SizeLimit::new(None, &[TIB, gib << 30, TIB], 3).bytes_max(32);
        assert_eq!([1, 32, 999].map(bytes_max), [SMALL_BYTES, 1 << 30, LARGE_BYTES]);
    }

    #[test]
    fn a_setting_holds_at_any_number_of_shards() {
        for bytes in [0, 1 << 20, SMALL_BYTES, 2 * LARGE_BYTES] {
            let limit = SizeLimit::new(Some(bytes), &[TIB; 3], 3);
            assert_eq!([1, 32, 999].map(|shards| limit.bytes_max(shards)), [bytes; 3]);
        }
    }
}
