//! The key index on disk.
//!
//! A *whole* shard has all of its index in memory. A *folded* one keeps each key's version at one old revision, the
//! *base*, in a table of its file, and only later versions in memory.
//!
//! - `table`: sorted tables of verified blocks.
//! - `base`: lookups in them, which do not read the disk under the shard's lock.
//! - `levels`: the index over both levels.
//! - `fold`: the checkpoint that moves the base forward.
//! - `unfold`: making a shard whole, as splits and merges need it.
//! - `stored`: the record of the base, opening, copying and verification.
//!
//! Invariants:
//! 1. The rows that a folded shard owns up to the base are exactly those in the table. All later ones are in memory.
//! 2. The base is at most the compaction revision, so validation and watches need only memory to find changes.
//! 3. In a folded shard only a fold collects garbage.
//! 4. A key is absent only if the bounds of a verified block enclose it.
//! 5. Outcomes, snapshots and fingerprints do not depend on the base, so replicas fold independently.

mod base;
mod fold;
mod levels;
mod stored;
mod table;
mod unfold;

pub(crate) use base::{Base, Fetched};
pub use fold::FoldGain;
pub(crate) use fold::{Folding, write_tables};
pub(crate) use stored::{BaseBody, Heads, copy_tables, drop_tables, has_base, load_folded, write_base};
pub use unfold::UnfoldError;
