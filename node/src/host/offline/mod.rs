//! Reading the data directories of stopped hosts, for a backup.
//!
//! Opening a WAL or a shard's file repairs it, so only copies are opened (`directory`). Of each group, the replica
//! with the newest log is replayed to its end (`replay`), and the results are fitted together (`salvage`).

mod directory;
mod replay;
mod salvage;

pub use directory::OfflineError;
pub use salvage::{Doubt, Outdated, Salvage};
