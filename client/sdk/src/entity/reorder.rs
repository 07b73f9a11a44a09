//! Orders the changes of entities across their moves. Pure.
//!
//! Each slot's events come in order, but those of different slots do not. An entity's locator gives the order of its
//! creations, moves and deletions, and each of those is one revision in which a slot puts or deletes the marker. So
//! a slot's events wait at such a revision until the locator's change and the other slot's revision have come too.
//! Those of a move then cancel out. Only the entity concerned waits: holding back a whole shard could deadlock.
//!
//! A creation or deletion that has come as an [outline](super::outline) also waits for its keys.

mod outage;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::Change;
use super::layout::{self, KeyKind, Locator, State, marker_of};
use super::outline::{is_placeholder, memory_bytes};
use super::stay::change;
use crate::{Event, seeded_bug};
pub(super) use outage::Step;

/// About the memory of an entity that waits, without its queues' contents.
const WAITING_BYTES: usize = 1 << 10;

/// The entities whose events wait, and the changes that are in order.
#[derive(Default)]
pub(super) struct Reorder {
    waiting: BTreeMap<String, Waiting>,
    ready: Vec<(String, Change)>,
    /// Of the events and transitions in both.
    bytes: usize,
    ready_bytes: usize,
    /// By marker, the outlined revisions whose keys are changes.
    wanted: BTreeMap<Bytes, u64>,
}

#[derive(Default)]
struct Waiting {
    locator: VecDeque<Transition>,
    slots: BTreeMap<u32, VecDeque<Revision>>,
    /// When it began to wait, or last went on.
    since: Duration,
}

/// A change of the slot that a locator names.
struct Transition {
    key: Bytes,
    revision: u64,
    from: Origin,
    to: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Absent,
    Slot(u32),
    /// The host has omitted the previous value, as it does beside the keys of a large entity that leaves.
    Omitted,
}

/// The events of one entity in one revision of a slot. Never empty.
struct Revision(Vec<Event>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Edge {
    Arrival,
    Departure,
}

impl Reorder {
    /// Takes whole revisions of one part of a watch. Locators must come with their previous values.
    pub(super) fn push(&mut self, events: Vec<Event>, now: Duration) {
        let mut events = events.into_iter().peekable();
        while let Some(first) = events.next() {
            let (key, revision) = (first.pair.key.clone(), first.pair.mod_revision);
            let is_same = |next: &Event| {
                next.pair.mod_revision == revision && marker_of(&next.pair.key) == marker_of(&key)
            };
            let mut group = vec![first];
            group.extend(std::iter::from_fn(|| events.next_if(is_same)));
            let Some(stored) = layout::parse(&key) else {
                continue;
            };
            let (id, mut waiting) = self.waiting.remove_entry(stored.id).unwrap_or_else(|| {
                let waiting = Waiting {
                    since: now,
                    ..Waiting::default()
                };
                (stored.id.to_owned(), waiting)
            });
            match stored.kind {
                KeyKind::Locator => {
                    let transition = Transition::of(&group[0]);
                    self.bytes += transition.as_ref().map_or(0, Transition::bytes);
                    waiting.locator.extend(transition);
                }
                KeyKind::Marker { slot } | KeyKind::Data { slot, .. } => {
                    let mut group = Revision(group);
                    if group.edge().is_some() || waiting.slots.contains_key(&slot) {
                        group.detach();
                    }
                    self.bytes += group.bytes();
                    waiting.slots.entry(slot).or_default().push_back(group);
                }
            }
            self.settle(id, waiting, now);
        }
    }

    fn settle(&mut self, id: String, mut waiting: Waiting, now: Duration) {
        self.advance(&id, &mut waiting, now);
        if !waiting.locator.is_empty() || !waiting.slots.is_empty() {
            self.waiting.insert(id, waiting);
        }
    }

    /// The markers and revisions that wait for [`Self::fill`].
    pub(super) fn wanted(&self) -> impl Iterator<Item = (&Bytes, &u64)> {
        self.wanted.iter()
    }

    /// Takes the events of a wanted revision.
    pub(super) fn fill(&mut self, marker: &[u8], events: Vec<Event>, now: Duration) {
        let Some(stored) = self.wanted.remove(marker).and_then(|_| layout::parse(marker)) else {
            return;
        };
        let Some((id, mut waiting)) = self.waiting.remove_entry(stored.id) else {
            return;
        };
        let mut firsts = waiting.slots.values_mut().filter_map(VecDeque::front_mut);
        if let Some(outline) = firsts.find(|first| first.place().0 == marker) {
            self.bytes -= outline.bytes();
            outline.0.truncate(1);
            outline.0.extend(events.into_iter().filter(is_of_key));
            self.bytes += outline.bytes();
        }
        self.settle(id, waiting, now);
    }

    pub(super) fn take_ready(&mut self) -> Vec<(String, Change)> {
        self.bytes -= std::mem::take(&mut self.ready_bytes);
        std::mem::take(&mut self.ready)
    }

    /// For each marker and locator with events that wait, the revision of the first.
    pub(super) fn held(&self) -> impl Iterator<Item = (Bytes, u64)> {
        self.waiting.values().flat_map(Waiting::firsts)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.waiting.len() * WAITING_BYTES
    }

    /// The entity that has waited longest, and since when.
    pub(super) fn oldest(&self) -> Option<(Duration, &str)> {
        self.waiting.iter().map(|(id, it)| (it.since, id.as_str())).min()
    }

    fn advance(&mut self, id: &str, waiting: &mut Waiting, now: Duration) {
        loop {
            for (slot, queue) in &mut waiting.slots {
                // Seeded bug B97: a collection's watch reports moves.
                let is_free = |first: &mut Revision| first.edge().is_none() || seeded_bug::is_on("B97");
                while let Some(revision) = queue.pop_front_if(is_free) {
                    self.emit(id, *slot, revision);
                }
            }
            waiting.slots.retain(|_, queue| !queue.is_empty());
            let Some(slots) = waiting.matched() else { return };
            let is_move = slots.iter().all(Option::is_some);
            if !is_move && let Some((marker, revision)) = waiting.outline_in(slots) {
                self.wanted.insert(marker, revision);
                return;
            }
            self.bytes -= waiting.locator.pop_front().as_ref().map_or(0, Transition::bytes);
            waiting.since = now;
            for slot in slots.into_iter().flatten() {
                match waiting.slots.get_mut(&slot).and_then(VecDeque::pop_front) {
                    Some(revision) if is_move => self.bytes -= revision.bytes(),
                    Some(revision) => self.emit(id, slot, revision),
                    None => {}
                }
            }
        }
    }

    fn emit(&mut self, id: &str, slot: u32, revision: Revision) {
        self.ready_bytes += revision.bytes();
        let keys = revision.0.into_iter().filter(is_of_key);
        self.ready
            .extend(keys.map(|event| (id.to_owned(), change(slot, event))));
    }
}

/// Whether the event is of one of an entity's own keys.
fn is_of_key(event: &Event) -> bool {
    event.pair.key.contains(&0) && !is_placeholder(event)
}

impl Waiting {
    /// The place of the first revision in one of these slots that is an outline.
    fn outline_in(&self, slots: [Option<u32>; 2]) -> Option<(Bytes, u64)> {
        let mut firsts = slots
            .into_iter()
            .filter_map(|slot| self.slots.get(&slot?)?.front());
        firsts
            .find(|first| first.0.get(1).is_some_and(is_placeholder))
            .map(Revision::place)
    }

    fn firsts(&self) -> impl Iterator<Item = (Bytes, u64)> {
        let slots = self
            .slots
            .values()
            .filter_map(|queue| Some(queue.front()?.place()));
        slots.chain(self.locator.front().map(|it| (it.key.clone(), it.revision)))
    }

    /// The slots that the entity leaves and enters in the next transition, once both have reported that.
    fn matched(&self) -> Option<[Option<u32>; 2]> {
        let next = self.locator.front()?;
        let has = |slot: &u32, edge| {
            let first = self.slots.get(slot).and_then(VecDeque::front);
            first.and_then(Revision::edge) == Some(edge)
        };
        let from = match next.from {
            Origin::Absent => None,
            Origin::Slot(slot) => Some(Some(slot).filter(|it| has(it, Edge::Departure))?),
            Origin::Omitted => Some(*self.slots.keys().find(|it| has(it, Edge::Departure))?),
        };
        let has_arrived = next.to.is_none_or(|slot| has(&slot, Edge::Arrival));
        has_arrived.then_some([from, next.to])
    }
}

impl Transition {
    /// `None` for a pin, or for a tombstone that is renewed or expires.
    fn of(event: &Event) -> Option<Self> {
        let new = Locator::decode(&event.pair).filter(|_| !event.is_deletion());
        let to = new.filter(|it| it.state != State::Deleted).map(|it| it.slot);
        let from = match event.previous.as_ref().and_then(Locator::live) {
            Some(old) if Some(old.slot) == to => return None,
            Some(old) => Origin::Slot(old.slot),
            None if event.previous_omitted && new.is_some() => Origin::Omitted,
            None => to.and(Some(Origin::Absent))?,
        };
        Some(Self {
            key: Bytes::copy_from_slice(&event.pair.key),
            revision: event.pair.mod_revision,
            from,
            to,
        })
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len()
    }
}

impl Revision {
    /// Its marker and its number.
    fn place(&self) -> (Bytes, u64) {
        let pair = &self.0[0].pair;
        (pair.key.slice_ref(marker_of(&pair.key)), pair.mod_revision)
    }

    /// A marker is the first key of its revision. One that is put again stays.
    fn edge(&self) -> Option<Edge> {
        let marker = &self.0.first().filter(|event| !event.pair.key.contains(&0))?.pair;
        match marker.version {
            0 => Some(Edge::Departure),
            1 => Some(Edge::Arrival),
            _ => None,
        }
    }

    fn bytes(&self) -> usize {
        memory_bytes(&self.0)
    }

    /// Copies its bytes. While it waits, slices would keep their whole frame in memory.
    fn detach(&mut self) {
        self.0.shrink_to_fit();
        for Event { pair, .. } in &mut self.0 {
            pair.key = Bytes::copy_from_slice(&pair.key);
            pair.value = Bytes::copy_from_slice(&pair.value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entity::layout::{Marker, locator_key};
    use crate::proto::KeyValue;

    const DIRECTORY: usize = 3;

    /// The revisions of three slots and of the directory, and the values that a watch must report; 0 is a deletion.
    #[derive(Default)]
    struct History {
        streams: [VecDeque<Vec<Event>>; 4],
        expected: BTreeMap<String, Vec<u8>>,
        revision: u64,
    }

    impl History {
        fn log(&mut self, stream: usize, changes: &[(&Bytes, Bytes, u64)], previous: Option<Bytes>) {
            self.revision += 1;
            let events = changes.iter().map(|(key, value, version)| Event {
                pair: KeyValue {
                    key: (*key).clone(),
                    value: value.clone(),
                    version: *version,
                    mod_revision: self.revision,
                    ..KeyValue::default()
                },
                previous: previous.clone().map(|value| KeyValue {
                    value,
                    ..KeyValue::default()
                }),
                previous_omitted: false,
            });
            self.streams[stream].push_back(events.collect());
        }

        /// Writes `value`, or moves or destroys the entity if `to` is another slot or none.
        fn change(&mut self, id: &str, from: Option<u32>, to: Option<u32>, value: u8) {
            for slot in (0..3).filter(|slot| [from, to].contains(&Some(*slot))) {
                let (marker, version) = (Marker::new("u", slot, id), u64::from(to == Some(slot)));
                let changes = [
                    (&marker.key, Bytes::new(), version),
                    (&marker.stored(b"k"), vec![value].into(), version),
                ];
                self.log(slot as usize, &changes[usize::from(from == to)..], None);
            }
            let locator = |slot: Option<u32>| {
                let state = slot.map_or(State::Deleted, |_| State::Free);
                let slot = slot.unwrap_or(0);
                Locator::new(slot, state).encode()
            };
            self.log(
                DIRECTORY,
                &[(&locator_key("u", id), locator(to), 2)],
                Some(locator(from)),
            );
            let expected = self.expected.entry(id.to_owned()).or_default();
            match (from, to) {
                (Some(_), None) => expected.push(0),
                (_, Some(_)) if from.is_none() || from == to => expected.push(value),
                _ => {}
            }
        }
    }

    fn drawing(mut state: u64) -> impl FnMut(u64) -> u64 {
        move |bound| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % bound
        }
    }

    fn value_of(change: &Change) -> u8 {
        match change {
            Change::Put(pair) => pair.value[0],
            Change::Delete(_) => 0,
        }
    }

    #[test]
    fn only_creations_and_destructions_ask_for_the_keys_of_their_outlines() {
        let mut history = History::default();
        let places = [None, Some(0), Some(1), Some(1), Some(2), None, Some(0), Some(0)];
        for (value, pair) in (1..).zip(places.windows(2)) {
            history.change("x", pair[0], pair[1], value);
        }
        let (mut reorder, mut whole) = (Reorder::default(), BTreeMap::new());
        for mut events in history.streams.into_iter().flatten() {
            whole.insert(events[0].pair.mod_revision, events.clone());
            if let [marker, key] = &mut events[..] {
                key.pair.key = [&marker.pair.key[..], &[0]].concat().into();
            }
            reorder.push(events, Duration::ZERO);
        }
        let (mut found, mut rereads) = (Vec::new(), 0);
        while !reorder.is_empty() {
            let (marker, revision) = reorder
                .wanted()
                .next()
                .map(|(key, at)| (key.clone(), *at))
                .unwrap();
            // A token must lead back to it.
            assert!(reorder.held().any(|held| held == (marker.clone(), revision)));
            reorder.fill(&marker, whole[&revision].clone(), Duration::ZERO);
            found.extend(reorder.take_ready().iter().map(|(_, change)| value_of(change)));
            rereads += 1;
        }
        assert_eq!((found, rereads, reorder.bytes()), (vec![1, 3, 0, 6, 7], 3, 0));
    }

    #[test]
    fn any_interleaving_of_the_streams_gives_each_entitys_changes_in_order() {
        for seed in 0..300_u64 {
            let mut below = drawing(seed);
            let (mut history, mut places) = (History::default(), [None; 3]);
            for value in 1..60 {
                let (entity, to) = (below(3) as usize, below(4) as u32);
                let to = (to < 3).then_some(to);
                let from = std::mem::replace(&mut places[entity], to);
                history.change(&entity.to_string(), from, to, value);
            }
            let mut reorder = Reorder::default();
            while history.streams.iter().any(|stream| !stream.is_empty()) {
                let stream = &mut history.streams[below(4) as usize];
                let count = stream.len().min(below(20) as usize);
                reorder.push(stream.drain(..count).flatten().collect(), Duration::ZERO);
            }
            let mut found = BTreeMap::from_iter(history.expected.keys().map(|id| (id.clone(), Vec::new())));
            for (id, change) in reorder.take_ready() {
                found.entry(id).or_default().push(value_of(&change));
            }
            assert_eq!(found, history.expected, "seed {seed}");
            assert_eq!((reorder.held().count(), reorder.bytes()), (0, 0), "seed {seed}");
        }
    }
}
