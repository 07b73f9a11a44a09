//! Restoring a backup into a cluster.

mod job;
mod jurisdictions;
mod order;
mod provisional;

pub use job::{RestoreJob, RestoreOutcome, RestoreReport, RestoredKeys, Scope, abandon_restore};
pub(crate) use jurisdictions::Jurisdictions;
pub use jurisdictions::Obstacle;
