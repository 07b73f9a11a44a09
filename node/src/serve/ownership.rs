//! Finds what another user has left in the data directory, as after a start as root.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;

/// The data directory, its folders, and their files.
const DEPTH_MAX: u32 = 2;

/// A file or folder that belongs to another user, and that this process may not change.
#[derive(Debug, thiserror::Error)]
#[error(
    "{path} belongs to {owner}, but this host runs as user {user}: run it as the owner, or `chown -R {user} {directory}`"
)]
pub(super) struct ForeignFile {
    directory: PathBuf,
    path: PathBuf,
    owner: String,
    user: u32,
}

impl ForeignFile {
    pub(super) fn find(directory: &Path) -> Option<Self> {
        let user = geteuid().as_raw();
        let (path, owner) = first_foreign(directory, user, DEPTH_MAX)?;
        Some(Self {
            directory: directory.to_owned(),
            path,
            owner: if owner == 0 {
                "root".to_owned()
            } else {
                format!("user {owner}")
            },
            user,
        })
    }
}

fn first_foreign(path: &Path, user: u32, depth: u32) -> Option<(PathBuf, u32)> {
    let owner = path.metadata().ok()?.uid();
    if owner != user && access(path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS) {
        return Some((path.to_owned(), owner));
    }
    let depth = depth.checked_sub(1)?;
    let entries = path.read_dir().ok()?.flatten();
    // The root of a volume has this folder, which is root's by design.
    let mut entries = entries.filter(|entry| entry.file_name() != "lost+found");
    entries.find_map(|entry| first_foreign(&entry.path(), user, depth))
}
