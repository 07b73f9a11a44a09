//! Scans: a range of keys, a page at a time, across shards.
//!
//! A page shows one instant, in however many shards it lies, and so does a count. Each of their requests has
//! the operation's whole deadline. The pages together are not a snapshot, and may be read in any order. What
//! holds is that keys come in order and once, and that a key that exists, unchanged, from the scan's begin to
//! its end is seen, whatever splits, merges or moves meanwhile.
//!
//! A scan at a revision is a snapshot, and stays within one shard: each shard counts its own revisions. Where the range
//! goes on in another, the scan fails once it has given out what the first one has, if that is not enough.

use std::{
    collections::VecDeque,
    future::poll_fn,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::Stream;
use tokio::task::JoinSet;

use crate::{
    client::Client,
    error::ReadError,
    operation::KeyRange,
    paging::{At, Content, Joiner, Order, Page, Pager},
    proto::{KeyValue, ScanResult},
    txn::Keeper,
};

/// A scan under way. As a [`Stream`] it ends after the first error.
pub struct Scan {
    pager: Pager,
    /// `None` for a scan of the past, and for stale reads.
    joiner: Option<Joiner>,
    page: VecDeque<KeyValue>,
    /// Pairs still to be given out, those in `page` included. `usize::MAX` means all.
    limit: usize,
    /// The caller's bounds. If they are swapped, every page fails.
    asked: KeyRange,
    has_begun: bool,
    has_stream_failed: bool,
    /// Of the snapshot that is read, until the first page is requested. From then on `keeping` runs it.
    keeper: Option<Keeper>,
    keeping: Option<JoinSet<()>>,
}

impl Scan {
    pub(crate) fn new(
        client: &Client,
        pieces: impl IntoIterator<Item = (KeyRange, At)>,
        limit: usize,
    ) -> Self {
        let client = if limit == usize::MAX {
            client.for_bulk()
        } else {
            client.clone()
        };
        Self {
            pager: Pager::new(client, pieces),
            joiner: None,
            page: VecDeque::new(),
            limit,
            asked: KeyRange::all(),
            has_begun: false,
            has_stream_failed: false,
            keeper: None,
            keeping: None,
        }
    }

    pub(crate) fn of_present(client: &Client, range: KeyRange, limit: usize) -> Self {
        let mut scan = Self::new(client, [(range.clone(), At::Present)], limit).asked_for(range);
        scan.joiner = Joiner::for_client(client);
        scan.pager.pins_counts = scan.joiner.is_some();
        scan
    }

    pub(crate) fn asked_for(mut self, range: KeyRange) -> Self {
        self.asked = range;
        self
    }

    pub(crate) fn keeping(mut self, keeper: Keeper) -> Self {
        self.keeper = Some(keeper);
        self.of_snapshot()
    }

    pub(crate) fn of_snapshot(mut self) -> Self {
        self.pager.is_of_snapshot = true;
        self
    }

    /// Reads from the last key to the first.
    ///
    /// # Panics
    /// If the scan has already read a page.
    #[must_use]
    pub fn reverse(mut self) -> Self {
        assert!(!self.has_begun, "a scan cannot be reversed after it has begun");
        if let Some(joiner) = &mut self.joiner {
            joiner.reset(&mut self.pager);
        }
        self.pager = self.pager.with_order(Order::Descending);
        self
    }

    /// Lets hosts leave out values and leases.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.pager = self.pager.with_content(Content::Keys);
        self
    }

    /// Holds about this many bytes of later pages before they are needed, instead of 8 MiB. With 0, pages are
    /// read one after another.
    #[must_use]
    pub fn with_read_ahead(mut self, bytes: usize) -> Self {
        self.pager.ahead_bytes_max = bytes;
        self
    }

    /// Gives this deadline to each page that is requested from now on.
    #[must_use]
    pub fn with_deadline(mut self, deadline: Duration) -> Self {
        self.pager.client.options.deadline = deadline;
        self
    }

    /// The next pair; `None`: there are no more. After an error the scan stands where it was: calling again reads the
    /// same page again.
    pub async fn next(&mut self) -> Result<Option<KeyValue>, ReadError> {
        poll_fn(|cx| self.poll_pair(cx)).await
    }

    /// The next pairs, perhaps none. They are of one instant, unless reads are stale.
    /// `next` is where another scan would continue: its start, or its end
    /// if it is reversed. Stop when that is empty or the limit is reached.
    pub async fn next_page(&mut self) -> Result<ScanResult, ReadError> {
        if self.page.is_empty() {
            self.page = pairs_of(poll_fn(|cx| self.poll_page(cx)).await?);
        }
        let mut page = ScanResult {
            pairs: std::mem::take(&mut self.page).into(),
            next: self.pager.position(),
            reverse: self.pager.order() == Order::Descending,
            ..ScanResult::default()
        };
        page.truncate(self.limit);
        self.consume(page.pairs.len());
        Ok(page)
    }

    /// All that is left, in one go.
    pub async fn collect(mut self) -> Result<Vec<KeyValue>, ReadError> {
        let mut pairs = Vec::new();
        while let Some(pair) = self.next().await? {
            pairs.push(pair);
        }
        Ok(pairs)
    }

    /// The number of pairs that are left. Hosts count them in their indexes.
    pub async fn count(mut self) -> Result<u64, ReadError> {
        self.pager = self.pager.with_content(Content::Count);
        let mut count = self.consume(self.page.len());
        loop {
            let parts = poll_fn(|cx| self.poll_page(cx)).await?;
            if parts.is_empty() {
                return Ok(count as u64);
            }
            count += self.consume(parts.iter().map(|part| part.count as usize).sum());
        }
    }

    /// The pairs as a stream whose `next`, `collect` and `count` are those of `StreamExt`.
    pub fn into_stream(self) -> impl Stream<Item = Result<KeyValue, ReadError>> + Send + Unpin {
        self
    }

    /// Returns how many of the pairs are within the limit. An unlimited scan stays so, since it reads further ahead.
    fn consume(&mut self, pairs: usize) -> usize {
        let pairs = pairs.min(self.limit);
        if self.limit != usize::MAX {
            self.limit -= pairs;
        }
        pairs
    }

    fn poll_pair(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<KeyValue>, ReadError>> {
        while self.limit > 0 {
            if let Some(pair) = self.page.pop_front() {
                self.consume(1);
                return Poll::Ready(Ok(Some(pair)));
            }
            let parts = ready!(self.poll_page(cx))?;
            if parts.is_empty() {
                break;
            }
            self.page = pairs_of(parts);
        }
        Poll::Ready(Ok(None))
    }

    /// The parts of the next page; none after the last.
    fn poll_page(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Page>, ReadError>> {
        self.asked.check_order()?;
        if self.limit == 0 {
            return Poll::Ready(Ok(Vec::new()));
        }
        if let Some(keeper) = self.keeper.take() {
            self.keeping = Some(keeper.keep_reading());
        }
        let page = match &mut self.joiner {
            Some(joiner) => ready!(joiner.poll_next(&mut self.pager, cx, self.limit)),
            None => ready!(self.pager.poll_next(cx, self.limit)).map(Vec::from_iter),
        };
        if page.as_ref().is_ok_and(Vec::is_empty) {
            self.keeping = None;
        }
        self.has_begun |= page.is_ok();
        Poll::Ready(page.map_err(|failure| self.pager.client.failed(failure).into()))
    }
}

fn pairs_of(parts: Vec<Page>) -> VecDeque<KeyValue> {
    let joined = parts
        .into_iter()
        .map(|part| part.pairs)
        .reduce(|mut pairs, more| {
            pairs.extend(more);
            pairs
        });
    joined.unwrap_or_default().into()
}

impl Stream for Scan {
    type Item = Result<KeyValue, ReadError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_stream_failed {
            return Poll::Ready(None);
        }
        let pair = ready!(self.poll_pair(cx));
        self.has_stream_failed = pair.is_err();
        Poll::Ready(pair.transpose())
    }
}
