//! Godwit beside other stores: the same workloads, on the same machine, in one run.
//!
//! [`compare`] starts a cluster of each peer, every host a process with a disk of its own, and lets the peers take
//! turns at one workload after another. The load comes from a process of its own ([`load`]), which knows a store only
//! as a [`peer::Store`]. Another peer is one more implementation of [`peer::Peer`].
//!
//! The other subcommands add named figures to a [`report::Report`].

mod checked;
pub mod compare;
mod counts;
mod elections;
pub mod failover;
pub mod geo;
pub mod grow;
pub mod keyspaces;
pub mod load;
pub mod measurement;
mod median;
mod output;
pub mod peer;
pub mod process;
pub mod program;
pub mod report;
pub mod scale;
pub mod soak;
pub mod transactions;
mod verdict;
pub mod wan;
pub mod watch;
pub mod workload;
