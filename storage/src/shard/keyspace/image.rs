//! A whole keyspace at one moment, for a snapshot in etcd's format.

use godwit_etcdpb::{KeyValue, LoadedLease};

use super::Error;
use crate::shard::ShardStore;
use crate::shard::mvcc::read::Located;
use crate::shard::mvcc::rows::StoredRow;

/// The keys and leases of a keyspace. It pins its view of the file, so a later compaction does not affect it.
pub struct Image {
    /// The keyspace's revision.
    pub revision: i64,
    /// The leases, with the TTLs that they were granted.
    pub leases: Vec<LoadedLease>,
    /// In the order of their revisions, which is also that of the file.
    pub pairs: Vec<PinnedPair>,
}

/// A pair whose value has not been read yet.
pub struct PinnedPair {
    version: Located,
    value_bytes: u32,
}

impl ShardStore {
    /// The memory that [`Self::image`] would take now, roughly. Walks the whole index.
    pub fn image_bytes(&self) -> usize {
        let inner = self.shared.read();
        let keys = inner.state.keys.live_range(&[], None);
        // Sorting takes up to a second copy of the list.
        keys.map(|(key, _)| key.len() + 2 * size_of::<PinnedPair>()).sum()
    }

    /// The keyspace now. Walks the whole index, and reads no row.
    pub fn image(&self) -> Image {
        let inner = self.shared.read();
        let leases = Vec::from_iter(inner.state.leases.states().map(|lease| LoadedLease {
            id: lease.id.cast_signed(),
            ttl: (lease.ttl_ms / 1_000).cast_signed(),
        }));
        let mut pairs =
            Vec::from_iter(
                inner
                    .state
                    .keys
                    .live_range(&[], None)
                    .map(|(key, head)| PinnedPair {
                        version: inner.locate(&key, head.mod_revision),
                        value_bytes: head.value_len,
                    }),
            );
        let revision = inner.state.revision.cast_signed();
        drop(inner);
        pairs.sort_by_key(PinnedPair::mod_revision);
        Image {
            revision,
            leases,
            pairs,
        }
    }
}

impl PinnedPair {
    /// Its revision.
    pub fn mod_revision(&self) -> i64 {
        self.version.revision.cast_signed()
    }

    /// The size of its key and value.
    pub fn bytes(&self) -> usize {
        self.version.key.len() + self.value_bytes as usize
    }

    /// Reads an image's pairs, each block once, without displacing anything from the row cache.
    pub fn read_all(pairs: Vec<Self>) -> impl Iterator<Item = Result<KeyValue, Error>> + Send {
        let mut block = Vec::new();
        pairs.into_iter().map(move |pair| pair.read(&mut block))
    }

    fn read(self, block: &mut Vec<StoredRow>) -> Result<KeyValue, Error> {
        let (key, mod_revision) = (self.version.key.clone(), self.mod_revision());
        let row = self.version.read_through(block)?;
        Ok(KeyValue {
            key,
            create_revision: row.create_revision.cast_signed(),
            mod_revision,
            version: row.version.cast_signed(),
            value: row.value,
            lease: row.lease.cast_signed(),
        })
    }
}
