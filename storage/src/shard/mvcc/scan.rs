//! Pages of a range: pairs, keys or their number, in either order, of the present or the past.
//!
//! As in [`read`](super::read), versions are selected under the lock and their rows are read after it.

use bytes::Bytes;

use super::index::Head;
use super::reach::Reach;
use super::read::{Located, ReadError};
use super::read_ahead::PageReader;
use crate::shard::command::KeyRun;
use crate::shard::machine::KeyValue;
use crate::shard::store::{Inner, ShardStore};
use crate::shard::{bounds, cached};
use crate::slice;

/// A longer page is left to a thread that may block, even if all of it is cached.
const SHORT_PAGE_KEYS: usize = 128;

/// What to read.
#[derive(Debug, Clone)]
pub struct ScanQuery {
    /// The keys, as far as they are the shard's.
    pub span: KeyRun,
    /// The revision; `None`: the present.
    pub at: Option<u64>,
    /// The direction.
    pub order: ScanOrder,
    /// What is returned of each key.
    pub content: ScanContent,
    /// The most keys.
    pub limit: usize,
    /// The size of keys and values at which the page ends.
    pub bytes_max: usize,
    /// Whether the last pair may exceed it.
    pub overflow: Overflow,
    /// Where the later pages end, if they lie beyond `span`. Only read-ahead uses it.
    pub scan_end: Option<Bytes>,
}

/// The direction of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanOrder {
    /// From the first key.
    Ascending,
    /// From the last key.
    Descending,
}

/// What a scan returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScanContent {
    /// Whole pairs.
    Pairs,
    /// No values. Current versions come from the index alone, and have no leases.
    Keys,
    /// Only the number of keys.
    Count,
}

/// What happens to the pair that crosses a page's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overflow {
    /// It ends the page, so every page makes progress.
    Included,
    /// It is left for the next page.
    Excluded,
}

/// Pairs of a range, all as of one revision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScanPage {
    /// The pairs, in the order of the scan.
    pub pairs: Vec<KeyValue>,
    /// The result of [`ScanContent::Count`].
    pub count: u64,
    /// The start of the next page, or its end in descending order; `None`: the range is exhausted in this shard.
    pub next: Option<Bytes>,
    /// The shard's revision that the page shows.
    pub revision: u64,
}

enum Selected {
    Key(KeyValue),
    Row(Located),
}

/// The keys of a page so far, and their bytes.
type Taken = (usize, usize);

/// A page without its pairs, and their versions.
struct Selection {
    page: ScanPage,
    versions: Vec<Selected>,
    /// Present if the page is not full, and goes on at its `next`.
    unfinished: Option<Taken>,
    /// Of the shard's range.
    generation: u64,
}

impl Selected {
    fn row(&self) -> Option<&Located> {
        match self {
            Self::Key(_) => None,
            Self::Row(located) => Some(located),
        }
    }
}

impl ScanOrder {
    pub(in crate::shard) fn next<I: DoubleEndedIterator>(self, items: &mut I) -> Option<I::Item> {
        match self {
            Self::Ascending => items.next(),
            Self::Descending => items.next_back(),
        }
    }

    /// The bound of a page that begins with `key`.
    pub(in crate::shard) fn bound(self, key: &[u8]) -> Bytes {
        key.iter()
            .copied()
            .chain((self == Self::Descending).then_some(0))
            .collect()
    }
}

impl ScanQuery {
    /// All pairs of the present, in key order.
    pub fn of(span: KeyRun) -> Self {
        Self {
            span,
            at: None,
            order: ScanOrder::Ascending,
            content: ScanContent::Pairs,
            limit: usize::MAX,
            bytes_max: usize::MAX,
            overflow: Overflow::Included,
            scan_end: None,
        }
    }

    /// Adds a pair's size to `used`; false if the page ends before that pair.
    fn admit(&self, used: &mut usize, bytes: usize) -> bool {
        let before = std::mem::replace(used, *used + bytes);
        match self.overflow {
            Overflow::Included => before < self.bytes_max.max(1),
            Overflow::Excluded => *used <= self.bytes_max,
        }
    }

    fn rest_from(&self, next: &Bytes) -> KeyRun {
        match self.order {
            ScanOrder::Ascending => KeyRun::new(next, &self.span.end),
            ScanOrder::Descending => KeyRun::new(&self.span.start, next),
        }
    }

    fn covered_by(&self, page: &ScanPage) -> KeyRun {
        match (&page.next, self.order) {
            (None, _) => self.span.clone(),
            (Some(next), ScanOrder::Ascending) => KeyRun::new(&self.span.start, next),
            (Some(next), ScanOrder::Descending) => KeyRun::new(next, &self.span.end),
        }
    }
}

impl ShardStore {
    /// [`Self::scan_page`] for the present keys in order, which come from the index. Also `None` if a folded index cannot be read.
    pub fn scan_keys(&self, span: &KeyRun, limit: usize, bytes_max: usize) -> Option<ScanPage> {
        let query = ScanQuery {
            content: ScanContent::Keys,
            limit,
            bytes_max,
            ..ScanQuery::of(span.clone())
        };
        self.scan_page(&query).ok().flatten()
    }

    /// One page; `None` while a write lock lies in a page of the present.
    pub fn scan_page(&self, query: &ScanQuery) -> Result<Option<ScanPage>, ReadError> {
        let unlocked = self.read_span(query, |inner, reach| {
            let first = select(inner, query, reach, (0, 0))?;
            let is_locked = query.at.is_none() && inner.state.blocks_read(|| query.covered_by(&first.page));
            // A lock beyond the first slice may be gone by the time that a count reaches its key.
            let counts_on = query.content == ScanContent::Count
                && (query.at.is_some() || !inner.state.blocks_read(|| query.span.clone()));
            Ok((!is_locked).then_some((first, counts_on)))
        })?;
        let Some((first, counts_on)) = unlocked else {
            return Ok(None);
        };
        let all = self.select_on(first, query)?;
        let page = match counts_on {
            true => self.count_on(all, query),
            false => self.fill_page(all.page, all.versions, query),
        };
        page.map(Some)
    }

    fn select_page(&self, query: &ScanQuery) -> Result<Selection, ReadError> {
        let first = self.read_span(query, |inner, reach| select(inner, query, reach, (0, 0)))?;
        self.select_on(first, query)
    }

    /// Completes a page of the past that was cut among newer keys. The lock is released between the slices, and a split
    /// or merge ends the page.
    fn select_on(&self, mut all: Selection, query: &ScanQuery) -> Result<Selection, ReadError> {
        while let Some(taken) = all.unfinished
            && let Some(next) = &all.page.next
        {
            cached::will_block()?;
            let rest = ScanQuery {
                span: query.rest_from(next),
                ..query.clone()
            };
            let more = self.read_span(&rest, |inner, reach| select(inner, &rest, reach, taken))?;
            if more.generation != all.generation {
                break;
            }
            all.versions.extend(more.versions);
            all.page.count += more.page.count;
            (all.page.next, all.unfinished) = (more.page.next, more.unfinished);
        }
        Ok(all)
    }

    fn read_span<T>(
        &self,
        query: &ScanQuery,
        read: impl FnMut(&Inner, &Reach<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let span = (&query.span.start[..], bounds::end(&query.span.end));
        self.shared.read_range(span, query.order, query.at, read)
    }

    /// Adds further slices to a count, at its revision. The lock is released between them.
    fn count_on(&self, first: Selection, query: &ScanQuery) -> Result<ScanPage, ReadError> {
        let mut page = first.page;
        while page.count < query.limit as u64
            && let Some(next) = &page.next
        {
            cached::will_block()?;
            let rest = ScanQuery {
                span: query.rest_from(next),
                at: Some(page.revision),
                limit: query.limit - page.count as usize,
                ..query.clone()
            };
            match self.select_page(&rest) {
                Ok(more) if more.generation != first.generation => break,
                Ok(more) => (page.count, page.next) = (page.count + more.page.count, more.page.next),
                Err(ReadError::Compacted { .. }) => break,
                Err(error) => return Err(error),
            }
        }
        Ok(page)
    }

    /// Where the pages after the next would begin, if each had as many keys as `page`. None unless the limit has ended
    /// that. The lock is released after each.
    pub fn page_starts(
        &self,
        query: &ScanQuery,
        page: &ScanPage,
        pages_max: usize,
    ) -> Result<Vec<Bytes>, ReadError> {
        let is_full = page.pairs.len() == query.limit && query.order == ScanOrder::Ascending;
        let (mut starts, mut next) = (Vec::new(), page.next.clone().filter(|_| is_full));
        while let Some(start) = next.filter(|_| starts.len() < pages_max) {
            cached::will_block()?;
            let rest = ScanQuery {
                span: KeyRun::new(&start, &query.span.end),
                content: ScanContent::Count,
                ..query.clone()
            };
            next = self.select_page(&rest)?.page.next;
            starts.extend(next.clone());
        }
        Ok(starts)
    }

    /// Pairs of `[start, end)` at the revision `at`, in key order. An `end` of `None` means the shard's.
    pub fn scan_at(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: usize,
        bytes_max: usize,
        at: u64,
    ) -> Result<ScanPage, ReadError> {
        let [start, end] = [start, end.unwrap_or_default()].map(Bytes::copy_from_slice);
        let query = ScanQuery {
            at: Some(at),
            limit,
            bytes_max,
            ..ScanQuery::of(KeyRun { start, end })
        };
        let all = self.select_page(&query)?;
        self.fill_page(all.page, all.versions, &query)
    }

    /// The same at the newest revision, regardless of locks.
    pub fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<ScanPage, ReadError> {
        self.scan_at(start, end, limit, bytes_max, self.revision())
    }

    /// The index lacks the sizes of superseded versions, so the page may end earlier than selected.
    fn fill_page(
        &self,
        mut page: ScanPage,
        selected: Vec<Selected>,
        query: &ScanQuery,
    ) -> Result<ScanPage, ReadError> {
        let end = bounds::end(query.scan_end.as_ref().unwrap_or(&query.span.end));
        let (mut reader, mut used) = (PageReader::new(&self.shared, selected.len(), end), 0);
        if query.order == ScanOrder::Descending {
            reader = reader.descending(&query.span.start);
        }
        page.pairs.reserve_exact(selected.len());
        let mut selected = selected.into_iter();
        while let Some(version) = selected.next() {
            let mut pair = match version {
                Selected::Key(pair) => pair,
                Selected::Row(located) => {
                    reader.read(located, selected.as_slice().iter().filter_map(Selected::row))?
                }
            };
            if !query.admit(&mut used, pair.key.len() + pair.value.len()) {
                page.next = Some(query.order.bound(&pair.key));
                break;
            }
            if query.content == ScanContent::Keys {
                pair.value = Bytes::new();
            }
            page.pairs.push(pair);
        }
        Ok(page)
    }
}

/// One slice of a page, after what was taken in those before.
fn select(
    inner: &Inner,
    query: &ScanQuery,
    reach: &Reach<'_>,
    (mut taken, mut used): Taken,
) -> Result<Selection, ReadError> {
    let (start, end) = (&query.span.start, bounds::end(&query.span.end));
    if let Some(at) = query.at {
        inner.check_readable(start, end, at)?;
        reach.allow_cut();
    }
    let mut page = ScanPage {
        revision: query.at.unwrap_or(inner.state.revision),
        ..ScanPage::default()
    };
    let mut versions = Vec::new();
    let keys = inner
        .state
        .keys
        .scan_within(start, end, query.order, page.revision, Some(reach));
    let keys = keys.take_while(|(key, ..)| !reach.is_beyond_cut(key));
    let keys = keys.filter(|(key, ..)| !crate::shard::staged::is_hidden(key));
    let limit = match query.content {
        ScanContent::Count => query.limit.min(slice::keys_max()),
        _ => query.limit,
    };
    for (key, revision, head) in keys {
        let key = &key;
        if taken > SHORT_PAGE_KEYS {
            cached::will_block()?;
        }
        let bytes = match (query.content, head) {
            (ScanContent::Count, _) => 0,
            (ScanContent::Pairs, Some(head)) => key.len() + head.value_len as usize,
            _ => key.len(),
        };
        if taken >= limit.max(1) || !query.admit(&mut used, bytes) {
            page.next = Some(query.order.bound(key));
            break;
        }
        match (query.content, head) {
            (ScanContent::Count, _) => page.count += 1,
            (ScanContent::Keys, Some(head)) => versions.push(Selected::Key(without_value(key, &head))),
            (ScanContent::Pairs, Some(head)) if is_only_a_key(inner, key, &head) => {
                versions.push(Selected::Key(without_value(key, &head)));
            }
            _ => versions.push(Selected::Row(inner.locate(key, revision))),
        }
        taken += 1;
    }
    let cut = reach.cut().filter(|_| page.next.is_none());
    if let Some(cut) = &cut {
        page.next = Some(query.order.bound(cut));
    }
    Ok(Selection {
        page,
        versions,
        unfinished: cut.map(|_| (taken, used)),
        generation: inner.state.range.r#gen,
    })
}

/// Whether the index has all of a current version, as for an entity's marker. Between the slices of an entry, a deleted
/// key may have left the tables of leases and expiries before the index.
fn is_only_a_key(inner: &Inner, key: &[u8], head: &Head) -> bool {
    let is_timed = || inner.state.leases.of(key) != 0 || inner.state.expiries.of(key).is_some();
    head.value_len == 0 && !inner.is_amid_entry && !is_timed()
}

fn without_value(key: &[u8], head: &Head) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(key),
        value: Bytes::new(),
        create_revision: head.create_revision,
        mod_revision: head.mod_revision,
        version: head.version,
        lease: 0,
        expires_at_ms: 0,
    }
}
