//! What an outage adds to the ordering: moves that stay half seen for long, and a start that is no snapshot.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::{Edge, Origin, Reorder, Revision, Transition, Waiting};
use crate::entity::layout::{self, KeyKind, Marker};
use crate::proto::KeyValue;
use crate::{Event, KeyRange, WatchPosition, seeded_bug};

/// A held event that needs no values: a locator's transition, or a slot's half of a move.
#[derive(Clone, PartialEq, Message)]
pub(in crate::entity) struct Step {
    /// The locator or the marker.
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(uint64, tag = "2")]
    revision: u64,
    #[prost(uint32, optional, tag = "3")]
    from: Option<u32>,
    #[prost(bool, tag = "4")]
    is_from_omitted: bool,
    /// Unset for a deletion or a departure.
    #[prost(uint32, optional, tag = "5")]
    to: Option<u32>,
}

impl Reorder {
    pub(in crate::entity) fn resumed(unaligned: Vec<KeyRange>, steps: &[Step]) -> Self {
        let mut reorder = Self {
            unaligned,
            ..Self::default()
        };
        for step in steps {
            let Some(stored) = layout::parse(&step.key) else {
                continue;
            };
            let waiting = reorder.waiting.entry(stored.id.to_owned()).or_default();
            match stored.kind {
                KeyKind::Locator => waiting.locator.push_back(step.transition()),
                KeyKind::Marker { slot } | KeyKind::Data { slot, .. } => {
                    let edge = step.to.map_or(Edge::Departure, |_| Edge::Arrival);
                    let half = Revision::of_marker(step.key.clone(), step.revision, edge);
                    reorder.bytes += half.bytes();
                    waiting.slots.entry(slot).or_default().push_back(half);
                }
            }
        }
        reorder
    }

    pub(in crate::entity) fn unaligned(&self) -> &[KeyRange] {
        &self.unaligned
    }

    /// Like [`Self::held`], without the events that the steps stand for.
    pub(in crate::entity) fn held_beside_steps(&self) -> (BTreeMap<Bytes, u64>, Vec<Step>) {
        let (mut held, mut steps) = (BTreeMap::new(), Vec::new());
        for waiting in self.waiting.values() {
            steps.extend(waiting.locator.iter().map(Step::of));
            let is_move = |it: &&Transition| it.from != Origin::Absent && it.to.is_some();
            let next_move = waiting.locator.front().filter(is_move);
            let next_move = next_move.filter(|_| !waiting.lies_in(&self.unaligned));
            for (slot, queue) in &waiting.slots {
                let half = queue
                    .front()
                    .zip(next_move)
                    .and_then(|(first, it)| first.as_half_of(it, *slot));
                // Seeded bug B171: a token forgets the changes that wait behind a half of a move.
                let rest = queue.get(usize::from(half.is_some()));
                held.extend(
                    rest.filter(|_| half.is_none() || !seeded_bug::is_on("B171"))
                        .map(Revision::place),
                );
                steps.extend(half);
            }
        }
        (held, steps)
    }

    /// Makes up for the halves of transitions that lay before the start. All events up to `snapshot` must have come.
    ///
    /// No transition is half seen at a snapshot. So up to there, a slot's edges and those that the locator implies differ
    /// only at the beginning. Surplus ones are dropped with all before them, and missing ones are supplied.
    pub(in crate::entity) fn align(&mut self, snapshot: &WatchPosition, now: Duration) {
        self.unaligned.clear();
        let is_included = |(key, revision): (Bytes, u64)| Some(revision) <= snapshot.revision_of(&key);
        for (id, mut waiting) in std::mem::take(&mut self.waiting) {
            let count = waiting
                .locator
                .iter()
                .take_while(|it| is_included((it.key.clone(), it.revision)))
                .count();
            let mut implied = waiting.implied_edges(count);
            for slot in implied.keys() {
                waiting.slots.entry(*slot).or_default();
            }
            for (slot, queue) in &mut waiting.slots {
                let implied = implied.remove(slot).unwrap_or_default();
                let included = queue.iter().take_while(|it| is_included(it.place()));
                let mut edges = included.filter(|it| it.edge().is_some()).count();
                // Seeded bug B172: a watch that began in an outage does not make up for divided moves.
                if !seeded_bug::is_on("B172") {
                    while edges > implied.len()
                        && let Some(surplus) = queue.pop_front()
                    {
                        edges -= usize::from(surplus.edge().is_some());
                        self.bytes -= surplus.bytes();
                    }
                    for missing in implied.into_iter().rev().skip(edges) {
                        self.bytes += missing.bytes();
                        queue.push_front(missing);
                    }
                }
            }
            waiting.since = now;
            self.settle(id, waiting, now);
        }
    }
}

impl Waiting {
    /// The edges of the first transitions, by slot.
    fn implied_edges(&self, transitions: usize) -> BTreeMap<u32, Vec<Revision>> {
        let begins_with_departure =
            |queue: &VecDeque<Revision>| queue.iter().find_map(Revision::edge) == Some(Edge::Departure);
        let mut place = self
            .slots
            .iter()
            .find(|(_, queue)| begins_with_departure(queue))
            .map(|(slot, _)| *slot);
        let mut implied = BTreeMap::<u32, Vec<Revision>>::new();
        for transition in self.locator.iter().take(transitions) {
            let Some(stored) = layout::parse(&transition.key) else {
                continue;
            };
            let from = match transition.from {
                Origin::Absent => None,
                Origin::Slot(slot) => Some(slot),
                Origin::Omitted => place,
            };
            place = transition.to;
            for (slot, edge) in [(from, Edge::Departure), (transition.to, Edge::Arrival)] {
                let Some(slot) = slot else { continue };
                let marker = Marker::new(stored.collection, slot, stored.id);
                implied
                    .entry(slot)
                    .or_default()
                    .push(Revision::of_marker(marker.key, 0, edge));
            }
        }
        implied
    }
}

impl Revision {
    fn of_marker(key: Bytes, mod_revision: u64, edge: Edge) -> Self {
        Self(vec![Event {
            pair: KeyValue {
                key,
                mod_revision,
                version: u64::from(edge == Edge::Arrival),
                ..KeyValue::default()
            },
            previous: None,
            previous_omitted: false,
        }])
    }

    /// `self` is the first revision of its slot, and `transition` the next move.
    fn as_half_of(&self, transition: &Transition, slot: u32) -> Option<Step> {
        let to = match self.edge()? {
            Edge::Departure if transition.from == Origin::Slot(slot) => None,
            Edge::Arrival if transition.to == Some(slot) => Some(slot),
            _ => return None,
        };
        let (key, revision) = self.place();
        Some(Step {
            key,
            revision,
            to,
            ..Step::default()
        })
    }
}

impl Step {
    fn of(transition: &Transition) -> Self {
        Self {
            key: transition.key.clone(),
            revision: transition.revision,
            from: match transition.from {
                Origin::Slot(slot) => Some(slot),
                Origin::Absent | Origin::Omitted => None,
            },
            is_from_omitted: transition.from == Origin::Omitted,
            to: transition.to,
        }
    }

    fn transition(&self) -> Transition {
        Transition {
            key: self.key.clone(),
            revision: self.revision,
            from: match self.from {
                Some(slot) => Origin::Slot(slot),
                None if self.is_from_omitted => Origin::Omitted,
                None => Origin::Absent,
            },
            to: self.to,
        }
    }
}
