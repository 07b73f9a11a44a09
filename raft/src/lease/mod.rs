//! Read leases: linearizable reads without a round trip, at the leader and at other voters, the *holders*.
//!
//! This adapts Paxos Quorum Leases (Moraru, Andersen and Kaminsky, SoCC 2014). Three rules make it safe:
//!
//! 1. Every lease ends before a quorum's *promise* to elect nobody else does.
//! 2. Nothing commits that a holder with a live lease neither has in its log nor waits for.
//! 3. A read at a holder waits for the unapplied entries that touch its keys.
//!
//! [`state`] decides, without clocks or I/O, and `model` searches it for stale reads. [`fence`] makes votes and
//! commits wait for it, [`exchange`] sends its messages, [`serve`] answers reads, and [`drift`] checks the
//! assumption about clocks. docs/internals/read-leases.md has the argument.

pub(crate) mod drift;
pub(crate) mod exchange;
pub(crate) mod fence;
#[cfg(test)]
mod model;
pub(crate) mod serve;
pub(crate) mod state;
#[cfg(test)]
mod tests;
