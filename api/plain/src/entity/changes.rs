//! The changes of entities, in a stream each or many in one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

use bytes::Bytes;
use client::WatchError;
use client::entity::{Batch, Entity, EntityChanges, ResumeToken};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, AbortHandle, BoxStream, SelectAll};
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use godwit_budget::{Account, Reservation, Slot};
use godwit_http::failure::Details;
use godwit_http::grpc::Messages;
use godwit_http::meter::admit_inner_watch;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::{Request, Status, Streaming};

use super::watch::{change_bytes, event_of, watched_entity};
use crate::backend::{Call, Proxy};
use crate::error::CallError;
use crate::feed::{self, Cursor, Feed, Opening, PAGE_PAIRS, Page};
use crate::heartbeat::Heartbeat;
use crate::outbox::{Outbox, RESPONSE_EVENTS_MAX};
use crate::proto::{
    EntityChangesCall, EntityChangesReply, EntityChangesRequest, EntityChangesResponse, EntityScanRequest,
    Event,
};
use crate::relay::{Next, Relay, Source};

/// A token and the lengths of fields.
const RESPONSE_BYTES: usize = 64;
/// Replies that are ready share a message up to this size. One more response still fits a client's limit.
const REPLIES_BYTES: usize = 64 << 10;
/// The numbers of `EntityChangesReplies.replies` and `EntityChangesReply.response`.
const REPLIES_FIELD: u32 = 1;
const RESPONSE_FIELD: u32 = 2;

struct ChangesSource {
    entity: Entity,
    prefix: Bytes,
    /// A reset ends the changes, since a new copy has to come first.
    is_copied: bool,
    /// Before the last batch, which may not have been sent.
    position: Option<ResumeToken>,
}

impl Feed for EntityChangesRequest {
    fn wants_copy(&self) -> bool {
        self.from_start
    }

    fn has_position(&self) -> bool {
        !self.resume_token.is_empty()
    }

    fn heartbeat(&self) -> Heartbeat {
        Heartbeat::ENTITY_CHANGES
    }

    fn reset(opening: Opening) -> Vec<u8> {
        let response = EntityChangesResponse {
            created: opening == Opening::First,
            reset: true,
            ..EntityChangesResponse::default()
        };
        response.encode_to_vec()
    }

    fn page(self, call: Call, cursor: Cursor) -> BoxFuture<'static, Result<Page, CallError>> {
        Box::pin(copy(call, self, cursor))
    }

    fn at(self, position: Bytes) -> Self {
        Self {
            resume_token: position,
            ..self
        }
    }

    fn changes(
        self,
        call: Call,
        opening: Opening,
        bytes_max: u64,
    ) -> BoxFuture<'static, Result<Messages, CallError>> {
        Box::pin(watch(call, self, opening, bytes_max))
    }
}

async fn copy(call: Call, request: EntityChangesRequest, cursor: Cursor) -> Result<Page, CallError> {
    let scan = EntityScanRequest {
        entity: request.entity,
        prefix: request.prefix,
        start: cursor.next,
        limit: PAGE_PAIRS,
        passive: true,
        ..EntityScanRequest::default()
    };
    let page = super::keys::scan(call, scan).await?;
    let response = EntityChangesResponse {
        events: page.pairs.into_iter().map(Event::put).collect(),
        ..EntityChangesResponse::default()
    };
    let position = if cursor.position.is_empty() {
        page.resume_token
    } else {
        cursor.position
    };
    Ok(Page {
        response: response.encode_to_vec(),
        cursor: Cursor::new(position, &page.next),
    })
}

async fn watch(
    call: Call,
    request: EntityChangesRequest,
    opening: Opening,
    bytes_max: u64,
) -> Result<Messages, CallError> {
    let token = Some(&request.resume_token).filter(|token| !token.is_empty());
    let position = token.map(|token| ResumeToken::from_bytes(token)).transpose()?;
    let (relay, responses) = Relay::new(&call.account, bytes_max);
    let mut source = ChangesSource {
        entity: watched_entity(&call, &relay, &request.entity)?,
        // A slice would keep the request's frame in memory.
        prefix: Bytes::copy_from_slice(&request.prefix),
        is_copied: request.from_start,
        position,
    };
    let changes = source.open().await?;
    relay.announce(&EntityChangesResponse {
        created: opening == Opening::First,
        synced: opening == Opening::Later,
        resume_token: changes.resume_token().to_bytes(),
        ..EntityChangesResponse::default()
    });
    relay.spawn(source, changes, None);
    Ok(responses)
}

impl Source for ChangesSource {
    type Watch = EntityChanges;
    type Batch = Batch;

    async fn open(&mut self) -> Result<EntityChanges, CallError> {
        Ok(self.entity.changes(self.prefix.clone(), self.position).await?)
    }

    async fn next(&mut self, changes: &mut EntityChanges) -> Result<Next<Batch>, CallError> {
        self.position = Some(changes.resume_token());
        let batch = changes.next().await?;
        if batch.reset && self.is_copied {
            let message = "changes of the entity were missed".to_owned();
            return Err(WatchError::Compacted { message, oldest: 0 }.into());
        }
        let bytes = RESPONSE_BYTES + batch.changes.iter().map(change_bytes).sum::<usize>();
        Ok(match batch.changes.is_empty() && !batch.reset {
            true => Next::Progress(batch, bytes),
            false => Next::Changes(batch, bytes),
        })
    }

    async fn send(&mut self, batch: Batch, room: Slot, outbox: &Outbox) {
        let (reset, resume_token) = (batch.reset, batch.resume_token);
        let response_of = move |events: Vec<Event>, fragment: bool| EntityChangesResponse {
            created: false,
            synced: false,
            reset,
            events,
            resume_token: if fragment {
                Bytes::new()
            } else {
                resume_token.to_bytes()
            },
            fragment,
        };
        outbox
            .send(batch.changes, event_of, response_of, RESPONSE_EVENTS_MAX, room)
            .await;
    }
}

/// The watches that share a stream. They are read only as fast as the stream, so each keeps its own backlog.
struct Shared {
    proxy: Proxy,
    /// The stream's headers and caller.
    head: Request<()>,
    account: Account,
    replies: SelectAll<BoxStream<'static, Vec<u8>>>,
    running: Running,
}

#[derive(Clone, Default)]
struct Running(Arc<Mutex<BTreeMap<u64, AbortHandle>>>);

/// The encoded replies of many watches. The stream ends when its requests and all watches have.
pub(crate) fn open_many(
    proxy: &Proxy,
    request: Request<Streaming<EntityChangesCall>>,
) -> Result<Messages, Status> {
    let (metadata, extensions, calls) = request.into_parts();
    let mut shared = Shared {
        proxy: proxy.clone(),
        account: godwit_http::meter::account_of(&extensions)?,
        head: Request::from_parts(metadata, extensions, ()),
        replies: SelectAll::new(),
        running: Running::default(),
    };
    let mut calls = calls.fuse();
    let messages = stream::poll_fn(move |context| -> Poll<Option<Result<Bytes, Status>>> {
        let mut message = Vec::new();
        while message.len() < REPLIES_BYTES {
            // Replies go first, so that refusals cannot pile up.
            if let Poll::Ready(Some(reply)) = shared.replies.poll_next_unpin(context) {
                append_field(REPLIES_FIELD, &reply, &mut message);
                continue;
            }
            match calls.poll_next_unpin(context) {
                Poll::Ready(Some(call)) => shared.answer(call?)?,
                Poll::Ready(None) if shared.replies.is_empty() && message.is_empty() => {
                    return Poll::Ready(None);
                }
                _ if message.is_empty() => return Poll::Pending,
                _ => break,
            }
        }
        Poll::Ready(Some(Ok(Bytes::from(message))))
    });
    Ok(Heartbeat::EMPTY.fill(messages.boxed()))
}

impl Shared {
    fn answer(&mut self, EntityChangesCall { id, start }: EntityChangesCall) -> Result<(), Status> {
        let earlier = self.running.lock().remove(&id);
        let Some(start) = start else {
            earlier.iter().for_each(AbortHandle::abort);
            return Ok(());
        };
        if earlier.is_some() {
            return Err(Status::invalid_argument(format!("watch {id} runs already")));
        }
        let room = admit_inner_watch(&self.account, start.encoded_len()).map_err(Status::from);
        let request = Request::from_parts(
            self.head.metadata().clone(),
            self.head.extensions().clone(),
            start,
        );
        let (proxy, running) = (self.proxy.clone(), self.running.clone());
        let opening = async move {
            let room: Reservation = room?;
            let responses = feed::open_quiet(&proxy, request).await?;
            Ok::<_, Status>(responses.inspect(move |_| {
                let _held = &room;
            }))
        };
        // An error is a watch's last item.
        let replies = opening.boxed().try_flatten_stream().map(move |response| {
            if response.is_err() {
                running.lock().remove(&id);
            }
            reply(id, response)
        });
        let (replies, handle) = stream::abortable(replies);
        self.running.lock().insert(id, handle);
        self.replies.push(replies.boxed());
        Ok(())
    }
}

impl Running {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, AbortHandle>> {
        self.0.lock().expect("no panic under this lock")
    }
}

fn reply(id: u64, response: Result<Bytes, Status>) -> Vec<u8> {
    let mut reply = EntityChangesReply {
        id,
        ..EntityChangesReply::default()
    };
    if let Err(status) = &response {
        (reply.code, reply.message) = (status.code().into(), status.message().to_owned());
        let details = Details::of(status);
        (reply.reason, reply.retry) = (details.reason.to_owned(), details.retry.to_owned());
    }
    let mut encoded = reply.encode_to_vec();
    if let Ok(response) = response {
        append_field(RESPONSE_FIELD, &response, &mut encoded);
    }
    encoded
}

/// Adds a message that is encoded already.
fn append_field(number: u32, message: &[u8], buffer: &mut Vec<u8>) {
    encode_key(number, WireType::LengthDelimited, buffer);
    encode_varint(message.len() as u64, buffer);
    buffer.extend_from_slice(message);
}
