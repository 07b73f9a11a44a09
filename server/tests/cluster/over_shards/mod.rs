//! Transactions and snapshots over shards. With eight shards, digits, capitals and small letters lie apart.

mod contention;
mod differential;
mod equivalence;
mod instants;
mod locks;
mod own_writes;
mod requests;
mod revisions;
mod rounds;
pub(crate) mod support;
