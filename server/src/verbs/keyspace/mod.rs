//! `godwit keyspace`.

mod import;
mod list;
mod manage;
mod start;

pub(super) use list::shards;
pub(super) use manage::connect;
pub use manage::keyspace;
