//! Reads pages of events within the memory budget, in the keyspace's turns.
//!
//! A page holds whole revisions, and one deletion can have a whole keyspace as its events and their previous values. A
//! read that outgrows its room gives up, and begins again with more. The feed first goes without previous values. A
//! revision that can never fit is reported as compacted: the feed then leaves each watch to read its own range, and a
//! watch is canceled, so that its client lists again.

use std::ops::ControlFlow;

use bytes::Bytes;
use godwit_budget::Stage;
use storage::shard::keyspace::{self, EncodedEvents, EventWalk, Interval, Previous};
use storage::shard::{ShardStore, from_memory};
use storage::slice::Slice;

use super::execute::Outcome;
use crate::codec::encode;
use crate::proto::{Events, EventsRequest};
use crate::store::Store;
use crate::watch::PAGE_BYTES;

/// What one revision may take under the reservation of an ordinary page.
const REVISION_BYTES: usize = 4 << 20;
/// What it may take on any host.
const REVISION_BYTES_MAX: usize = 1 << 30;
/// A page is copied on its way to the host that delivers it, and there.
const COPIES: usize = 4;
const GROWTH: usize = 4;

pub(super) async fn read(store: &Store, shard: &ShardStore, request: &EventsRequest) -> Outcome {
    let mut previous = match request.with_previous {
        true => Previous::Included,
        false => Previous::Omitted,
    };
    // A feed, which alone asks without a key, must not queue behind the watches that catch up.
    if request.key.is_empty()
        && let Some(Ok(Some(page))) =
            from_memory(|| walk(request, previous, REVISION_BYTES).step(shard, &mut Slice::default()))
    {
        let current = shard.revisions().current;
        return Ok((current, body(request, previous, page, current)));
    }
    let bytes_max = (store.front.host.budget().reservation_bytes_max() / COPIES).min(REVISION_BYTES_MAX);
    let (mut revision_bytes, mut room_bytes) = (REVISION_BYTES, PAGE_BYTES);
    loop {
        let room = store.account.current().wait_for(Stage::Reply, room_bytes).await;
        let read = in_turns(store, shard, walk(request, previous, revision_bytes)).await;
        let keyspace::Revisions { current, floor, .. } = shard.revisions();
        match read {
            Ok(page) => return Ok((current, room.attach(body(request, previous, page, current)))),
            Err(keyspace::Error::ResponseTooLarge)
                if request.may_omit_previous && previous == Previous::Included =>
            {
                previous = Previous::Omitted;
            }
            Err(keyspace::Error::ResponseTooLarge) if revision_bytes < bytes_max => {
                revision_bytes = revision_bytes.saturating_mul(GROWTH).min(bytes_max);
                room_bytes = revision_bytes;
            }
            Err(keyspace::Error::ResponseTooLarge) => return Ok((current, gone_through(current, current))),
            Err(keyspace::Error::Compacted) => return Ok((current, gone_through(floor, current))),
            Err(error) => return Err(error.into()),
        }
    }
}

fn walk(request: &EventsRequest, previous: Previous, revision_bytes: usize) -> EventWalk {
    let keys = Interval::new(&request.key, &request.range_end);
    EventWalk::new(&keys, request.after, previous, revision_bytes)
}

async fn in_turns(
    store: &Store,
    shard: &ShardStore,
    mut walk: EventWalk,
) -> Result<EncodedEvents, keyspace::Error> {
    let shard = shard.clone();
    let step = move |slice: &mut Slice| match walk.step(&shard, slice).transpose() {
        Some(read) => ControlFlow::Break(read),
        None => ControlFlow::Continue(()),
    };
    store.front.host.sliced(store.account.current(), step).await
}

/// An encoded [`Events`].
fn body(request: &EventsRequest, previous: Previous, mut page: EncodedEvents, current: u64) -> Bytes {
    let rest = encode(&Events {
        through: page.through,
        current,
        previous_omitted: request.with_previous && previous == Previous::Omitted,
        ..Events::default()
    });
    page.bytes.reserve_exact(rest.len());
    page.bytes.extend_from_slice(&rest);
    page.bytes.into()
}

fn gone_through(revision: u64, current: u64) -> Bytes {
    encode(&Events {
        current,
        compact_revision: revision + 1,
        ..Events::default()
    })
}
