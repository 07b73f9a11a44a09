//! What a migration waits for, in words for operators.

use thiserror::Error;

use crate::ids::{HostId, ShardId};
use crate::response::Slot;
use crate::rules::Origin;

/// Why the controller has nothing to do for a migration. Each text completes "it waits for".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum WaitReason {
    /// A limit on concurrent migrations is reached.
    #[error("{}", slot_text(*.0))]
    Slot(Slot),
    /// Migrations of its origin are paused.
    #[error("`godwit admin resume {}`", .0.as_str())]
    Paused(Origin),
    /// Another migration needs the same hosts.
    #[error("a more urgent migration on the same hosts")]
    UrgentMigration,
    /// A host does not answer, and has not been declared dead.
    #[error("host {}, which does not answer; restart it, or decommission it", .0.0)]
    SilentHost(HostId),
    /// A host has an alarm that forbids a new voter.
    #[error("the alarm of host {} to clear", .0.0)]
    Alarm(HostId),
    /// A host has not reported a replica, or not in the state that the step needs.
    #[error("the replica on host {} to be ready", .0.0)]
    Replica(HostId),
    /// A replica is too far behind.
    #[error("the replica on host {} to catch up", .0.0)]
    Lag(HostId),
    /// No leader of the shard has reported lately.
    #[error("a leader of shard {}", .0.0)]
    Leader(ShardId),
    /// The leader cannot hand over.
    #[error("a voter that can take over as the leader")]
    Successor,
    /// The shard's voters are being changed, or must be.
    #[error("a change of the shard's voters")]
    Membership,
    /// Every replica that could go on is lost.
    #[error("a host with a surviving replica to return")]
    Survivor,
    /// The record lacks what its state needs, which `apply` does not allow.
    #[error("`godwit admin cancel`, since its record is incomplete")]
    Cancellation,
}

fn slot_text(slot: Slot) -> String {
    match slot {
        Slot::In(host) => format!(
            "other copies to host {} to end; see `godwit admin limits`",
            host.0
        ),
        Slot::Out(host) => format!(
            "other copies from host {} to end; see `godwit admin limits`",
            host.0
        ),
        Slot::Homes => "other home moves to end; see `godwit admin limits`".to_owned(),
    }
}
