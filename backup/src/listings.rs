//! What a backup has of each entity of a collection: a merge of its saved locators and markers by id.
//!
//! The two agree, except in a partial restore point and in a backup of a cluster that has lost half of a
//! transaction.

use bytes::Bytes;
use client::entity::layout::{self, KeyKind};
use client::{KeyRange, KeyValue};

use crate::chain::Chain;
use crate::join::Keyed;
use crate::manifest::intersection;
use crate::merge::{Merged, ReadRunError};

type Pairs<'a> = Box<dyn Iterator<Item = Result<KeyValue, ReadRunError>> + 'a>;

/// The saved locator and markers of one id.
pub(crate) struct Listing {
    /// Of its locator, whether or not that was saved.
    key: Bytes,
    pub(crate) locator: Option<KeyValue>,
    /// With their slots, in order.
    pub(crate) markers: Vec<(u32, Bytes)>,
}

/// Where a restore puts an entity.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) slot: u32,
    /// The value of the saved locator, if that names the slot.
    pub(crate) locator: Option<Bytes>,
}

/// The listings of a collection, in the order of their ids. It holds a frame of each run of each slot.
pub(crate) struct Listings<'a> {
    locator_prefix: Bytes,
    cursors: Vec<Cursor<'a>>,
}

/// Over the markers of a slot, or over the locators.
struct Cursor<'a> {
    /// `None` for the locators.
    slot: Option<u32>,
    /// What precedes the id in a key.
    prefix_bytes: usize,
    pairs: Pairs<'a>,
    head: Option<KeyValue>,
}

impl Listing {
    /// `None` if the backup has no keys of the entity, or says that it was destroyed.
    pub(crate) fn place(&self) -> Option<Place> {
        let &(slot, _) = self.markers.first()?;
        let unlisted = Place { slot, locator: None };
        let Some(locator) = &self.locator else {
            return Some(unlisted);
        };
        let (slot, ..) = layout::parse_locator(locator)?;
        let locator = Some(locator.value.clone());
        match self.markers.iter().any(|(saved, _)| *saved == slot) {
            true => Some(Place { slot, locator }),
            false => Some(unlisted),
        }
    }
}

impl Keyed for Listing {
    fn key(&self) -> &Bytes {
        &self.key
    }
}

impl<'a> Listings<'a> {
    pub(crate) fn open(chain: &'a Chain, collection: &str) -> Result<Self, ReadRunError> {
        let locator_prefix = layout::locator_prefix(collection);
        let mut cursors = vec![Cursor::open(chain, None, locator_prefix.clone())?];
        let mut rest = KeyRange::prefix(format!("{collection}/at/"));
        while let Some(slot) = first_slot(chain, &rest)? {
            let prefix = layout::slot_prefix(collection, slot);
            rest.start = KeyRange::prefix(prefix.clone()).end;
            cursors.push(Cursor::open(chain, Some(slot), prefix)?);
        }
        Ok(Self {
            locator_prefix,
            cursors,
        })
    }

    fn take(&mut self, id: &Bytes) -> Result<Listing, ReadRunError> {
        let mut listing = Listing {
            key: [&self.locator_prefix[..], &id[..]].concat().into(),
            locator: None,
            markers: Vec::new(),
        };
        for cursor in self.cursors.iter_mut().filter(|it| it.id().as_ref() == Some(id)) {
            let pair = cursor.advance()?;
            match cursor.slot {
                Some(slot) => listing.markers.extend(pair.map(|marker| (slot, marker.key))),
                None => listing.locator = pair,
            }
        }
        Ok(listing)
    }
}

impl Iterator for Listings<'_> {
    type Item = Result<Listing, ReadRunError>;

    fn next(&mut self) -> Option<Self::Item> {
        let id = self.cursors.iter().filter_map(Cursor::id).min()?;
        Some(self.take(&id))
    }
}

impl<'a> Cursor<'a> {
    fn open(chain: &'a Chain, slot: Option<u32>, prefix: Bytes) -> Result<Self, ReadRunError> {
        let mut cursor = Self {
            slot,
            prefix_bytes: prefix.len(),
            pairs: markers_and_locators(chain, &KeyRange::prefix(prefix)),
            head: None,
        };
        cursor.advance()?;
        Ok(cursor)
    }

    fn id(&self) -> Option<Bytes> {
        Some(self.head.as_ref()?.key.slice(self.prefix_bytes..))
    }

    /// Returns the former head.
    fn advance(&mut self) -> Result<Option<KeyValue>, ReadRunError> {
        let next = self.pairs.next().transpose()?;
        Ok(std::mem::replace(&mut self.head, next))
    }
}

fn first_slot(chain: &Chain, range: &KeyRange) -> Result<Option<u32>, ReadRunError> {
    let first = markers_and_locators(chain, range).next().transpose()?;
    Ok(first.and_then(|pair| match layout::parse(&pair.key)?.kind {
        KeyKind::Marker { slot } => Some(slot),
        KeyKind::Locator | KeyKind::Data { .. } => None,
    }))
}

/// It opens one shard of the backup at a time.
fn markers_and_locators<'a>(chain: &'a Chain, range: &KeyRange) -> Pairs<'a> {
    let pieces = Vec::from_iter(chain.overlapping(range).map(|shard| intersection(shard, range)));
    let pairs = pieces.into_iter().flat_map(move |piece| -> Pairs<'a> {
        match Merged::of_range(chain, &piece) {
            Ok(merged) => Box::new(merged),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    });
    let is_other =
        |pair: &KeyValue| layout::parse(&pair.key).is_none_or(|key| matches!(key.kind, KeyKind::Data { .. }));
    Box::new(pairs.filter(move |pair| !pair.as_ref().is_ok_and(is_other)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entity_returns_to_the_marker_that_its_locator_names() {
        for (locator, slots, expected) in [
            (Some("002 pinned"), &[0, 2][..], Some((2, Some("002 pinned")))),
            (Some("001"), &[0, 2], Some((0, None))),
            (None, &[2], Some((2, None))),
            (Some("001"), &[], None),
            (Some("001 deleted"), &[1], None),
        ] {
            let listing = Listing {
                key: Bytes::new(),
                locator: locator.map(|value: &'static str| KeyValue {
                    value: value.into(),
                    ..KeyValue::default()
                }),
                markers: Vec::from_iter(slots.iter().map(|slot| (*slot, Bytes::new()))),
            };
            let expected = expected.map(|(slot, locator): (u32, Option<&'static str>)| Place {
                slot,
                locator: locator.map(Bytes::from),
            });
            assert_eq!(listing.place(), expected, "{locator:?} {slots:?}");
        }
    }
}
