//! `godwit keyspace`.

pub mod flags;
mod import;
mod list;
mod manage;
mod start;

pub(crate) use list::shards;
pub(crate) use manage::connect;
pub use manage::keyspace;
