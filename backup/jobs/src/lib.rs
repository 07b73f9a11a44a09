//! The jobs that copy a cluster's data out and back in: shards, keyspaces and settings together.
//!
//! `godwit-backup` has the format and copies native keys, and `godwit-bucket` stores restore points. A job
//! puts their steps in order: [`CreateJob`] takes one backup, [`FollowJob`] takes restore points until it is
//! stopped, [`RestoreJob`] brings a backup back, and [`ImportJob`] copies an etcd into a keyspace.
//!
//! A job takes its options as a value, and returns a report or a typed error. It parses no flags and prints
//! nothing: its connections come from a [`Connector`], and its progress and warnings go to [`Env::progress`].
//! It does catch the process's signals, to remove unfinished files, and it reads standard input for the path
//! [`STDIO`].

// The futures of jobs nest deeper than the default allows.
#![recursion_limit = "256"]

mod capture;
mod create;
mod env;
mod error;
mod follow;
mod history;
mod keyspace;
mod missing;
mod offline;
mod outage;
pub mod points;
mod prune;
mod restore;
mod retention;
mod scratch;
mod settings;
mod signals;
mod sources;
mod verify;

pub use create::{CLEANUP_TIMEOUT, CreateJob, Created};
pub use env::{ClusterError, Connector, Env, now_ms};
pub use error::{BackupError, listed};
pub use follow::{FollowJob, OnPoint};
pub use keyspace::{
    EtcdSource, ImportJob, ImportSource, Imported, ImportedUsers, KeyspaceError, release_keyspace_name,
};
pub use missing::missing;
pub use prune::{PruneJob, Pruned};
pub use restore::{
    Obstacle, RestoreJob, RestoreOutcome, RestoreReport, RestoredKeys, Scope, abandon_restore,
};
pub use scratch::Scratch;
pub use sources::{STDIO, Sources};
pub use verify::{IntactPoints, verify, verify_all};
