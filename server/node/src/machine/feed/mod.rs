//! A shard's watchers and their queues. The machine signals new revisions; `service::watch` delivers them.

mod outbox;
mod ranges;
mod slots;
mod subscribers;

pub(crate) use outbox::{Outbox, replies};
pub use ranges::Ranges;
pub use slots::{TooManyWatches, WatchSlot};
pub(crate) use subscribers::*;
