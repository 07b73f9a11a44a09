//! What the fuzz targets share: the entry point, a heap limit and a structure-aware mutator.

mod mutate;
#[cfg(any(feature = "shard_records", feature = "snapshot_frames"))]
pub mod shard;
mod target;

pub use mutate::mutate;
pub use target::{Target, initialize, xor};
