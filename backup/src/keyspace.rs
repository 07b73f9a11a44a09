//! A keyspace's entry in the manifest. The caller writes and restores its file; this crate only checks it.

use std::fs::File;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

const BUFFER_BYTES: usize = 256 << 10;

/// One keyspace and its snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyspaceFile {
    /// The keyspace.
    pub name: String,
    /// The revision of the snapshot.
    pub revision: i64,
    /// How many keys it holds.
    pub keys: u64,
    /// The file's name in the backup's directory.
    pub file: String,
    /// The file's length.
    pub file_bytes: u64,
    /// The file's checksum.
    pub crc32c: u32,
}

impl KeyspaceFile {
    /// Whether the file holds only the changes since the keyspace's file in the base, instead of a snapshot.
    #[must_use]
    pub fn is_changes(&self) -> bool {
        self.file.ends_with(".changes")
    }

    /// The length and the checksum of a file.
    pub fn measure(path: &Path) -> io::Result<(u64, u32)> {
        let mut file = io::BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);
        let mut checksum = crc32c::Crc32cWriter::new(io::sink());
        Ok((io::copy(&mut file, &mut checksum)?, checksum.crc32c()))
    }

    /// Whether two files belong to one history. A keyspace that was replaced has another shard, and so another file name.
    #[must_use]
    pub fn is_of_same_keyspace(&self, other: &Self) -> bool {
        Path::new(&self.file).file_stem() == Path::new(&other.file).file_stem()
    }

    pub(super) fn check(&self, directory: &Path) -> io::Result<()> {
        match Self::measure(&directory.join(&self.file))? == (self.file_bytes, self.crc32c) {
            true => Ok(()),
            false => Err(io::Error::other("it does not match the manifest")),
        }
    }
}
