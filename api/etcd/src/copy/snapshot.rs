//! The file that a backup holds for each keyspace. Release 0.2 also sent it to `etcdctl snapshot save`.
//!
//! ```text
//! magic      "GODWITK1"
//! frames     a length (4 bytes, big-endian) and a message: one SnapshotHeader, then Loads
//! end        a length of 0, and zeros up to a multiple of 512 bytes
//! checksum   SHA-256 of all that; etcdctl expects it there
//! ```

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use digest_io::IoWrapper;
use futures_util::stream::{self, BoxStream, StreamExt};
use placement::Keyspace;
use prost::Message;
use sha2::{Digest, Sha256};
use tonic::Status;

use super::loader::COMMAND_BYTES;
use super::{Export, Summary};
use crate::proto::SnapshotHeader;
use crate::{Endpoint, pb};

const MAGIC: &[u8; 8] = b"GODWITK1";
const BLOCK_BYTES: usize = 512;
const CHECKSUM_BYTES: usize = 32;
/// Well below the message limit of gRPC clients.
const PIECE_BYTES: usize = 256 << 10;
/// The most memory that a frame gets on the strength of its stated length.
const RESERVED_BYTES_MAX: usize = 8 << 20;

/// Why a file cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ReadError {
    #[error("not a snapshot of a keyspace")]
    Foreign,
    #[error("the snapshot is damaged or incomplete")]
    Damaged,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Etcd(#[from] godwit_etcdfile::Error),
}

/// The snapshot of an export, in pieces.
pub fn write(
    settings: &Keyspace,
    export: Export<impl Endpoint + 'static>,
) -> BoxStream<'static, Result<Bytes, Status>> {
    let Summary { revision, keys } = export.summary();
    let header = SnapshotHeader {
        settings: serde_json::json!(settings).to_string(),
        revision,
        keys,
    };
    let mut writer = Writer {
        export: Some(export),
        unsent: Bytes::new(),
        length: 0,
        checksum: Sha256::new(),
    };
    writer.queue([&MAGIC[..], &frame(&header)].concat());
    stream::try_unfold(writer, |mut writer| async move {
        Ok(writer.next().await?.map(|piece| (piece, writer)))
    })
    .boxed()
}

struct Writer<E> {
    export: Option<Export<E>>,
    unsent: Bytes,
    length: usize,
    checksum: Sha256,
}

impl<E: Endpoint> Writer<E> {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.unsent.is_empty() {
            let Some(export) = &mut self.export else {
                return Ok(None);
            };
            match export.next().await? {
                Some(chunk) => self.queue(frame(&chunk)),
                None => self.end(),
            }
        }
        Ok(Some(self.unsent.split_to(self.unsent.len().min(PIECE_BYTES))))
    }

    fn queue(&mut self, bytes: Vec<u8>) {
        self.checksum.update(&bytes);
        self.length += bytes.len();
        self.unsent = bytes.into();
    }

    fn end(&mut self) {
        self.export = None;
        self.queue(vec![
            0;
            (self.length + size_of::<u32>()).next_multiple_of(BLOCK_BYTES)
                - self.length
        ]);
        self.unsent = [&self.unsent[..], &self.checksum.finalize_reset()]
            .concat()
            .into();
    }
}

pub(super) fn frame(message: &impl Message) -> Vec<u8> {
    [
        &(message.encoded_len() as u32).to_be_bytes()[..],
        &message.encode_to_vec(),
    ]
    .concat()
}

/// A snapshot whose checksum matches.
pub struct Reader {
    /// The keyspace's settings when it was taken.
    pub settings: Keyspace,
    /// What it holds.
    pub summary: Summary,
    file: BufReader<File>,
    /// `None` before the first chunk.
    unread: Option<std::vec::IntoIter<Place>>,
}

/// Where a pair lies in the file.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    revision: i64,
    offset: u64,
    length: usize,
}

/// A [`pb::Load`] whose pairs are left encoded, as slices of their frame.
#[derive(Message)]
struct Outline {
    #[prost(message, repeated, tag = "2")]
    leases: Vec<pb::LoadedLease>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pairs: Vec<Bytes>,
}

impl Reader {
    /// Reads the whole file once to check it.
    pub fn open(path: &Path) -> Result<Self, ReadError> {
        let (mut file, length) = open_past_magic(path)?;
        let mut checksum = IoWrapper(Sha256::new_with_prefix(MAGIC));
        let rest = length - (MAGIC.len() + CHECKSUM_BYTES) as u64;
        io::copy(&mut file.by_ref().take(rest), &mut checksum)?;
        if read_array::<CHECKSUM_BYTES>(&mut file)? != checksum.0.finalize()[..] {
            return Err(ReadError::Damaged);
        }
        file.seek(SeekFrom::Start(MAGIC.len() as u64))?;
        Self::read_header(file)
    }

    /// Opens a file that the caller has checked against its backup's manifest.
    pub fn open_verified(path: &Path) -> Result<Self, ReadError> {
        Self::read_header(open_past_magic(path)?.0)
    }

    fn read_header(mut file: BufReader<File>) -> Result<Self, ReadError> {
        let SnapshotHeader {
            settings,
            revision,
            keys,
        } = decode(read_frame(&mut file)?.ok_or(ReadError::Damaged)?)?;
        let settings = serde_json::from_str(&settings).map_err(|_| ReadError::Damaged)?;
        Ok(Self {
            settings,
            summary: Summary { revision, keys },
            file,
            unread: None,
        })
    }

    /// The next chunk: first all leases, then the pairs in the order of their revisions. A shard's file has that
    /// order, so in any other each checkpoint would rewrite what the earlier ones wrote.
    pub fn next_chunk(&mut self) -> Result<Option<pb::Load>, ReadError> {
        let mut chunk = pb::Load {
            revision: self.summary.revision,
            ..Default::default()
        };
        let Some(unread) = &mut self.unread else {
            chunk.leases = self.index_pairs()?;
            return Ok(Some(chunk));
        };
        let mut bytes = 0;
        while bytes < COMMAND_BYTES
            && let Some(place) = unread.next()
        {
            let mut pair = vec![0; place.length];
            self.file.get_ref().read_exact_at(&mut pair, place.offset)?;
            chunk.pairs.push(decode(pair.into())?);
            bytes += place.length;
        }
        Ok((bytes > 0).then_some(chunk))
    }

    /// Reads all frames, and returns their leases.
    fn index_pairs(&mut self) -> Result<Vec<pb::LoadedLease>, ReadError> {
        let (mut leases, mut places) = (Vec::new(), Vec::new());
        while let Some(frame) = read_frame(&mut self.file)? {
            let start = self.file.stream_position()? - frame.len() as u64;
            let outline: Outline = decode(frame.clone())?;
            leases.extend(outline.leases);
            for pair in outline.pairs {
                if pair.is_empty() || !frame.as_ptr_range().contains(&pair.as_ptr()) {
                    return Err(ReadError::Damaged);
                }
                places.push(Place {
                    revision: decode::<pb::KeyValue>(pair.clone())?.mod_revision,
                    offset: start + (pair.as_ptr().addr() - frame.as_ptr().addr()) as u64,
                    length: pair.len(),
                });
            }
        }
        places.sort_unstable();
        self.unread = Some(places.into_iter());
        Ok(leases)
    }
}

/// Also returns the file's length.
fn open_past_magic(path: &Path) -> Result<(BufReader<File>, u64), ReadError> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() < (MAGIC.len() + CHECKSUM_BYTES) as u64 {
        return Err(ReadError::Foreign);
    }
    let mut file = BufReader::new(File::open(path)?);
    if read_array(&mut file)? != *MAGIC {
        return Err(ReadError::Foreign);
    }
    Ok((file, metadata.len()))
}

pub(super) fn read_array<const N: usize>(file: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).map(|()| bytes)
}

pub(super) fn read_frame(file: &mut impl Read) -> Result<Option<Bytes>, ReadError> {
    let length = u32::from_be_bytes(read_array(file)?);
    let mut bytes = Vec::with_capacity(RESERVED_BYTES_MAX.min(length as usize));
    file.take(length.into()).read_to_end(&mut bytes)?;
    Ok((length > 0).then(|| bytes.into()))
}

pub(super) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, ReadError> {
    M::decode(bytes).map_err(|_| ReadError::Damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_come_first_and_pairs_by_revision() {
        let mut pairs = Vec::from_iter((0..200u8).map(|number| pb::KeyValue {
            key: vec![number].into(),
            mod_revision: i64::from(number) * 37 % 90,
            value: vec![number; usize::from(number).pow(2)].into(),
            ..Default::default()
        }));
        let header = SnapshotHeader {
            settings: serde_json::json!(Keyspace::named("a")).to_string(),
            revision: 90,
            keys: 200,
        };
        let mut bytes = [&MAGIC[..], &frame(&header)].concat();
        for (id, page) in (1..).zip(pairs.chunks(70)) {
            bytes.extend(frame(&pb::Load {
                revision: 90,
                leases: vec![pb::LoadedLease { id, ttl: 5 }],
                pairs: page.to_vec(),
            }));
        }
        bytes.extend([0; 4]);
        bytes.extend(Sha256::digest(&bytes));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), bytes).unwrap();
        let mut reader = Reader::open(file.path()).unwrap();
        assert_eq!(reader.next_chunk().unwrap().unwrap().leases.len(), 3);
        pairs.sort_by_key(|pair| pair.mod_revision);
        let chunks = std::iter::from_fn(|| reader.next_chunk().unwrap());
        assert!(chunks.flat_map(|chunk| chunk.pairs).eq(pairs));
    }
}
