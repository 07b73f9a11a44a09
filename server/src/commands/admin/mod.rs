//! `godwit admin`: looking at a cluster, moving shards, and setting its rules and limits.

mod account;
mod balancer;
pub(crate) mod command;
mod departure;
pub(crate) mod documents;
mod erase;
mod explain;
pub mod flags;
pub(crate) mod health;
mod history;
pub mod inspect;
mod leaving;
pub(crate) mod limits;
pub(crate) mod listing;
pub(crate) mod read_rules;
mod recover;
mod recover_all;
pub(crate) mod rules;
pub mod rules_flags;
mod trust;
pub mod window_flags;
mod windows;

pub use command::admin;
