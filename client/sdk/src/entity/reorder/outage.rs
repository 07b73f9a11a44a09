//! What an outage adds to the ordering: moves that stay half seen for long, which tokens carry.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::{Edge, Origin, Reorder, Revision, Transition};
use crate::entity::layout::{self, KeyKind};
use crate::proto::KeyValue;
use crate::{Event, seeded_bug};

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
    pub(in crate::entity) fn resumed(steps: &[Step]) -> Self {
        let mut reorder = Self::default();
        for step in steps {
            let Some(stored) = layout::parse(&step.key) else {
                continue;
            };
            let waiting = reorder.waiting.entry(stored.id.to_owned()).or_default();
            match stored.kind {
                KeyKind::Locator => {
                    let transition = step.transition();
                    reorder.bytes += transition.bytes();
                    waiting.locator.push_back(transition);
                }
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

    /// Like [`Self::held`], without the events that the steps stand for.
    pub(in crate::entity) fn held_beside_steps(&self) -> (BTreeMap<Bytes, u64>, Vec<Step>) {
        let (mut held, mut steps) = (BTreeMap::new(), Vec::new());
        for waiting in self.waiting.values() {
            steps.extend(waiting.locator.iter().map(Step::of));
            let is_move = |it: &&Transition| it.from != Origin::Absent && it.to.is_some();
            let next_move = waiting.locator.front().filter(is_move);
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
