//! A multi-pass external merge of long chains.
//!
//! [`Merged`] holds a frame of every run in memory, which is too much for a chain of a thousand backups. Each pass
//! merges groups of incremental backups into one *layer* on disk. A layer keeps deletions, since older layers may have
//! those keys. The full backup is never rewritten.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use client::KeyRange;

use crate::chain::{Backup, Chain};
use crate::format::FrameWriter;
use crate::manifest::{Content, Manifest, Shard, file_name};
use crate::merge::{Merged, ReadRunError};

/// The most incremental backups or layers that are merged at once.
const FAN_IN: usize = 64;

/// Why a chain was not merged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum MergeError {
    #[error(transparent)]
    Read(#[from] ReadRunError),
    #[error("cannot merge the chain in the scratch directory: {0}")]
    Write(#[from] io::Error),
}

impl Chain {
    /// Whether it should be [merged in passes](Self::merge_in_passes) before it is read.
    #[must_use]
    pub fn is_long(&self) -> bool {
        self.layers().len() > 1 + FAN_IN
    }

    /// Bounds the memory that reading the chain takes. `scratch` must outlive the chain, and needs room for up to
    /// twice its incremental backups.
    pub fn merge_in_passes(&mut self, scratch: &Path) -> Result<(), MergeError> {
        self.merge_with_fan_in(FAN_IN, scratch)
    }

    pub(crate) fn merge_with_fan_in(&mut self, fan_in: usize, scratch: &Path) -> Result<(), MergeError> {
        while let [full, rest @ ..] = self.layers()
            && rest.len() > fan_in
        {
            let mut layers = vec![full.clone()];
            for group in rest.chunks(fan_in) {
                let name = format!("layer-{}-of-{}", layers.len(), rest.len());
                layers.push(merge(group, scratch.join(name))?);
            }
            self.merged = Some(layers);
        }
        Ok(())
    }
}

/// The result has no manifest on disk, and only its shards mean anything.
fn merge(group: &[Backup], folder: PathBuf) -> Result<Backup, MergeError> {
    crate::private::create_private_directory(&folder)?;
    let shards = || group.iter().flat_map(|backup| &backup.manifest.shards);
    let whole = Vec::from_iter(
        shards()
            .filter(|it| it.content == Content::Whole)
            .map(Shard::range),
    );
    // With every boundary of the group, a range is replaced either completely or not at all.
    let boundaries = shards().flat_map(|shard| [shard.start.clone(), shard.end.clone()]);
    let starts = BTreeSet::from_iter(boundaries.chain([Bytes::new()]));
    let ends = starts.iter().skip(1).cloned().chain([Bytes::new()]);
    let mut manifest = Manifest::new(String::new(), String::new(), 0, None);
    for (id, (start, end)) in (0..).zip(starts.iter().cloned().zip(ends)) {
        let range = KeyRange { start, end };
        let mut versions = Merged::of_layers(group, &range)?;
        let mut writer = FrameWriter::create(&folder.join(file_name(id)))?;
        writer.begin_run()?;
        while let Some(version) = versions.next_version()? {
            writer.push(version)?;
        }
        let content = match whole.iter().any(|whole| whole.contains(&range.start)) {
            true => Content::Whole,
            false => Content::Differences,
        };
        manifest.shards.push(Shard {
            content,
            ..Shard::new(id, &range, (0, 0), writer.finish(0)?)
        });
    }
    Ok(Backup { folder, manifest })
}
