//! One page of a range, from one shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

use crate::client::{Client, misread};
use crate::error::Failure;
use crate::operation::KeyRange;
use crate::proto::{self, KeyValue, ScanResult, reply};
use crate::request::Operation;
use crate::routes::Shard;
use crate::setback::Refusal;
use crate::txn::between;
use crate::watch::common;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Order {
    Ascending,
    Descending,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Pairs,
    Keys,
    Count,
}

/// The state that is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum At {
    Present,
    /// A revision that the caller named, which means nothing in the next shard.
    Revision(u64),
    /// A revision of a cut, which holds for these keys in any shard.
    Cut(u64),
}

pub(super) struct PageRequest {
    pub(super) range: KeyRange,
    pub(super) at: At,
    pub(super) order: Order,
    pub(super) content: Content,
    pub(super) limit: u32,
    pub(super) bytes_max: u32,
    /// The page may be empty if its first pair exceeds `bytes_max`.
    pub(super) is_ahead: bool,
    /// How many [`Page::starts`] are wanted.
    pub(super) pages_ahead: usize,
    pub(super) is_passive: bool,
    /// The end of the scan, if it goes on after `range`.
    pub(super) scan_end: Option<Bytes>,
}

#[derive(Default)]
pub(crate) struct Page {
    pub(crate) pairs: Vec<KeyValue>,
    /// The number of keys in `covered`.
    pub(crate) count: u64,
    pub(crate) covered: KeyRange,
    pub(crate) revision: u64,
    /// The revision, if it is that of a cut.
    pub(crate) at_cut: Option<u64>,
    /// `None` if no request was needed.
    pub(super) shard: Option<Arc<Shard>>,
    /// It was requested before the pages that precede it had arrived, or before it was needed.
    pub(super) is_ahead: bool,
    /// The shard has no more of the requested keys.
    pub(super) ends_shard: bool,
    /// What is left of the requested range.
    pub(super) rest: Option<KeyRange>,
    /// They divide the beginning of `rest` into pages like this one.
    pub(super) starts: Vec<Bytes>,
}

impl Order {
    pub(crate) fn of(scan: &proto::Scan) -> Self {
        if scan.reverse {
            Self::Descending
        } else {
            Self::Ascending
        }
    }

    /// The part of `range` that is read before `bound`, and the rest. An empty bound is never reached.
    pub(crate) fn split(self, range: &KeyRange, bound: &Bytes) -> (KeyRange, Option<KeyRange>) {
        let (lower, upper) = (between(&range.start, bound), between(bound, &range.end));
        match self {
            Self::Ascending if !bound.is_empty() && upper.contains(bound) => (lower, Some(upper)),
            Self::Descending if *bound > range.start => (upper, Some(lower)),
            _ => (range.clone(), None),
        }
    }

    /// From where a scan enters `first` to where it leaves `last`.
    pub(crate) fn span(self, first: &KeyRange, last: &KeyRange) -> KeyRange {
        match self {
            Self::Ascending => between(&first.start, &last.end),
            Self::Descending => between(&last.start, &first.end),
        }
    }

    /// The bound at which a scan leaves a shard.
    pub(super) fn exit(self, shard: &Shard) -> &Bytes {
        match self {
            Self::Ascending => &shard.end,
            Self::Descending => &shard.start,
        }
    }

    /// The bound at which a scan leaves a range.
    pub(crate) fn end_of(self, range: &KeyRange) -> &Bytes {
        match self {
            Self::Ascending => &range.end,
            Self::Descending => &range.start,
        }
    }

    /// The bound at which a scan enters a range.
    pub(crate) fn entry(self, range: &KeyRange) -> &Bytes {
        match self {
            Self::Ascending => &range.start,
            Self::Descending => &range.end,
        }
    }
}

impl PageRequest {
    /// The pages of a round share the link, so the rate is measured by all that it has `received`.
    pub(super) async fn send(self, client: &Client, received: &AtomicUsize) -> Result<Page, Failure> {
        let (config, size) = (client.config(), &client.shared().page_size);
        let began = config.clock.now();
        let page = self.fetch(client).await?;
        let (now, bytes) = (config.clock.now(), page.bytes());
        let total = received.fetch_add(bytes, Relaxed) + bytes;
        size.record(
            total,
            now.saturating_sub(began),
            config.retry.attempt_timeout,
            now,
        );
        Ok(page)
    }

    async fn fetch(self, client: &Client) -> Result<Page, Failure> {
        let (revision, at_cut) = match self.at {
            At::Present => (0, None),
            At::Revision(revision) => (revision, None),
            At::Cut(revision) => (revision, Some(revision)),
        };
        // A shard is empty at revision 0, which on the wire means the present.
        if at_cut == Some(0) {
            return Ok(Page {
                covered: self.range,
                at_cut,
                ends_shard: true,
                ..Page::default()
            });
        }
        client.shared().counters.scan_pages.add(1);
        let call = client.call(self.operation(revision));
        let answer = if at_cut.is_some() {
            call.in_snapshot()
        } else {
            call
        }
        .run()
        .await?;
        let reply::Result::Scan(found) = answer.result else {
            return Err(misread());
        };
        let ends_shard = found.next.is_empty();
        let bound = if ends_shard {
            self.order.exit(&answer.shard)
        } else {
            &found.next
        };
        let (covered, rest) = self.order.split(&self.range, bound);
        if !self.is_ahead && !covered.contains(&covered.start) {
            return Err(Failure::refused(
                Refusal::Incompatible,
                "a page of a scan made no progress",
            ));
        }
        Ok(Page {
            count: found.count + found.pairs.len() as u64,
            pairs: found.pairs,
            covered,
            revision: answer.revision,
            at_cut,
            shard: Some(answer.shard),
            is_ahead: self.is_ahead,
            ends_shard,
            rest,
            starts: found.page_starts,
        })
    }

    fn operation(&self, revision: u64) -> Operation {
        let scan = proto::Scan {
            start: self.range.start.clone(),
            end: self.range.end.clone(),
            limit: self.limit,
            revision,
            reverse: self.order == Order::Descending,
            count_only: self.content == Content::Count,
            bytes_max: self.bytes_max,
            read_ahead: self.is_ahead,
            pages_ahead: self.pages_ahead as u32,
            passive: self.is_passive,
            scan_end: self.scan_end.clone(),
        };
        match self.content {
            Content::Pairs => Operation::Scan(scan),
            Content::Keys | Content::Count => Operation::Keys(scan),
        }
    }
}

impl proto::Scan {
    /// The keys that a host counts for one request. It counts that many only if no key of the request is
    /// locked.
    pub const COUNTED_KEYS_MAX: usize = 1 << 16;
}

impl Page {
    /// The revision that it shows.
    pub(super) fn read_at(&self) -> u64 {
        self.at_cut.unwrap_or(self.revision)
    }

    /// The id and range version of the shard that has answered.
    pub(crate) fn shard_version(&self) -> Option<(u64, u64)> {
        self.shard.as_ref().map(|shard| (shard.id, shard.generation))
    }

    /// Whether `rest` lies in the same shard and had no lock, so that a count can continue at this revision.
    pub(super) fn is_full_count(&self) -> bool {
        let (Some(shard), Some(rest)) = (&self.shard, &self.rest) else {
            return false;
        };
        self.count >= proto::Scan::COUNTED_KEYS_MAX as u64
            && common(rest, &between(&shard.start, &shard.end)).as_ref() == Some(rest)
    }

    /// Takes the ranges of the following pages off the front of `rest`.
    pub(super) fn take_following(&mut self) -> Vec<KeyRange> {
        let mut following = Vec::new();
        for start in std::mem::take(&mut self.starts) {
            if let Some(rest) = self
                .rest
                .as_mut()
                .filter(|it| it.start < start && it.contains(&start))
            {
                following.push(between(&rest.start, &start));
                rest.start = start;
            }
        }
        following
    }

    /// Of keys and values.
    pub(crate) fn bytes(&self) -> usize {
        self.pairs
            .iter()
            .map(|pair| pair.key.len() + pair.value.len())
            .sum()
    }
}

impl ScanResult {
    /// Keeps the first `count` pairs, and lets `next` lead to the others.
    pub(crate) fn truncate(&mut self, count: usize) {
        if let Some(omitted) = self.pairs.get(count) {
            self.next = omitted
                .key
                .iter()
                .copied()
                .chain(self.reverse.then_some(0))
                .collect();
            self.pairs.truncate(count);
        }
    }
}
