//! MVCC: the key index, the versions in memory and on disk, reads at a revision, and garbage collection.

pub(super) mod amount;
mod changed;
pub mod changes;
pub(super) mod dead;
pub(super) mod dying;
pub(super) mod folded;
pub(super) mod fresh;
pub(super) mod index;
mod keep;
pub(super) mod key;
pub(super) mod key_map;
pub(super) mod listed;
pub(super) mod pins;
pub(super) mod reach;
pub(super) mod read;
pub(super) mod read_ahead;
pub(super) mod retention;
pub(super) mod row_cache;
pub(super) mod rows;
pub(super) mod scan;
pub(super) mod sweep;
mod tombstones;
pub(super) mod values;
mod versions;
