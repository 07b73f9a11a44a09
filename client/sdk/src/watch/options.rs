//! What a watch takes and gives.

use bytes::Bytes;
use prost::Message;
use thiserror::Error;

use crate::{
    operation::KeyRange,
    proto::{self, KeyValue},
    request::nearer,
    setback::Refusal,
};

/// Where a watch begins.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum WatchFrom {
    /// With what changes after the watch was made.
    #[default]
    Now,
    /// With what changed after this revision of the shard. Revisions are a shard's own: the range must lie within one.
    /// May lie ahead of the shard.
    After(u64),
    /// Where another watch of these keys, or of more, has come to.
    Position(WatchPosition),
}

/// How to watch.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WatchOptions {
    /// Where to begin.
    pub from: WatchFrom,
    /// Whether events bring what the key held before.
    pub previous: bool,
}

/// A change of a key.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// The version that came to be; version 0: the key was deleted, at `mod_revision`.
    pub pair: KeyValue,
    /// What the key held before, where the options ask for it; `None`: it did not exist, or see `previous_omitted`.
    pub previous: Option<KeyValue>,
    /// The key did exist, and what its revision replaced is too much to be told, 16 MiB: [`get_at`](crate::Client::get_at) has it.
    pub previous_omitted: bool,
}

impl Event {
    /// Whether the key was deleted.
    #[must_use]
    pub fn is_deletion(&self) -> bool {
        self.pair.version == 0
    }
}

/// What a watch tells at a time: whole revisions of a part of the range, in their order. A part lies within a shard; one
/// shard may tell several, if it came of others in a merge, and each part goes on by the numbers that it had.
#[derive(Debug, Clone, PartialEq)]
pub struct WatchUpdate {
    /// The part's first key. Of a part, revisions only rise.
    pub part: Bytes,
    /// The shard.
    pub shard_id: u64,
    /// The changes, by revision; those of one revision by key. None: a note of progress.
    pub events: Vec<Event>,
    /// Everything in the part up to this revision of the shard has been told.
    pub revision: u64,
}

/// How far a watch has come. Another that begins here, in this program or another one, goes on without a gap and without
/// telling anything twice, as long as the shards remember what has changed since.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WatchPosition(pub(super) proto::WatchPosition);

impl WatchPosition {
    /// `pieces` are in key order, without gaps.
    pub(crate) fn of(pieces: Vec<(KeyRange, u64)>) -> Self {
        let part = |(KeyRange { start, end }, revision)| proto::WatchedPart {
            start,
            end,
            shard_id: 0,
            revision,
        };
        let parts = pieces.into_iter().map(part).collect();
        Self(proto::WatchPosition { parts })
    }

    /// For keeping.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        self.0.encode_to_vec().into()
    }

    /// What was kept; `None`: it is not what [`to_bytes`](Self::to_bytes) made.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let position = proto::WatchPosition::decode(bytes).ok()?;
        let parts = &position.parts;
        let is_gapless =
            |pair: &[proto::WatchedPart]| pair[0].end == pair[1].start && !pair[0].end.is_empty();
        (!parts.is_empty() && parts.windows(2).all(is_gapless)).then_some(Self(position))
    }

    /// The revision up to which the part with a key was told; `None`: the position is of other keys.
    #[must_use]
    pub fn revision_of(&self, key: &[u8]) -> Option<u64> {
        let after = self.0.parts.partition_point(|part| part.start <= key);
        let part = self.0.parts[..after].last()?;
        range_of(part).contains(key).then_some(part.revision)
    }

    /// The revision up to which every part was told. Of parts that were one shard's when the watch began, and are several by now.
    #[must_use]
    pub fn lowest_revision(&self) -> u64 {
        let revisions = self.0.parts.iter().map(|part| part.revision);
        revisions.min().unwrap_or(0)
    }

    /// Whether it has several parts, so that no single revision describes it. A merge of their shards leaves them apart.
    #[must_use]
    pub fn is_divided(&self) -> bool {
        self.0.parts.len() > 1
    }

    /// The position before these events, which are the last whole revisions that the watch has handed out.
    #[must_use]
    pub fn before(mut self, events: &[Event]) -> Self {
        for event in events {
            self.rewind(&event.pair.key, event.pair.mod_revision);
        }
        self
    }

    /// Takes back what was told and not handed out: a part has come to before the first change of it.
    pub(super) fn take_back<'a>(&mut self, updates: impl Iterator<Item = &'a WatchUpdate>) {
        for event in updates.flat_map(|update| &update.events) {
            self.rewind(&event.pair.key, event.pair.mod_revision);
        }
    }

    /// Sets the part with a key back to before its change at `revision`.
    pub(crate) fn rewind(&mut self, key: &[u8], revision: u64) {
        // The part that had it may have been cut since, or be told by another shard.
        let after = self.0.parts.partition_point(|part| part.start <= key);
        if let Some(part) = after.checked_sub(1).map(|at| &mut self.0.parts[at]) {
            part.revision = part.revision.min(revision.saturating_sub(1));
        }
    }

    /// Takes the further of the two in each part. Each must lie within one of the other's.
    pub(crate) fn raise_to(&mut self, other: &Self) {
        for part in &mut self.0.parts {
            part.revision = part.revision.max(other.revision_of(&part.start).unwrap_or(0));
        }
    }

    /// Whether it has come at least as far as another position of the same keys.
    pub(crate) fn has_reached(&self, other: &Self) -> bool {
        let mut starts = self.0.parts.iter().chain(&other.0.parts).map(|part| &part.start);
        starts.all(|start| self.revision_of(start) >= other.revision_of(start))
    }

    /// The parts of a range with their revisions; `None`: there are other keys in the range.
    pub(super) fn within(&self, range: &KeyRange) -> Option<Vec<(KeyRange, u64)>> {
        let parts = self.0.parts.iter();
        let parts = parts.filter_map(|part| Some((common(range, &range_of(part))?, part.revision)));
        let parts: Vec<_> = parts.collect();
        let covers = parts.first()?.0.start == range.start && parts.last()?.0.end == range.end;
        covers.then_some(parts)
    }
}

fn range_of(part: &proto::WatchedPart) -> KeyRange {
    KeyRange {
        start: part.start.clone(),
        end: part.end.clone(),
    }
}

/// The keys that two ranges share, if there are any.
pub(crate) fn common(a: &KeyRange, b: &KeyRange) -> Option<KeyRange> {
    let start = a.start.clone().max(b.start.clone());
    let end = nearer(&a.end, &b.end);
    (end.is_empty() || start < end).then_some(KeyRange { start, end })
}

/// Why a watch is over, or was not made.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WatchError {
    /// Changes that were not told yet were forgotten: the watch began too far back, or was read too slowly. A new one can
    /// begin now; what was missed is to be read.
    #[error("compacted: {message}")]
    Compacted {
        /// Which revision, and the oldest to begin after.
        message: String,
        /// The oldest revision of that shard after which a watch can begin.
        oldest: u64,
    },
    /// Not every shard of the range could be watched before the deadline, or one had no quorum for that long. A new
    /// watch can resume from the position.
    #[error("the range could not be watched before the deadline: {cause}")]
    Deadline {
        /// What the last attempt came to.
        cause: String,
    },
    /// The user may not read the range, or no longer.
    #[error("{message}")]
    PermissionDenied {
        /// Which right is missing.
        message: String,
    },
    /// What was asked for makes no sense, or the events of one revision are too large for their host.
    #[error("invalid watch: {message}")]
    Invalid {
        /// What is wrong with it.
        message: String,
    },
    /// The host belongs to another cluster.
    #[error("another cluster: {message}")]
    WrongCluster {
        /// Which.
        message: String,
    },
    /// The host does not know watches, or told what this client does not understand.
    #[error("incompatible host: {message}")]
    Incompatible {
        /// What was not understood.
        message: String,
    },
    /// For hosts: the client's meter has no room for the next events. A new watch can resume from the
    /// position.
    #[doc(hidden)]
    #[error("there is no memory for the events of the watch")]
    NoMemory,
}

impl WatchError {
    pub(super) fn refused(refusal: Refusal, message: String, oldest: u64) -> Self {
        match refusal {
            Refusal::Compacted => Self::Compacted { message, oldest },
            Refusal::Denied => Self::PermissionDenied { message },
            Refusal::WrongCluster => Self::WrongCluster { message },
            Refusal::Incompatible => Self::Incompatible { message },
            Refusal::Invalid
            | Refusal::TooLarge
            | Refusal::ResultsTooLarge
            | Refusal::FutureRevision
            | Refusal::NoLease
            | Refusal::NotANumber
            | Refusal::Overflow
            | Refusal::NoSpace => Self::Invalid { message },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &str, end: &str) -> KeyRange {
        KeyRange {
            start: Bytes::copy_from_slice(start.as_bytes()),
            end: Bytes::copy_from_slice(end.as_bytes()),
        }
    }

    fn position(parts: &[(&str, &str, u64)]) -> WatchPosition {
        let part = |(start, end, revision): &(&str, &str, u64)| proto::WatchedPart {
            start: Bytes::copy_from_slice(start.as_bytes()),
            end: Bytes::copy_from_slice(end.as_bytes()),
            shard_id: 1,
            revision: *revision,
        };
        WatchPosition(proto::WatchPosition {
            parts: parts.iter().map(part).collect(),
        })
    }

    #[test]
    fn a_position_is_kept_and_taken_for_fewer_keys() {
        let kept = position(&[("b", "m", 7), ("m", "", 3)]);
        let found = WatchPosition::from_bytes(&kept.to_bytes()).unwrap();
        assert_eq!(found, kept);
        assert_eq!(
            found.lowest_revision(),
            3,
            "of a shard that was split, not all is told"
        );
        assert_eq!(
            found.within(&range("b", "")),
            Some(vec![(range("b", "m"), 7), (range("m", ""), 3)])
        );
        assert_eq!(found.within(&range("c", "d")), Some(vec![(range("c", "d"), 7)]));
        assert_eq!(
            found.within(&range("k", "p")),
            Some(vec![(range("k", "m"), 7), (range("m", "p"), 3)])
        );
        assert_eq!(found.within(&range("a", "c")), None);
        assert_eq!(
            (found.revision_of(b"lz"), found.revision_of(b"a")),
            (Some(7), None)
        );
        let bounded = position(&[("b", "m", 7)]);
        assert_eq!(bounded.within(&range("c", "")), None);
        assert_eq!(bounded.within(&range("x", "y")), None);
    }

    /// Shards may have been split and merged since the updates were made: only the keys tell which part they are of.
    #[test]
    fn what_was_not_handed_out_is_taken_back_in_its_part() {
        let update = |shard_id, key: &'static str, mod_revision| WatchUpdate {
            part: Bytes::new(),
            shard_id,
            events: vec![Event {
                pair: KeyValue {
                    key: Bytes::from_static(key.as_bytes()),
                    mod_revision,
                    ..KeyValue::default()
                },
                previous: None,
                previous_omitted: false,
            }],
            revision: 9,
        };
        let mut now = position(&[("", "m", 9), ("m", "t", 1_000), ("t", "", 9)]);
        let ready = [
            update(7, "t", 8),
            update(1, "a", 5),
            update(7, "z", 4),
            update(1, "b", 7),
        ];
        now.take_back(ready.iter());
        assert_eq!(now, position(&[("", "m", 4), ("m", "t", 1_000), ("t", "", 3)]));
    }

    #[test]
    fn what_is_no_position_is_not_taken_for_one() {
        for not_one in [
            position(&[]),
            position(&[("a", "b", 1), ("c", "d", 1)]),
            position(&[("a", "", 1), ("", "d", 1)]),
        ] {
            assert_eq!(
                WatchPosition::from_bytes(&not_one.to_bytes()),
                None,
                "{not_one:?}"
            );
        }
        assert_eq!(WatchPosition::from_bytes(b"\xff\xff"), None);
    }
}
