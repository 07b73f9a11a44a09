//! Reads a database in two passes. The first checks all of it and notes where each key's newest version lies.
//! The second fetches those in key order, so memory holds the keys but not their values.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Seek, SeekFrom};

use digest_io::IoWrapper;
use godwit_etcdpb::KeyValue;
use prost::Message;
use sha2::{Digest, Sha256};

use super::schema::*;
use crate::bolt::{Extent, Reader};
use crate::error::{Error, require};

/// A database's size is a multiple of this, so that a checksum after it shows.
const BLOCK_BYTES: u64 = 512;

/// A checked database or snapshot. It yields the current pairs in key order.
pub struct Database<F> {
    /// All but the pairs.
    pub contents: Contents,
    /// The last Raft entry that it reflects.
    pub(crate) applied_index: u64,
    pub(crate) has_checksum: bool,
    reader: Reader<F>,
    unread: BTreeMap<Vec<u8>, (i64, Extent)>,
    leases: BTreeSet<i64>,
}

impl<F: Read + Seek> Database<F> {
    /// Reads the whole file to check it.
    pub fn read(file: F) -> Result<Self, Error> {
        let mut reader = Reader::open(file)?;
        let mut database = Self {
            has_checksum: verify_checksum(reader.file())?,
            contents: Contents {
                revision: 1,
                ..Contents::default()
            },
            applied_index: 0,
            reader,
            unread: BTreeMap::new(),
            leases: BTreeSet::new(),
        };
        database.index_keys()?;
        database.read_meta()?;
        database.read_auth()?;
        database.contents.leases = database.records(LEASES)?;
        database.leases = database.contents.leases.iter().map(|lease| lease.id).collect();
        Ok(database)
    }

    /// How many pairs are still to come.
    pub fn keys(&self) -> u64 {
        self.unread.len() as u64
    }

    /// Makes the pairs come in the order of their revisions.
    pub fn sort_by_revision(&mut self) {
        self.unread = std::mem::take(&mut self.unread)
            .into_iter()
            .map(|(key, (revision, extent))| {
                ([&revision.to_be_bytes()[..], &key].concat(), (revision, extent))
            })
            .collect();
    }

    pub(crate) fn has_lease(&self, id: i64) -> bool {
        self.leases.contains(&id)
    }

    /// The first unread key at or after `start`. Like [`Self::find`], it needs the pairs in key order.
    pub(crate) fn first_key_from(&self, start: &[u8]) -> Option<&[u8]> {
        self.unread
            .range(start.to_vec()..)
            .next()
            .map(|(key, _)| &key[..])
    }

    pub(crate) fn find(&mut self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        let extent = self.unread.get(key).map(|(_, extent)| *extent);
        extent.map(|extent| self.pair(extent)).transpose()
    }

    fn index_keys(&mut self) -> Result<(), Error> {
        let exists = self.reader.scan(KEYS, |row, value, extent| {
            let (revision, pair) = (leading_number(row)?, KeyValue::decode(value)?);
            self.contents.revision = self.contents.revision.max(revision);
            // A row without a key only raises the revision, as after `etcdutl snapshot restore --bump-revision`.
            if pair.key.is_empty() || row.get(ROW_KEY_BYTES..) == Some(TOMBSTONE) {
                self.unread.remove(&pair.key[..]);
                return Ok(());
            }
            self.unread.insert(pair.key.to_vec(), (revision, extent));
            require(
                pair.mod_revision == revision && pair.version > 0,
                "a key's revisions are invalid",
            )
        })?;
        exists.then_some(()).ok_or(Error::Foreign)
    }

    fn read_meta(&mut self) -> Result<(), Error> {
        let (contents, mut compacted) = (&mut self.contents, 0);
        let exists = self.reader.scan(META, |key, value, _| {
            match key {
                APPLIED_INDEX => self.applied_index = leading_number(value)?.cast_unsigned(),
                SETTINGS => contents.settings = Some(value.to_vec()),
                _ if COMPACTIONS.contains(&key) => compacted = leading_number(value)?.max(compacted),
                _ => {}
            }
            Ok(())
        })?;
        contents.settings.take_if(|_| self.applied_index > 0);
        // etcd's compaction may have removed the newest rows, if they were deletions. A keyspace writes its last row.
        if contents.settings.is_none() {
            contents.revision = contents.revision.max(compacted);
        }
        require(exists, "a bucket is missing")
    }

    /// Damage must not turn Auth off, so nothing unknown passes here.
    fn read_auth(&mut self) -> Result<(), Error> {
        let mut is_enabled = false;
        let exists = self.reader.scan(AUTH, |key, value, _| {
            is_enabled |= key == AUTH_ENABLED && value != [0];
            require(
                [AUTH_ENABLED, AUTH_REVISION].contains(&key),
                "Auth has an unknown setting",
            )
        })?;
        self.contents.auth = Auth {
            is_enabled,
            users: self.records(USERS)?,
            roles: self.records(ROLES)?,
        };
        require(exists, "a bucket is missing")
    }

    fn records<M: Message + Default>(&mut self, bucket: &str) -> Result<Vec<M>, Error> {
        let mut records = Vec::new();
        let exists = self.reader.scan(bucket, |_, value, _| {
            records.push(M::decode(value)?);
            Ok(())
        })?;
        require(exists, "a bucket is missing").map(|()| records)
    }

    fn pair(&mut self, extent: Extent) -> Result<KeyValue, Error> {
        let mut pair = KeyValue::decode(&self.reader.read(extent)?[..])?;
        // etcd keeps a key for good if its lease is missing.
        if !self.leases.contains(&pair.lease) {
            pair.lease = 0;
        }
        Ok(pair)
    }
}

impl<F: Read + Seek> Iterator for Database<F> {
    type Item = Result<KeyValue, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let (_, (_, extent)) = self.unread.pop_first()?;
        Some(self.pair(extent))
    }
}

/// Returns whether the file has one.
fn verify_checksum(file: &mut (impl Read + Seek)) -> Result<bool, Error> {
    let bytes = file.seek(SeekFrom::End(0))?;
    if bytes.is_multiple_of(BLOCK_BYTES) {
        return Ok(false);
    }
    require(bytes % BLOCK_BYTES == CHECKSUM_BYTES, "it ends within a page")?;
    let (mut actual, mut expected) = (IoWrapper(Sha256::new()), [0; CHECKSUM_BYTES as usize]);
    file.rewind()?;
    io::copy(&mut file.by_ref().take(bytes - CHECKSUM_BYTES), &mut actual)?;
    file.read_exact(&mut expected)?;
    require(actual.0.finalize()[..] == expected, "its checksum does not match").map(|()| true)
}

fn leading_number(bytes: &[u8]) -> Result<i64, Error> {
    let leading = bytes
        .first_chunk()
        .ok_or(Error::Damaged("a number is cut short"))?;
    Ok(i64::from_be_bytes(*leading))
}
