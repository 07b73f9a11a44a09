//! The workloads of entities. Each has a client in every region, and moves its entities all the time.

pub(in crate::swarm) mod appends;
mod changes;
pub(super) mod history;
pub(in crate::swarm) mod large;
mod latecomers;
pub(in crate::swarm) mod learning;
pub(in crate::swarm) mod own_shards;
mod regions;
pub(in crate::swarm) mod registers;
pub(in crate::swarm) mod retries;
pub(in crate::swarm) mod transfers;
pub(in crate::swarm) mod watch;

pub(in crate::swarm) use regions::COLLECTION;
pub(crate) use regions::{create_collection, split_key_in_slot};
