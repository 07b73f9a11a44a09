//! Backups: what every shard held at one instant, in a folder.
//!
//! A folder has a [`Manifest`] and a file for each shard. A file is a list of runs (`format`), each with versions of keys in
//! key order; where two runs have the same key the later one holds, and a version 0 is a deletion. So a shard that was read
//! in pieces, the changes that came meanwhile and the incrementals that follow are one thing: runs, of which [`Merged`]
//! makes one, with a frame of each in memory. A [`Chain`] is a full backup with the incrementals upon it.
//!
//! [`create()`] and [`restore()`] make calls of the SDK only; [`verify()`] needs no cluster. Nothing here draws chance or
//! tells the time of day: the verbs hand that in.
//!
//! What must hold: the manifest is written last, and a folder without one is no backup. Files are read and written where
//! they are needed, without a thread of their own: the program has nothing else to do.

mod align;
mod batch;
mod boundaries;
mod chain;
mod changes;
mod compare;
mod create;
mod directory;
mod entities;
mod fence;
mod format;
mod history;
mod join;
mod keyspace;
mod listings;
mod manifest;
mod merge;
mod offline;
mod part;
mod passes;
mod private;
mod restore;
mod revisions;
mod settings;
mod stream;
mod unavailable;
mod unfinished;
mod verify;

pub use batch::{Batched, PUTS_AT_ONCE, Room, is_refusal, write_batch};
pub use boundaries::restore_boundaries;
pub use chain::{Backup, Chain, ChainError};
pub use create::{CreateError, Form, Order, Source, create, create_timed, create_with};
pub use fence::{Fence, closes_part, written_ranges};
pub use format::FormatError;
pub use history::{History, Mark};
pub use keyspace::KeyspaceFile;
pub use manifest::{Base, Content, Manifest, ManifestError, Run, Shard};
pub use merge::{Merged, ReadRunError};
pub use offline::OfflineBackup;
pub use part::{Differences, NewerKeys, Part, Selection, check_newer_keys, compare_part, restore_part};
pub use passes::MergeError;
pub use private::{create_private_directory, create_private_file};
pub use restore::{
    Obstacle, RESTORED_LEASE_TTL, RestoreError, RestoreOptions, Restored, refuse_keys, restore, restore_with,
};
pub use settings::write_settings;
pub use stream::{StreamError, pack, unpack};
pub use unavailable::{Ranges, Slot, Unavailable};
pub use verify::{Faults, Verified, count_keys, verify, verify_files};

/// What is going on, for people.
pub type Progress<'a> = &'a (dyn Fn(String) + Sync);

/// Shards that are read or written at the same time.
const SHARDS_AT_ONCE: usize = 4;
