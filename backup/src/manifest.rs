//! The manifest: what a backup is of, and what its files must be.
//!
//! It is JSON, for people and scripts; field names only grow, with the format's number. It is written when every file is
//! whole and synced, under a temporary name that is then changed: either there is a whole manifest, or there is no backup.
//! Its own checksum is of its text with 0 in the checksum's place. A manifest counts only if it is, byte by byte, what this
//! program would write: no flipped bit passes.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use client::KeyRange;
use serde::{Deserialize, Serialize};

use super::format::Written;
use super::unavailable::Unavailable;

pub(super) const NAME: &str = "manifest.json";
pub(super) const TEMPORARY_NAME: &str = "manifest.json.tmp";
const FORMAT: u64 = 1;
/// Of a manifest that is [sparse](Manifest::sparse) or has [`Manifest::begun_after`] or [`Manifest::append_floor`].
/// Release 0.5 does not read it.
pub(super) const FORMAT_SPARSE: u64 = 2;
/// Of one that has [`Manifest::unavailable`], so that no older reader takes it for whole.
pub(super) const FORMAT_PARTIAL: u64 = 3;

/// What a backup is of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The version of the format.
    pub format: u64,
    /// Drawn at random, for incrementals to name.
    pub id: String,
    /// The cluster.
    pub cluster_id: String,
    /// The version of the program that wrote it.
    pub program: String,
    /// When it was begun, in milliseconds since the Unix epoch.
    pub begun_ms: u64,
    /// What it goes on from; `None`: it is a full one.
    pub base: Option<Base>,
    /// The shards' revisions are a cut: they all held at one instant. False before cluster version 5.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub consistent: bool,
    /// It omits the shards whose range and revision are the base's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sparse: bool,
    /// A full backup that was begun after this incremental one had ended, and can replace all backups before that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begun_after: Option<Base>,
    /// In key order, covering all keys unless it is [sparse](Self::sparse).
    pub shards: Vec<Shard>,
    /// Each has a snapshot, or [its changes](crate::KeyspaceFile::is_changes) since the base.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keyspaces: Vec<crate::KeyspaceFile>,
    /// The checksum of the settings' file, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_crc32c: Option<u32>,
    /// The directory in which the base was, unless that was this backup's own parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub base_parent: Option<String>,
    /// Read from stopped hosts, so it may hold writes that their cluster went on to discard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub offline: bool,
    /// The keyspaces that those hosts did not have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_keyspaces: Vec<String>,
    /// Describes the writes that those hosts are known to lack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_writes: Vec<String>,
    /// What a partial restore point lacks. A sparse one omits those shards, and a full one has them as
    /// [missing](Content::Missing).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Unavailable>,
    /// The highest number of any appended key, deleted ones included.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub append_floor: Option<u64>,
    /// CRC-32C of this document with 0 here.
    pub checksum: u32,
}

/// The backup that an incremental goes on from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Base {
    /// Its id.
    pub id: String,
    /// The checksum of its manifest.
    pub checksum: u32,
}

/// One shard and its file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shard {
    /// The shard's id in its cluster.
    pub shard_id: u64,
    /// Its first key, in hexadecimal digits.
    #[serde(serialize_with = "hex::serialize", deserialize_with = "from_hex")]
    pub start: Bytes,
    /// The first key beyond it, in hexadecimal digits; empty: it goes to the end of the key space.
    #[serde(serialize_with = "hex::serialize", deserialize_with = "from_hex")]
    pub end: Bytes,
    /// The revision of the base; 0 in a full backup.
    pub after: u64,
    /// The shard's revision that is in the backup.
    pub revision: u64,
    /// The file's name in the folder.
    pub file: String,
    /// The file's length.
    pub file_bytes: u64,
    /// The file's checksum.
    pub crc32c: u32,
    /// Versions of keys in the file, deletions included.
    pub versions: u64,
    /// Deletions among them.
    pub deletions: u64,
    /// Bytes of keys and values, before compression.
    pub data_bytes: u64,
    /// The file's runs, each newer than those before it.
    pub runs: Vec<Run>,
    /// How the file relates to the base.
    #[serde(default, skip_serializing_if = "Content::is_changes")]
    pub content: Content,
    /// Keys in the file expire. Release 0.3 would make them permanent, and refuses a manifest with this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_ttls: bool,
}

/// What a shard's file holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Content {
    /// The changes after [`Shard::after`]. The base, if there is one, has the same shard at that revision.
    #[default]
    Changes,
    /// What differs from the base, whatever its shards were. A deletion that was found so has revision 0.
    Differences,
    /// All pairs of its range, in place of the base's.
    Whole,
    /// Nothing, because its keys could not be read.
    Missing,
}

impl Content {
    pub(super) fn is_changes(&self) -> bool {
        *self == Self::Changes
    }
}

/// Versions in key order, within a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Run {
    /// Where its first frame begins.
    pub offset: u64,
    /// How many there are.
    pub versions: u64,
}

/// Why a folder's manifest cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ManifestError {
    /// There is none.
    #[error("{} is not a backup: it has no {NAME}. A backup that was interrupted has none; make it again", folder.display())]
    Missing {
        /// The folder.
        folder: PathBuf,
    },
    /// It cannot be read.
    #[error("{}: {source}", path.display())]
    Io {
        /// The manifest.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// It is of another version.
    #[error("{} has format {format}; this program reads formats up to {FORMAT_PARTIAL}", path.display())]
    Format {
        /// The manifest.
        path: PathBuf,
        /// Its version.
        format: u64,
    },
    /// It is not what was written.
    #[error("{} is damaged: {reason}", path.display())]
    Damaged {
        /// The manifest.
        path: PathBuf,
        /// What does not fit.
        reason: String,
    },
}

impl Manifest {
    /// Of a backup that is under way.
    pub(super) fn new(id: String, cluster_id: String, begun_ms: u64, base: Option<Base>) -> Self {
        Self {
            format: FORMAT,
            id,
            cluster_id,
            program: env!("CARGO_PKG_VERSION").to_owned(),
            begun_ms,
            base,
            consistent: false,
            sparse: false,
            begun_after: None,
            shards: Vec::new(),
            keyspaces: Vec::new(),
            settings_crc32c: None,
            base_parent: None,
            offline: false,
            missing_keyspaces: Vec::new(),
            missing_writes: Vec::new(),
            unavailable: None,
            append_floor: None,
            checksum: 0,
        }
    }

    /// Records a shard's append floor. Release 0.5 does not know the field.
    pub(super) fn raise_append_floor(&mut self, floor: u64) {
        if floor > 0 {
            self.append_floor = self.append_floor.max(Some(floor));
            self.format = self.format.max(FORMAT_SPARSE);
        }
    }

    /// How another backup names this one as its base.
    #[must_use]
    pub fn as_base(&self) -> Base {
        Base {
            id: self.id.clone(),
            checksum: self.checksum,
        }
    }

    /// Writes the folder's manifest, whose files must be synced; returns it with its checksum.
    pub(super) fn write(mut self, folder: &Path) -> io::Result<Self> {
        self.checksum = self.expected_checksum();
        let temporary = folder.join(TEMPORARY_NAME);
        let mut file = crate::create_private_file(&temporary)?;
        file.write_all(&self.text())?;
        file.sync_all()?;
        // The files' names are durable before a manifest speaks of them.
        sync_folder(folder)?;
        std::fs::rename(&temporary, folder.join(NAME))?;
        sync_folder(folder)?;
        Ok(self)
    }

    /// Reads a folder's manifest.
    pub fn read(folder: &Path) -> Result<Self, ManifestError> {
        let path = folder.join(NAME);
        let text = std::fs::read(&path).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => ManifestError::Missing {
                folder: folder.to_owned(),
            },
            _ => ManifestError::Io {
                path: path.clone(),
                source,
            },
        })?;
        let damaged = |reason: String| ManifestError::Damaged {
            path: path.clone(),
            reason,
        };
        let document: serde_json::Value =
            serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
        match document["format"].as_u64() {
            Some(FORMAT..=FORMAT_PARTIAL) => {}
            Some(format) => return Err(ManifestError::Format { path, format }),
            None => return Err(damaged("it names no format".to_owned())),
        }
        let manifest: Self = serde_json::from_slice(&text).map_err(|error| damaged(error.to_string()))?;
        if manifest.text() != text || manifest.expected_checksum() != manifest.checksum {
            return Err(damaged("its checksum does not match".to_owned()));
        }
        let is_outside = |name: &&str| Path::new(name).file_name() != Some(name.as_ref());
        if let Some(name) = manifest.names().find(is_outside) {
            return Err(damaged(format!("{name:?} is not a file in its directory")));
        }
        Ok(manifest)
    }

    /// The names that a folder of this manifest has.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        [NAME]
            .into_iter()
            .chain(self.shards.iter().map(|shard| &*shard.file))
            .chain(self.keyspaces.iter().map(|keyspace| &*keyspace.file))
            .chain(self.settings_crc32c.map(|_| crate::settings::NAME))
    }

    /// The revision of the shard with exactly this id and range.
    pub(super) fn revision_of(&self, shard_id: u64, range: &KeyRange) -> Option<u64> {
        let shard = &self.shards[self
            .shards
            .binary_search_by(|shard| shard.start.cmp(&range.start))
            .ok()?];
        (shard.shard_id == shard_id && shard.end == range.end).then_some(shard.revision)
    }

    /// The shards that have keys of `range`.
    pub fn overlapping(&self, range: &KeyRange) -> impl Iterator<Item = &Shard> {
        let is_before = |key: &Bytes, end: &Bytes| end.is_empty() || key < end;
        self.shards
            .iter()
            .filter(move |shard| is_before(&shard.start, &range.end) && is_before(&range.start, &shard.end))
    }

    /// Whether all keys of `range` were unavailable.
    #[must_use]
    pub fn lacks(&self, range: &KeyRange) -> bool {
        self.unavailable
            .as_ref()
            .is_some_and(|it| it.ranges.covers(range))
    }

    /// Adds the shards that a sparse manifest omits, and the keyspaces that it lacks, as the next backup continues from
    /// them. `base` must list all of its own.
    #[must_use]
    pub fn completed(mut self, base: Self) -> Self {
        if self.sparse {
            let is_replaced = |old: &Shard| self.overlapping(&old.range()).next().is_some();
            let (replaced, mut shards): (Vec<_>, Vec<_>) = base.shards.into_iter().partition(is_replaced);
            if let Some(unavailable) = &self.unavailable {
                for old in &replaced {
                    let lost = unavailable.ranges.iter().map(|range| intersection(old, &range));
                    shards.extend(lost.filter(|it| it.contains(&it.start)).map(|it| old.piece(it)));
                }
                let keyspaces = base.keyspaces.into_iter();
                self.keyspaces
                    .extend(keyspaces.filter(|it| unavailable.keyspaces.contains(&it.name)));
            }
            self.shards.append(&mut shards);
            self.shards.sort_by(|a, b| a.start.cmp(&b.start));
        }
        self
    }

    /// Whether the shards are in key order and cover all keys.
    pub(super) fn is_gapless(&self) -> bool {
        let (Some(first), Some(last)) = (self.shards.first(), self.shards.last()) else {
            return false;
        };
        let meet = |pair: &[Shard]| pair[0].end == pair[1].start && pair[0].start < pair[0].end;
        first.start.is_empty() && last.end.is_empty() && self.shards.windows(2).all(meet)
    }

    fn text(&self) -> Vec<u8> {
        let mut text = serde_json::to_vec_pretty(self).expect("plain fields make a document");
        text.push(b'\n');
        text
    }

    fn expected_checksum(&self) -> u32 {
        let unsigned = Self {
            checksum: 0,
            ..self.clone()
        };
        crc32c::crc32c(&unsigned.text())
    }
}

impl Shard {
    /// An entry for what was written.
    pub(super) fn new(
        shard_id: u64,
        range: &KeyRange,
        (after, revision): (u64, u64),
        written: Written,
    ) -> Self {
        Self {
            shard_id,
            start: range.start.clone(),
            end: range.end.clone(),
            after,
            revision,
            file: file_name(shard_id),
            file_bytes: written.file_bytes,
            crc32c: written.crc32c,
            versions: written.versions,
            deletions: written.deletions,
            data_bytes: written.data_bytes,
            runs: written.runs,
            has_ttls: written.has_ttls,
            content: Content::Changes,
        }
    }

    /// Stands for the lost keys of a shard that was split since. No shard has its id.
    fn piece(&self, KeyRange { start, end }: KeyRange) -> Self {
        Self {
            shard_id: 0,
            start,
            end,
            ..self.clone()
        }
    }

    /// Its keys.
    #[must_use]
    pub fn range(&self) -> KeyRange {
        KeyRange {
            start: self.start.clone(),
            end: self.end.clone(),
        }
    }
}

/// The keys that a shard shares with a range that it overlaps.
pub(super) fn intersection(shard: &Shard, range: &KeyRange) -> KeyRange {
    let ends = [&shard.end, &range.end].into_iter().filter(|end| !end.is_empty());
    KeyRange {
        start: shard.start.clone().max(range.start.clone()),
        end: ends.min().cloned().unwrap_or_default(),
    }
}

/// What a shard's file is called.
pub(super) fn file_name(shard_id: u64) -> String {
    format!("shard-{shard_id}.frames")
}

/// Syncs the names in a folder.
pub(super) fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

pub(super) fn from_hex<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    hex::deserialize::<D, Vec<u8>>(deserializer).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest() -> Manifest {
        let shard = |shard_id, start: &'static str, end: &'static str| {
            let range = KeyRange {
                start: start.into(),
                end: end.into(),
            };
            Shard::new(shard_id, &range, (0, 12), Written::default())
        };
        let mut manifest = Manifest::new("0a".to_owned(), "c1".to_owned(), 1_000, None);
        manifest.shards = vec![shard(2, "", "m"), shard(1, "m", "")];
        manifest
    }

    #[test]
    fn no_flipped_bit_of_a_manifest_passes() {
        let temp = tempfile::tempdir().unwrap();
        let written = manifest().write(temp.path()).unwrap();
        assert_eq!(Manifest::read(temp.path()).unwrap(), written);
        assert!(!temp.path().join(TEMPORARY_NAME).exists());
        let path = temp.path().join(NAME);
        let whole = std::fs::read(&path).unwrap();
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, &flipped).unwrap();
            assert!(Manifest::read(temp.path()).is_err(), "bit {bit}");
        }
        std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        assert!(matches!(
            Manifest::read(temp.path()),
            Err(ManifestError::Damaged { .. })
        ));
        std::fs::remove_file(&path).unwrap();
        assert!(matches!(
            Manifest::read(temp.path()),
            Err(ManifestError::Missing { .. })
        ));
    }

    #[test]
    fn a_later_format_is_named() {
        let temp = tempfile::tempdir().unwrap();
        std::fs::write(temp.path().join(NAME), r#"{"format": 4, "new": true}"#).unwrap();
        let later = Manifest::read(temp.path());
        assert!(
            matches!(later, Err(ManifestError::Format { format: 4, .. })),
            "{later:?}"
        );
    }

    #[test]
    fn a_gap_between_shards_is_seen() {
        assert!(manifest().is_gapless());
        for (index, start, end) in [(0, "a", "m"), (0, "", "l"), (1, "m", "z"), (1, "n", "")] {
            let mut gap = manifest();
            (gap.shards[index].start, gap.shards[index].end) = (start.into(), end.into());
            assert!(!gap.is_gapless(), "{gap:?}");
        }
        let none = Manifest {
            shards: Vec::new(),
            ..manifest()
        };
        assert!(!none.is_gapless());
    }

    #[test]
    fn a_file_outside_the_directory_is_refused() {
        let temp = tempfile::tempdir().unwrap();
        for name in ["../shard-1.frames", "/shard-1.frames", "..", ""] {
            let mut outside = manifest();
            outside.shards[1].file = name.to_owned();
            outside.write(temp.path()).unwrap();
            let error = Manifest::read(temp.path()).unwrap_err().to_string();
            assert!(error.ends_with("is not a file in its directory"), "{error}");
        }
    }
}
