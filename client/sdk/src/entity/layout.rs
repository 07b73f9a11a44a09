//! How entities are stored as ordinary keys.
//!
//! | Key | Value |
//! |---|---|
//! | `users/at/007/ID` | Empty. This *marker* exists while the entity is in slot 7 |
//! | `users/at/007/ID\0KEY` | The value of one of the entity's keys |
//! | `users/where/ID` | The *locator*: the slot and a state, such as `007 pinned`. With `007 in 002`, its own shard is in the region of slot 2 |
//!
//! An id has no control character, so no other entity lies between a marker and the marker followed by `\x01`.

use std::time::Duration;

use bytes::Bytes;

use crate::KeyRange;
use crate::proto::KeyValue;

/// The longest id.
pub const ID_BYTES_MAX: usize = 256;
/// Follows the original id in that of a copy which a repair has set aside.
#[doc(hidden)]
pub const ASIDE: &str = "~aside-";
pub(super) const COLLECTION_BYTES_MAX: usize = 64;
/// How long the locator of a destroyed entity stays: longer than a shard remembers a request id.
pub const TOMBSTONE_TTL: Duration = Duration::from_secs(6 * 60);

/// What a stored key belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredKey<'a> {
    /// The collection's name.
    pub collection: &'a str,
    /// The entity's id.
    pub id: &'a str,
    /// The key's role in the entity.
    pub kind: KeyKind<'a>,
}

/// The role of a stored key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyKind<'a> {
    /// It names the entity's slot.
    Locator,
    /// It shows that the entity is in this slot.
    Marker {
        /// The slot's number.
        slot: u32,
    },
    /// It is one of the application's keys.
    Data {
        /// The slot's number.
        slot: u32,
        /// The key within the entity. Empty only as the start of a range.
        key: &'a [u8],
    },
}

/// What a locator says of its entity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// It exists.
    Live,
    /// It does not exist, but its slot may remember its request ids.
    Tombstone,
}

impl Listing {
    /// `None` unless the value is exactly one that the SDK writes.
    #[must_use]
    pub fn of(value: Bytes) -> Option<Self> {
        let pair = KeyValue {
            value,
            ..KeyValue::default()
        };
        let locator = Locator::decode(&pair).filter(|locator| locator.encode() == pair.value)?;
        Some(match locator.state {
            State::Free | State::Pinned => Self::Live,
            State::Deleted => Self::Tombstone,
        })
    }
}

/// Decodes a key that has this layout, whether or not the collection exists.
#[must_use]
pub fn parse(stored: &[u8]) -> Option<StoredKey<'_>> {
    let (collection, rest) = stored.split_at(stored.iter().position(|byte| *byte == b'/')?);
    let (id, kind) = match rest.strip_prefix(b"/where/") {
        Some(id) => (id, KeyKind::Locator),
        None => {
            let (slot, rest) = parse_slot(rest.strip_prefix(b"/at/")?)?;
            let mut parts = rest.strip_prefix(b"/")?.splitn(2, |byte| *byte == 0);
            let (id, key) = (parts.next()?, parts.next());
            (
                id,
                key.map_or(KeyKind::Marker { slot }, |key| KeyKind::Data { slot, key }),
            )
        }
    };
    let (collection, id) = (str::from_utf8(collection).ok()?, str::from_utf8(id).ok()?);
    is_id(id).then_some(StoredKey { collection, id, kind })
}

/// Decodes `start`, if the range up to `end` lies within one entity or is one locator.
#[must_use]
pub fn parse_range<'a>(start: &'a [u8], end: &[u8]) -> Option<StoredKey<'a>> {
    let is_within = matches!(end.strip_prefix(marker_of(start))?, [] | [0, ..] | [1]);
    parse(start).filter(|_| is_within)
}

/// The marker that one of an entity's keys lies below.
#[must_use]
pub fn marker_of(stored: &[u8]) -> &[u8] {
    stored.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// What stands for an entity in `Request.passive`.
#[must_use]
pub fn name_hash(collection: &str, id: &str) -> u32 {
    [collection, "/", id]
        .iter()
        .fold(0, |hash, part| crc32c::crc32c_append(hash, part.as_bytes()))
}

/// Decodes the locator of an entity that exists: its slot, the slot in whose region it lives, and whether it is pinned.
#[must_use]
pub fn parse_locator(pair: &KeyValue) -> Option<(u32, u32, bool)> {
    Locator::live(pair).map(|it| (it.slot, it.region_slot(), it.state == State::Pinned))
}

/// The prefix of all entities in a slot.
#[must_use]
pub fn slot_prefix(collection: &str, slot: u32) -> Bytes {
    Marker::new(collection, slot, "").key
}

/// The prefix of a collection's locators.
#[must_use]
pub fn locator_prefix(collection: &str) -> Bytes {
    locator_key(collection, "")
}

pub(super) fn locator_key(collection: &str, id: &str) -> Bytes {
    [collection, "/where/", id].concat().into()
}

/// The inverse of [`Marker::stored`].
pub(super) fn own_key(stored: &Bytes) -> Bytes {
    stored.slice(stored.len().min(marker_of(stored).len() + 1)..)
}

pub(super) fn is_id(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len()) && !id.bytes().any(|byte| byte == b'/' || byte.is_ascii_control())
}

pub(super) fn is_collection(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    (1..=COLLECTION_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// One entity's place in one slot.
#[derive(Debug, Clone)]
pub(super) struct Marker {
    pub(super) slot: u32,
    pub(super) key: Bytes,
}

impl Marker {
    pub(super) fn new(collection: &str, slot: u32, id: &str) -> Self {
        let digits = [100, 10, 1].map(|unit| b'0' + (slot / unit % 10) as u8);
        let key = [collection.as_bytes(), b"/at/", &digits, b"/", id.as_bytes()];
        Self {
            slot,
            key: key.concat().into(),
        }
    }

    pub(super) fn stored(&self, key: &[u8]) -> Bytes {
        [&self.key[..], &[0], key].concat().into()
    }

    pub(super) fn stored_range(&self, start: &[u8], end: &[u8]) -> KeyRange {
        KeyRange {
            start: self.stored(start),
            end: if end.is_empty() {
                self.whole().end
            } else {
                self.stored(end)
            },
        }
    }

    /// The marker and all keys below it.
    pub(super) fn whole(&self) -> KeyRange {
        KeyRange {
            start: self.key.clone(),
            end: [&self.key[..], &[1]].concat().into(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Locator {
    pub(super) slot: u32,
    /// The slot to whose region the entity has moved with a shard of its own.
    pub(super) away: Option<u32>,
    pub(super) state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Free,
    Pinned,
    /// A tombstone: the entity does not exist, but the slot may remember its request ids.
    Deleted,
}

impl State {
    fn suffix(self) -> &'static str {
        match self {
            Self::Free => "",
            Self::Pinned => " pinned",
            Self::Deleted => " deleted",
        }
    }
}

impl Locator {
    pub(super) fn new(slot: u32, state: State) -> Self {
        Self {
            slot,
            away: None,
            state,
        }
    }

    /// The slot in whose region the entity lives.
    pub(super) fn region_slot(self) -> u32 {
        self.away.unwrap_or(self.slot)
    }

    pub(super) fn encode(self) -> Bytes {
        let away = self.away.map(|slot| format!(" in {slot:03}")).unwrap_or_default();
        format!("{:03}{away}{}", self.slot, self.state.suffix()).into()
    }

    /// A state of a later release counts as pinned, so that the entity is neither created again nor moved.
    pub(super) fn decode(pair: &KeyValue) -> Option<Self> {
        let (slot, suffix) = parse_slot(&pair.value)?;
        let away = suffix.strip_prefix(b" in ").and_then(parse_slot);
        let suffix = away.map_or(suffix, |(_, rest)| rest);
        let state = [State::Free, State::Deleted]
            .into_iter()
            .find(|it| it.suffix().as_bytes() == suffix);
        Some(Self {
            slot,
            away: away.map(|(slot, _)| slot),
            state: state.unwrap_or(State::Pinned),
        })
    }

    /// `None` for a tombstone.
    pub(super) fn live(pair: &KeyValue) -> Option<Self> {
        Self::decode(pair).filter(|locator| locator.state != State::Deleted)
    }
}

fn parse_slot(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (digits, rest) = bytes.split_at_checked(3)?;
    let push = |slot: u32, digit: &u8| Some(slot * 10 + char::from(*digit).to_digit(10)?);
    Some((digits.iter().try_fold(0, push)?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All strings of up to two characters that are special in the layout.
    fn words() -> Vec<String> {
        let letters = ["", "\0", "\x01", " ", "/", "a", "é"];
        Vec::from_iter(
            letters
                .iter()
                .flat_map(|first| letters.map(|second| [first, second].concat())),
        )
    }

    #[test]
    fn every_key_decodes_and_lies_in_no_other_entity() {
        let ids = Vec::from_iter(words().into_iter().filter(|id| is_id(id)));
        for (id, key) in ids
            .iter()
            .flat_map(|id| words().into_iter().map(move |key| (id, key)))
        {
            let (marker, key) = (Marker::new("users", 12, id), key.as_bytes());
            let (stored, kind) = (marker.stored(key), KeyKind::Data { slot: 12, key });
            assert_eq!(
                parse(&stored),
                Some(StoredKey {
                    collection: "users",
                    id,
                    kind
                })
            );
            assert_eq!(
                (marker_of(&stored), &own_key(&stored)[..]),
                (&marker.key[..], key)
            );
            assert_eq!(parse_range(&stored, b""), None);
            for other in &ids {
                let whole = Marker::new("users", 12, other).whole();
                assert_eq!(whole.contains(&stored), other == id);
                assert_eq!(parse_range(&stored, &whole.end).is_some(), other == id);
            }
        }
    }

    #[test]
    fn the_stored_format_is_stable() {
        assert_eq!(Marker::new("u", 7, "x").stored(b"k"), "u/at/007/x\0k");
        assert_eq!(locator_key("u", "x"), "u/where/x");
        for (away, state, text) in [
            (None, State::Free, "007"),
            (None, State::Pinned, "007 pinned"),
            (None, State::Deleted, "007 deleted"),
            (Some(2), State::Free, "007 in 002"),
            (Some(2), State::Pinned, "007 in 002 pinned"),
        ] {
            let locator = Locator { slot: 7, away, state };
            let pair = KeyValue {
                value: locator.encode(),
                ..KeyValue::default()
            };
            assert_eq!((Locator::decode(&pair), pair.value), (Some(locator), text.into()));
        }
        for malformed in [
            "u",
            "u/x",
            "u/at/7/x",
            "u/at/+07/x",
            "u/at/007/",
            "u/where/",
            "u/where/x\0k",
        ] {
            assert_eq!(parse(malformed.as_bytes()), None, "{malformed:?}");
        }
    }
}
