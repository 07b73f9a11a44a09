//! The file with a keyspace's changes between two revisions, and the replay of such files over a snapshot.
//!
//! ```text
//! magic      "GODWITC1"
//! frames     as in a snapshot: one SnapshotHeader, a Load with all leases, then Loads with pairs
//! end        a length of 0
//! ```
//!
//! A pair of version 0 is a deletion. Leases have no events, so every file lists them all. The backup's manifest has the
//! file's checksum.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::File;
use std::io::{BufReader, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use placement::Keyspace;
use prost::Message;
use tonic::Status;

use super::export::LEASES_AT_ONCE;
use super::follower::lease_ids;
use super::snapshot::{ReadError, Reader, decode, frame, read_array, read_frame};
use super::{Summary, summarize};
use crate::admin::Remote;
use crate::proto::SnapshotHeader;
use crate::{Endpoint, pb};

const MAGIC: &[u8; 8] = b"GODWITC1";
/// A frame is closed when its events reach this size. It has only the last change of each key.
const FRAME_BYTES: usize = 4 << 20;

/// The granted TTLs of a keyspace's leases, kept between two files so that only new leases are read.
#[derive(Debug, Default)]
pub struct LeaseTtls(BTreeMap<i64, i64>);

/// Why changes were not saved.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SaveError {
    #[error("the keyspace does not retain the changes, or its hosts cannot send them")]
    NoHistory,
    #[error("{}", .0.message())]
    Source(#[from] Status),
    #[error(transparent)]
    Write(#[from] std::io::Error),
}

/// The changes up to a keyspace's revision at one instant.
pub struct Changes {
    source: Remote,
    after: i64,
    /// The keyspace once they are applied.
    pub summary: Summary,
}

impl Changes {
    /// From after a revision to the current one.
    pub async fn begin(source: Remote, after: i64) -> Result<Self, SaveError> {
        match summarize(&source).await? {
            summary if summary.revision < after => Err(SaveError::NoHistory),
            summary => Ok(Self {
                source,
                after,
                summary,
            }),
        }
    }

    /// Writes the file.
    pub fn write<'a>(
        &'a self,
        settings: &'a Keyspace,
        ttls: &'a mut LeaseTtls,
        out: &'a mut File,
    ) -> BoxFuture<'a, Result<(), SaveError>> {
        Box::pin(async move {
            let Summary { revision, keys } = self.summary;
            let header = SnapshotHeader {
                settings: serde_json::json!(settings).to_string(),
                revision,
                keys,
            };
            let load = |leases, pairs| {
                frame(&pb::Load {
                    revision,
                    leases,
                    pairs,
                })
            };
            let leases = load(self.leases(ttls).await?, Vec::new());
            out.write_all(&[&MAGIC[..], &frame(&header), &leases].concat())?;
            let mut through = self.after;
            while through < revision {
                let pairs = self.next_pairs(&mut through).await?;
                out.write_all(&load(Vec::new(), pairs))?;
            }
            Ok(out.write_all(&[0; 4])?)
        })
    }

    async fn leases(&self, LeaseTtls(ttls): &mut LeaseTtls) -> Result<Vec<pb::LoadedLease>, Status> {
        let listed = lease_ids(&self.source).await?;
        ttls.retain(|id, _| listed.contains(id));
        let unknown = Vec::from_iter(listed.into_iter().filter(|id| !ttls.contains_key(id)));
        for ids in unknown.chunks(LEASES_AT_ONCE) {
            let read = |&id| self.source.call(pb::LeaseTimeToLiveRequest { id, keys: false });
            let leases = try_join_all(Vec::from_iter(ids.iter().map(read))).await?;
            ttls.extend(leases.iter().map(|lease| (lease.id, lease.granted_ttl)));
        }
        Ok(Vec::from_iter(
            ttls.iter().map(|(&id, &ttl)| pb::LoadedLease { id, ttl }),
        ))
    }

    /// A frame's pairs, in the order of their revisions.
    async fn next_pairs(&self, through: &mut i64) -> Result<Vec<pb::KeyValue>, SaveError> {
        let (mut last, mut bytes) = (BTreeMap::new(), 0);
        while *through < self.summary.revision && bytes < FRAME_BYTES {
            let page = self.source.changes(through.cast_unsigned()).await?;
            if page.compact_revision != 0 {
                return Err(SaveError::NoHistory);
            }
            bytes += page.encoded_len();
            *through = page.through.cast_signed();
            let pairs = page.events.into_iter().filter_map(|event| event.kv);
            let wanted = pairs.filter(|pair| pair.mod_revision <= self.summary.revision);
            last.extend(wanted.map(|pair| (pair.key.clone(), pair)));
        }
        let mut pairs = Vec::from_iter(last.into_values());
        pairs.sort_by_key(|pair| pair.mod_revision);
        Ok(pairs)
    }
}

/// Passes every change after `after` and up to `through` to `each`, and possibly later ones. If some are compacted,
/// it returns a revision after which all are retained.
pub fn visit<'a>(
    source: &'a Remote,
    mut after: u64,
    through: u64,
    each: &'a mut (dyn FnMut(pb::KeyValue) + Send),
) -> BoxFuture<'a, Result<Option<u64>, Status>> {
    Box::pin(async move {
        while after < through {
            let page = source.changes(after).await?;
            if page.compact_revision != 0 {
                return Ok(Some(page.compact_revision));
            }
            after = page.through;
            page.events
                .into_iter()
                .filter_map(|event| event.kv)
                .for_each(&mut *each);
        }
        Ok(None)
    })
}

/// A snapshot with later changes applied. It holds the changed keys in memory, but not their values.
pub struct Replayed {
    /// The keyspace's settings at the end.
    pub settings: Keyspace,
    /// What it holds at the end.
    pub summary: Summary,
    snapshot: Reader,
    unread: std::vec::IntoIter<PathBuf>,
    reading: Option<BufReader<File>>,
    /// The revision of each changed key's last change.
    changed: HashMap<Bytes, i64>,
    /// Those of the newest file of changes, which replace the snapshot's. Empty once they are returned.
    newest_leases: Option<Vec<pb::LoadedLease>>,
    returned_leases: BTreeSet<i64>,
}

impl Replayed {
    /// Opens files that the caller has checked against their backups' manifests. `changes` are oldest first, and may
    /// begin before the snapshot's revision.
    pub fn open(snapshot: &Path, changes: Vec<PathBuf>) -> Result<Self, ReadError> {
        let snapshot = Reader::open_verified(snapshot)?;
        let (mut settings, mut summary) = (snapshot.settings.clone(), snapshot.summary);
        let (mut changed, mut newest_leases) = (HashMap::new(), None);
        for path in &changes {
            let (mut file, header, leases) = open_changes(path)?;
            settings = serde_json::from_str(&header.settings).map_err(|_| ReadError::Damaged)?;
            (summary.revision, summary.keys) = (header.revision, header.keys);
            newest_leases = Some(leases);
            while let Some(load) = next_later(&mut file, &snapshot)? {
                // A copy, since a slice would keep its whole frame in memory.
                let last_change =
                    |pair: &pb::KeyValue| (Bytes::copy_from_slice(&pair.key), pair.mod_revision);
                changed.extend(load.pairs.iter().map(last_change));
            }
        }
        Ok(Self {
            settings,
            summary,
            snapshot,
            unread: changes.into_iter(),
            reading: None,
            changed,
            newest_leases,
            returned_leases: BTreeSet::new(),
        })
    }

    /// The next chunk. Pairs come in the order of their revisions, and no earlier than their leases.
    pub fn next_chunk(&mut self) -> Result<Option<pb::Load>, ReadError> {
        let Some(mut chunk) = self.next_stored()? else {
            return Ok(None);
        };
        chunk.revision = self.summary.revision;
        if let Some(leases) = &mut self.newest_leases {
            chunk.leases = std::mem::take(leases);
        }
        let is_last = |pair: &pb::KeyValue| {
            self.changed
                .get(&pair.key)
                .is_none_or(|at| *at == pair.mod_revision)
        };
        chunk.pairs.retain(|pair| pair.version > 0 && is_last(pair));
        self.returned_leases
            .extend(chunk.leases.iter().map(|lease| lease.id));
        for &pb::KeyValue { lease: id, .. } in &chunk.pairs {
            // It ended between the revision and the listing. With the shortest TTL, it ends in the copy too.
            if id != 0 && self.returned_leases.insert(id) {
                chunk.leases.push(pb::LoadedLease { id, ttl: 0 });
            }
        }
        Ok(Some(chunk))
    }

    fn next_stored(&mut self) -> Result<Option<pb::Load>, ReadError> {
        loop {
            let chunk = match &mut self.reading {
                None => self.snapshot.next_chunk()?,
                Some(file) => next_later(file, &self.snapshot)?,
            };
            if chunk.is_some() {
                return Ok(chunk);
            }
            let Some(path) = self.unread.next() else {
                return Ok(None);
            };
            self.reading = Some(open_changes(&path)?.0);
        }
    }
}

/// The settings in the header of a snapshot or of a file of changes.
pub fn read_settings(path: &Path) -> Result<Keyspace, ReadError> {
    match open_changes(path) {
        Err(ReadError::Foreign) => Ok(Reader::open_verified(path)?.settings),
        opened => serde_json::from_str(&opened?.1.settings).map_err(|_| ReadError::Damaged),
    }
}

fn open_changes(path: &Path) -> Result<(BufReader<File>, SnapshotHeader, Vec<pb::LoadedLease>), ReadError> {
    let mut file = BufReader::new(File::open(path)?);
    if read_array(&mut file)? != *MAGIC {
        return Err(ReadError::Foreign);
    }
    let header = decode(read_frame(&mut file)?.ok_or(ReadError::Damaged)?)?;
    let leases = next_load(&mut file)?.ok_or(ReadError::Damaged)?.leases;
    Ok((file, header, leases))
}

/// The next load, without the changes that the snapshot has.
fn next_later(file: &mut BufReader<File>, snapshot: &Reader) -> Result<Option<pb::Load>, ReadError> {
    let mut load = next_load(file)?;
    if let Some(load) = &mut load {
        load.pairs
            .retain(|pair| pair.mod_revision > snapshot.summary.revision);
    }
    Ok(load)
}

fn next_load(file: &mut BufReader<File>) -> Result<Option<pb::Load>, ReadError> {
    read_frame(file)?.map(decode).transpose()
}
