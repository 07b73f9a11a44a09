//! Locks and leader election.
//!
//! The holder of a lock is whoever created the key with its name, on a lease. Exclusion rests on that key alone, so
//! no split can divide a lock, and clients that know nothing of the queue are excluded too. The fencing token is
//! the key's create revision, which only grows through splits, merges and moves. An election is a lock whose value
//! others read.
//!
//! [`contend`] waits in the queue, [`guard`] holds the lock, and [`observe`] follows its holders.

mod contend;
mod error;
mod guard;
mod handle;
mod observe;

pub use error::LockError;
pub use guard::LockGuard;
pub use handle::Lock;
pub use observe::{Leader, Observer};
