//! One long poll for all of a keyspace's events, fanned out to this host's watches.
//!
//! Invariant: under the feed's lock, every subscribed watch has all its events up to `position` in its inbox.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use client::KeyRange;
use godwit_http::budget::{Slot, Window};
use godwit_node::keyspace::Ranges;
use tokio::sync::{Notify, watch};

use super::watcher::{Watcher, memory_bytes, revision_of};
use crate::front::lock;
use crate::pb::Event;
use crate::proto::{Events, EventsRequest, forwarded::Call};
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
    subscribers: BTreeMap<u64, Subscriber>,
    ranges: Ranges,
    wanting_previous: usize,
}

struct Subscriber {
    range: KeyRange,
    after: u64,
    wants_previous: bool,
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
    Events(Vec<Event>, Slot),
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
        }
        if watcher.after < *feed.position.borrow() {
            return false;
        }
        let subscriber = Subscriber {
            range: watcher.range(),
            after: watcher.after,
            wants_previous: watcher.request.prev_kv,
            inbox: inbox.clone(),
        };
        state.ranges.insert(number, &subscriber.range);
        state.wanting_previous += usize::from(subscriber.wants_previous);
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

    fn publish(&self, request: &EventsRequest, page: &Events) {
        let mut state = lock(&self.state);
        let mut matches: BTreeMap<u64, Vec<&Event>> = BTreeMap::new();
        for event in &page.events {
            for number in state
                .ranges
                .holding(event.kv.as_ref().map_or(&[], |pair| &pair.key))
            {
                matches.entry(number).or_default().push(event);
            }
        }
        for (number, mut events) in matches {
            let Subscriber {
                after,
                wants_previous,
                inbox,
                ..
            } = &state.subscribers[&number];
            if *wants_previous && (!request.with_previous || page.previous_omitted) {
                state.evict(number, request.after);
                continue;
            }
            events.retain(|event| revision_of(event) > *after);
            if events.is_empty() {
                continue;
            }
            match inbox.window.try_reserve(memory_bytes(events.iter().copied())) {
                Some(room) => inbox.push(
                    number,
                    Delivery::Events(events.into_iter().cloned().collect(), room),
                ),
                None => state.evict(number, request.after),
            }
        }
        self.position.send_replace(page.through);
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
        self.wanting_previous -= usize::from(subscriber.wants_previous);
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

/// Runs while there are subscribers.
async fn poll(store: Arc<Store>) {
    while let Some(request) = store.feed.next_request() {
        match store.insist::<Events>(Call::Events(request.clone())).await {
            Ok(page) if page.compact_revision == 0 => store.feed.publish(&request, &page),
            _ => return store.feed.stop(request.after),
        }
    }
}
