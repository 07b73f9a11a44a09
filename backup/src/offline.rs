//! Writing a full backup from pairs that the caller reads, without a cluster.

use std::io;
use std::path::PathBuf;

use client::{KeyRange, KeyValue};

use crate::KeyspaceFile;
use crate::create::{CreateError, Order, failed, seal};
use crate::format::FrameWriter;
use crate::manifest::{Content, Manifest, Shard};
use crate::unfinished::Unfinished;

/// A backup in progress. Ranges are added in key order, and must cover all keys. Dropping it removes its files.
pub struct OfflineBackup {
    folder: PathBuf,
    manifest: Manifest,
    _unfinished: Unfinished,
}

impl OfflineBackup {
    /// Creates the directory. The order's base is not used.
    pub fn begin(order: Order, cluster_id: String) -> Result<Self, CreateError> {
        let unfinished = Unfinished::begin(&order.folder)?;
        let mut manifest = Manifest::new(order.id, cluster_id, order.begun_ms, None);
        manifest.offline = true;
        Ok(Self {
            folder: order.folder,
            manifest,
            _unfinished: unfinished,
        })
    }

    /// Adds what a shard held of `range` at `revision`. The pages of pairs are in key order.
    pub fn add(
        &mut self,
        shard_id: u64,
        range: &KeyRange,
        revision: u64,
        pages: impl IntoIterator<Item = io::Result<Vec<KeyValue>>>,
    ) -> Result<(), CreateError> {
        // An outdated replica may supply several ranges, so its id is no unique name.
        let file = format!("range-{}.frames", self.manifest.shards.len());
        let path = self.folder.join(&file);
        let write = || {
            let mut writer = FrameWriter::create(&path)?;
            writer.begin_run()?;
            for page in pages {
                page?.into_iter().try_for_each(|pair| writer.push(pair))?;
            }
            writer.finish(revision)
        };
        let written = write().map_err(|error| failed(&path, error))?;
        self.manifest.shards.push(Shard {
            file,
            ..Shard::new(shard_id, range, (0, revision), written)
        });
        Ok(())
    }

    /// Records the append floor of a shard that was added.
    pub fn add_append_floor(&mut self, floor: u64) {
        self.manifest.raise_append_floor(floor);
    }

    /// Records that the keys of `range` could not be read.
    pub fn add_missing(&mut self, range: &KeyRange) -> Result<(), CreateError> {
        self.add(0, range, 0, [])?;
        if let Some(added) = self.manifest.shards.last_mut() {
            added.content = Content::Missing;
        }
        Ok(())
    }

    /// Records writes that the backup lacks, in words.
    pub fn add_missing_writes(&mut self, writes: Vec<String>) {
        self.manifest.missing_writes.extend(writes);
    }

    /// Writes the manifest, with the keyspaces that were saved and the names of those that could not be read.
    pub fn finish(
        mut self,
        keyspaces: Vec<KeyspaceFile>,
        missing: Vec<String>,
    ) -> Result<Manifest, CreateError> {
        (self.manifest.keyspaces, self.manifest.missing_keyspaces) = (keyspaces, missing);
        seal(self.manifest, &self.folder)
    }
}
