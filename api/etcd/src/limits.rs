//! A keyspace's limits on requests.

use placement::Keyspace;
use storage::shard::admission::WRITE_BYTES_MAX;
use storage::shard::keyspace::OPERATIONS_MAX;

/// What a message may have beyond the largest write, as in etcd.
const ENVELOPE_BYTES: usize = 512 << 10;

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) write_bytes_max: usize,
    pub(crate) operations_max: usize,
}

impl Limits {
    pub(crate) fn of(settings: &Keyspace) -> Self {
        Self {
            write_bytes_max: settings
                .request_bytes_max
                .map_or(WRITE_BYTES_MAX, |bytes| bytes as usize),
            operations_max: settings
                .txn_ops_max
                .map_or(OPERATIONS_MAX, |count| count as usize),
        }
    }

    pub(crate) fn message_bytes_max(self) -> usize {
        self.write_bytes_max + ENVELOPE_BYTES
    }
}
