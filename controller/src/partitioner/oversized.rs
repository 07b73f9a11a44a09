//! Which shards are split for the bytes of their data, or for the memory of their keys.

use std::cmp::Reverse;

use placement::ShardId;

use crate::config::SizeLimit;

/// Shards that are split for their size in one round.
const ROUND_SPLITS_MAX: usize = 4;

/// A shard that could be split now.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measured {
    pub(super) shard: ShardId,
    pub(super) bytes: u64,
    pub(super) index_bytes: u64,
}

/// The shards to split in this round, the largest first, each with the reason.
///
/// `shards` includes those that earlier splits are about to make, and each choice adds one. Shards that fill evenly
/// exceed the small limit together, and would otherwise all be split where one more would have raised it.
pub(super) fn choose(
    mut candidates: Vec<Measured>,
    shards: u64,
    limit: SizeLimit,
    index_max: u64,
) -> Vec<(ShardId, String)> {
    candidates.sort_by_key(|it| Reverse((it.bytes, it.shard)));
    let mut chosen = Vec::new();
    for candidate in candidates {
        if chosen.len() == ROUND_SPLITS_MAX {
            break;
        }
        let bytes_max = limit.bytes_max(shards + chosen.len() as u64);
        let reason = candidate.excess(bytes_max, index_max);
        chosen.extend(reason.map(|reason| (candidate.shard, reason)));
    }
    chosen
}

impl Measured {
    fn excess(self, bytes_max: u64, index_max: u64) -> Option<String> {
        let (bytes, index) = (self.bytes, self.index_bytes);
        if bytes_max == 0 {
            None
        } else if bytes > bytes_max {
            Some(format!(
                "it holds {bytes} bytes, and should hold {bytes_max} at most"
            ))
        } else {
            (index > index_max).then(|| {
                format!("its keys take {index} bytes of memory, and should take {index_max} at most")
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;
    /// A key of a pair of 1,000 bytes takes 120 in the index.
    const INDEX_PERCENT: u64 = 12;

    /// Shards that fill evenly, with three replicas each.
    struct Cluster {
        hosts: usize,
        setting: Option<u64>,
        index_max: u64,
        /// Each shard's part of the data is one in this many.
        parts: Vec<u64>,
    }

    impl Cluster {
        /// Three hosts of 32 GiB.
        fn new() -> Self {
            Self {
                hosts: 3,
                setting: None,
                index_max: 3 << 30,
                parts: vec![1],
            }
        }

        /// Splits until no shard is too large for so much data, and returns their number.
        fn hold(&mut self, data_bytes: u64) -> usize {
            let limit = SizeLimit::new(self.setting, &vec![2_000 * GB; self.hosts], 3);
            loop {
                let measured = self.parts.iter().zip(0..).map(|(part, id)| Measured {
                    shard: ShardId(id),
                    bytes: data_bytes / part,
                    index_bytes: data_bytes / part * INDEX_PERCENT / 100,
                });
                let chosen = choose(measured.collect(), self.parts.len() as u64, limit, self.index_max);
                if chosen.is_empty() {
                    return self.parts.len();
                }
                for (ShardId(id), _) in chosen {
                    self.parts[id as usize] *= 2;
                    self.parts.push(self.parts[id as usize]);
                }
            }
        }
    }

    #[test]
    fn a_host_with_100_gb_has_32_shards() {
        let mut cluster = Cluster::new();
        let counts = Vec::from_iter((1..=1_000).map(|gb| cluster.hold(gb * GB)));
        assert_eq!([1, 8, 100, 1_000].map(|gb| counts[gb - 1]), [2, 16, 32, 256]);
    }

    #[test]
    fn a_new_host_splits_only_as_many_shards_as_it_needs() {
        let mut cluster = Cluster::new();
        assert_eq!(cluster.hold(100 * GB), 32);
        cluster.hosts = 4;
        assert_eq!(cluster.hold(100 * GB), 43);
    }

    #[test]
    fn the_limits_for_memory_and_of_a_setting_come_first() {
        let (mut short_of_memory, mut configured) = (Cluster::new(), Cluster::new());
        (short_of_memory.index_max, configured.setting) = (100 << 20, Some(512 << 20));
        assert_eq!(short_of_memory.hold(100 * GB), 128);
        assert_eq!(configured.hold(100 * GB), 256);
        short_of_memory.setting = Some(0);
        assert_eq!(short_of_memory.hold(1_000 * GB), 128);
    }
}
