//! Hands a page of events to the watches that keep up, in slices.
//!
//! The page is first matched with the watches' ranges, which copies nothing. Each watch is then asked for room, and only
//! then is its excerpt made. Watches that see the same events share one excerpt, and a stream pays for a large one once.
//!
//! The feed's lock is released all along. So before it begins, a feed must stop taking in watches that lack the page.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use godwit_budget::{Slot, Window};

use super::page::{Excerpt, Pace, Page, Run, View};
use super::ranges::Ranges;

/// What a queued reply takes beside its events, roughly.
pub(super) const REPLY_OVERHEAD_BYTES: usize = 128;
/// Each watch pays for a smaller excerpt in full, so that the window also bounds the number of replies.
const SHARED_BYTES_MIN: usize = 4 << 10;
/// Bounds the memory of matching. Beyond it, watches whose events lie scattered over the page fall behind.
const RUNS_MAX: usize = 1 << 20;
/// The bytes that one comparison of keys counts as.
const COMPARISON_BYTES: usize = 16;

/// The watches of a feed, by their numbers.
pub trait Audience: Sync {
    /// Calls `read` under the feed's lock.
    fn with_ranges(&self, read: &mut dyn FnMut(&Ranges));
    /// `None` if the watch has left, or cannot be served from this page and has fallen behind.
    fn listener(&self, number: u64) -> Option<Listener>;
    /// Queues a watch's events.
    fn deliver(&self, number: u64, share: Share);
    /// Leaves a watch to read this page by itself.
    fn leave_behind(&self, number: u64);
}

/// A watch that keeps up.
#[derive(Debug)]
pub struct Listener {
    /// It needs no event up to this revision.
    pub after: u64,
    /// What it sees.
    pub view: View,
    /// That of its stream.
    pub window: Window,
    /// Equal for the watches of one stream.
    pub stream: usize,
}

/// A watch's events, with their room.
#[derive(Debug)]
pub struct Share {
    /// The events.
    pub excerpt: Arc<Excerpt>,
    _room: Arc<Slot>,
    /// For the reply itself, if another watch has paid for the excerpt.
    _place: Option<Slot>,
}

/// An excerpt, and the room that each stream has taken for it. Both go when their last watch has been served.
#[derive(Default)]
struct Made {
    excerpt: Weak<Excerpt>,
    rooms: BTreeMap<usize, Weak<Slot>>,
}

impl Share {
    /// Of a watch that has read its own page. The room is fitted to it.
    pub(crate) fn alone(excerpt: Excerpt, mut room: Slot) -> Self {
        room.reservation
            .resize(excerpt.memory_bytes() + REPLY_OVERHEAD_BYTES);
        Self {
            excerpt: Arc::new(excerpt),
            _room: Arc::new(room),
            _place: None,
        }
    }
}

/// Gives each watch its events of `page`, or leaves it behind.
pub async fn fan_out(page: &Page, audience: &dyn Audience, pace: &mut Pace<'_>) {
    let mut made: BTreeMap<(View, Vec<Run>), Made> = BTreeMap::new();
    // Outlives a fast reader, so that the next watch finds it.
    let mut _latest = None;
    for (number, runs) in select(page, audience, pace).await {
        pace.visit(size_of_val(runs.as_deref().unwrap_or_default())).await;
        let Some(listener) = audience.listener(number) else {
            continue;
        };
        let Some(mut runs) = runs else {
            audience.leave_behind(number);
            continue;
        };
        let first = page.first_after(listener.after);
        runs.retain(|run| run.1 > first);
        let Some(run) = runs.first_mut() else { continue };
        run.0 = run.0.max(first);
        let bytes = page.excerpt_bytes(&runs, listener.view);
        let known = made.entry((listener.view, runs.clone())).or_default();
        let Some((room, place)) = known.reserve(&listener, bytes) else {
            audience.leave_behind(number);
            continue;
        };
        let excerpt = match known.excerpt.upgrade() {
            Some(excerpt) => excerpt,
            None => Arc::new(page.excerpt(&runs, listener.view, pace).await),
        };
        known.excerpt = Arc::downgrade(&excerpt);
        _latest = Some(excerpt.clone());
        // Its stream is about to copy it into a reply.
        pace.visit(bytes).await;
        let share = Share {
            excerpt,
            _room: room,
            _place: place,
        };
        audience.deliver(number, share);
    }
}

impl Made {
    fn reserve(&mut self, listener: &Listener, bytes: usize) -> Option<(Arc<Slot>, Option<Slot>)> {
        if let Some(room) = self.rooms.get(&listener.stream).and_then(Weak::upgrade) {
            // Outside the window, which the excerpt alone may have filled.
            let mut place = listener.window.try_reserve(0)?;
            place.reservation.resize(REPLY_OVERHEAD_BYTES);
            return Some((room, Some(place)));
        }
        let room = Arc::new(listener.window.try_reserve(bytes + REPLY_OVERHEAD_BYTES)?);
        if bytes >= SHARED_BYTES_MIN {
            self.rooms.insert(listener.stream, Arc::downgrade(&room));
        }
        Some((room, None))
    }
}

/// The events of each watch that has any. `None`: there was no memory to list them.
async fn select(
    page: &Page,
    audience: &dyn Audience,
    pace: &mut Pace<'_>,
) -> BTreeMap<u64, Option<Vec<Run>>> {
    let mut selected: BTreeMap<u64, Option<Vec<Run>>> = BTreeMap::new();
    let (mut holders, mut start, mut run_count) = (Vec::new(), 0, 0);
    let ascends = |next: usize| {
        next < page.count()
            && page.revision(next - 1) == page.revision(next)
            && page.key(next - 1) < page.key(next)
    };
    while start < page.count() {
        let (mut end, mut bound, mut comparisons) = (start + 1, None, 0);
        audience.with_ranges(&mut |ranges| {
            holders.extend(ranges.holding(page.key(start)));
            comparisons = ranges.search_cost();
            if ascends(start + 1) {
                bound = ranges.next_bound(page.key(start));
            }
        });
        pace.visit(comparisons * COMPARISON_BYTES).await;
        // The keys of a deleted range have the same watches, up to the next bound of any.
        while ascends(end) && bound.as_deref().is_none_or(|bound: &[u8]| page.key(end) < bound) {
            pace.visit(0).await;
            end += 1;
        }
        for number in holders.drain(..) {
            pace.visit(0).await;
            let selection = selected.entry(number).or_insert_with(|| Some(Vec::new()));
            let Some(runs) = selection else { continue };
            match runs.last_mut() {
                Some(last) if last.1 == start => last.1 = end,
                Some(_) if run_count >= RUNS_MAX => *selection = None,
                _ => {
                    runs.push((start, end));
                    run_count += 1;
                }
            }
        }
        start = end;
    }
    selected
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use client::KeyRange;
    use client::proto::{Event, KeyValue, WatchEvents};
    use godwit_budget::{Account, Budget, Stage};
    use prost::Message;

    use super::super::page::Heading;
    use super::*;

    /// Watches with their stream and their `after`, and what became of them.
    struct Listeners {
        account: Account,
        ranges: Ranges,
        windows: Vec<Window>,
        watches: Vec<(usize, u64)>,
        shares: Mutex<BTreeMap<u64, Share>>,
        behind: Mutex<Vec<u64>>,
    }

    impl Listeners {
        fn new(window_bytes: u64, watches: &[(KeyRange, usize, u64)]) -> Self {
            let (account, mut ranges) = (Budget::new(0, usize::MAX).open("", None), Ranges::default());
            for (number, (range, ..)) in watches.iter().enumerate() {
                ranges.insert(number as u64, range);
            }
            Self {
                windows: Vec::from_iter(
                    (0..2).map(|_| Window::new(account.clone(), Stage::Reply, window_bytes)),
                ),
                watches: Vec::from_iter(watches.iter().map(|(_, stream, after)| (*stream, *after))),
                account,
                ranges,
                shares: Mutex::default(),
                behind: Mutex::default(),
            }
        }

        async fn hear(&self, changes: &[(u64, String)]) {
            let mut page = Page::default();
            for (revision, key) in changes {
                let heading = Heading {
                    key: key.as_bytes(),
                    revision: *revision,
                    is_deletion: true,
                };
                page.push(heading, &event(*revision, key), &Event::default());
            }
            fan_out(&page, self, &mut Pace::new(&self.account)).await;
        }
    }

    impl Audience for Listeners {
        fn with_ranges(&self, read: &mut dyn FnMut(&Ranges)) {
            read(&self.ranges);
        }

        fn listener(&self, number: u64) -> Option<Listener> {
            let (stream, after) = self.watches[number as usize];
            Some(Listener {
                after,
                view: View {
                    field: 1,
                    with_previous: false,
                    with_puts: true,
                    with_deletions: true,
                },
                window: self.windows[stream].clone(),
                stream,
            })
        }

        fn deliver(&self, number: u64, share: Share) {
            assert!(self.shares.lock().unwrap().insert(number, share).is_none());
        }

        fn leave_behind(&self, number: u64) {
            self.behind.lock().unwrap().push(number);
        }
    }

    fn event(mod_revision: u64, key: &str) -> Event {
        Event {
            pair: Some(KeyValue {
                key: key.to_owned().into(),
                mod_revision,
                ..KeyValue::default()
            }),
            ..Event::default()
        }
    }

    fn deletion(keys: usize) -> Vec<(u64, String)> {
        Vec::from_iter((0..keys).map(|key| (5, format!("k{key:04}"))))
    }

    #[tokio::test]
    async fn each_watch_gets_its_events_in_order_with_slices_of_two() {
        storage::slice::shrink_to(2);
        let mut changes = deletion(30);
        changes
            .extend([(5, "a"), (6, "k0012"), (7, "z"), (7, "k0003")].map(|(at, key)| (at, key.to_owned())));
        let watches = [
            (KeyRange::all(), 0, 0),
            (KeyRange::all(), 0, 5),
            (KeyRange::prefix("k001"), 1, 0),
            (KeyRange::of("k0003"..="k0003"), 1, 0),
            (KeyRange::of("k0008".."k0021"), 0, 4),
        ];
        let listeners = Listeners::new(1 << 20, &watches);
        listeners.hear(&changes).await;
        let shares = listeners.shares.lock().unwrap();
        for (share, (range, _, after)) in shares.values().zip(&watches) {
            let wanted = changes
                .iter()
                .filter(|(at, key)| at > after && range.contains(key.as_bytes()));
            let wanted = Vec::from_iter(wanted.map(|(at, key)| event(*at, key)));
            assert_eq!(WatchEvents::decode(share.excerpt.bytes()).unwrap().events, wanted);
        }
        assert_eq!(shares.len(), watches.len());
    }

    #[tokio::test]
    async fn watches_share_one_copy_and_a_stream_pays_for_it_once() {
        let watches = Vec::from_iter((0..200).map(|number| (KeyRange::prefix("k"), number % 2, 0)));
        let listeners = Listeners::new(8 << 10, &watches);
        listeners.hear(&deletion(5_000)).await;
        let shares = std::mem::take(&mut *listeners.shares.lock().unwrap());
        let first = shares[&0].excerpt.clone();
        assert_eq!((first.count(), Arc::strong_count(&first)), (5_000, 201));
        let held = listeners.account.held_bytes(Stage::Reply);
        assert!(
            held >= 2 * first.bytes().len() && held < 3 * first.memory_bytes(),
            "{held}"
        );
        assert!(listeners.account.work() > 0, "its later slices took turns");
        drop(shares);
        assert_eq!(listeners.account.held_bytes(Stage::Reply), 0);
    }

    #[tokio::test]
    async fn a_watch_without_room_is_left_behind() {
        let listeners = Listeners::new(1 << 10, &[(KeyRange::all(), 0, 0), (KeyRange::all(), 1, 0)]);
        let _unread = listeners.windows[0].try_reserve(1 << 10).unwrap();
        listeners.hear(&deletion(3)).await;
        assert_eq!(*listeners.behind.lock().unwrap(), [0]);
        assert_eq!(
            Vec::from_iter(listeners.shares.lock().unwrap().keys().copied()),
            [1]
        );
    }
}
