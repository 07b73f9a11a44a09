//! The switch by which a shard's own log turns on the rules of a cluster version.
//!
//! A change to what applying an entry does must reach all replicas at the same position, and earlier entries
//! must replay as they did. So each batch names its rules, and the shard keeps the highest that it has seen.

use bytes::Bytes;
use godwit_etcdpb::Entry;

use super::command::seal_batch;
use super::record::{Kind, UnsealError, seal};
use super::store::ShardStore;

/// The rules by which a shard or keyspace applies entries. They never fall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum Rules {
    /// Those of release 0.2 and earlier.
    V5 = 0,
    /// Those of cluster version 6. Propose them only once it is active.
    V6 = 6,
    /// Those of cluster version 7: TTLs and adds.
    V7 = 7,
    /// Those of cluster version 8: staged keys, and deletions of any size within an entity.
    V8 = 8,
    /// Those of cluster version 9: appends, and history that outlasts an outage.
    V9 = 9,
    /// Those of cluster version 10: no put raises the append floor, and appends skip the keys that exist.
    V10 = 10,
}

impl Rules {
    /// Like [`encode_step_batch`](super::encode_step_batch). The rules hold from the batch's first mutation on.
    pub fn encode_batch(self, stamped_ms: u64, mutations: impl IntoIterator<Item = Bytes>) -> Bytes {
        seal_batch(Kind::StepBatch, self, stamped_ms, mutations.into_iter().collect())
    }

    /// Like [`encode_entry`](super::keyspace::encode_entry). The rules hold from the entry's first command on.
    pub fn encode_entry(self, stamped_ms: u64, commands: Vec<Bytes>) -> Bytes {
        let entry = Entry {
            stamped_ms,
            commands,
            rules: self.into(),
            retention_ms: None,
        };
        seal(Kind::Keyspace, b"", &entry)
    }

    /// An entry that changes a keyspace's retention. It needs [`Rules::V6`].
    pub fn encode_retention(self, stamped_ms: u64, retention_ms: u64) -> Bytes {
        let entry = Entry {
            stamped_ms,
            commands: Vec::new(),
            rules: self.into(),
            retention_ms: Some(retention_ms),
        };
        seal(Kind::Keyspace, b"", &entry)
    }

    pub(super) fn decode(number: i32) -> Result<Self, UnsealError> {
        Self::try_from(number).map_err(|_| UnsealError::Malformed(format!("unknown rules {number}")))
    }
}

impl ShardStore {
    /// The highest rules of any applied entry.
    pub fn rules(&self) -> Rules {
        self.shared.read().state.rules
    }
}
