//! Checkpoint scheduling: by unsaved bytes and garbage first, and by age at a bounded rate.
//!
//! A checkpoint costs about 100 KB of writes and an fsync however little changed, and competes with the WAL
//! for the disk. The WAL makes writes durable, so a later checkpoint only costs memory and replay time.
//! Snapshots, merges and log truncation request their own checkpoints.

use std::cmp::Reverse;
use std::time::Duration;

use placement::ShardId;

use crate::config::CheckpointConfig;

/// Unsaved bytes, or bytes of garbage, that are worth a checkpoint.
pub(super) const SHARD_BYTES: u64 = 4 << 20;
/// Unsaved bytes of a host above which its largest replicas are checkpointed.
const HOST_BYTES_MAX: u64 = 256 << 20;
/// The interval of a busy shard, of a small placement state, and of every shard while disk space is short.
const SHORT_INTERVAL: Duration = Duration::from_secs(2);
/// Each checkpoint of the placement group encodes its whole state, so they are spaced to this rate.
const PLACEMENT_BYTES_PER_S: u64 = 64 << 10;
/// Checkpoints that one pass starts for age alone: ten a second.
const AGED_MAX: usize = 2;

/// A replica with changes that are not in its file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unsaved {
    pub(super) shard: ShardId,
    pub(super) bytes: u64,
    /// The age of the oldest change.
    pub(super) age: Duration,
    /// For how long it has had [`SHARD_BYTES`] of garbage. Watchers get a moment to read what was just compacted.
    pub(super) garbage_age: Option<Duration>,
}

/// The interval for replicas that should not wait for the configured one.
pub(super) fn short_interval(config: &CheckpointConfig) -> Duration {
    SHORT_INTERVAL.min(Duration::from_millis(config.interval_ms))
}

/// The replicas to checkpoint in this pass, in order. `interval` is the age at which any change is due, and
/// `placement_bytes` the size of the placement group's last checkpoint.
pub(super) fn due(
    config: &CheckpointConfig,
    interval: Duration,
    placement_bytes: u64,
    mut unsaved: Vec<Unsaved>,
) -> Vec<Unsaved> {
    let short = short_interval(config);
    let placement_interval = interval.min(Duration::from_secs(placement_bytes / PLACEMENT_BYTES_PER_S));
    let mut host_bytes: u64 = unsaved.iter().map(|replica| replica.bytes).sum();
    unsaved.sort_by_key(|replica| Reverse(replica.bytes));
    let (mut due, mut aged) = (Vec::new(), Vec::new());
    for replica in unsaved {
        let is_placement_due = replica.shard == ShardId::PLACEMENT && replica.age >= placement_interval;
        let is_frequent = replica.bytes >= SHARD_BYTES || is_placement_due || interval <= short;
        let is_full = replica.bytes >= config.dirty_bytes_max || host_bytes > HOST_BYTES_MAX;
        if is_full || is_frequent && replica.age >= short || replica.garbage_age >= Some(short) {
            host_bytes -= replica.bytes;
            due.push(replica);
        } else if replica.age >= interval {
            aged.push(replica);
        }
    }
    aged.sort_by_key(|replica| Reverse(replica.age));
    due.extend(aged.into_iter().take(AGED_MAX));
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Replicas are given as shard, bytes and age in seconds.
    fn chosen(interval: Duration, replicas: impl IntoIterator<Item = (u64, u64, u64)>) -> Vec<u64> {
        let unsaved = replicas.into_iter().map(|(shard, bytes, age)| Unsaved {
            shard: ShardId(shard),
            bytes,
            age: Duration::from_secs(age),
            garbage_age: None,
        });
        let due = due(&CheckpointConfig::default(), interval, 0, unsaved.collect());
        due.iter().map(|replica| replica.shard.0).collect()
    }

    #[test]
    fn bytes_make_a_checkpoint_due_before_age_does() {
        let replicas = [
            (0, 1, 2),
            (1, SHARD_BYTES - 1, 59),
            (2, SHARD_BYTES, 2),
            (3, SHARD_BYTES, 1),
            (4, 64 << 20, 0),
        ];
        assert_eq!(chosen(MINUTE, replicas), [4, 2, 0]);
    }

    #[test]
    fn a_full_host_saves_its_largest_replicas_until_it_is_within_the_limit() {
        let small = (1..=255).map(|shard| (shard, 1 << 20, 0));
        let large = [(300, 2 << 20, 0), (301, 3 << 20, 0)];
        assert_eq!(chosen(MINUTE, small.chain(large)), [301, 300]);
    }

    #[test]
    fn age_is_rate_limited_unless_the_interval_is_short() {
        let quiet = || (1..=100).map(|shard| (shard, 1, 60 + shard));
        assert_eq!(chosen(MINUTE, quiet()), [100, 99]);
        assert_eq!(chosen(SHORT_INTERVAL, quiet()).len(), 100);
    }

    #[test]
    fn a_larger_placement_state_is_saved_less_often() {
        let first_due_s = |placement_bytes| {
            (0..).find(|age_s| {
                let replica = Unsaved {
                    shard: ShardId::PLACEMENT,
                    bytes: 1,
                    age: Duration::from_secs(*age_s),
                    garbage_age: None,
                };
                !due(
                    &CheckpointConfig::default(),
                    MINUTE,
                    placement_bytes,
                    vec![replica],
                )
                .is_empty()
            })
        };
        assert_eq!([1_000, 1 << 20, 1 << 30].map(first_due_s), [2, 16, 60].map(Some));
    }

    #[test]
    fn garbage_makes_a_checkpoint_due_after_a_moment() {
        let count = |garbage_age| {
            let replica = Unsaved {
                shard: ShardId(1),
                bytes: 1,
                age: MINUTE / 2,
                garbage_age,
            };
            due(&CheckpointConfig::default(), MINUTE, 0, vec![replica]).len()
        };
        assert_eq!(
            [None, Some(Duration::ZERO), Some(SHORT_INTERVAL)].map(count),
            [0, 0, 1]
        );
    }
}
