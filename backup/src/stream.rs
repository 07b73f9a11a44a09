//! A backup as one stream of bytes. Concatenated streams are a chain.
//!
//! ```text
//! magic   "GODWITS1"
//! files   the name's length (1 byte), the name, the file's length (8 bytes, little-endian), the file
//! end     a zero byte
//! ```
//!
//! The manifest checks the files, so the stream has no checksum of its own.

use std::io::{self, BufRead, Read, Write};
use std::path::{Path, PathBuf};

use crate::chain::Backup;
use crate::private::{create_private_directory, create_private_file};

const MAGIC: [u8; 8] = *b"GODWITS1";

/// Why a stream was not unpacked.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum StreamError {
    #[error(
        "it is neither a backup's directory nor the output of `godwit backup create -`; if it is compressed, decompress it first"
    )]
    Foreign,
    #[error("the stream is empty or cut off")]
    Cut,
    #[error("the stream is damaged: {0:?} is not the name of a backup's file")]
    Name(String),
    #[error("cannot copy the stream to the temporary directory (see --scratch-dir): {0}")]
    Io(#[from] io::Error),
}

/// Writes a backup to `out`.
pub fn pack(backup: &Backup, out: &mut impl Write) -> io::Result<()> {
    out.write_all(&MAGIC)?;
    for name in backup.manifest.names() {
        let mut file = std::fs::File::open(backup.folder.join(name))?;
        out.write_all(&[u8::try_from(name.len()).map_err(io::Error::other)?])?;
        out.write_all(name.as_bytes())?;
        out.write_all(&file.metadata()?.len().to_le_bytes())?;
        io::copy(&mut file, out)?;
    }
    out.write_all(&[0])?;
    out.flush()
}

impl Backup {
    /// The length of its files together, which [`pack`] exceeds only by their names.
    pub fn packed_bytes(&self) -> io::Result<u64> {
        let length = |name| Ok(self.folder.join(name).metadata()?.len());
        self.manifest.names().map(length).sum()
    }
}

/// Unpacks each backup of a stream into a new directory in `parent`, and returns those. There is at least one.
pub fn unpack(mut input: impl BufRead, parent: &Path) -> Result<Vec<PathBuf>, StreamError> {
    let (mut directories, present) = (Vec::new(), parent.read_dir()?.count());
    while directories.is_empty() || !input.fill_buf()?.is_empty() {
        if read_array::<8>(&mut input)? != MAGIC {
            return Err(StreamError::Foreign);
        }
        let directory = parent.join(format!("stream-{}", present + directories.len() + 1));
        create_private_directory(&directory)?;
        while let [length @ 1..=u8::MAX] = read_array::<1>(&mut input)? {
            let path = directory.join(read_name(&mut input, length)?);
            let bytes = u64::from_le_bytes(read_array(&mut input)?);
            copy_exactly(&mut input, bytes, &mut create_private_file(&path)?)?;
        }
        directories.push(directory);
    }
    Ok(directories)
}

fn read_name(input: &mut impl Read, length: u8) -> Result<String, StreamError> {
    let mut name = Vec::new();
    copy_exactly(input, length.into(), &mut name)?;
    let name = String::from_utf8_lossy(&name).into_owned();
    match !name.starts_with('.')
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    {
        true => Ok(name),
        false => Err(StreamError::Name(name)),
    }
}

fn read_array<const N: usize>(input: &mut impl Read) -> Result<[u8; N], StreamError> {
    let mut bytes = [0; N];
    copy_exactly(input, N as u64, &mut &mut bytes[..])?;
    Ok(bytes)
}

fn copy_exactly(input: &mut impl Read, bytes: u64, out: &mut impl Write) -> Result<(), StreamError> {
    let copied = io::copy(&mut input.take(bytes), out)?;
    (copied == bytes).then_some(()).ok_or(StreamError::Cut)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{OfflineBackup, Order, verify, write_settings};

    fn packed() -> Vec<u8> {
        let temp = tempfile::tempdir().unwrap();
        let order = Order {
            folder: temp.path().to_owned(),
            base: None,
            id: "a".to_owned(),
            begun_ms: 0,
            piece: Default::default(),
        };
        let (mut backup, mut stream) = (OfflineBackup::begin(order, "c".to_owned()).unwrap(), Vec::new());
        backup.add_missing(&client::KeyRange::all()).unwrap();
        write_settings(temp.path(), b"{}").unwrap();
        backup.finish(Vec::new(), Vec::new()).unwrap();
        pack(&Backup::open(temp.path()).unwrap(), &mut stream).unwrap();
        stream
    }

    fn is_intact(stream: &[u8]) -> bool {
        let temp = tempfile::tempdir().unwrap();
        unpack(stream, temp.path()).is_ok_and(|directories| verify(&directories).is_ok())
    }

    #[test]
    fn no_cut_or_altered_stream_passes() {
        let whole = packed();
        assert!(is_intact(&whole));
        for at in 0..whole.len() {
            let mut altered = whole.clone();
            altered[at] ^= 1 << (at % 8);
            assert!(!is_intact(&altered) && !is_intact(&whole[..at]), "byte {at}");
        }
    }

    #[test]
    fn a_name_stays_in_its_directory() {
        for name in ["../x", "a/b", ".."] {
            let stream = [&MAGIC[..], &[name.len() as u8], name.as_bytes(), &[0; 9]].concat();
            let refused = unpack(&stream[..], tempfile::tempdir().unwrap().path());
            assert!(matches!(refused, Err(StreamError::Name(_))), "{refused:?}");
        }
    }
}
