//! Opens a snapshot, or the data directory of a stopped member.

use std::fs::{File, TryLockError};
use std::io::{self, BufReader};
use std::path::{Path, PathBuf};

use crate::{Database, Error, wal};

/// Where a database comes from, and so what could be checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A snapshot whose checksum matches.
    Snapshot,
    /// A member whose WAL has no further writes.
    Member,
    /// A file without a checksum or WAL.
    Bare,
}

/// Takes a snapshot, a data directory, or any part of the path from there to `member/snap/db`.
pub fn open(path: &Path) -> Result<(Database<File>, Origin), Error> {
    let path = find_database(path)?;
    let file = File::open(&path)?;
    if let Err(TryLockError::WouldBlock) = file.try_lock_shared() {
        return Err(Error::InUse);
    }
    let mut database = Database::read(file)?;
    let origin = match path.ancestors().nth(2).filter(|_| path.ends_with("snap/db")) {
        Some(member) => {
            let segments = segments(&member.join("wal")).map_err(|_| Error::WalUnreadable)?;
            let opened = segments
                .iter()
                .map(|segment| File::open(segment).map(BufReader::new));
            wal::check_against(opened, &mut database)?;
            Origin::Member
        }
        None if database.has_checksum => Origin::Snapshot,
        None => Origin::Bare,
    };
    Ok((database, origin))
}

fn find_database(path: &Path) -> Result<PathBuf, Error> {
    let mut path = path.canonicalize()?;
    for part in ["member", "snap", "db"] {
        if path.is_dir() && path.join(part).try_exists()? {
            path.push(part);
        }
    }
    path.is_file().then_some(path).ok_or(Error::Foreign)
}

/// In order: their names begin with a sequence number of fixed width.
fn segments(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = directory
        .read_dir()?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "wal") && path.is_file());
    paths.sort();
    Ok(paths)
}
