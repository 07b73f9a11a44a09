//! The read-only web console.
//!
//! One task polls the cluster through its public, read-only calls (`poll`) and keeps the latest state with a
//! history of access rates (`state`, `heat`). Browsers read JSON summaries of it (`api`), so their number
//! adds no load on the cluster, and a summary's size does not grow with the number of shards. The page
//! in `assets/` is compiled in and has no build step.
//!
//! This crate knows nothing of a host's internals, and makes no call that returns a value.

mod access;
mod account;
mod api;
mod collections;
mod gate;
mod heat;
mod history;
mod poll;
mod search;
mod served;
mod server;
mod state;
pub mod wording;

pub use gate::{Check, Gate, Opened, Role};
pub use served::Served;
pub use server::Console;
