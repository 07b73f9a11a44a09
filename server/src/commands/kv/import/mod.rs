//! `godwit kv import`: from the rows of a file to batches of writes.

mod check;
mod command;
mod dumps;
mod entities;
mod expiry;
mod fields;
pub mod flags;
mod rows;
mod window;
mod write;

pub(super) use command::import;
