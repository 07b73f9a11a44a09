//! A shard's side of transactions over shards: optimistic two-phase commit.
//!
//! A transaction is divided into one [`Part`] for each shard. All parts but one are *prepared*: validated,
//! stored and locked. The shard of the transaction's *anchor* key then *commits* its part and stores a commit
//! record; the transaction takes effect at that entry. The other parts are *resolved*, and the record is
//! *forgotten*. A host that finds an abandoned part has the anchor's shard *decide*.
//!
//! What must hold:
//! - nothing changes a locked key but its own resolve, and no read of the present passes a write lock;
//! - a resolve is never refused for what it writes;
//! - once a transaction was decided as aborted, its commit cannot succeed, whatever splits or merges.
//!
//! Nothing here measures time or waits. See `docs/internals/transactions.md`.

mod apply;
mod fences;
mod footprint;
mod locks;
mod pending;
mod read;
mod room;
mod step;
mod table;

pub use footprint::Footprint;
pub use pending::may_change;
pub use read::{Intent, Stage, Validity};
pub use step::{Commit, Part, ReadSpan, Step, StepKind, StepOutcome, TxnId};
pub(super) use table::{Intents, IntentsBody};
