//! An attempt's scans and counts, which merge stored keys with its buffered writes.
//!
//! Their round trips must not depend on what those writes hide. So they ask only for the gaps between deleted
//! ranges, and a [`Pager`] asks for all gaps of a shard at once. A scan reads through deleted keys, which
//! takes one request, until their values have cost it more than a few gaps would. A count skips every written
//! key.
//!
//! What must hold: each key up to the last one returned is either noted as read, or replaced by a buffered
//! write. A later write cannot uncover a replaced key, so no result rests on its stored value.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::deadline::Deadline;
use super::spans::{RangeMap, has_keys, single};
use super::tx::{Attempt, Read, bytes_of, is_compacted};
use super::writes::{is_add, is_put};
use crate::error::Failure;
use crate::operation::KeyRange;
use crate::paging::{At, Content, Order, Page, Pager};
use crate::proto::KeyValue;
use crate::proto::action::Act;
use crate::watch::common;

/// The writes in one [`Window`]. Bounds its memory, and the time for which it is built without a pause.
const WINDOW_WRITES_MAX: usize = 2_048;
/// Once a scan has fetched and dropped this much, it skips single keys too.
const WASTED_BYTES_MAX: usize = 32 << 10;
/// A scan that wants fewer bytes still gets such pages, since dropped pairs may fill them.
const PAGE_BYTES_MIN: usize = 1 << 20;

/// What a scan needs of a stored key that a buffered put overwrites.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Overwritten {
    /// Its version and its create revision.
    History,
    Nothing,
}

/// The beginning of a range, with the requests for its stored keys.
struct Window<'a> {
    keys: KeyRange,
    rest: Option<KeyRange>,
    pager: Pager,
    reader: &'a Deadline,
    puts: usize,
    /// Those that the requests do not skip.
    deleted_keys: usize,
}

/// A scan in progress.
struct Scanning<'a> {
    attempt: &'a Attempt,
    order: Order,
    limit: usize,
    bytes_max: usize,
    overwritten: Overwritten,
    /// The keys after `pairs`.
    rest: Option<KeyRange>,
    pairs: Vec<KeyValue>,
    bytes: usize,
    wasted_bytes: usize,
    /// Not yet noted, with the id and range version of its shard.
    last_read: Option<(Read, Option<(u64, u64)>)>,
}

impl Attempt {
    /// Stops after the page with which the pairs exceed `bytes_max`.
    pub(crate) fn scan(
        &self,
        range: KeyRange,
        order: Order,
        limit: usize,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Vec<KeyValue>, Failure>> {
        Box::pin(Scanning::new(self, order, limit, bytes_max).run(range))
    }

    /// The same, but as in [`Self::get_unless_replaced`] a key that a put overwrites shows as a new one.
    pub(crate) fn scan_unless_replaced(
        &self,
        range: KeyRange,
        order: Order,
        limit: usize,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Vec<KeyValue>, Failure>> {
        let scanning = Scanning {
            overwritten: Overwritten::Nothing,
            ..Scanning::new(self, order, limit, bytes_max)
        };
        Box::pin(scanning.run(range))
    }

    /// Hosts count the keys between the buffered writes.
    pub(crate) fn count(&self, range: KeyRange) -> BoxFuture<'_, Result<u64, Failure>> {
        Box::pin(async move {
            self.before_read(&range.start).await;
            let (mut rest, mut count) = (Some(range).filter(has_keys), 0);
            while let Some(range) = rest {
                let window = self.window(&range, Order::Ascending, usize::MAX, |_| true);
                let mut pager = window.pager.with_content(Content::Count);
                while let Some(page) = next_page(&mut pager, window.reader, usize::MAX).await? {
                    count += page.count;
                    self.note_read(page.covered, page.revision, page.at_cut);
                }
                (rest, count) = (window.rest, count + window.puts as u64);
            }
            Ok(count)
        })
    }

    /// It ends no later than a scan for `limit` pairs.
    fn window(
        &self,
        range: &KeyRange,
        order: Order,
        limit: usize,
        is_skipped: impl Fn(&Act) -> bool,
    ) -> Window<'_> {
        let log = self.log();
        let met = Vec::from_iter(log.writes.met_by(range, order, limit).take(WINDOW_WRITES_MAX));
        let puts = met.iter().filter(|(_, act)| is_put(act)).count();
        let (keys, rest) = match met.last() {
            Some((last, _)) if puts == limit || met.len() == WINDOW_WRITES_MAX => {
                order.split(range, order.end_of(last))
            }
            _ => (range.clone(), None),
        };
        let present = std::iter::once((keys.clone(), At::Present));
        let mut pieces = RangeMap::from_iter(present.chain(self.cut.pieces(&keys)));
        let mut deleted_keys = 0;
        for (written, act) in met {
            match is_skipped(act) {
                true => pieces.remove(written),
                false => deleted_keys += usize::from(!is_put(act)),
            }
        }
        let reader = self.reader(self.cut.0.within(&keys).next().map(|(_, revision)| *revision));
        Window {
            keys,
            rest,
            pager: Pager::new(reader.caller(), pieces.iter().cloned()).with_order(order),
            reader,
            puts,
            deleted_keys,
        }
    }
}

impl Overwritten {
    /// Whether a scan needs nothing of the stored keys under this write.
    fn is_hidden_by(self, act: &Act) -> bool {
        !is_put(act) || self == Self::Nothing && !is_add(act)
    }
}

impl<'a> Scanning<'a> {
    fn new(attempt: &'a Attempt, order: Order, limit: usize, bytes_max: usize) -> Self {
        Self {
            attempt,
            order,
            limit,
            bytes_max,
            overwritten: Overwritten::History,
            rest: None,
            pairs: Vec::new(),
            bytes: 0,
            wasted_bytes: 0,
            last_read: None,
        }
    }

    async fn run(mut self, range: KeyRange) -> Result<Vec<KeyValue>, Failure> {
        self.attempt.before_read(&range.start).await;
        self.rest = Some(range).filter(has_keys);
        while !self.is_full()
            && let Some(rest) = self.rest.clone()
        {
            self.read_window(&rest).await?;
        }
        if let Some((read, _)) = self.last_read {
            self.attempt.note(read);
        }
        Ok(self.pairs)
    }

    /// Returns early once the window's requests skip less than they should.
    async fn read_window(&mut self, rest: &KeyRange) -> Result<(), Failure> {
        let (attempt, overwritten, skips_keys) = (self.attempt, self.overwritten, self.skips_keys());
        let is_skipped =
            |act: &Act| matches!(act, Act::DeleteRange(_)) || skips_keys && overwritten.is_hidden_by(act);
        let mut window = attempt.window(rest, self.order, self.wanted(), is_skipped);
        let page_bytes = self.bytes_max.max(PAGE_BYTES_MIN).saturating_add(1);
        window.pager.limit_pages(page_bytes);
        loop {
            let wanted = self.wanted().saturating_add(window.deleted_keys);
            let Some(page) = next_page(&mut window.pager, window.reader, wanted).await? else {
                self.advance(self.order.end_of(&window.keys), Vec::new());
                return Ok(());
            };
            self.take(page);
            if self.is_full() || self.skips_keys() != skips_keys {
                return Ok(());
            }
        }
    }

    fn take(&mut self, mut page: Page) {
        let stored = std::mem::take(&mut page.pairs);
        let passed = self.advance(self.order.end_of(&page.covered), stored);
        if let Some(range) = passed.and_then(|passed| common(&passed, &page.covered)) {
            let read = Read {
                range,
                revision: page.revision,
                at_cut: page.at_cut,
            };
            self.note(read, page.shard_version());
        }
    }

    /// Takes the visible pairs up to `bound`, or up to the limit. Returns the keys that it has passed.
    fn advance(&mut self, bound: &Bytes, stored: Vec<KeyValue>) -> Option<KeyRange> {
        let (attempt, order, overwritten, wanted) =
            (self.attempt, self.order, self.overwritten, self.wanted());
        let (passed, rest) = order.split(&self.rest.take()?, bound);
        let (now_ms, log) = (attempt.now_ms(), attempt.log());
        let writes = &log.writes;
        let puts = writes
            .met_by(&passed, order, wanted)
            .filter(|(_, act)| is_put(act));
        let mut found = BTreeMap::from_iter(puts.map(|(range, _)| (range.start.clone(), None)));
        for pair in stored {
            if writes
                .at(&pair.key)
                .is_some_and(|act| overwritten.is_hidden_by(act))
            {
                self.wasted_bytes += bytes_of(&pair);
            } else {
                found.insert(pair.key.clone(), Some(pair));
            }
        }
        let visible = found
            .into_iter()
            .filter_map(|(key, pair)| writes.visible(&key, pair, now_ms));
        let pairs = match order {
            Order::Ascending => Vec::from_iter(visible.take(wanted)),
            Order::Descending => Vec::from_iter(visible.rev().take(wanted)),
        };
        let passed = match pairs.get(wanted - 1) {
            Some(last) => order.span(&passed, &single(&last.key)),
            None => passed,
        };
        self.bytes += pairs.iter().map(bytes_of).sum::<usize>();
        self.pairs.extend(pairs);
        self.rest = rest;
        Some(passed)
    }

    /// The gaps of one shard become one read, at the earliest of their revisions. A shard limits the ranges
    /// that a transaction has read, and a scan must count as one.
    fn note(&mut self, read: Read, shard: Option<(u64, u64)>) {
        if let Some((last, last_shard)) = &mut self.last_read
            && shard.is_some()
            && (*last_shard, last.at_cut) == (shard, read.at_cut)
            && self.order.end_of(&last.range) != self.order.entry(&read.range)
        {
            last.range = self.order.span(&last.range, &read.range);
            last.revision = last.revision.min(read.revision);
        } else if let Some((earlier, _)) = self.last_read.replace((read, shard)) {
            self.attempt.note(earlier);
        }
    }

    fn wanted(&self) -> usize {
        self.limit - self.pairs.len()
    }

    fn is_full(&self) -> bool {
        self.wanted() == 0 || self.bytes > self.bytes_max
    }

    fn skips_keys(&self) -> bool {
        self.wasted_bytes > WASTED_BYTES_MAX
    }
}

/// Falls back on the present if the cut is compacted.
async fn next_page(pager: &mut Pager, reader: &Deadline, wanted: usize) -> Result<Option<Page>, Failure> {
    loop {
        pager.client.options.deadline = reader.left();
        let page = pager.next(wanted).await;
        if !(is_compacted(&page) && pager.leave_cut()) {
            return page;
        }
    }
}
