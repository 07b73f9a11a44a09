//! Keeping the snapshots that are being read. Retention follows the log, so the home writes that into it.

use std::time::Duration;

use storage::shard::Rules;

use crate::host::{Host, LocalShard};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

impl Host {
    /// Postpones the expiry of a snapshot that is being read, if it is aging. The read does not wait for that.
    pub(crate) fn keep_snapshot(&self, local: &LocalShard, revision: u64) {
        let shard = local.group.id();
        if local.store.should_keep(revision, local.now_ms(self))
            && local.group.is_leader()
            && self
                .short_of_space(shard)
                .or(self.short_of_memory(shard))
                .is_none()
            && let Ok(keeping) = local.keeping.clone().try_lock_owned()
        {
            let (host, local) = (self.clone(), local.clone());
            self.spawn(async move {
                let Some(mut stamp) = local.next_stamp(&host).await else {
                    return;
                };
                stamp.keeps_revision = Some(revision);
                let entry = stamp.encode_under(Rules::V8, local.next_timestamp_ms(&host), []);
                // The reader's next read repeats one that fails.
                drop(tokio::time::timeout(PROPOSAL_TIMEOUT, local.group.propose(entry)).await);
                drop(keeping);
            });
        }
    }
}
