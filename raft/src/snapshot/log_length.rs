//! How much log a group keeps: shortened where it takes space, or where a new replica would have to go through all of it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::ProgressResponder;

use crate::core::GodwitRaft;
use crate::group::{Group, ProposeError};
use crate::types::{Command, LogId, TypeConfig};

/// How long after a snapshot or a purge was asked for it is asked for again.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// Bytes of log that a new replica goes through where it could have the state instead.
const REPLAY_BYTES_MAX: u64 = 4 << 20;
/// How long a new replica, or a group that is to hibernate, waits for a log to be left behind.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

impl Group {
    /// Takes a snapshot and purges the log behind it, to free the log space that an idle group holds.
    pub async fn release_log(&self) -> Result<(), ProposeError> {
        self.take_snapshot().await?;
        let snapshot = self.registered().core.see(|metrics| metrics.snapshot);
        let snapshot = snapshot.map(|id| id.index());
        match snapshot {
            Some(index) => self.purge_log(index).await,
            None => Ok(()),
        }
    }

    /// Makes sure that a replica that begins with nothing is sent a snapshot of at least the present state, from here:
    /// the log up to it is purged. Waits until it is.
    pub async fn leave_log_behind(&self) -> Result<(), ProposeError> {
        let applied = self.registered().cell.position().0.map_or(0, |id| id.index());
        // It does not hibernate until it is done.
        let core = self.core_for_upkeep().await?;
        let metrics = core.metrics();
        loop {
            let (snapshot, purged) = {
                let seen = metrics.borrow_watched();
                let index = |id: &LogId| id.index();
                (seen.snapshot.as_ref().map(index), seen.purged.as_ref().map(index))
            };
            match (snapshot, purged) {
                (_, Some(purged)) if purged >= applied => return Ok(()),
                // No further: what came since, a follower may still be waiting for.
                (Some(snapshot), _) if snapshot >= applied => self.purge_log(applied).await?,
                _ => self.take_snapshot().await?,
            }
            // Not for a change of the metrics: asking makes one, and what a follower still needs is not purged yet.
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    /// Lets a replica that is about to be added begin with the state, unless the log is short. openraft sends the log as long
    /// as it has all of it, and whoever goes through that writes each entry twice, applies it, and holds what a state of the
    /// same size does not have any more.
    pub(crate) async fn leave_long_log_behind(&self) {
        if self.log().live_bytes() > REPLAY_BYTES_MAX && !self.try_leave_log_behind().await {
            tracing::warn!(shard = %self.id(), "a new replica goes through the whole log");
        }
    }

    /// Leaves the log behind, unless that takes too long; whether it has.
    pub(crate) async fn try_leave_log_behind(&self) -> bool {
        let left = tokio::time::timeout(LEAVE_TIMEOUT, self.leave_log_behind()).await;
        matches!(left, Ok(Ok(())))
    }

    /// Asks for a snapshot that is not put off.
    async fn take_snapshot(&self) -> Result<(), ProposeError> {
        self.registered().put_off.ask();
        let core = self.core_for_upkeep().await?;
        core.trigger().snapshot().await.map_err(ProposeError::stopped)
    }

    async fn purge_log(&self, index: u64) -> Result<(), ProposeError> {
        let core = self.core_for_upkeep().await?;
        if self.registered().core.see(|metrics| metrics.last_log_index) <= Some(index) {
            append_blank(&core).await.map_err(ProposeError::stopped)?;
        }
        let asked = core.trigger().purge_log(index).await;
        asked.map_err(ProposeError::stopped)
    }
}

/// Purges the log up to `keep_entries` before the latest snapshot. A full queue leaves it to the next call.
pub(crate) fn purge_behind_snapshot(core: &GodwitRaft, keep_entries: u64) {
    let (snapshot, purged) = {
        let metrics = core.metrics();
        let seen = metrics.borrow_watched();
        (seen.snapshot, seen.purged.map(|id| id.index()))
    };
    let upto = snapshot.and_then(|id| id.index().checked_sub(keep_entries));
    if let Some(upto) = upto.filter(|upto| Some(*upto) > purged) {
        drop(core.trigger().purge_log(upto).now_or_never());
    }
}

/// Has a leader append an entry that does nothing, and does not wait for it. A leader that was started again finds out by its log
/// what the others have: had it none, it would send them the whole state.
async fn append_blank(core: &GodwitRaft) -> Result<(), Fatal<TypeConfig>> {
    let (responder, _) = ProgressResponder::<TypeConfig, ClientWriteResult<TypeConfig>>::complete_only();
    core.write(Command(Bytes::new())).responder(responder).await
}
