//! The channels between the tasks of one openraft instance.
//!
//! An instance has about twenty, and an entry passes through most of them. tokio's are built for contention:
//! a `watch` notifies eight wait lists, and an `mpsc` cycles through blocks of 32 slots. With hundreds of
//! groups, each of those accesses misses the CPU cache. These are small, and rarely contended.

mod mpsc;
mod watch;

pub(crate) use mpsc::SmallMpsc;
pub(crate) use watch::SmallWatch;
