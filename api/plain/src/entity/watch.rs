//! Watches of an entity. One that is opened again starts with the whole state, which is read only once it has
//! room.

use client::entity::{Change, Entity, EntityUpdate, EntityWatch, Pair};
use godwit_budget::{Exhausted, Slot};
use godwit_http::grpc::Messages;
use tokio::time::timeout;
use tonic::{Request, Status};

use crate::backend::{Call, Proxy};
use crate::error::CallError;
use crate::heartbeat::Heartbeat;
use crate::outbox::{Outbox, RESPONSE_EVENTS_MAX};
use crate::proto::{EntityRequest, EntityWatchResponse, Event, KeyValue, event};
use crate::relay::{Next, Relay, Source};

/// A state exists as it was read, and encoded.
const COPIES: usize = 2;
/// A token, an expiry and the lengths of fields.
const EVENT_BYTES: usize = 64;

struct StateSource(Entity);

/// The encoded responses of a watch.
pub(crate) async fn open(proxy: &Proxy, request: Request<EntityRequest>) -> Result<Messages, Status> {
    let bytes_max = proxy.backend.watch_bytes_max;
    let has_heartbeat = request.get_ref().heartbeat;
    let responses = proxy
        .stream(request, |call, request| watch(call, request, bytes_max))
        .await?;
    Ok(match has_heartbeat {
        true => Heartbeat::ENTITY_WATCH.fill(responses),
        false => responses,
    })
}

async fn watch(call: Call, request: EntityRequest, bytes_max: u64) -> Result<Messages, CallError> {
    let (relay, responses) = Relay::new(&call.account, bytes_max);
    let mut source = StateSource(watched_entity(&call, &relay, &request.entity)?);
    let bytes = source.opening_bytes().await?.unwrap_or(0);
    let room = timeout(call.time_left(), relay.reserve(bytes)).await;
    let room = room.or(Err(Exhausted))?;
    let watch = source.open().await?;
    relay.spawn(source, watch, Some(room));
    Ok(responses)
}

/// A handle whose watches `relay` accounts for.
pub(super) fn watched_entity(call: &Call, relay: &Relay, name: &str) -> Result<Entity, CallError> {
    let entity = call.entity(name)?;
    Ok(relay
        .metered(&call.client())
        .entity(entity.collection(), entity.id())?)
}

impl Source for StateSource {
    type Watch = EntityWatch;
    type Batch = EntityUpdate;

    async fn open(&mut self) -> Result<EntityWatch, CallError> {
        Ok(self.0.watch().await?)
    }

    async fn opening_bytes(&mut self) -> Result<Option<usize>, CallError> {
        Ok(Some(COPIES * self.0.state_bytes().await?))
    }

    async fn next(&mut self, watch: &mut EntityWatch) -> Result<Next<EntityUpdate>, CallError> {
        Ok(watch.next_or_lapse().await?.map_or(Next::Lapse, |update| {
            let bytes = bytes_of(&update);
            Next::Changes(update, bytes)
        }))
    }

    async fn send(&mut self, update: EntityUpdate, room: Slot, outbox: &Outbox) {
        send(update, room, outbox).await;
    }
}

/// About the size of an update's responses.
fn bytes_of(update: &EntityUpdate) -> usize {
    match update {
        EntityUpdate::State(pairs) => pairs.iter().map(pair_bytes).sum(),
        EntityUpdate::Changes(changes) => changes.iter().map(change_bytes).sum(),
    }
}

fn pair_bytes(pair: &Pair) -> usize {
    pair.key.len() + pair.value.len() + EVENT_BYTES
}

/// About the size of a change's event.
pub(super) fn change_bytes(change: &Change) -> usize {
    match change {
        Change::Put(pair) => pair_bytes(pair),
        Change::Delete(key) => key.len() + EVENT_BYTES,
    }
}

async fn send(update: EntityUpdate, room: Slot, outbox: &Outbox) {
    let mut reset = matches!(update, EntityUpdate::State(_));
    let response_of = move |events: Vec<Event>, fragment: bool| EntityWatchResponse {
        events,
        fragment,
        reset: std::mem::take(&mut reset),
    };
    match update {
        EntityUpdate::State(pairs) => {
            let put = |pair: Pair| event_of(Change::Put(pair));
            outbox
                .send(pairs, put, response_of, RESPONSE_EVENTS_MAX, room)
                .await;
        }
        EntityUpdate::Changes(changes) => {
            outbox
                .send(changes, event_of, response_of, RESPONSE_EVENTS_MAX, room)
                .await;
        }
    }
}

pub(super) fn event_of(change: Change) -> Event {
    let (kind, pair) = match change {
        Change::Put(pair) => (event::Type::Put, pair.into()),
        Change::Delete(key) => (
            event::Type::Delete,
            KeyValue {
                key,
                ..KeyValue::default()
            },
        ),
    };
    Event {
        r#type: kind.into(),
        pair: Some(pair),
        ..Event::default()
    }
}
