//! The workloads of transactions and snapshots over shards, for `--transactions`.
//!
//! - `lists`: list-append, judged from the history by `list_append`.
//! - `ledger`: banks, write skew, phantoms and ordered counters, judged in every consistent view.
//! - `views`: those views, from transactions, snapshots and backups.
//! - `dying`: clients that stop after any step of a commit, or commit late.
//! - `clients`: who runs what, and the checks at the end.

mod clients;
mod dying;
mod ledger;
mod lists;
mod views;

pub use clients::Findings;
pub(crate) use clients::{check_hosts, readers_of_cuts, work};
pub(crate) use ledger::violations as ledger_violations;
pub(crate) use views::{back_up, restored};
