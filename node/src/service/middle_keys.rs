//! The searches for the key that halves a shard.
//!
//! A search walks half of the key index, which can take longer than any call may. So it outlives its call, and a later
//! call for the same shard takes the result.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use placement::ShardId;
use tokio::time::{Instant, timeout};
use tonic::Status;

use crate::host::{Host, LocalShard};
use crate::sync::lock;

/// How long a call waits; well within the deadlines of the controller and the command line.
const WAIT: Duration = Duration::from_secs(4);
/// A result that nobody has taken for this long may no longer be the middle.
const RESULT_LIFE: Duration = Duration::from_secs(60);

/// An empty key if the shard has none to be split at.
type Found = Result<Bytes, Status>;
/// With the time of its end.
type Search = Shared<BoxFuture<'static, (Found, Instant)>>;

/// By shard and version of its range.
#[derive(Clone, Default)]
pub(super) struct MiddleKeys(Arc<Mutex<BTreeMap<(ShardId, u64), Search>>>);

impl MiddleKeys {
    /// Begins or joins the search in a replica. `None`: it goes on.
    pub(super) async fn find(&self, host: &Host, local: LocalShard) -> Option<Found> {
        let range = (local.group.id(), local.store.generation());
        let begin = |search: Search| host.spawn(search.map(drop));
        self.join(range, walk(host.clone(), local).boxed(), begin).await
    }

    async fn join(
        &self,
        range: (ShardId, u64),
        walk: BoxFuture<'static, Found>,
        begin: impl FnOnce(Search),
    ) -> Option<Found> {
        let search = {
            let mut searches = lock(&self.0);
            searches.retain(|_, search| {
                search
                    .peek()
                    .is_none_or(|(_, ended)| ended.elapsed() < RESULT_LIFE)
            });
            let search = searches.entry(range).or_insert_with(|| {
                let search = walk.map(|found| (found, Instant::now())).boxed().shared();
                begin(search.clone());
                search
            });
            search.clone()
        };
        let (found, _) = timeout(WAIT, search).await.ok()?;
        lock(&self.0).remove(&range);
        Some(found)
    }
}

async fn walk(host: Host, local: LocalShard) -> Found {
    let slots = Vec::from_iter(
        host.map()
            .collections
            .iter()
            .map(|route| format!("{}/at/", route.name)),
    );
    // A boundary within an entity would be moved to its start, which is its whole id.
    let name_len = move |key: &[u8]| {
        let is_in_slot = slots.iter().any(|slots| key.starts_with(slots.as_bytes()));
        key.iter().take_while(|byte| !is_in_slot || **byte != 0).count()
    };
    let map = host.map();
    let search = move || {
        // So a confined entity that fills its shard is not split off.
        let names_confined_entity = |key: &Bytes| name_len(key) < key.len() && map.confined().contains(key);
        let found = local.store.middle_between(&name_len);
        found.map(|key| key.filter(|key| !names_confined_entity(key)))
    };
    host.blocking(search)
        .await
        .map(Option::unwrap_or_default)
        .map_err(|error| Status::internal(format!("the shard's key index cannot be read: {error}")))
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    async fn ask(keys: &MiddleKeys, key: &'static str, takes: Duration) -> Option<Bytes> {
        let walk = sleep(takes).map(move |()| Ok(Bytes::from(key))).boxed();
        let found = keys.join((ShardId(1), 1), walk, |search| drop(tokio::spawn(search)));
        found.await.map(Result::unwrap)
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_search_ends_in_a_later_call_and_its_result_is_used_once() {
        let (keys, long) = (MiddleKeys::default(), 100 * WAIT);
        assert_eq!(ask(&keys, "first", long).await, None);
        sleep(long - 3 * WAIT).await;
        assert_eq!(ask(&keys, "second", long).await, None);
        sleep(2 * WAIT).await;
        assert_eq!(ask(&keys, "third", long).await.unwrap(), "first");
        assert_eq!(ask(&keys, "fourth", Duration::ZERO).await.unwrap(), "fourth");
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_result_is_not_used() {
        let keys = MiddleKeys::default();
        assert_eq!(ask(&keys, "old", 2 * WAIT).await, None);
        sleep(2 * WAIT + RESULT_LIFE).await;
        assert_eq!(ask(&keys, "new", Duration::ZERO).await.unwrap(), "new");
    }
}
