//! One long poll for all of a keyspace's events, fanned out to this host's watches.
//!
//! Invariant: under the feed's lock, every subscribed watch has all its events up to `position` in its inbox.
//! While a page is fanned out, some have later ones too.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use client::KeyRange;
use godwit_budget::{Stage, Window};
use godwit_node::keyspace::{Audience, Listener, Pace, Ranges, Share, View, fan_out};
use tokio::sync::{Notify, watch};

use super::pages::{EXPANSION, PAGE_BYTES, parse};
use super::watcher::Watcher;
use crate::front::lock;
use crate::proto::{EventsRequest, forwarded::Call};
use crate::store::Store;

#[derive(Default)]
pub(crate) struct Feed {
    state: Mutex<State>,
    /// Changed under the lock of `state`.
    position: watch::Sender<u64>,
    last_number: AtomicU64,
}

#[derive(Default)]
struct State {
    is_polling: bool,
    /// The end of the page that is being fanned out, or else the position. A watch that lacks it cannot subscribe.
    frontier: u64,
    subscribers: BTreeMap<u64, Subscriber>,
    ranges: Ranges,
    wanting_previous: usize,
}

struct Subscriber {
    range: KeyRange,
    after: u64,
    view: View,
    inbox: Arc<Inbox>,
}

/// What the feed has for the watches of one stream, by their numbers.
pub(super) struct Inbox {
    deliveries: Mutex<Vec<(u64, Delivery)>>,
    /// A watch whose events have no room is unsubscribed, and catches up later.
    window: Window,
    pub(super) filled: Notify,
}

pub(super) enum Delivery {
    Events(Share),
    /// The watch must fetch the events after this revision by itself.
    Unsubscribed {
        after: u64,
    },
}

impl Inbox {
    pub(super) fn new(window: Window) -> Self {
        Self {
            deliveries: Mutex::default(),
            window,
            filled: Notify::new(),
        }
    }

    fn push(&self, number: u64, delivery: Delivery) {
        lock(&self.deliveries).push((number, delivery));
        self.filled.notify_one();
    }
}

impl Feed {
    /// Identifies a watch. Its id does not: clients choose and reuse those.
    pub(super) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn positions(&self) -> watch::Receiver<u64> {
        self.position.subscribe()
    }

    /// Subscribes a watch, unless the feed has passed it. `current` is a recent revision of the keyspace.
    pub(super) fn subscribe(
        store: &Arc<Store>,
        number: u64,
        watcher: &Watcher,
        inbox: &Arc<Inbox>,
        current: u64,
    ) -> bool {
        let feed = &store.feed;
        let mut state = lock(&feed.state);
        if !state.is_polling {
            feed.position.send_replace(current);
            state.frontier = current;
        }
        if watcher.after < state.frontier {
            return false;
        }
        let subscriber = Subscriber {
            range: watcher.range(),
            after: watcher.after,
            view: watcher.view(),
            inbox: inbox.clone(),
        };
        state.ranges.insert(number, &subscriber.range);
        state.wanting_previous += usize::from(subscriber.view.with_previous);
        state.subscribers.insert(number, subscriber);
        if !std::mem::replace(&mut state.is_polling, true) {
            store.front.host.spawn(poll(store.clone()));
        }
        true
    }

    pub(super) fn unsubscribe(&self, number: u64) {
        lock(&self.state).remove(number);
    }

    /// Empties an inbox, and returns the revision up to which that completes its subscribed watches.
    pub(super) fn collect(&self, inbox: &Inbox) -> (u64, Vec<(u64, Delivery)>) {
        let _state = lock(&self.state);
        (
            *self.position.borrow(),
            std::mem::take(&mut lock(&inbox.deliveries)),
        )
    }

    fn next_request(&self) -> Option<EventsRequest> {
        let mut state = lock(&self.state);
        state.is_polling = !state.subscribers.is_empty();
        state.is_polling.then(|| EventsRequest {
            key: Bytes::new(),
            range_end: Bytes::from_static(&[0]),
            after: *self.position.borrow(),
            with_previous: state.wanting_previous > 0,
            may_omit_previous: true,
        })
    }

    /// Leaves each watch to find out whether the failure concerns it.
    fn stop(&self, position: u64) {
        let mut state = lock(&self.state);
        while let Some(&number) = state.subscribers.keys().next() {
            state.evict(number, position);
        }
        state.is_polling = false;
    }
}

impl State {
    fn remove(&mut self, number: u64) -> Option<Subscriber> {
        let subscriber = self.subscribers.remove(&number)?;
        self.ranges.remove(number, &subscriber.range);
        self.wanting_previous -= usize::from(subscriber.view.with_previous);
        Some(subscriber)
    }

    fn evict(&mut self, number: u64, position: u64) {
        if let Some(Subscriber { after, inbox, .. }) = self.remove(number) {
            inbox.push(
                number,
                Delivery::Unsubscribed {
                    after: after.max(position),
                },
            );
        }
    }
}

/// A feed while it fans out the page that follows `after`.
struct Publishing<'a> {
    feed: &'a Feed,
    after: u64,
    has_previous: bool,
}

impl Audience for Publishing<'_> {
    fn with_ranges(&self, read: &mut dyn FnMut(&Ranges)) {
        read(&lock(&self.feed.state).ranges);
    }

    fn listener(&self, number: u64) -> Option<Listener> {
        let mut state = lock(&self.feed.state);
        let subscriber = state.subscribers.get(&number)?;
        if subscriber.view.with_previous && !self.has_previous {
            state.evict(number, self.after);
            return None;
        }
        Some(Listener {
            after: subscriber.after,
            view: subscriber.view,
            window: subscriber.inbox.window.clone(),
            stream: Arc::as_ptr(&subscriber.inbox).addr(),
        })
    }

    fn deliver(&self, number: u64, share: Share) {
        if let Some(subscriber) = lock(&self.feed.state).subscribers.get(&number) {
            subscriber.inbox.push(number, Delivery::Events(share));
        }
    }

    fn leave_behind(&self, number: u64) {
        lock(&self.feed.state).evict(number, self.after);
    }
}

/// Runs while there are subscribers.
async fn poll(store: Arc<Store>) {
    while let Some(request) = store.feed.next_request() {
        if publish(&store, &request).await.is_none() {
            return store.feed.stop(request.after);
        }
    }
}

/// Fans out the next page. `None`: it cannot be had, or has no room, and no watch got any of it.
async fn publish(store: &Store, request: &EventsRequest) -> Option<()> {
    let body = store.insist_encoded(&Call::Events(request.clone())).await.ok()?;
    let _room = match body.len() > PAGE_BYTES {
        true => Some(
            store
                .account
                .current()
                .try_reserve(Stage::Response, EXPANSION * body.len())
                .ok()?,
        ),
        false => None,
    };
    let mut pace = Pace::new(store.account.current());
    let (page, rest) = parse(body, &mut pace).await.ok()?;
    if rest.compact_revision > 0 {
        return None;
    }
    let publishing = Publishing {
        feed: &store.feed,
        after: request.after,
        has_previous: request.with_previous && !rest.previous_omitted,
    };
    lock(&store.feed.state).frontier = rest.through;
    fan_out(&page, &publishing, &mut pace).await;
    let _state = lock(&store.feed.state);
    store.feed.position.send_replace(rest.through);
    Some(())
}
