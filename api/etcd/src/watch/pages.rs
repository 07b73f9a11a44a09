//! Pages of events from the home, taken apart in slices.

use bytes::Bytes;
use godwit_budget::{Account, Reservation, Stage};
use godwit_node::keyspace::{Excerpt, Heading, Pace, Page, View};
use storage::shard::keyspace::take_event;

use crate::codec::decode;
use crate::error::Error;
use crate::pb::Event;
use crate::pb::event::EventType;
use crate::proto::{Events, forwarded::Call};
use crate::store::Store;

/// Reserved for a page of past events, until its size is known.
pub(crate) const PAGE_BYTES: usize = 2 << 20;
/// A [`Page`] of short events takes so many times their encoded size.
pub(super) const EXPANSION: usize = 3;

/// A watch's past events.
pub(super) struct Fetched {
    pub(super) excerpt: Excerpt,
    /// Without the events.
    pub(super) rest: Events,
    _room: Reservation,
}

/// The events of an encoded [`Events`], and its other fields.
pub(super) async fn parse(mut body: Bytes, pace: &mut Pace<'_>) -> Result<(Page, Events), Error> {
    let mut page = Page::default();
    while let Some(mut event) = take_event(&mut body)? {
        let previous = Event {
            prev_kv: event.prev_kv.take(),
            ..Event::default()
        };
        let heading = Heading {
            key: event.kv.as_ref().map_or(&[][..], |pair| &pair.key[..]),
            revision: event
                .kv
                .as_ref()
                .map_or(0, |pair| pair.mod_revision.cast_unsigned()),
            is_deletion: event.r#type() == EventType::Delete,
        };
        pace.visit(page.push(heading, &event, &previous)).await;
    }
    Ok((page, decode(body)?))
}

/// Reads a page of past events. One that is larger than expected and has no room is read again later.
pub(super) async fn fetch(
    store: &Store,
    account: &Account,
    call: Call,
    view: View,
) -> Result<Fetched, Error> {
    let mut bytes = PAGE_BYTES;
    loop {
        let mut room = account.wait_for(Stage::Response, bytes).await;
        let body = store.insist_encoded(&call).await?;
        bytes = EXPANSION * body.len();
        if bytes <= 2 * room.bytes() || room.try_grow(bytes - room.bytes()).is_ok() {
            let mut pace = Pace::new(account);
            let (page, rest) = parse(body, &mut pace).await?;
            let excerpt = page.whole(view, &mut pace).await;
            room.resize(excerpt.memory_bytes());
            return Ok(Fetched {
                excerpt,
                rest,
                _room: room,
            });
        }
    }
}
