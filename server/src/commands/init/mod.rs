//! `godwit init`.

pub(crate) mod command;
pub mod flags;

pub use command::{SplitFileError, init};
