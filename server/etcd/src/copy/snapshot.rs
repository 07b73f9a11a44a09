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
use std::path::Path;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use placement::Keyspace;
use prost::Message;
use sha2::{Digest, Sha256};
use tonic::Status;

use super::{Export, Summary};
use crate::proto::SnapshotHeader;
use crate::{Endpoint, pb};

const MAGIC: &[u8; 8] = b"GODWITK1";
const BLOCK_BYTES: usize = 512;
const CHECKSUM_BYTES: usize = 32;
/// Well below the message limit of gRPC clients.
const PIECE_BYTES: usize = 256 << 10;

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

fn frame(message: &impl Message) -> Vec<u8> {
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
}

impl Reader {
    /// Reads the whole file once to check it.
    pub fn open(path: &Path) -> Result<Self, ReadError> {
        let (mut file, length) = open_past_magic(path)?;
        let mut checksum = Sha256::new_with_prefix(MAGIC);
        let rest = length - (MAGIC.len() + CHECKSUM_BYTES) as u64;
        io::copy(&mut file.by_ref().take(rest), &mut checksum)?;
        if read_array::<CHECKSUM_BYTES>(&mut file)? != checksum.finalize()[..] {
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
        } = read_frame(&mut file)?.ok_or(ReadError::Damaged)?;
        let settings = serde_json::from_str(&settings).map_err(|_| ReadError::Damaged)?;
        Ok(Self {
            settings,
            summary: Summary { revision, keys },
            file,
        })
    }

    /// The next chunk of the export.
    pub fn next_chunk(&mut self) -> Result<Option<pb::Load>, ReadError> {
        read_frame(&mut self.file)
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

fn read_array<const N: usize>(file: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).map(|()| bytes)
}

fn read_frame<M: Message + Default>(file: &mut impl Read) -> Result<Option<M>, ReadError> {
    let (length, mut bytes) = (u32::from_be_bytes(read_array(file)?), Vec::new());
    file.take(length.into()).read_to_end(&mut bytes)?;
    (length > 0)
        .then(|| M::decode(Bytes::from(bytes)).map_err(|_| ReadError::Damaged))
        .transpose()
}
