//! `godwit kv`: reading, writing and watching keys.

mod bulk;
pub(crate) mod command;
pub(crate) mod entity;
pub mod flags;
pub mod import;
mod keep_alive;
mod lease;
mod lease_list;
mod lease_parts;
pub(crate) mod pairs;
pub mod range_flags;
mod scan;
mod transaction;
mod watch;

pub use command::kv;
