//! The data path: client streams, unary calls and watches, batched and executed per shard.

pub(super) mod admission;
mod allowance;
mod authorize;
mod cleanups;
mod contention;
mod entry_limits;
pub(super) mod exchange;
pub(super) mod fresh;
mod gates;
pub(super) mod kv;
pub(super) mod lane;
mod queue;
mod reads;
pub(super) mod record;
mod refusal;
pub(super) mod replies;
pub(super) mod reply;
mod request_ids;
mod span;
pub(super) mod spread;
mod steps;
pub(super) mod unary;
mod waits;
pub(super) mod watch;
mod watch_frames;
mod watch_rights;
mod writes;
