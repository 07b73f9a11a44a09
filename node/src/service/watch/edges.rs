//! Finds the large *edges* among a shard's changes: an entity's keys in the revision that creates or deletes
//! its marker.
//!
//! Most belong to a move, which the feeds of entities drop. A shard cannot tell a move from a creation or a
//! destruction, so a watch may ask for an *outline* of each, and reads again the few that it needs.

use bytes::Bytes;
use client::entity::layout::{self, KeyKind};
use storage::shard::KeyValue;

/// A smaller edge is sent whole, so that most creations cost no further round trip.
const WHOLE_BYTES_MAX: usize = 4 << 10;
/// About what an event takes beside its key and value.
const EVENT_BYTES: usize = 32;

/// Takes changes by revision and key, so a marker comes just before its keys.
#[derive(Default)]
pub(super) struct Edges(Option<Edge>);

struct Edge {
    marker: Bytes,
    revision: u64,
    /// Of the marker's event in its page.
    index: usize,
    bytes: usize,
}

/// What a change belongs to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Membership {
    /// To no edge, or to one that is small so far.
    Other,
    /// It makes the edge large whose marker's event has this index.
    Exceeding(usize),
    Large,
}

impl Edges {
    /// `index` is the place that the change would get in its page.
    pub(super) fn classify(&mut self, change: &KeyValue, index: usize) -> Membership {
        let Some(edge) = self.0.as_mut().filter(|edge| edge.has(change)) else {
            self.0 = Edge::begun_by(change, index);
            return Membership::Other;
        };
        if edge.bytes > WHOLE_BYTES_MAX {
            return Membership::Large;
        }
        edge.bytes += change.key.len() + change.value.len() + EVENT_BYTES;
        match edge.bytes > WHOLE_BYTES_MAX {
            true => Membership::Exceeding(edge.index),
            false => Membership::Other,
        }
    }
}

impl Edge {
    fn begun_by(change: &KeyValue, index: usize) -> Option<Self> {
        let is_edge = change.version <= 1
            && change.value.is_empty()
            && matches!(layout::parse(&change.key)?.kind, KeyKind::Marker { .. });
        is_edge.then(|| Self {
            marker: change.key.clone(),
            revision: change.mod_revision,
            index,
            bytes: 0,
        })
    }

    fn has(&self, change: &KeyValue) -> bool {
        change.mod_revision == self.revision
            && matches!(change.key.strip_prefix(&self.marker[..]), Some([0, ..]))
    }
}

/// The event that stands for all keys of the edge that `change` belongs to.
pub(super) fn placeholder(change: &KeyValue) -> KeyValue {
    KeyValue {
        key: [layout::marker_of(&change.key), &[0]].concat().into(),
        value: Bytes::new(),
        create_revision: 0,
        mod_revision: change.mod_revision,
        version: 0,
        lease: 0,
        expires_at_ms: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::Membership::{Exceeding, Large, Other};
    use super::*;

    #[test]
    fn only_many_bytes_beside_a_created_or_deleted_marker_are_a_large_edge() {
        let mut edges = Edges::default();
        let changes = [
            (1, "u/at/000/a", 1, 0, Other),
            (1, "u/at/000/a\0x", 1, 3_000, Other),
            (1, "u/at/000/a\0y", 1, 3_000, Exceeding(0)),
            (1, "u/at/000/a\0z", 1, 1, Large),
            (1, "u/at/000/ab\0x", 1, 9_000, Other),
            (2, "u/at/000/b", 1, 0, Other),
            (3, "u/at/000/b\0x", 1, 9_000, Other),
            (4, "u/at/000/b", 2, 0, Other),
            (4, "u/at/000/b\0x", 2, 9_000, Other),
            (5, "plain", 1, 0, Other),
            (5, "plain\0x", 1, 9_000, Other),
            (6, "u/at/000/b", 0, 0, Other),
            (6, "u/at/000/b\0x", 0, 9_000, Exceeding(11)),
        ];
        for (index, (mod_revision, key, version, value_bytes, expected)) in changes.into_iter().enumerate() {
            let change = KeyValue {
                key: key.into(),
                value: vec![0; value_bytes].into(),
                create_revision: 0,
                mod_revision,
                version,
                lease: 0,
                expires_at_ms: 0,
            };
            assert_eq!(edges.classify(&change, index), expected, "{index}");
        }
    }
}
