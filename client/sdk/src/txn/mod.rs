//! Transactions and snapshots over shards. The client coordinates; see `docs/internals/transactions.md`.
//!
//! - [`tx`]: one attempt's reads and buffered writes. [`function`]: slips in their use. [`run`]: retries. [`queue`]: waiting for busy keys.
//! - [`writes`]: the buffer of writes. [`ranges`]: scans and counts, which see them.
//! - [`conditional`]: `transact` on top of attempts. [`branch`]: its checks.
//!   [`unchanged`]: its range comparisons. [`revisions`]: those of its results.
//! - [`commit`]: two-phase commit. [`cleanup`]: what follows the outcome. [`renewal`]: keeping a slow commit alive.
//! - [`proof`] and [`ticket`]: an attempt and its retries, as a caller in another process carries them. [`sealed`]: their bytes.
//! - [`cut`]: revisions that held at one instant. [`snapshot`]: reads at them. [`available`]: a cut without lost shards.

mod available;
mod branch;
mod cleanup;
mod commit;
mod conditional;
mod cut;
mod deadline;
mod error;
mod function;
mod keep;
mod predict;
mod proof;
mod queue;
mod ranges;
mod renewal;
mod revisions;
mod run;
mod sealed;
mod snapshot;
mod spans;
mod ticket;
mod token;
mod tx;
mod unchanged;
mod writes;

pub use available::AvailableCut;
pub(crate) use branch::{check_range, check_size};
pub(crate) use commit::{Committed, Coordinator, Terms, anchor_in, cancel};
pub(crate) use conditional::{Plan, earlier_outcome, recorded_outcome};
pub(crate) use deadline::Deadline;
pub use error::TxError;
pub(crate) use function::refuse_within_function;
pub(crate) use keep::Keeper;
pub(crate) use proof::{Proof, Visit};
pub(crate) use renewal::Committing;
pub use revisions::Executed;
pub(crate) use revisions::Wait;
pub(crate) use run::{Contender, Retries};
pub(crate) use sealed::SPANS_MAX;
pub use snapshot::Snapshot;
pub(crate) use snapshot::validate_or_snapshot;
pub(crate) use spans::{RangeMap, between, single, written_by};
pub(crate) use ticket::Ticket;
pub(crate) use token::cluster_of;
pub use token::{SnapshotToken, TokenError};
pub use tx::Tx;
pub(crate) use tx::{Attempt, bytes_of};
pub(crate) use unchanged::{are_unchanged, compared_ranges, is_range};
pub(crate) use writes::Writes;
