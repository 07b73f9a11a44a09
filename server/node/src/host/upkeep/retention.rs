//! Expiry of old versions in shards that nobody writes to.
//!
//! Retention follows the timestamps in a shard's log, so that replicas agree on it. Without writes that time stands
//! still, so the home proposes an empty batch when versions are due. Every release applies one alike. A shard
//! hibernates between these entries, and gets none once it has only current versions.

use std::time::Duration;

use futures_util::future::join_all;
use storage::shard::encode_batch;

use crate::host::replicas::worklist::Worklist;
use crate::host::{Host, LocalShard};

const INTERVAL: Duration = Duration::from_secs(1);
/// Groups that one pass wakes. Shards that fell idle together are also due together.
const SHARDS_MAX: usize = 32;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

impl Host {
    /// Advances the clocks of the shards that are led here and have versions to expire.
    pub(crate) async fn expire_versions(self) {
        let mut worklist = Worklist::default();
        loop {
            tokio::time::sleep(INTERVAL).await;
            let mut shards = worklist.select(&self, |local| local.store.retention_due_ms().is_some());
            shards.retain(|local| self.needs_empty_entry(local));
            shards.sort_by_cached_key(|local| local.store.clock_ms());
            shards.truncate(SHARDS_MAX);
            join_all(shards.into_iter().map(|local| self.propose_empty_entry(local))).await;
        }
    }

    fn needs_empty_entry(&self, local: &LocalShard) -> bool {
        let is_due = |due_ms| due_ms <= local.now_ms(self);
        local.group.is_leader()
            && local.store.retention_due_ms().is_some_and(is_due)
            && self.has_quorum(local.group.id())
    }

    async fn propose_empty_entry(&self, local: LocalShard) {
        let entry = encode_batch(local.next_timestamp_ms(self), []);
        if let Ok(Err(error)) = tokio::time::timeout(PROPOSAL_TIMEOUT, local.group.propose(entry)).await {
            tracing::debug!(shard = %local.group.id(), %error, "the shard's clock was not advanced");
        }
    }
}
