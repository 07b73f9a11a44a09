//! One shard's watches on this host.
//!
//! `position` is how far all watches that keep up have been told, or are being told. A watch that is ahead of it, which asked for what is to
//! come, is told nothing up to where it starts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use client::KeyRange;
use client::proto::watch_reply::Reply;
use client::proto::{Code, Error, WatchEvents, WatchReply};
use storage::seeded_bug;
use storage::shard::{PageEnd, ShardRange};
use tokio::sync::watch;

use super::fan_out::{Audience, Listener, Share, fan_out};
use super::outbox::Outbox;
use super::page::{Pace, Page, View};
use super::ranges::Ranges;

/// A watch of one range.
#[derive(Debug, Clone)]
pub(crate) struct Watch {
    /// The client's number for it.
    pub(crate) id: u64,
    pub(crate) range: KeyRange,
    /// A key within the range. Those between the range's first and this one are left out.
    pub(crate) skip_to: Option<bytes::Bytes>,
    /// Of the large arrivals and departures of entities in later revisions, it gets only an outline.
    pub(crate) outline_after: u64,
    pub(crate) with_previous: bool,
    pub(crate) outbox: Outbox,
    /// Told up to here, or nothing before.
    pub(crate) after: u64,
    /// The version of the shard's range, when the range was found to hold all that is watched.
    pub(crate) generation: u64,
    /// Held for as long as the watch runs.
    pub(crate) _slot: Option<super::WatchSlot>,
}

/// The watches of one shard.
#[derive(Clone)]
pub(crate) struct Feed {
    shared: Arc<Shared>,
}

struct Shared {
    /// The shard's revision, whenever it changes.
    revision: watch::Sender<u64>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    next: u64,
    position: u64,
    is_pumped: bool,
    /// Those that keep up.
    watches: BTreeMap<u64, Watch>,
    ranges: Ranges,
    with_previous: usize,
    /// Those that are behind; each has a task that holds it.
    behind: BTreeSet<u64>,
    /// The version of the shard's range, as far as those that keep up have been told.
    generation: u64,
}

impl Feed {
    /// Of a shard that has no watches yet.
    pub(crate) fn new(revision: u64) -> Self {
        let shared = Shared {
            revision: watch::Sender::new(revision),
            inner: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Takes note that the shard has come to a revision.
    pub(crate) fn advance(&self, revision: u64) {
        self.shared.revision.send_if_modified(|known| {
            let is_new = revision > *known;
            *known = revision.max(*known);
            is_new
        });
    }

    /// Has whoever pumps look, though the revision may be the same: the shard's range has changed.
    pub(crate) fn look_again(&self) {
        self.shared.revision.send_modify(|_| {});
    }

    /// The shard's revision, whenever it changes.
    pub(crate) fn revisions(&self) -> watch::Receiver<u64> {
        self.shared.revision.subscribe()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.shared.inner.lock().expect("no holder of this lock panics")
    }

    /// Gives the right to pump back, unless there is somebody to pump for.
    pub(crate) fn rest(&self) -> bool {
        let mut inner = self.inner();
        let is_needed = !inner.watches.is_empty() || !inner.behind.is_empty();
        inner.is_pumped = is_needed;
        !is_needed
    }

    /// Adds a watch, and says so to its client before anything else is said to it; until it arrives it is behind. Answers
    /// with its number, and whether its caller is to pump: then from `revision` on, which the shard has come to. All in one
    /// step, or the pump could rest between the two.
    pub(crate) fn join(&self, watch: &Watch, revision: u64) -> (u64, bool) {
        let mut inner = self.inner();
        inner.next += 1;
        let number = inner.next;
        inner.behind.insert(number);
        watch.outbox.started(watch.id, watch.after);
        let must_pump = !inner.is_pumped;
        if must_pump {
            inner.is_pumped = true;
            inner.position = revision;
            inner.generation = watch.generation;
        }
        (number, must_pump)
    }

    /// Counts a watch that was behind among those that keep up, if it has been told all that they have.
    pub(crate) fn arrive(&self, number: u64, watch: &Watch) -> bool {
        self.inner().arrive(number, watch)
    }

    /// Whether a watch that is behind is still wanted.
    pub(crate) fn is_behind(&self, number: u64) -> bool {
        self.inner().behind.contains(&number)
    }

    /// Whether a watch is still wanted.
    pub(crate) fn has(&self, number: u64) -> bool {
        let inner = self.inner();
        inner.watches.contains_key(&number) || inner.behind.contains(&number)
    }

    /// How many watches there are.
    pub(crate) fn count(&self) -> usize {
        let inner = self.inner();
        inner.watches.len() + inner.behind.len()
    }

    /// Ends a watch without a word to its client.
    pub(crate) fn stop(&self, number: u64) {
        let mut inner = self.inner();
        inner.remove(number);
        inner.behind.remove(&number);
    }

    /// Ends all watches that keep up; those that are behind end themselves. Whoever comes keeps up with what comes from now on:
    /// what was before may be forgotten by then.
    pub(crate) fn end_all(&self, error: &Error) {
        let revision = *self.shared.revision.borrow();
        self.end_all_at(revision, error);
    }

    /// Ends the watches that keep up, and for whose keys there is a refusal.
    pub(crate) fn end_refused(&self, refusal: impl Fn(&KeyRange) -> Option<Error>) {
        let mut inner = self.inner();
        let refused = inner.watches.iter();
        let refused = refused.filter_map(|(number, watch)| Some((*number, refusal(&watch.range)?)));
        for (number, error) in Vec::from_iter(refused) {
            if let Some(watch) = inner.remove(number) {
                watch.outbox.ended(watch.id, error, 0);
            }
        }
    }

    fn end_all_at(&self, revision: u64, error: &Error) {
        let watches: Vec<Watch> = {
            let mut inner = self.inner();
            inner.position = revision;
            let numbers: Vec<u64> = inner.watches.keys().copied().collect();
            numbers
                .into_iter()
                .filter_map(|number| inner.remove(number))
                .collect()
        };
        for watch in watches {
            watch.outbox.ended(watch.id, error.clone(), 0);
        }
    }

    /// Ends every watch, and begins anew at a revision: the shard is frozen, or has absorbed another, whose changes were
    /// counted apart. Whoever watches goes on from where it was, each part of the range by its own numbers.
    pub(crate) fn begin_anew(&self, revision: u64) {
        self.end_all_at(revision, &range_changed());
        self.advance(revision);
    }

    /// How far those that keep up have been told, and whether one of them asks for what was before.
    pub(crate) fn position(&self) -> (u64, bool) {
        let inner = self.inner();
        (inner.position, inner.with_previous > 0)
    }

    /// Tells a page of events, which begins where the last one ended. The watches that have no room for theirs are behind
    /// from then on, and go to `catch_up`. False: meanwhile somebody came who asks for what was before, and the events have
    /// to be made again.
    pub(crate) async fn tell(
        &self,
        (page, end): (&Page, &PageEnd),
        have_previous: bool,
        pace: &mut Pace<'_>,
        catch_up: &(dyn Fn(u64, Watch) + Sync),
    ) -> bool {
        let before = {
            let mut inner = self.inner();
            if inner.with_previous > 0 && !have_previous {
                return false;
            }
            if end.range.r#gen != inner.generation {
                inner.generation = end.range.r#gen;
                inner.end_outside(&end.range);
            }
            // From here on, only a watch that has this page arrives.
            std::mem::replace(&mut inner.position, end.through)
        };
        let telling = Telling {
            feed: self,
            before,
            through: end.through,
            catch_up,
        };
        // The shared page has all keys, so a watch that is owed an outline reads its own.
        for (marker, revision) in page.large_edges() {
            let outlining = self.inner().outlining(marker, revision);
            outlining
                .into_iter()
                .for_each(|number| telling.leave_behind(number));
        }
        fan_out(page, &telling, pace).await;
        true
    }

    /// Moves on from `before` without telling anything. Each watch goes to `catch_up`, where it reads only its own keys.
    pub(crate) fn skip(&self, before: u64, through: u64, catch_up: &(dyn Fn(u64, Watch) + Sync)) {
        let numbers = {
            let mut inner = self.inner();
            // A merge has restarted the feed meanwhile.
            if inner.position != before {
                return;
            }
            inner.position = through;
            Vec::from_iter(inner.watches.keys().copied())
        };
        let telling = Telling {
            feed: self,
            before,
            through,
            catch_up,
        };
        for number in numbers {
            telling.leave_behind(number);
        }
    }

    /// Tells everybody who has not heard of it how far they have come.
    pub(crate) fn tell_progress(&self) {
        let mut inner = self.inner();
        let position = inner.position;
        for watch in inner.watches.values_mut().filter(|watch| watch.after < position) {
            if watch.outbox.offer(told(watch.id, position)) {
                watch.after = position;
            }
        }
    }
}

/// A feed while it tells the page from `before` up to `through`.
struct Telling<'a> {
    feed: &'a Feed,
    before: u64,
    through: u64,
    catch_up: &'a (dyn Fn(u64, Watch) + Sync),
}

impl Audience for Telling<'_> {
    fn with_ranges(&self, read: &mut dyn FnMut(&Ranges)) {
        read(&self.feed.inner().ranges);
    }

    fn listener(&self, number: u64) -> Option<Listener> {
        let inner = self.feed.inner();
        let watch = inner.watches.get(&number)?;
        Some(watch.outbox.listener(watch.after, watch.view()))
    }

    fn deliver(&self, number: u64, share: Share) {
        if let Some(watch) = self.feed.inner().watches.get_mut(&number) {
            watch.outbox.send_events(watch.id, share, self.through);
            watch.after = self.through;
        }
    }

    fn leave_behind(&self, number: u64) {
        let mut inner = self.feed.inner();
        let Some(mut watch) = inner.remove(number) else {
            return;
        };
        inner.behind.insert(number);
        drop(inner);
        watch.after = watch.after.max(self.before);
        (self.catch_up)(number, watch);
    }
}

/// What a watch is told whose shard has another range now.
pub(crate) fn range_changed() -> Error {
    problem(Code::StaleRoute, "the shard's range has another version")
}

impl Watch {
    /// The parts of the range that are not left out.
    fn wanted(&self) -> impl Iterator<Item = KeyRange> {
        let KeyRange { start, end } = self.range.clone();
        let first = self
            .skip_to
            .as_ref()
            .map(|_| KeyRange::of(start.clone()..=start.clone()));
        let start = self.skip_to.clone().unwrap_or(start);
        first.into_iter().chain([KeyRange { start, end }])
    }

    /// Whether a range holds all that is watched.
    pub(crate) fn is_within(&self, range: &ShardRange) -> bool {
        let end = (!self.range.end.is_empty()).then_some(&self.range.end[..]);
        range.covers(&self.range.start, end)
    }

    pub(crate) fn view(&self) -> View {
        View {
            field: 1,
            with_previous: self.with_previous,
            with_puts: true,
            with_deletions: true,
        }
    }
}

impl Inner {
    fn arrive(&mut self, number: u64, watch: &Watch) -> bool {
        // Seeded bug B21: a watch that was behind keeps up without what the others were told meanwhile.
        let has_arrived = watch.after >= self.position || seeded_bug::is_on("B21");
        // Checked against an older range than the pages are of by now: its own next page tells it.
        let has_arrived = has_arrived && watch.generation >= self.generation;
        if !has_arrived || !self.behind.remove(&number) {
            return false;
        }
        watch.wanted().for_each(|keys| self.ranges.insert(number, &keys));
        self.with_previous += usize::from(watch.with_previous);
        self.watches.insert(number, watch.clone());
        true
    }

    /// The watches that have yet to get this edge, and want only its outline.
    fn outlining(&self, marker: &[u8], revision: u64) -> Vec<u64> {
        let is_owed = |watch: &Watch| revision > watch.after.max(watch.outline_after);
        let holders = self.ranges.holding(marker);
        Vec::from_iter(holders.filter(|number| self.watches.get(number).is_some_and(is_owed)))
    }

    /// Ends the watches whose keys the shard does not hold any more: what it tells of them is not all.
    fn end_outside(&mut self, range: &ShardRange) {
        let outside = self.watches.iter().filter(|(_, watch)| !watch.is_within(range));
        let outside: Vec<u64> = outside.map(|(number, _)| *number).collect();
        for watch in outside.into_iter().filter_map(|number| self.remove(number)) {
            watch.outbox.ended(watch.id, range_changed(), 0);
        }
    }

    fn remove(&mut self, number: u64) -> Option<Watch> {
        let watch = self.watches.remove(&number)?;
        watch.wanted().for_each(|keys| self.ranges.remove(number, &keys));
        self.with_previous -= usize::from(watch.with_previous);
        Some(watch)
    }
}

/// The news that there were no events up to `revision`.
fn told(id: u64, revision: u64) -> WatchReply {
    let events = Vec::new();
    WatchReply {
        id,
        reply: Some(Reply::Events(WatchEvents { events, revision })),
    }
}

pub(crate) fn problem(code: Code, message: impl Into<String>) -> Error {
    Error {
        code: code.into(),
        message: message.into(),
        home: None,
        routes: Default::default(),
        of_results: false,
        of_memory: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch(outbox: &Outbox, after: u64) -> Watch {
        Watch {
            id: 1,
            range: KeyRange::all(),
            skip_to: None,
            outline_after: u64::MAX,
            with_previous: false,
            outbox: outbox.clone(),
            after,
            generation: 1,
            _slot: None,
        }
    }

    /// A watch that came while the pump was about to rest would be told nothing for ever.
    #[test]
    fn whoever_finds_nobody_pumping_pumps() {
        let (outbox, _outgoing) = Outbox::with_own_budget(1 << 20);
        let feed = Feed::new(5);
        let (first, must_pump) = feed.join(&watch(&outbox, 5), 5);
        assert!(
            must_pump && !feed.rest(),
            "one that is behind is somebody to pump for"
        );
        assert!(feed.arrive(first, &watch(&outbox, 5)) && !feed.rest());
        let (second, must_pump) = feed.join(&watch(&outbox, 3), 9);
        assert!(
            !must_pump && !feed.arrive(second, &watch(&outbox, 3)),
            "it has not been told all"
        );
        feed.stop(first);
        feed.stop(second);
        assert!(feed.rest());
        assert!(feed.join(&watch(&outbox, 9), 9).1);
        assert_eq!(feed.position().0, 9);
    }

    /// What the shard had forgotten since would end each watch that came, as long as the one that is behind is there.
    #[test]
    fn who_comes_after_all_have_ended_is_told_what_comes() {
        let (outbox, _outgoing) = Outbox::with_own_budget(1 << 20);
        let feed = Feed::new(5);
        let (_behind, must_pump) = feed.join(&watch(&outbox, 3), 5);
        assert!(must_pump);
        feed.advance(900);
        feed.end_all(&range_changed());
        let (second, must_pump) = feed.join(&watch(&outbox, 900), 900);
        assert!(!must_pump, "there is somebody to pump for");
        assert_eq!(feed.position().0, 900);
        assert!(feed.arrive(second, &watch(&outbox, 900)));
    }
}
