//! The token of a collection's watch.
//!
//! It has the positions of the two watches, and the first revision of each marker and locator whose events were still held
//! back. A resumed watch reads again from there, and skips the rest of what it had seen. Those revisions would be compacted
//! during an outage, so the token then carries what it can as [`Step`]s instead.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::layout::marker_of;
use super::reorder::Step;
use crate::proto::KeyRun;
use crate::{Event, KeyRange, WatchPosition};

#[derive(Clone)]
pub(super) struct FeedToken {
    /// Of the slots, and of the directory.
    pub(super) seen: [WatchPosition; 2],
    pub(super) held: BTreeMap<Bytes, u64>,
    pub(super) steps: Vec<Step>,
    /// What was unavailable when the first watch began, and so has no position.
    pub(super) unstarted: Vec<KeyRange>,
}

#[derive(Clone, PartialEq, Message)]
struct Encoded {
    #[prost(bytes = "bytes", tag = "1")]
    slots: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    directory: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    held_keys: Vec<Bytes>,
    #[prost(uint64, repeated, tag = "4")]
    held_revisions: Vec<u64>,
    /// Instead of `slots`, so that release 0.5 refuses a token with the following fields.
    #[prost(bytes = "bytes", tag = "5")]
    partial_slots: Bytes,
    #[prost(message, repeated, tag = "6")]
    steps: Vec<Step>,
    /// Tag 8 is reserved: tokens of release 0.6 have a time there.
    #[prost(message, repeated, tag = "7")]
    unstarted: Vec<KeyRun>,
}

impl FeedToken {
    /// For a new watch. The position covers the whole collection.
    pub(super) fn at(position: WatchPosition) -> Self {
        Self {
            seen: [position.clone(), position],
            held: BTreeMap::new(),
            steps: Vec::new(),
            unstarted: Vec::new(),
        }
    }

    pub(super) fn encode(self) -> Bytes {
        let [slots, directory] = self.seen.map(|it| it.to_bytes());
        let (held_keys, held_revisions) = self.held.into_iter().unzip();
        let unstarted = self
            .unstarted
            .into_iter()
            .map(|KeyRange { start, end }| KeyRun { start, end });
        let mut encoded = Encoded {
            slots,
            directory,
            held_keys,
            held_revisions,
            partial_slots: Bytes::new(),
            steps: self.steps,
            unstarted: unstarted.collect(),
        };
        if !encoded.steps.is_empty() || !encoded.unstarted.is_empty() {
            encoded.partial_slots = std::mem::take(&mut encoded.slots);
        }
        encoded.encode_to_vec().into()
    }

    pub(super) fn decode(token: Bytes) -> Option<Self> {
        let decoded = Encoded::decode(token).ok()?;
        let slots = decoded.slots.max(decoded.partial_slots);
        let [slots, directory] = [slots, decoded.directory].map(|it| WatchPosition::from_bytes(&it));
        let unstarted = decoded
            .unstarted
            .into_iter()
            .map(|KeyRun { start, end }| KeyRange { start, end });
        Some(Self {
            seen: [slots?, directory?],
            held: decoded
                .held_keys
                .into_iter()
                .zip(decoded.held_revisions)
                .collect(),
            steps: decoded.steps,
            unstarted: unstarted.collect(),
        })
    }

    pub(super) fn starts(&self) -> [WatchPosition; 2] {
        self.seen.clone().map(|mut position| {
            for (key, revision) in &self.held {
                if position.revision_of(key).is_some() {
                    position.rewind(key, *revision);
                }
            }
            position
        })
    }

    /// Whether the earlier watch had not seen the event, or was holding it back.
    pub(super) fn is_owed(&self, index: usize, Event { pair, .. }: &Event) -> bool {
        let held = self.held.get(marker_of(&pair.key));
        self.seen[index].revision_of(&pair.key) < Some(pair.mod_revision)
            || held.is_some_and(|first| *first <= pair.mod_revision)
    }

    /// Adds what the watch has yet to read again of the token that it was resumed from.
    pub(super) fn add_rest_of(&mut self, earlier: &Self) {
        let revision_in =
            |seen: &[WatchPosition; 2], key: &[u8]| seen.iter().find_map(|it| it.revision_of(key));
        for (key, first) in &earlier.held {
            let read = revision_in(&self.seen, key).unwrap_or(0);
            if Some(read) < revision_in(&earlier.seen, key) {
                self.held.entry(key.clone()).or_insert((read + 1).max(*first));
            }
        }
        for (own, earlier) in self.seen.iter_mut().zip(&earlier.seen) {
            own.raise_to(earlier);
        }
    }
}
