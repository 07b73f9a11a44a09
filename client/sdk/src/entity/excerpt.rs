//! The stored keys for one page of a collection's scan: those of the directory and the slots between two positions.
//!
//! The first page of each tells where its following pages lie. Together they show the position at which the scan's page
//! will be full, whether entities are small or huge, and all are then read up to there at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};

use super::layout::{self, KeyKind, Locator, marker_of};
use super::{Collection, EntityError};
use crate::grpc::PAGE_BYTES_MAX;
use crate::paging::{At, Page, Run};
use crate::proto::KeyValue;
use crate::txn::Deadline;
use crate::{Client, KeyRange, Snapshot};

/// What a pair takes in a response beside its key and value.
const PAIR_BYTES: usize = 24;

pub(super) struct Excerpt {
    /// Of the entities that exist, in order.
    pub(super) locators: Vec<(String, Locator)>,
    /// By slot. One that only a late locator names may be missing.
    pub(super) slots: BTreeMap<u32, Vec<Page>>,
    /// The position up to which all were read; `None`: the collection's end.
    pub(super) end: Option<Bytes>,
}

/// The directory or a slot.
struct Source {
    /// From the prefix to its end.
    keys: KeyRange,
    run: Run,
}

struct Reader<'a> {
    collection: &'a Collection,
    client: Client,
    start: &'a Bytes,
    limit: usize,
    snapshot: Option<&'a Snapshot>,
}

impl Excerpt {
    pub(super) async fn read(
        collection: &Collection,
        start: &Bytes,
        limit: usize,
        snapshot: Option<&Snapshot>,
    ) -> Result<Self, EntityError> {
        let reader = Reader {
            collection,
            client: match snapshot {
                Some(_) => Deadline::new(&collection.client).caller(),
                None => collection.client.clone(),
            },
            start,
            limit,
            snapshot,
        };
        let (mut directory, mut slots) = Box::pin(reader.begin()).await?;
        let reach = slots
            .values()
            .chain([&directory])
            .filter_map(|it| it.position(it.run.reach()))
            .min();
        let target = reach.into_iter().chain(reader.position_when_full(&slots)).min();
        let (client, received) = (&reader.client, AtomicUsize::default());
        let mut reads = Vec::new();
        for source in slots.values_mut().chain([&mut directory]) {
            reads.push(source.read_to(client, target.as_ref(), &received));
        }
        try_join_all(reads).await?;
        let ends = slots.values().filter_map(|it| it.position(it.run.end()));
        // A shard may end anywhere, but no locator lies within an entity.
        let after_locators = directory
            .position(directory.run.end())
            .map(|end| match end.contains(&0) {
                true => [marker_of(&end), &[1]].concat().into(),
                false => end,
            });
        let end = ends.chain(after_locators).min();
        Ok(Self {
            locators: directory
                .run
                .pages
                .iter()
                .flat_map(|page| &page.pairs)
                .filter_map(live)
                .collect(),
            slots: slots.into_iter().map(|(slot, it)| (slot, it.run.pages)).collect(),
            end,
        })
    }
}

impl Reader<'_> {
    /// A short page asks the directory first, so that it needs only the slots of its entities.
    async fn begin(&self) -> Result<(Source, BTreeMap<u32, Source>), EntityError> {
        let (name, client) = (&self.collection.name, &self.client);
        let is_long = self.limit >= 2 * client.config().limits.scan_page_pairs as usize;
        let known = match is_long {
            true => client.known_collection(name).await?.slots.len() as u32,
            false => 0,
        };
        let (directory, mut slots) = try_join(
            self.begin_source(
                layout::locator_prefix(name),
                marker_of(self.start),
                None,
                self.limit,
            ),
            self.begin_slots((0..known).collect(), None, 2 * self.limit),
        )
        .await?;
        let listed = directory.run.pages.iter().flat_map(|page| &page.pairs);
        let named = listed.filter_map(Locator::live);
        let others = BTreeSet::from_iter(named.map(|it| it.slot).filter(|slot| *slot >= known));
        let end = directory
            .position(directory.run.reach())
            .filter(|end| end > self.start);
        // Markers count too.
        let pairs = 2 * self.limit / others.len().max(1) + 2;
        let pairs = if is_long { pairs } else { pairs.min(self.limit + 2) };
        slots.extend(self.begin_slots(others, end.as_ref(), pairs).await?);
        Ok((directory, slots))
    }

    async fn begin_slots(
        &self,
        slots: BTreeSet<u32>,
        end: Option<&Bytes>,
        pairs: usize,
    ) -> Result<BTreeMap<u32, Source>, EntityError> {
        let prefixes = slots
            .iter()
            .map(|slot| layout::slot_prefix(&self.collection.name, *slot));
        let reads = Vec::from_iter(prefixes.map(|prefix| self.begin_source(prefix, self.start, end, pairs)));
        let sources = try_join_all(reads).await?;
        Ok(slots.into_iter().zip(sources).collect())
    }

    async fn begin_source(
        &self,
        prefix: Bytes,
        start: &[u8],
        end: Option<&Bytes>,
        pairs: usize,
    ) -> Result<Source, EntityError> {
        let keys = KeyRange::prefix(prefix);
        let range = KeyRange {
            start: [&keys.start[..], start].concat().into(),
            end: key_at(&keys, end),
        };
        let (range, at) = match self.snapshot {
            Some(snapshot) => snapshot.first_piece(&range)?,
            None => (range, At::Present),
        };
        let run = Run::begin(&self.client, range, at, pairs).await;
        Ok(Source {
            keys,
            run: run.map_err(|failure| self.client.read_failed(failure))?,
        })
    }

    /// Estimated by each slot's first page. `None` if all the following pages fit.
    fn position_when_full(&self, slots: &BTreeMap<u32, Source>) -> Option<Bytes> {
        let (mut pages, mut total) = (Vec::new(), (0, 0));
        for source in slots.values() {
            let first = &source.run.pages[0];
            let keys = first.pairs.iter().filter(|pair| pair.key.contains(&0)).count();
            // Entities without keys must not fill the memory.
            let size = (keys.max(first.pairs.len() / 2), first.bytes() + keys * PAIR_BYTES);
            let following = source.run.following.iter();
            pages.extend(following.filter_map(|range| Some((source.position(&range.start)?, size))));
        }
        pages.sort();
        let bytes_max = PAGE_BYTES_MAX.min(self.client.page_bytes());
        for (position, (pairs, bytes)) in pages {
            total = (total.0 + pairs, total.1 + bytes);
            if total.0 >= self.limit || total.1 > bytes_max {
                return Some(position);
            }
        }
        None
    }
}

impl Source {
    /// `None` for the end.
    fn position(&self, key: &Bytes) -> Option<Bytes> {
        key.strip_prefix(&self.keys.start[..]).map(Bytes::copy_from_slice)
    }

    async fn read_to(
        &mut self,
        client: &Client,
        end: Option<&Bytes>,
        received: &AtomicUsize,
    ) -> Result<(), EntityError> {
        let end = key_at(&self.keys, end);
        let read = self.run.read_to(client, &end, received).await;
        read.map_err(|failure| client.read_failed(failure))
    }
}

fn key_at(keys: &KeyRange, position: Option<&Bytes>) -> Bytes {
    position.map_or_else(
        || keys.end.clone(),
        |it| [&keys.start[..], &it[..]].concat().into(),
    )
}

fn live(pair: &KeyValue) -> Option<(String, Locator)> {
    let stored = layout::parse(&pair.key).filter(|it| it.kind == KeyKind::Locator)?;
    Some((stored.id.to_owned(), Locator::live(pair)?))
}
