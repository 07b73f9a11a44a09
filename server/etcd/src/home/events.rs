//! Reads pages of events within the memory budget.
//!
//! A page holds whole revisions, and one deletion can have a whole keyspace as its previous values. The feed then
//! goes without them. A watch that wants them reads them by itself, under a reservation, or is canceled as compacted
//! so that its client lists again.

use godwit_http::budget::Stage;
use storage::shard::ShardStore;
use storage::shard::keyspace::{self, Interval, Previous};

use super::execute::Outcome;
use crate::codec::encode;
use crate::proto::{Events, EventsRequest};
use crate::store::Store;
use crate::watch::PAGE_BYTES;

/// The previous values of one revision that are read without a reservation of their own.
const PREVIOUS_BYTES: usize = 4 << 20;
/// A page is decoded and encoded here, and again at the host that delivers it.
const COPIES: usize = 4;

pub(super) async fn read(store: &Store, shard: &ShardStore, request: &EventsRequest) -> Outcome {
    let page = |previous| {
        let (shard, request) = (shard.clone(), request.clone());
        let env = store.front.host.env();
        env.blocking(move || read_page(&shard, &request, previous))
    };
    // A feed, which alone asks without a key, must not queue behind the watches that catch up.
    let (_permit, mut room) = match request.key.is_empty() {
        true => (None, None),
        false => (
            Some(store.page_reads.acquire().await),
            Some(store.account.wait_for(Stage::Reply, PAGE_BYTES).await),
        ),
    };
    let mut read = match request.with_previous {
        true => page(Previous::Within(PREVIOUS_BYTES)).await,
        false => page(Previous::Omitted).await,
    };
    if matches!(read, Err(keyspace::Error::ResponseTooLarge)) {
        if request.may_omit_previous {
            read = page(Previous::Omitted).await;
        } else {
            let bytes = store.account.budget().reservation_bytes_max();
            drop(room);
            room = Some(store.account.wait_for(Stage::Reply, bytes).await);
            read = page(Previous::Within(bytes / COPIES)).await;
        }
    }
    let keyspace::Revisions { current, floor, .. } = shard.revisions();
    let gone_through = |revision: u64| {
        encode(&Events {
            current,
            compact_revision: revision + 1,
            ..Events::default()
        })
    };
    let body = match read {
        Ok(body) => body,
        Err(keyspace::Error::Compacted) => gone_through(floor),
        Err(keyspace::Error::ResponseTooLarge) => gone_through(current),
        Err(error) => return Err(error.into()),
    };
    Ok(match room {
        Some(room) => (current, room.attach(body)),
        None => (current, body),
    })
}

fn read_page(
    shard: &ShardStore,
    request: &EventsRequest,
    previous: Previous,
) -> Result<bytes::Bytes, keyspace::Error> {
    let keys = Interval::new(&request.key, &request.range_end);
    let page = shard.events(&keys, request.after, previous)?;
    Ok(encode(&Events {
        events: page.events,
        through: page.through,
        current: shard.revisions().current,
        compact_revision: 0,
        previous_omitted: request.with_previous && previous == Previous::Omitted,
    }))
}
