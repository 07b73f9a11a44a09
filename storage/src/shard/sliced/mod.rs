//! Entries that visit many keys, applied in slices.
//!
//! Such an entry is a future that nothing wakes: [`SlicedEntry::step`] polls it, and it pauses when the slice is spent.
//! It is `Send`, so it holds none of the shard's locks across a pause. Its mutations or commands take effect one by one,
//! each in a single short step of the code that applies whole entries. The slices before that step change nothing that a
//! reader sees, and those after it only record [listed](super::mvcc::listed) deletions and select the response.
//!
//! What must hold:
//! - outcomes and rows are those of the whole entry, since replicas differ in which entries they slice;
//! - from the first slice to the last nothing is captured or installed, and no other entry is applied. An entry that is
//!   dropped in between leaves the store so: it must be opened anew.

mod arrival;
mod entry;
mod lists;
mod native;
mod scans;

pub use entry::SlicedEntry;
pub(super) use entry::{Stepper, short_keys_max, stride};
pub(crate) use scans::DeferredScans;
