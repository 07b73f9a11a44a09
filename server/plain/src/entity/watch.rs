//! Watches of an entity. As for plain keys, a task moves updates into a queue that the memory budget sees.
//! When that is full, the task ends the SDK's watch, and later starts again with the whole state.

use std::convert::Infallible;

use client::entity::{Change, Entity, EntityUpdate, EntityWatch};
use client::grpc::paginate;
use godwit_http::budget::{Stage, Window};
use godwit_http::grpc::Messages;
use tonic::{Request, Status};

use crate::backend::{Call, Proxy};
use crate::error::CallError;
use crate::outbox::Outbox;
use crate::proto::{EntityRequest, EntityWatchResponse, Event, KeyValue, event};

/// The encoded responses of a watch.
pub(crate) async fn open(proxy: &Proxy, request: Request<EntityRequest>) -> Result<Messages, Status> {
    let bytes_max = proxy.backend.watch_bytes_max;
    let opened = proxy.serve(request, |call, request| watch(call, request, bytes_max));
    Ok(opened.await?.into_inner())
}

async fn watch(call: Call, request: EntityRequest, bytes_max: u64) -> Result<Messages, CallError> {
    let entity = call.entity(&request.entity)?;
    let watch = entity.watch().await?;
    let window = Window::new(call.account, Stage::Response, bytes_max);
    let (outbox, responses) = Outbox::new();
    tokio::spawn(async move { outbox.fill(forward(&entity, watch, &window, &outbox)).await });
    Ok(responses)
}

async fn forward(
    entity: &Entity,
    mut watch: EntityWatch,
    window: &Window,
    outbox: &Outbox,
) -> Result<Infallible, CallError> {
    let mut reserved = None;
    loop {
        let batch = responses(watch.next().await?);
        let bytes = Outbox::bytes_of(&batch);
        let Some(room) = reserved.take().or_else(|| window.try_reserve(bytes)) else {
            drop((batch, watch));
            window.drained().await;
            reserved = Some(window.reserve(bytes).await);
            watch = entity.watch().await?;
            continue;
        };
        outbox.send(&batch, Some(room));
    }
}

fn responses(update: EntityUpdate) -> Vec<EntityWatchResponse> {
    let is_state = matches!(update, EntityUpdate::State(_));
    let pages = match update {
        EntityUpdate::State(pairs) => paginate(pairs.into_iter().map(Change::Put).map(event_of)),
        EntityUpdate::Changes(changes) => paginate(changes.into_iter().map(event_of)),
    };
    let count = pages.len();
    let response = |(index, events)| EntityWatchResponse {
        reset: is_state && index == 0,
        events,
        fragment: index + 1 < count,
    };
    pages.into_iter().enumerate().map(response).collect()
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
