//! Expiry of old versions in shards that nobody writes to.
//!
//! Retention follows the timestamps in a shard's log, so that replicas agree on it. Without writes that time stands
//! still, so the home proposes an empty batch when versions are due. A shard
//! hibernates between these entries, and gets none once it has only current versions.
//! For the same reason, the home writes a keyspace's changed retention, and an idle shard's changed limits, into its log.

use std::time::Duration;

use futures_util::future::join_all;
use storage::shard::{Limits, Rules};

use crate::host::{Host, LocalShard, Worklist};

const INTERVAL: Duration = Duration::from_secs(1);
/// Groups that one pass wakes. Shards that fell idle together are also due together.
const SHARDS_MAX: usize = 32;
/// Groups that one pass wakes for changed limits.
const CHANGES_MAX: usize = 256;
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Advances the clocks of the shards that are led here and have versions to expire.
pub(crate) async fn expire_versions(host: Host) {
    let mut worklist = Worklist::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        change_retentions(&host).await;
        change_limits(&host).await;
        // A new leader applies an entry, so followers need not stay on the list.
        let mut shards = worklist.select(&host, |local| {
            local.group.is_leader() && local.store.retention_due_ms().is_some()
        });
        shards.retain(|local| needs_empty_entry(&host, local));
        shards.sort_by_cached_key(|local| local.store.clock_ms());
        shards.truncate(SHARDS_MAX);
        join_all(shards.into_iter().map(|local| propose_empty_entry(&host, local))).await;
    }
}

async fn change_retentions(host: &Host) {
    // Its map may have an earlier, shorter retention.
    if host.is_unobserved() {
        return;
    }
    let map = host.map();
    let changes = map.keyspaces.iter().filter_map(|(shard, keyspace)| {
        let local = host.shard(*shard).filter(|local| local.group.is_leader())?;
        let wanted_ms = Limits::of_keyspace(keyspace.settings.retention_ms).retention_ms;
        let is_due = local.store.limits().retention_ms != wanted_ms && host.has_quorum(*shard);
        is_due.then_some(async move {
            let entry = Rules::V8.encode_retention(local.next_timestamp_ms(host), wanted_ms);
            // The next pass repeats one that fails.
            drop(tokio::time::timeout(PROPOSAL_TIMEOUT, local.group.propose(entry)).await);
        })
    });
    join_all(changes).await;
}

async fn change_limits(host: &Host) {
    if host.map().data_limits.changes > 0 {
        let mut shards = host.shards();
        shards.retain(|local| local.lacks_limits(host));
        shards.truncate(CHANGES_MAX);
        join_all(Vec::from_iter(shards.iter().map(|local| local.log_limits(host)))).await;
    }
}

fn needs_empty_entry(host: &Host, local: &LocalShard) -> bool {
    let is_due = |due_ms| due_ms <= local.now_ms(host);
    local.store.retention_due_ms().is_some_and(is_due) && host.has_quorum(local.group.id())
}

pub(super) async fn propose_empty_entry(host: &Host, local: LocalShard) {
    // It may end an outage, which needs the newest rules and a stamp.
    let entry = match local.store.limits().is_keyspace() {
        false => local.empty_batch(host).await,
        true => Some(Rules::V8.encode_batch(local.next_timestamp_ms(host), [])),
    };
    let Some(entry) = entry else { return };
    if let Ok(Err(error)) = tokio::time::timeout(PROPOSAL_TIMEOUT, local.group.propose(entry)).await {
        tracing::debug!(shard = %local.group.id(), %error, "the shard's clock was not advanced");
    }
}
