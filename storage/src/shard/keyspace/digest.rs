//! A checksum of a keyspace's pairs, with which a copy is compared to its source without reading it back.

use godwit_etcdpb::KeyValue;

use crate::shard::ShardStore;
use crate::shard::fingerprint::Fingerprint;
use crate::shard::mvcc::index::{Head, head_fingerprint};
use crate::shard::record::Row;

/// A checksum of pairs in any order, equal in every build. It detects accidents, not forgery.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Digest(pub u64);

impl Digest {
    /// Adds pairs whose keys it does not have yet.
    pub fn add(&mut self, pairs: &[KeyValue]) {
        for pair in pairs {
            let row = Row {
                create_revision: pair.create_revision.cast_unsigned(),
                version: pair.version.cast_unsigned(),
                value: pair.value.clone(),
                ..Row::default()
            };
            let head = Head::new(pair.mod_revision.cast_unsigned(), &row);
            self.0 = self.0.wrapping_add(head_fingerprint(&pair.key, &head));
            if pair.lease != 0 {
                self.attach(&pair.key, pair.lease.cast_unsigned());
            }
        }
    }

    fn attach(&mut self, key: &[u8], lease: u64) {
        self.0 = self
            .0
            .wrapping_add(Fingerprint::new().bytes(key).number(lease).finish());
    }
}

impl ShardStore {
    /// The digest of the current pairs as they were applied, which a scrub compares with the file. Reads no row.
    pub fn digest(&self) -> Digest {
        let state = &self.shared.read().state;
        let mut digest = Digest(state.keys.rows_sum());
        for (lease, keys) in state
            .leases
            .states()
            .filter_map(|lease| state.leases.find(lease.id, &[]))
        {
            keys.for_each(|key| digest.attach(key, lease.id));
        }
        digest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_depends_on_everything_but_the_order() {
        let digest_after = |change: fn(&mut Vec<KeyValue>)| {
            let mut pairs = Vec::from(["a", "b"].map(|text| KeyValue {
                key: text.into(),
                value: text.into(),
                ..Default::default()
            }));
            change(&mut pairs);
            let mut digest = Digest::default();
            digest.add(&pairs);
            digest
        };
        let original = digest_after(|_| ());
        assert_eq!(original, digest_after(|pairs| pairs.reverse()));
        for changed in [
            digest_after(|pairs| pairs.truncate(1)),
            digest_after(|pairs| pairs[0].key = "c".into()),
            digest_after(|pairs| (pairs[0].value, pairs[1].value) = ("b".into(), "a".into())),
            digest_after(|pairs| pairs[0].create_revision = 1),
            digest_after(|pairs| pairs[0].mod_revision = 1),
            digest_after(|pairs| pairs[0].version = 1),
            digest_after(|pairs| pairs[0].lease = 1),
        ] {
            assert_ne!(original, changed);
        }
    }
}
