//! Commits a batch of writes, for native shards and keyspaces alike.

use std::time::Duration;

use bytes::Bytes;
use placement::ShardId;
use raft::{Group, ProposeError};
use tokio::time::timeout;

use crate::host::Host;

/// How long requests wait for the end of an election before they are redirected.
pub const ELECTION_WAIT: Duration = Duration::from_millis(500);
/// How long a leader waits for a quorum to confirm it.
pub const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// With a near quorum one batch runs at a time, so that whatever arrives meanwhile shares the next.
pub(super) const TURNS_NEAR: usize = 1;
/// With a quorum in other regions, no batch should wait for another's round trip.
const TURNS_FAR: usize = 64;

/// How many batches of one queue may be in progress.
pub fn turns_max(host: &Host, shard: ShardId) -> usize {
    match host.map().has_quorum_near(shard, host.id()) {
        true => TURNS_NEAR,
        false => TURNS_FAR,
    }
}

/// Commits an entry, only in `term` if that is given, and returns the state machine's response.
/// The caller limits the time with [`Group::commit_timeout`].
pub async fn commit_batch<T: Clone + Send + Sync + 'static>(
    host: &Host,
    group: &Group,
    entry: Bytes,
    term: Option<u64>,
) -> Result<T, ProposeError> {
    // A leader that is cut off would append the entry, and leave its outcome unknown.
    if !host.has_quorum(group.id()) && group.is_leader() {
        let confirmed = Box::pin(timeout(CONFIRM_TIMEOUT, group.read_index())).await;
        if !matches!(confirmed, Ok(Ok(()))) {
            return Err(ProposeError::NotLeader { leader: None });
        }
    }
    let mut proposed = group.propose_data(entry.clone(), term).await;
    // A client that was sent here during a transfer arrives before this replica leads.
    if let (Err(ProposeError::NotLeader { leader: None }), None) = (&proposed, term) {
        Box::pin(group.wait_for_leader(ELECTION_WAIT)).await;
        proposed = group.propose_data(entry, None).await;
    }
    let response = proposed?.1.take();
    response.ok_or_else(|| ProposeError::Unknown("proposed, and without an outcome".to_owned()))
}
