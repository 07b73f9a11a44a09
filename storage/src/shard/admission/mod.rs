//! What a leader checks before it proposes, so that no entry can harm a replica.
//!
//! - `sizes`: the limit of every field and list. It needs no state.
//! - `workload`: an estimate of what applying costs, which decides where an entry ends.
//! - `costs`: that estimate for each operation.
//! - `memory`: what a replica keeps, and what deleting folded keys adds.
//! - `walks`: its part that grows with a keyspace.
//!
//! Nothing here is replicated, so it can change without a cluster version.

mod costs;
mod memory;
mod sizes;
mod walks;
mod workload;

pub use memory::{DeletedKeys, MemoryUse, RangeDeletions};
pub use sizes::{Field, Rejection, SHARDS_MAX, WRITE_BYTES_MAX, check_command};
pub use walks::Walks;
pub(super) use workload::{Pending, estimate_read};
pub use workload::{Workload, has_ranges};
