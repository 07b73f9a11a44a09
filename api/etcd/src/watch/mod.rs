//! Watches. They live on the host that the client is connected to; the home keeps no state for them.
//!
//! Events are pulled by revision, so a move of the home only changes where the next poll goes. Watches that
//! keep up share the keyspace's [`Feed`]. One that starts in the past, or whose client reads slowly, polls its
//! own range until it has caught up.

mod feed;
mod pages;
mod stream;
mod watcher;

pub(crate) use feed::Feed;
pub(crate) use pages::PAGE_BYTES;
pub(crate) use stream::open;
