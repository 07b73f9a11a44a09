//! Watches of plain keys.

use bytes::Bytes;
use client::grpc::PAGE_BYTES_MAX;
use client::{
    Client, KeyRange, SnapshotToken, Watch, WatchError, WatchFrom, WatchItem, WatchOptions, WatchPosition,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use godwit_budget::Slot;
use godwit_http::grpc::Messages;
use prost::Message;
use tokio::time::{Instant, timeout_at};

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::feed::{Cursor, Feed, Opening, PAGE_PAIRS, Page};
use crate::heartbeat::Heartbeat;
use crate::outbox::{Outbox, RESPONSE_EVENTS_MAX};
use crate::proto::watch_request::Position;
use crate::proto::{Event, KeyValue, ScanRequest, WatchRequest, WatchResponse, event};
use crate::relay::{Next, Relay, Source};
use crate::resume_tokens::TokenSchedule;
use crate::{SCHEMA, range};

struct RangeSource {
    client: Client,
    range: KeyRange,
    previous: bool,
    has_points: bool,
    batcher: Batcher,
    /// Where the watch and the batcher stood before the last batch, which may not have been sent.
    resumption: (WatchFrom, Batcher),
}

/// Turns a watch's items into responses.
#[derive(Clone)]
struct Batcher {
    tokens: TokenSchedule,
    /// Whether no event has come since the last consistent point; `None` without such points.
    is_consistent: Option<bool>,
}

/// Items that were ready together.
struct Batch {
    events: Vec<client::Event>,
    /// About their size, encoded.
    bytes: usize,
    /// The last response, without its events.
    last: WatchResponse,
}

impl Feed for WatchRequest {
    fn wants_copy(&self) -> bool {
        self.from_start
    }

    fn has_position(&self) -> bool {
        self.position
            .as_ref()
            .is_some_and(|at| *at != Position::ResumeToken(Bytes::new()))
    }

    fn heartbeat(&self) -> Heartbeat {
        match self.periodic_tokens {
            true => Heartbeat::PERIODIC_WATCH,
            false => Heartbeat::WATCH,
        }
    }

    fn reset(opening: Opening) -> Vec<u8> {
        let response = WatchResponse {
            created: opening == Opening::First,
            reset: true,
            ..WatchResponse::default()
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

async fn copy(call: Call, request: WatchRequest, cursor: Cursor) -> Result<Page, CallError> {
    let range = range_of(&request)?;
    let scan = ScanRequest {
        start: range.start.max(cursor.next),
        end: range.end,
        limit: PAGE_PAIRS,
        return_snapshot: true,
        snapshot: cursor.position,
        ..ScanRequest::default()
    };
    let page = crate::scan::scan(call, scan).await?;
    let response = WatchResponse {
        events: page.pairs.into_iter().map(Event::put).collect(),
        ..WatchResponse::default()
    };
    Ok(Page {
        response: response.encode_to_vec(),
        cursor: Cursor::new(page.snapshot, &page.next),
    })
}

fn range_of(request: &WatchRequest) -> Result<KeyRange, InvalidRequest> {
    match range::select(&request.prefix, &request.start, &request.end)? {
        range if request.key.is_empty() => Ok(range),
        range if range == KeyRange::all() => Ok(KeyRange::of(request.key.clone()..=request.key.clone())),
        _ => Err(InvalidRequest::KeyAndRange),
    }
}

async fn watch(
    call: Call,
    request: WatchRequest,
    opening: Opening,
    bytes_max: u64,
) -> Result<Messages, CallError> {
    let batcher = Batcher {
        tokens: TokenSchedule::of(&request),
        is_consistent: request.consistent.then_some(false),
    };
    let range = range_of(&request)?;
    let from = match request.position {
        None => WatchFrom::Now,
        Some(Position::AfterRevision(revision)) => WatchFrom::After(revision),
        Some(Position::Snapshot(token)) => {
            let token = SnapshotToken::from_bytes(&token).map_err(WatchError::from)?;
            call.client().after_snapshot(&token)?
        }
        Some(Position::ResumeToken(token)) => {
            SCHEMA
                .check("godwit.v1.WatchPosition", &token)
                .or(Err(InvalidRequest::ResumeToken))?;
            WatchFrom::Position(WatchPosition::from_bytes(&token).ok_or(InvalidRequest::ResumeToken)?)
        }
    };
    let (relay, responses) = Relay::new(&call.account, bytes_max);
    let mut source = RangeSource {
        client: relay.metered(&call.client()),
        range,
        previous: request.return_previous,
        has_points: request.consistent,
        batcher: batcher.clone(),
        resumption: (from, batcher),
    };
    let watch = source.open().await?;
    let created = WatchResponse {
        created: opening == Opening::First,
        synced: opening == Opening::Later,
        consistent: request.consistent && opening == Opening::Later,
        resume_token: watch.position().to_bytes(),
        ..WatchResponse::default()
    };
    source.batcher.tokens.note_token(&created.resume_token);
    relay.announce(&created);
    relay.spawn(source, watch, None);
    Ok(responses)
}

impl Source for RangeSource {
    type Watch = Watch;
    type Batch = Batch;

    async fn open(&mut self) -> Result<Watch, CallError> {
        let (from, batcher) = self.resumption.clone();
        self.batcher = batcher;
        let options = WatchOptions {
            from,
            previous: self.previous,
        };
        Ok(match self.has_points {
            true => Box::pin(self.client.watch_consistent(self.range.clone(), options)).await?,
            false => Box::pin(self.client.watch(self.range.clone(), options)).await?,
        })
    }

    async fn next(&mut self, watch: &mut Watch) -> Result<Next<Batch>, CallError> {
        loop {
            self.resumption = (WatchFrom::Position(watch.position()), self.batcher.clone());
            if let Some(batch) = self.batcher.next(watch).await? {
                let bytes = batch.bytes + batch.last.encoded_len();
                return Ok(Next::Changes(batch, bytes));
            }
        }
    }

    async fn send(&mut self, Batch { events, mut last, .. }: Batch, room: Slot, outbox: &Outbox) {
        let response_of = move |events: Vec<Event>, fragment: bool| WatchResponse {
            events,
            fragment,
            ..if fragment {
                WatchResponse::default()
            } else {
                std::mem::take(&mut last)
            }
        };
        outbox
            .send(events, Event::from, response_of, usize::MAX, room)
            .await;
    }
}

impl Batcher {
    /// `None` if the response would say nothing.
    async fn next(&mut self, watch: &mut Watch) -> Result<Option<Batch>, CallError> {
        let first = match self.token_due() {
            Some(due) => timeout_at(due, watch.next_item()).await.ok().transpose()?,
            None => Some(watch.next_item().await?),
        };
        let was_consistent = self.is_consistent;
        let (events, bytes) = self.gather(watch, first);
        let has_token = self.token_due().is_some_and(|due| due <= Instant::now());
        if events.is_empty() && !has_token && self.is_consistent == was_consistent {
            return Ok(None);
        }
        let mut last = WatchResponse {
            consistent: self.is_consistent == Some(true),
            ..WatchResponse::default()
        };
        if has_token {
            last.resume_token = watch.position().to_bytes();
            self.tokens.note_token(&last.resume_token);
        }
        Ok(Some(Batch { events, bytes, last }))
    }

    /// The events of the items that are ready, up to a consistent point, and their size.
    fn gather(&mut self, watch: &mut Watch, mut ready: Option<WatchItem>) -> (Vec<client::Event>, usize) {
        let (mut events, mut bytes) = (Vec::<client::Event>::new(), 0);
        while let Some(item) = ready.take() {
            let WatchItem::Update(mut update) = item else {
                self.is_consistent = Some(true);
                break;
            };
            for event in &update.events {
                self.is_consistent = self.is_consistent.and(Some(false));
                bytes += event.pair.encoded_len() + event.previous.as_ref().map_or(0, Message::encoded_len);
            }
            if events.is_empty() {
                events = update.events;
            } else {
                events.append(&mut update.events);
            }
            if bytes < PAGE_BYTES_MAX / 3 && events.len() < RESPONSE_EVENTS_MAX {
                // The next call repeats an error.
                ready = watch.next_item().now_or_never().and_then(Result::ok);
            }
        }
        self.tokens.note_progress(bytes);
        (events, bytes)
    }

    /// None is due between points, so a caller may discard the events that it has not applied.
    fn token_due(&self) -> Option<Instant> {
        self.tokens.due().filter(|_| self.is_consistent != Some(false))
    }
}

impl Event {
    pub(crate) fn put(pair: KeyValue) -> Self {
        Self {
            r#type: event::Type::Put.into(),
            pair: Some(pair),
            ..Self::default()
        }
    }
}

impl From<client::Event> for Event {
    fn from(change: client::Event) -> Self {
        let kind = if change.is_deletion() {
            event::Type::Delete
        } else {
            event::Type::Put
        };
        Self {
            r#type: kind.into(),
            pair: Some(change.pair.into()),
            previous: change.previous.map(Into::into),
            previous_omitted: change.previous_omitted,
        }
    }
}
