//! A full backup and the incrementals upon it, oldest first.
//!
//! A full backup that was [begun after](Manifest::begun_after) an incremental one overlaps the first few of its chain.
//! Those have the last version of each key that changed in their time. So they may take a key back to an older version,
//! but the following ones bring it forward again, and the chain is exact once it has passed the full backup's revisions.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use client::KeyRange;

use super::keyspace::KeyspaceFile;
use super::manifest::{Content, Manifest, ManifestError, Shard};
use super::unavailable::Unavailable;

/// A folder with a manifest.
#[derive(Debug, Clone)]
pub struct Backup {
    /// Where it is.
    pub folder: PathBuf,
    /// What it is of.
    pub manifest: Manifest,
}

/// Backups that go on from each other, the first of them a full one; there is at least that.
#[derive(Debug, Clone)]
pub struct Chain {
    backups: Vec<Backup>,
    /// The newest manifest, with the shards that it omits.
    completed: Manifest,
    /// Fewer layers with the same native keys, once it has been merged in passes.
    pub(super) merged: Option<Vec<Backup>>,
}

/// Why folders are no chain.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChainError {
    /// A manifest.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// No folder was named.
    #[error("no backup is named")]
    Empty,
    /// The first one goes on from another.
    #[error("{} is an incremental backup based on {base}: list that directory before it", folder.display())]
    NoBase {
        /// The first folder.
        folder: PathBuf,
        /// What it goes on from.
        base: String,
    },
    /// A folder does not go on from the one before it.
    #[error("{} does not follow {}: {reason}", folder.display(), before.display())]
    Broken {
        /// The folder.
        folder: PathBuf,
        /// The one named before it.
        before: PathBuf,
        /// What does not fit.
        reason: String,
    },
}

impl Backup {
    /// Reads a folder's manifest.
    pub fn open(folder: &Path) -> Result<Self, ManifestError> {
        Ok(Self {
            folder: folder.to_owned(),
            manifest: Manifest::read(folder)?,
        })
    }

    /// A base whose files are not at hand. Shards that cannot continue from it are saved whole.
    #[must_use]
    pub fn without_files(manifest: Manifest) -> Self {
        Self {
            folder: PathBuf::new(),
            manifest,
        }
    }

    /// A shard's file.
    pub(super) fn path(&self, shard: &Shard) -> PathBuf {
        self.folder.join(&shard.file)
    }
}

impl Chain {
    /// Its last backup.
    pub fn latest(&self) -> &Backup {
        self.backups().last().expect("a chain is not empty")
    }

    /// Reads the folders' manifests, and makes sure that each goes on from the one before it.
    pub fn open(folders: &[PathBuf]) -> Result<Self, ChainError> {
        let backups = folders.iter().map(|folder| Backup::open(folder));
        Self::new(backups.collect::<Result<_, _>>()?)
    }

    /// Finds a backup's ancestors, each beside its successor or where it was when that was made.
    pub(super) fn ending_with(latest: &Backup) -> Option<Self> {
        if latest.folder.as_os_str().is_empty() {
            return None;
        }
        let (mut backups, mut searched, mut found) = (vec![latest.clone()], BTreeSet::new(), Vec::new());
        while let Some(oldest) = backups.last()
            && let Some(base) = &oldest.manifest.base
        {
            let parents = [
                parent_of(&oldest.folder),
                oldest.manifest.base_parent.clone().map(PathBuf::from),
            ];
            let unsearched = parents
                .into_iter()
                .flatten()
                .filter(|parent| searched.insert(parent.clone()));
            let entries = unsearched.flat_map(std::fs::read_dir).flatten().flatten();
            found.extend(entries.filter_map(|entry| Backup::open(&entry.path()).ok()));
            let at = found
                .iter()
                .position(|backup: &Backup| backup.manifest.as_base() == *base)?;
            backups.push(found.swap_remove(at));
        }
        backups.reverse();
        Self::new(backups).ok()
    }

    pub(super) fn new(backups: Vec<Backup>) -> Result<Self, ChainError> {
        let first = backups.first().ok_or(ChainError::Empty)?;
        if let Some(base) = &first.manifest.base {
            return Err(ChainError::NoBase {
                folder: first.folder.clone(),
                base: base.id.clone(),
            });
        }
        let broken = |before: &Backup, next: &Backup, reason| ChainError::Broken {
            folder: next.folder.clone(),
            before: before.folder.clone(),
            reason,
        };
        let mut completed = first.manifest.clone();
        for pair in backups.windows(2) {
            let (before, next) = (&pair[0], &pair[1]);
            follows(&completed, &next.manifest).map_err(|reason| broken(before, next, reason))?;
            completed = next.manifest.clone().completed(completed);
            if completed.sparse && !completed.is_gapless() {
                return Err(broken(
                    before,
                    next,
                    "their shards do not cover all keys once".to_owned(),
                ));
            }
        }
        if first.manifest.begun_after.is_some() {
            let latest = backups.last().unwrap_or(first);
            has_passed(&backups, &completed).map_err(|reason| broken(first, latest, reason))?;
        }
        Ok(Self {
            backups,
            completed,
            merged: None,
        })
    }

    /// The backups, oldest first.
    #[must_use]
    pub fn backups(&self) -> &[Backup] {
        &self.backups
    }

    /// What the native keys are read from, oldest first.
    pub(super) fn layers(&self) -> &[Backup] {
        self.merged.as_deref().unwrap_or(&self.backups)
    }

    /// The newest backup that has settings. A continuous backup omits those that have not changed.
    #[must_use]
    pub fn latest_with_settings(&self) -> Option<&Backup> {
        self.backups
            .iter()
            .rfind(|backup| backup.manifest.settings_crc32c.is_some())
    }

    /// The files of one of the newest backup's keyspaces: a snapshot, and then its changes in order.
    #[must_use]
    pub fn keyspace_files(&self, keyspace: &KeyspaceFile) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for backup in &self.backups {
            let files = backup.manifest.keyspaces.iter();
            for file in files.filter(|file| file.is_of_same_keyspace(keyspace)) {
                if !file.is_changes() {
                    paths.clear();
                }
                paths.push(backup.folder.join(&file.file));
            }
        }
        paths
    }

    /// The shards at the end of the chain. An entry may be that of an earlier backup, if its shard has not changed since.
    #[must_use]
    pub fn shards(&self) -> &[Shard] {
        &self.completed.shards
    }

    /// What the newest backup lacks, if it is a partial restore point.
    pub(super) fn unavailable(&self) -> Option<&Unavailable> {
        self.completed.unavailable.as_ref()
    }

    /// Whether the chain says nothing of the keys that one of [`Self::shards`] has now.
    pub(super) fn lacks(&self, shard: &Shard) -> bool {
        shard.content == Content::Missing || self.completed.lacks(&shard.range())
    }

    /// Those of [`Self::shards`] that have keys of `range`.
    pub(super) fn overlapping(&self, range: &KeyRange) -> impl Iterator<Item = &Shard> {
        self.completed.overlapping(range)
    }
}

pub(super) fn parent_of(folder: &Path) -> Option<PathBuf> {
    Some(folder.canonicalize().ok()?.parent()?.to_owned())
}

/// What keeps a backup from going on from another.
fn follows(base: &Manifest, next: &Manifest) -> Result<(), String> {
    if base.cluster_id != next.cluster_id {
        return Err(format!("clusters {} and {}", base.cluster_id, next.cluster_id));
    }
    if let Some(first) = &base.begun_after {
        return match *first == next.as_base() && !next.sparse {
            true => Ok(()),
            false => Err(format!("that is to be followed by backup {}", first.id)),
        };
    }
    match &next.base {
        None => return Err("it is a full backup, which stands alone".to_owned()),
        Some(named) if *named != base.as_base() => {
            return Err(format!(
                "its base is backup {} with checksum {}, and this is {} with {}",
                named.id, named.checksum, base.id, base.checksum
            ));
        }
        Some(_) => {}
    }
    for shard in next.shards.iter().filter(|shard| shard.content.is_changes()) {
        if base.revision_of(shard.shard_id, &shard.range()) != Some(shard.after) {
            return Err(format!(
                "shard {} continues after revision {}, where the base does not have it",
                shard.shard_id, shard.after
            ));
        }
    }
    for keyspace in next.keyspaces.iter().filter(|keyspace| keyspace.is_changes()) {
        if !base.keyspaces.iter().any(|it| it.is_of_same_keyspace(keyspace)) {
            return Err(format!("the base does not have the keyspace {}", keyspace.name));
        }
    }
    Ok(())
}

/// What keeps a chain from ending at or after its overlapping full backup.
fn has_passed(backups: &[Backup], latest: &Manifest) -> Result<(), String> {
    let full = &backups[0].manifest;
    for shard in &full.shards {
        if latest
            .overlapping(&shard.range())
            .any(|it| it.revision < shard.revision)
        {
            return Err(format!(
                "it ends before revision {} of shard {}",
                shard.revision, shard.shard_id
            ));
        }
    }
    for keyspace in &latest.keyspaces {
        let mut files = backups.iter().flat_map(|backup| &backup.manifest.keyspaces);
        let snapshot = files.rfind(|it| !it.is_changes() && it.is_of_same_keyspace(keyspace));
        if snapshot.is_none_or(|snapshot| snapshot.revision > keyspace.revision) {
            return Err(format!(
                "it ends before a snapshot of the keyspace {}",
                keyspace.name
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{format::Written, manifest::Base};
    use super::*;

    fn backup(id: &str, base: Option<Base>, (after, revision): (u64, u64)) -> Backup {
        let mut manifest = Manifest::new(id.to_owned(), "c1".to_owned(), 1_000, base);
        let shard = Shard::new(1, &KeyRange::all(), (after, revision), Written::default());
        manifest.shards = vec![shard];
        Backup {
            folder: id.into(),
            manifest,
        }
    }

    #[test]
    fn each_backup_goes_on_from_the_one_before() {
        let full = backup("full", None, (0, 10));
        let next = backup("next", Some(full.manifest.as_base()), (10, 15));
        let last = backup("last", Some(next.manifest.as_base()), (15, 15));
        let chain = |backups: &[&Backup]| Chain::new(backups.iter().map(|at| (*at).clone()).collect());
        assert_eq!(chain(&[&full, &next, &last]).unwrap().shards()[0].revision, 15);
        assert!(matches!(chain(&[]), Err(ChainError::Empty)));
        assert!(matches!(chain(&[&next]), Err(ChainError::NoBase { .. })));
        for broken in [&[&full, &last][..], &[&full, &full], &[&full, &next, &next]] {
            assert!(
                matches!(chain(broken), Err(ChainError::Broken { .. })),
                "{broken:?}"
            );
        }
        let forged = backup("full", None, (0, 10));
        let mut altered = forged.clone();
        altered.manifest.checksum = 1;
        assert!(chain(&[&altered, &next]).is_err(), "the id alone is not enough");
        let gap = backup("gap", Some(full.manifest.as_base()), (11, 15));
        assert!(chain(&[&full, &gap]).is_err(), "revision 11 is missing");
    }

    #[test]
    fn an_overlapping_full_backup_needs_its_first_incremental_and_a_later_end() {
        let first = backup(
            "first",
            Some(backup("old", None, (0, 10)).manifest.as_base()),
            (10, 12),
        );
        let next = backup("next", Some(first.manifest.as_base()), (12, 15));
        let mut full = backup("full", None, (0, 14));
        full.manifest.begun_after = Some(first.manifest.as_base());
        let is_chain = |backups: &[&Backup]| Chain::new(backups.iter().copied().cloned().collect()).is_ok();
        assert!(is_chain(&[&full, &first, &next]));
        assert!(!is_chain(&[&full, &first]), "it would mix revisions 12 and 14");
        assert!(!is_chain(&[&full, &next]));
    }

    #[test]
    fn a_sparse_backup_must_list_what_it_has_cut_off() {
        let full = backup("full", None, (0, 10));
        let mut next = backup("next", Some(full.manifest.as_base()), (0, 12));
        next.manifest.sparse = true;
        next.manifest.shards[0].content = crate::Content::Differences;
        next.manifest.shards[0].end = "m".into();
        assert!(Chain::new(vec![full.clone(), next.clone()]).is_err());
        next.manifest.shards.clear();
        assert_eq!(Chain::new(vec![full, next]).unwrap().shards()[0].revision, 10);
    }
}
