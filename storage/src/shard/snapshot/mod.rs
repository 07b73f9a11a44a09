//! Snapshots: a checkpoint as a stream of checksummed frames, and its installation on another replica.

pub(super) mod arrivals;
pub mod export;
pub(super) mod frame;
pub mod import;
pub mod survivor;
