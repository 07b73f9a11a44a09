//! Transactions and snapshots over shards. With eight shards, digits, capitals and small letters lie apart.

mod contention;
mod equivalence;
mod locks;
mod requests;
pub(crate) mod support;
