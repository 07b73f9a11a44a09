//! `godwit partition`.

pub(crate) mod command;
pub mod flags;

pub use command::{PartitionError, partition};
