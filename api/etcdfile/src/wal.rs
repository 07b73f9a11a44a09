//! Compares etcd's WAL with its database.
//!
//! etcd acknowledges a write once the WAL has it, and commits its database up to 100 ms later. Nothing is replayed
//! here: one member cannot know which of its last entries were committed.
//!
//! A segment is a series of records, each after 8 bytes with its length and padding. Zeros fill the rest.

use std::io::{Read, Seek};

use prost::Message;

use crate::tail::{Tail, is_harmless};
use crate::{Database, Error};

const RECORD_BYTES_MAX: u64 = 128 << 20;
const ENTRY: i64 = 2;
const CHECKSUM_SEED: i64 = 4;
const SNAPSHOT: i64 = 5;

#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    /// CRC-32C of all payloads so far.
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    payload: Vec<u8>,
}

#[derive(Message)]
struct Entry {
    #[prost(bool, tag = "1")]
    changes_members: bool,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    request: Vec<u8>,
}

#[derive(Message)]
struct Snapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// Checks that consecutive segments reach the entry `applied`, and have no write after it.
pub fn check<S: Read>(
    segments: impl IntoIterator<Item = std::io::Result<S>>,
    applied: u64,
) -> Result<(), Error> {
    scan(segments, applied, |_, _| Ok(true))
}

/// Like [`check`], but accepts later writes that would leave `database` as it is.
pub(crate) fn check_against<S: Read>(
    segments: impl IntoIterator<Item = std::io::Result<S>>,
    database: &mut Database<impl Read + Seek>,
) -> Result<(), Error> {
    let applied = database.applied_index;
    let mut tail = Tail::new(database);
    scan(segments, applied, |index, request| {
        tail.may_change(index, request)
    })?;
    tail.last_missing_grant()
        .map_or(Ok(()), |index| Err(Error::WalAhead(index - applied)))
}

/// `may_change` gets the index and request of each write after `applied`.
fn scan<S: Read>(
    segments: impl IntoIterator<Item = std::io::Result<S>>,
    applied: u64,
    mut may_change: impl FnMut(u64, &[u8]) -> Result<bool, Error>,
) -> Result<(), Error> {
    let (mut last, mut last_write, mut checksum) = (0, 0, None);
    for segment in segments {
        let mut segment = segment?;
        while let Some(record) = next_record(&mut segment)? {
            let expected = match checksum {
                None if record.kind == CHECKSUM_SEED => record.checksum,
                _ => crc32c::crc32c_append(checksum.unwrap_or(0), &record.payload),
            };
            if *checksum.insert(record.checksum) != expected {
                return Err(Error::WalUnreadable);
            }
            let (index, is_write) = match record.kind {
                ENTRY => {
                    let entry = decode::<Entry>(&record.payload)?;
                    let is_later_write = entry.index > applied && entry.is_write();
                    (
                        entry.index,
                        is_later_write && may_change(entry.index, &entry.request)?,
                    )
                }
                SNAPSHOT => (decode::<Snapshot>(&record.payload)?.index, true),
                _ => continue,
            };
            last = last.max(index);
            if is_write {
                last_write = last_write.max(index);
            }
        }
    }
    if last_write > applied {
        return Err(Error::WalAhead(last_write - applied));
    }
    (last >= applied.max(1)).then_some(()).ok_or(Error::WalUnreadable)
}

impl Entry {
    fn is_write(&self) -> bool {
        !(self.changes_members || self.request.is_empty() || is_harmless(&self.request))
    }
}

fn next_record(segment: &mut impl Read) -> Result<Option<Record>, Error> {
    let frame = read_up_to(segment, 8)?;
    if frame.iter().all(|byte| *byte == 0) {
        return check_end(segment).map(|()| None);
    }
    let frame = u64::from_le_bytes(frame.try_into().map_err(|_| Error::WalUnreadable)?);
    let (length, padding) = (frame & (u64::MAX >> 8), (frame >> 56) & 7);
    let padded = read_up_to(segment, RECORD_BYTES_MAX.min(length + padding))?;
    decode(padded.get(..length as usize).ok_or(Error::WalUnreadable)?).map(Some)
}

/// A zeroed sector must not hide the records after it.
fn check_end(segment: &mut impl Read) -> Result<(), Error> {
    let zeros = vec![0; 64 << 10];
    loop {
        match read_up_to(segment, zeros.len() as u64)? {
            rest if rest.is_empty() => return Ok(()),
            rest if zeros.starts_with(&rest) => {}
            _ => return Err(Error::WalUnreadable),
        }
    }
}

fn read_up_to(segment: &mut impl Read, bytes: u64) -> Result<Vec<u8>, Error> {
    let mut read = Vec::new();
    segment.take(bytes).read_to_end(&mut read)?;
    Ok(read)
}

fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Error> {
    M::decode(bytes).map_err(|_| Error::WalUnreadable)
}
