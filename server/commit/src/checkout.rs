//! Resolves `HEAD` from git's files, since `cargo install --git` also works where git is not installed.

use std::path::{Path, PathBuf};
use std::process::Command;

const ABBREVIATED_LENGTH: usize = 12;

/// The git directories of a working tree. They differ in a linked worktree.
pub(crate) struct Checkout {
    private: PathBuf,
    common: PathBuf,
}

impl Checkout {
    /// Does not search parent directories: a source tarball may be unpacked in an unrelated repository.
    pub(crate) fn open(root: &Path) -> Option<Self> {
        let mut private = root.join(".git");
        if !private.is_dir() {
            private = root.join(read(&private)?.strip_prefix("gitdir: ")?);
        }
        let common = private.join(read(&private.join("commondir")).unwrap_or_default());
        Some(Self { private, common })
    }

    /// The abbreviated hash of `HEAD`.
    pub(crate) fn commit(&self) -> Option<String> {
        let file = self.branch_file().unwrap_or_else(|| self.private.join("HEAD"));
        abbreviate(&read(&file).or_else(|| self.rev_parse())?)
    }

    /// Existing files, at least one of which changes or disappears when `HEAD` moves.
    pub(crate) fn head_files(&self) -> Vec<PathBuf> {
        let files = ["HEAD", "logs/HEAD", "reftable/tables.list"].map(|name| self.private.join(name));
        let files = files.into_iter().chain(self.branch_file());
        files.filter(|file| file.is_file()).collect()
    }

    fn branch_file(&self) -> Option<PathBuf> {
        let head = read(&self.private.join("HEAD"))?;
        Some(self.common.join(head.strip_prefix("ref: ")?))
    }

    /// For packed references and reftables.
    fn rev_parse(&self) -> Option<String> {
        let mut git = Command::new("git");
        git.env("GIT_DIR", &self.private).args(["rev-parse", "HEAD"]);
        String::from_utf8(git.output().ok()?.stdout).ok()
    }
}

/// The start of a commit hash, or `None` for any other text.
pub(crate) fn abbreviate(hash: &str) -> Option<String> {
    let start = hash.get(..ABBREVIATED_LENGTH)?;
    start
        .bytes()
        .all(|byte| byte.is_ascii_hexdigit())
        .then(|| start.to_owned())
}

fn read(file: &Path) -> Option<String> {
    Some(std::fs::read_to_string(file).ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "0123456789abcdef0123456789abcdef01234567\n";

    #[test]
    fn head_is_resolved_and_tracked_in_every_layout() {
        let detached = [(".git/HEAD", HASH)];
        let branch = [
            (".git/refs/heads/main", HASH),
            (".git/HEAD", "ref: refs/heads/main\n"),
        ];
        let worktree = [
            ("bare/refs/heads/topic", HASH),
            ("bare/worktrees/w/HEAD", "ref: refs/heads/topic\n"),
            ("bare/worktrees/w/commondir", "../..\n"),
            (".git", "gitdir: bare/worktrees/w\n"),
        ];
        for files in [&detached[..], &branch, &worktree] {
            let root = tempfile::tempdir().unwrap();
            for (name, text) in files {
                let path = root.path().join(name);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            let checkout = Checkout::open(root.path()).unwrap();
            assert_eq!(checkout.commit().unwrap(), "0123456789ab");
            let holds_hash = |file: &PathBuf| read(file).unwrap() == HASH.trim();
            assert!(checkout.head_files().iter().any(holds_hash), "{files:?}");
            assert!(Checkout::open(&root.path().join("vendored")).is_none());
        }
    }
}
