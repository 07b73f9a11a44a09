//! Contention between transactions, snapshots and writes, in the leader's memory. No outcome depends on it.

mod allowance;
mod arbiter;
mod gates;
mod queue;
mod read_locks;
mod tickets;
mod waits;

pub(super) use allowance::Reader;
pub(super) use arbiter::Contention;
pub(super) use tickets::{enqueue, note_outcome};
pub(super) use waits::{mutate_later, serve_reads};
