//! One client's watch stream. A single task writes all its responses, which fixes their order.
//!
//! A progress response names the feed's position at the moment at which the inbox was emptied, and follows
//! what was in it. So it neither overtakes an event nor falls behind one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt, TryStreamExt};
use godwit_budget::{Reservation, SMALL_BYTES, Stage, Window};
use godwit_http::grpc::append_in_slices;
use godwit_node::keyspace::Excerpt;
use godwit_node::security::Rights;
use prost::Message;
use storage::seeded_bug;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_stream::wrappers::ReceiverStream;

use super::feed::{Delivery, Feed, Inbox};
use super::pages::{Fetched, fetch};
use super::watcher::{Piece, Watcher};
use crate::api::Access;
use crate::error::{Error, WatchRefusal};
use crate::pb::watch_request::RequestUnion;
use crate::pb::{WatchCreateRequest, WatchResponse};
use crate::proto::{Bounds, Empty, forwarded::Call};
use crate::store::Store;

/// The id in a refusal, and in progress of the whole stream.
const NO_WATCH: i64 = -1;
/// The stream's task waits when the client leaves this many responses unread.
const RESPONSES_QUEUED: usize = 32;
/// Requests that share one round trip to the home.
const REQUESTS_AT_ONCE: usize = 256;
const FETCHES_MAX: usize = 8;

/// Serves a stream until its encoded responses are dropped. The end of the requests does not end it.
pub(crate) fn open(
    store: Arc<Store>,
    access: Arc<Access>,
    requests: BoxStream<'static, Result<RequestUnion, Error>>,
) -> impl Stream<Item = Result<Bytes, Error>> {
    let (out, responses) = mpsc::channel(RESPONSES_QUEUED);
    let host = store.front.host.clone();
    let window = Window::new(
        access.account.clone(),
        Stage::Response,
        host.config().watch.queue_bytes_max,
    );
    let stream = WatchStream {
        store,
        access,
        rights: host.security().changes(),
        out: out.clone(),
        inbox: Arc::new(Inbox::new(window)),
        watchers: BTreeMap::new(),
        numbers: BTreeMap::new(),
        next_id: 0,
        behind: BTreeSet::new(),
        to_fetch: VecDeque::new(),
        fetches: JoinSet::new(),
        progress_wanted: None,
    };
    // The task ends with its connection, and that with the host.
    drop(host.env().spawn(async move {
        tokio::select! {
            Err(error) = stream.run(requests) => drop(out.send(Err(error)).await),
            () = out.closed() => {}
        }
    }));
    ReceiverStream::new(responses).map_ok(|(response, _)| response)
}

struct WatchStream {
    store: Arc<Store>,
    access: Arc<Access>,
    /// Changed if the watches have yet to be checked against new rights.
    rights: watch::Receiver<Arc<Rights>>,
    out: mpsc::Sender<Result<(Bytes, Reservation), Error>>,
    inbox: Arc<Inbox>,
    watchers: BTreeMap<u64, Watcher>,
    /// The feed's numbers, by the client's ids.
    numbers: BTreeMap<i64, u64>,
    next_id: i64,
    /// The watches that the feed does not serve. Each is in `to_fetch` or in `fetches`.
    behind: BTreeSet<u64>,
    to_fetch: VecDeque<u64>,
    fetches: JoinSet<(u64, Result<Fetched, Error>)>,
    /// The keyspace's revision at the oldest unanswered progress request.
    progress_wanted: Option<u64>,
}

impl WatchStream {
    async fn run(mut self, requests: BoxStream<'static, Result<RequestUnion, Error>>) -> Result<(), Error> {
        let mut requests = requests.ready_chunks(REQUESTS_AT_ONCE);
        let mut positions = self.store.feed.positions();
        let period = Duration::from_millis(self.store.front.host.config().etcd.progress_interval_ms);
        let mut notifications = interval_at(Instant::now() + period, period);
        notifications.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.inbox.filled.notified() => {}
                Ok(()) = self.rights.changed() => self.rights.mark_changed(),
                _ = positions.changed(), if self.progress_wanted.is_some() => {}
                Some(batch) = requests.next() => Box::pin(self.serve(batch)).await?,
                Some(fetched) = self.fetches.join_next() => {
                    let (number, page) = fetched.map_err(|_| Error::TimedOut)?;
                    self.catch_up(number, page?).await;
                }
                _ = notifications.tick() => self.notify_idle().await,
            }
            let position = self.deliver().await;
            self.answer_progress(position).await;
            self.start_fetches();
        }
    }

    async fn send(&self, response: WatchResponse) {
        self.send_with(response, &[]).await;
    }

    /// Sends a response with encoded events. They are copied only once it has a place in the queue.
    async fn send_with(&self, response: WatchResponse, events: &[u8]) {
        let is_long = events.len() > SMALL_BYTES;
        // Only short responses queue behind others.
        let places = if is_long { RESPONSES_QUEUED } else { 1 };
        // `open` notices that the client has gone.
        if let Some(place) = self.out.reserve_many(places).await.into_iter().flatten().next() {
            let room = self.access.account.charge(Stage::Response, events.len());
            let mut encoded = Vec::with_capacity(response.encoded_len() + events.len());
            response.encode(&mut encoded).expect("a vector grows");
            append_in_slices(&mut encoded, events).await;
            place.send(Ok((Bytes::from(encoded), room)));
        }
        if is_long {
            tokio::task::yield_now().await;
        }
    }

    async fn send_events(&self, watch_id: i64, excerpt: &Excerpt, pieces: Vec<Piece>) {
        for piece in pieces {
            let response = WatchResponse {
                fragment: piece.is_fragment,
                ..self.response(watch_id, piece.revision)
            };
            self.send_with(response, &excerpt.bytes()[piece.events]).await;
        }
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse {
            header: self.store.header(revision),
            watch_id,
            ..WatchResponse::default()
        }
    }

    async fn serve(&mut self, requests: Vec<Result<RequestUnion, Error>>) -> Result<(), Error> {
        let bounds: Bounds = self.store.insist(Call::Bounds(Empty {})).await?;
        for request in requests {
            match request? {
                RequestUnion::CreateRequest(create) => self.create(create, bounds).await,
                RequestUnion::CancelRequest(cancel) => self.cancel(cancel.watch_id, bounds.current).await,
                // Seeded bug B40: progress is reported at once, ahead of the events on their way.
                RequestUnion::ProgressRequest(_) if seeded_bug::is_on("B40") => {
                    self.send(self.response(NO_WATCH, bounds.current)).await;
                }
                RequestUnion::ProgressRequest(_) => {
                    self.progress_wanted = self.progress_wanted.or(Some(bounds.current))
                }
            }
        }
        Ok(())
    }

    async fn create(&mut self, request: WatchCreateRequest, Bounds { current, floor }: Bounds) {
        let mut watcher = match self.new_watcher(request, current) {
            Ok(watcher) => watcher,
            Err(reason) => {
                let refusal = WatchResponse {
                    created: true,
                    canceled: true,
                    cancel_reason: reason.to_string(),
                    ..self.response(NO_WATCH, current)
                };
                return self.send(refusal).await;
            }
        };
        if watcher.request.watch_id == 0 {
            watcher.request.watch_id = self.free_id();
        }
        let (id, number) = (watcher.request.watch_id, self.store.feed.next_number());
        self.send(WatchResponse {
            created: true,
            ..self.response(id, current)
        })
        .await;
        if watcher.after < floor {
            return self.report_compacted(id, floor + 1).await;
        }
        self.numbers.insert(id, number);
        self.watchers.insert(number, watcher);
        self.subscribe(number, current);
    }

    fn new_watcher(&self, request: WatchCreateRequest, current: u64) -> Result<Watcher, WatchRefusal> {
        if request.start_revision < 0 {
            return Err(WatchRefusal::NegativeRevision);
        }
        let slot = self
            .store
            .front
            .host
            .watch_slot(&self.access.account, request.encoded_len())?;
        let watcher = Watcher::new(request, current, slot);
        self.access.authorize_watch(&watcher.request)?;
        match watcher.request.watch_id {
            _ if !watcher.has_keys() => Err(WatchRefusal::EmptyRange),
            id if id != 0 && self.numbers.contains_key(&id) => Err(WatchRefusal::DuplicateId),
            _ => Ok(watcher),
        }
    }

    fn free_id(&mut self) -> i64 {
        while self.numbers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    async fn cancel(&mut self, id: i64, current: u64) {
        self.deliver().await;
        if self.remove(id) {
            self.send(WatchResponse {
                canceled: true,
                ..self.response(id, current)
            })
            .await;
        }
    }

    /// To be called between reading events and sending them.
    async fn cancel_forbidden(&mut self) {
        if !self.rights.borrow_and_update().has_changed() {
            return;
        }
        let requests = self.watchers.values().map(|watcher| &watcher.request);
        let forbidden = Vec::from_iter(
            requests
                .filter_map(|request| Some((request.watch_id, self.access.authorize_watch(request).err()?))),
        );
        for (id, error) in forbidden {
            self.remove(id);
            self.send(WatchResponse {
                canceled: true,
                cancel_reason: WatchRefusal::from(error).to_string(),
                ..self.response(id, self.store.seen_revision())
            })
            .await;
        }
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(number) = self.numbers.remove(&id) else {
            return false;
        };
        self.store.feed.unsubscribe(number);
        self.behind.remove(&number);
        self.watchers.remove(&number);
        true
    }

    async fn report_compacted(&mut self, id: i64, oldest: u64) {
        self.remove(id);
        self.send(WatchResponse {
            canceled: true,
            compact_revision: oldest.cast_signed(),
            ..self.response(id, 0)
        })
        .await;
    }

    fn subscribe(&mut self, number: u64, current: u64) {
        self.behind.remove(&number);
        if !Feed::subscribe(&self.store, number, &self.watchers[&number], &self.inbox, current) {
            self.fall_behind(number);
        }
    }

    fn fall_behind(&mut self, number: u64) {
        self.behind.insert(number);
        self.to_fetch.push_back(number);
    }

    fn start_fetches(&mut self) {
        while self.fetches.len() < FETCHES_MAX
            && let Some(number) = self.to_fetch.pop_front()
        {
            if let Some(watcher) = self.watchers.get(&number) {
                let (store, call) = (self.store.clone(), Call::Events(watcher.next_page()));
                let (account, view) = (self.access.account.clone(), watcher.view());
                self.fetches
                    .spawn(async move { (number, fetch(&store, &account, call, view).await) });
            }
        }
    }

    async fn catch_up(&mut self, number: u64, fetched: Fetched) {
        self.cancel_forbidden().await;
        let Some(watcher) = self.watchers.get_mut(&number) else {
            return;
        };
        let (id, page) = (watcher.request.watch_id, &fetched.rest);
        if page.compact_revision > 0 {
            return self.report_compacted(id, page.compact_revision).await;
        }
        watcher.after = page.through;
        // Some clients resume from the header, so it must not be ahead of the page.
        let pieces = watcher.pieces(&fetched.excerpt, Some(page.through));
        // Before sending, during which a busy feed would move on.
        self.subscribe(number, page.current);
        self.send_events(id, &fetched.excerpt, pieces).await;
    }

    /// Sends what the feed has delivered, and returns its position.
    async fn deliver(&mut self) -> u64 {
        let (position, deliveries) = self.store.feed.collect(&self.inbox);
        self.cancel_forbidden().await;
        for (number, delivery) in deliveries {
            let Some(watcher) = self.watchers.get_mut(&number) else {
                continue;
            };
            match delivery {
                Delivery::Unsubscribed { after } => {
                    watcher.after = after;
                    self.fall_behind(number);
                }
                Delivery::Events(share) => {
                    let (id, pieces) = (watcher.request.watch_id, watcher.pieces(&share.excerpt, None));
                    self.send_events(id, &share.excerpt, pieces).await;
                }
            }
        }
        position
    }

    async fn answer_progress(&mut self, position: u64) {
        let Some(wanted) = self.progress_wanted else {
            return;
        };
        if self.watchers.is_empty() {
            self.progress_wanted = None;
        } else if self.behind.is_empty()
            && wanted <= position
            && !self.watchers.values().any(|watcher| watcher.after > position)
        {
            self.progress_wanted = None;
            self.send(self.response(NO_WATCH, position)).await;
        }
    }

    async fn notify_idle(&mut self) {
        let position = self.deliver().await;
        let mut due = Vec::new();
        for (number, watcher) in &mut self.watchers {
            let keeps_up = !self.behind.contains(number) && watcher.after <= position;
            if std::mem::replace(&mut watcher.is_idle, true) && watcher.request.progress_notify && keeps_up {
                due.push(watcher.request.watch_id);
            }
        }
        for id in due {
            self.send(self.response(id, position)).await;
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.watchers
            .keys()
            .for_each(|number| self.store.feed.unsubscribe(*number));
    }
}
