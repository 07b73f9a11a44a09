//! Scans and watches of a whole collection.

use bytes::Bytes;
use client::SnapshotToken;
use client::entity::{Change, Collection, CollectionFrom, CollectionPage, CollectionWatch};
use client::grpc::PageBudget;
use futures_util::future::BoxFuture;
use godwit_budget::{Slot, Stage};
use godwit_http::grpc::Messages;
use prost::Message;

use super::watch::{change_bytes, event_of};
use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::feed::{Cursor, Feed, Opening, PAGE_PAIRS, Page};
use crate::heartbeat::Heartbeat;
use crate::memory::page_values;
use crate::outbox::{Outbox, RESPONSE_EVENTS_MAX};
use crate::proto::collection_watch_request::Position;
use crate::proto::{
    CollectionEvent, CollectionGap, CollectionPair, CollectionScanRequest, CollectionScanResponse,
    CollectionWatchRequest, CollectionWatchResponse, event,
};
use crate::relay::{Next, Relay, Source};

/// The memory for each pair of a large page while it is read: the pair, a marker and a locator.
const READING_PAIR_BYTES: usize = 512;

struct CollectionSource {
    collection: Collection,
    /// After the last batch that was sent.
    position: CollectionFrom,
}

struct Batch {
    changes: Vec<(String, Change)>,
    token: Bytes,
    gaps: Vec<CollectionGap>,
}

pub(crate) async fn scan(
    call: Call,
    request: CollectionScanRequest,
) -> Result<CollectionScanResponse, CallError> {
    let snapshot = match request.snapshot.is_empty() {
        false => Some(parse(&request.snapshot)?),
        true if request.return_snapshot => {
            Some(call.client().collection(&request.collection)?.snapshot().await?)
        }
        true => None,
    };
    let read = || async {
        // Without room for reading a large page, the caller gets a small one.
        let limit = request.limit.min(CollectionPage::PAIRS_MAX);
        let further = limit.saturating_sub(CollectionPage::PAIRS_DEFAULT) as usize;
        let reserve = || {
            call.account
                .try_reserve(Stage::Response, further * READING_PAIR_BYTES)
                .ok()
        };
        let room = (further > 0).then(reserve).flatten();
        let limit = if room.is_some() {
            limit
        } else {
            limit.min(CollectionPage::PAIRS_DEFAULT)
        };
        let collection = call.client().collection(&request.collection)?;
        let page = collection.scan(request.start.clone(), limit, snapshot.as_ref());
        Ok(CollectionScanResponse {
            snapshot: snapshot.as_ref().map(SnapshotToken::to_bytes).unwrap_or_default(),
            ..fitted(page.await?).await
        })
    };
    call.read_values(page_values(request.limit), read).await
}

fn parse(token: &[u8]) -> Result<SnapshotToken, InvalidRequest> {
    Ok(SnapshotToken::from_bytes(token)?)
}

async fn fitted(page: CollectionPage) -> CollectionScanResponse {
    let (mut response, mut budget) = (CollectionScanResponse::default(), PageBudget::default());
    response.next = page.next.unwrap_or_default();
    for (id, pair) in page.pairs {
        let key = pair.key.clone();
        let pair = CollectionPair {
            id,
            pair: Some(pair.into()),
        };
        if !budget.admit(&pair) {
            response.next = CollectionPage::start_at(&pair.id, &key);
            break;
        }
        response.pairs.push(pair);
        if response.pairs.len().is_multiple_of(RESPONSE_EVENTS_MAX) {
            tokio::task::yield_now().await;
        }
    }
    response
}

impl Feed for CollectionWatchRequest {
    fn wants_copy(&self) -> bool {
        self.from_start
    }

    fn has_position(&self) -> bool {
        self.position
            .as_ref()
            .is_some_and(|at| *at != Position::ResumeToken(Bytes::new()))
    }

    fn heartbeat(&self) -> Heartbeat {
        Heartbeat::COLLECTION_WATCH
    }

    fn reset(opening: Opening) -> Vec<u8> {
        let response = CollectionWatchResponse {
            created: opening == Opening::First,
            reset: true,
            ..CollectionWatchResponse::default()
        };
        response.encode_to_vec()
    }

    fn page(self, call: Call, cursor: Cursor) -> BoxFuture<'static, Result<Page, CallError>> {
        Box::pin(copy(call, self, cursor))
    }

    fn at(self, position: Bytes) -> Self {
        Self {
            position: Some(Position::Snapshot(position)),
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

async fn copy(call: Call, request: CollectionWatchRequest, cursor: Cursor) -> Result<Page, CallError> {
    let request = CollectionScanRequest {
        collection: request.collection,
        start: cursor.next,
        limit: PAGE_PAIRS,
        return_snapshot: true,
        snapshot: cursor.position,
    };
    let page = scan(call, request).await?;
    let put = |CollectionPair { id, pair }: CollectionPair| CollectionEvent {
        id,
        r#type: event::Type::Put.into(),
        pair,
    };
    let response = CollectionWatchResponse {
        events: page.pairs.into_iter().map(put).collect(),
        ..CollectionWatchResponse::default()
    };
    Ok(Page {
        response: response.encode_to_vec(),
        cursor: Cursor::new(page.snapshot, &page.next),
    })
}

async fn watch(
    call: Call,
    request: CollectionWatchRequest,
    opening: Opening,
    bytes_max: u64,
) -> Result<Messages, CallError> {
    let position = match request.position {
        None => CollectionFrom::Now,
        Some(Position::ResumeToken(token)) => CollectionFrom::Token(token),
        Some(Position::Snapshot(token)) => CollectionFrom::Snapshot(parse(&token)?),
    };
    let (relay, responses) = Relay::new(&call.account, bytes_max);
    let collection = relay.metered(&call.client()).collection(&request.collection)?;
    let mut source = CollectionSource { collection, position };
    let watch = source.open().await?;
    let created = CollectionWatchResponse {
        created: opening == Opening::First,
        synced: opening == Opening::Later,
        resume_token: watch.token(),
        lacking: lacking(&watch),
        ..CollectionWatchResponse::default()
    };
    relay.announce(&created);
    source.position = CollectionFrom::Token(created.resume_token);
    relay.spawn(source, watch, None);
    Ok(responses)
}

impl Source for CollectionSource {
    type Watch = CollectionWatch;
    type Batch = Batch;

    async fn open(&mut self) -> Result<CollectionWatch, CallError> {
        Ok(self.collection.watch(self.position.clone()).await?)
    }

    async fn next(&mut self, watch: &mut CollectionWatch) -> Result<Next<Batch>, CallError> {
        let changes = watch.next().await?;
        let (token, gaps) = (watch.token(), lacking(watch));
        let mut bytes = token.len() + gaps.iter().map(Message::encoded_len).sum::<usize>();
        for (id, change) in &changes {
            bytes += id.len() + change_bytes(change);
        }
        let batch = Batch { changes, token, gaps };
        Ok(match batch.changes.is_empty() {
            true => Next::Progress(batch, bytes),
            false => Next::Changes(batch, bytes),
        })
    }

    async fn send(&mut self, Batch { changes, token, gaps }: Batch, room: Slot, outbox: &Outbox) {
        self.position = CollectionFrom::Token(token.clone());
        let response_of = move |events: Vec<CollectionEvent>, fragment: bool| CollectionWatchResponse {
            events,
            fragment,
            resume_token: if fragment { Bytes::new() } else { token.clone() },
            lacking: if fragment { Vec::new() } else { gaps.clone() },
            ..CollectionWatchResponse::default()
        };
        outbox
            .send(changes, collection_event, response_of, usize::MAX, room)
            .await;
    }
}

fn lacking(watch: &CollectionWatch) -> Vec<CollectionGap> {
    let gaps = watch.lacking().iter().map(|gap| CollectionGap {
        slot: gap.slot,
        region: gap.region.clone(),
        start: gap.start.clone(),
        end: gap.end.clone(),
    });
    gaps.collect()
}

fn collection_event((id, change): (String, Change)) -> CollectionEvent {
    let event = event_of(change);
    CollectionEvent {
        id,
        r#type: event.r#type,
        pair: event.pair,
    }
}
