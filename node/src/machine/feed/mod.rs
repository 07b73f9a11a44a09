//! A shard's watchers and their queues. The machine signals new revisions; `service::watch` delivers them.

mod fan_out;
mod outbox;
mod page;
mod ranges;
mod slots;
mod subscribers;

pub use fan_out::{Audience, Listener, Share, fan_out};
pub(crate) use outbox::{Outbox, replies};
pub use page::{Excerpt, Heading, PART_BYTES, Pace, Page, View};
pub use ranges::Ranges;
pub use slots::{TooManyWatches, WatchSlot};
pub(crate) use subscribers::*;
