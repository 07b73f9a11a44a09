//! Watches of an entity. As for plain keys, a task moves updates into a queue that the memory budget sees.
//! When that is full, the task ends the SDK's watch, and later starts again with the whole state. A state is read only
//! once it has room.

use client::entity::{Change, Entity, EntityUpdate, EntityWatch, Pair};
use godwit_budget::{Exhausted, Slot, Stage, Window};
use godwit_http::grpc::Messages;
use tokio::time::timeout;
use tonic::{Request, Status};

use crate::backend::{Call, Proxy};
use crate::error::CallError;
use crate::heartbeat::Heartbeat;
use crate::outbox::{Outbox, RESPONSE_EVENTS_MAX};
use crate::proto::{EntityRequest, EntityWatchResponse, Event, KeyValue, event};

/// A state exists as it was read, and encoded.
const COPIES: usize = 2;
/// A token, an expiry and the lengths of fields.
const EVENT_BYTES: usize = 64;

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
    let entity = call.entity(&request.entity)?;
    let window = Window::new(call.account.clone(), Stage::Response, bytes_max);
    let bytes = COPIES * entity.state_bytes().await?;
    let room = timeout(call.time_left(), window.reserve(bytes)).await;
    let room = room.or(Err(Exhausted))?;
    let watch = entity.watch().await?;
    let (outbox, responses) = Outbox::new();
    tokio::spawn(async move { outbox.fill(forward(&entity, watch, room, &window, &outbox)).await });
    Ok(responses)
}

/// `room` is for the state with which `watch` begins.
async fn forward(
    entity: &Entity,
    mut watch: EntityWatch,
    room: Slot,
    window: &Window,
    outbox: &Outbox,
) -> Result<!, CallError> {
    let mut reserved = Some(room);
    loop {
        while let Some(update) = watch.next_or_lapse().await? {
            let Some(room) = reserved.take().or_else(|| window.try_reserve(bytes_of(&update))) else {
                break;
            };
            send(update, room, outbox).await;
        }
        drop(watch);
        window.drained().await;
        let bytes = COPIES * entity.state_bytes().await?;
        reserved = Some(window.reserve(bytes).await);
        watch = entity.watch().await?;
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
