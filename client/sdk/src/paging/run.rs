//! The beginning of a range, in two round trips: its first page, and then the following ones at once.

use std::future::poll_fn;
use std::sync::atomic::AtomicUsize;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::page::{At, Content, Order, Page, PageRequest};
use super::{Joiner, Pager};
use crate::client::Client;
use crate::error::{End, Failure};
use crate::operation::KeyRange;
use crate::request::nearer;

/// A host names no more pages.
const DEPTH_MAX: usize = 64;

/// Pages without a gap. They count as the use of no entity.
pub(crate) struct Run {
    /// Never empty.
    pub(crate) pages: Vec<Page>,
    /// The ranges of the pages that can be read next. Each has about as many keys as the first.
    pub(crate) following: Vec<KeyRange>,
    at: At,
}

impl Run {
    /// Reads up to `pairs`, or one page if that is less, and learns where the pages with the others lie. If a
    /// shard ends within that page, the next shards fill it at the same instant.
    pub(crate) async fn begin(
        client: &Client,
        range: KeyRange,
        at: At,
        pairs: usize,
    ) -> Result<Self, Failure> {
        let full = client.config().limits.scan_page_pairs.max(1) as usize;
        let pages_ahead = (pairs / full).saturating_sub(1).min(DEPTH_MAX);
        let request = PageRequest {
            range,
            at,
            order: Order::Ascending,
            content: Content::Pairs,
            limit: pairs.min(full) as u32,
            bytes_max: client.page_bytes() as u32,
            is_ahead: false,
            pages_ahead,
            is_passive: true,
            scan_end: None,
        };
        let mut page = send(request, client, &AtomicUsize::default()).await?;
        if at == At::Present
            && page.ends_shard
            && let (Some(rest), Some(mut joiner)) = (page.rest.clone(), Joiner::for_client(client))
        {
            let mut pager = Pager::new(client.clone(), [(rest, at)]);
            pager.is_of_snapshot = true;
            joiner.push(page);
            return Ok(Self {
                pages: poll_fn(|cx| joiner.poll_next(&mut pager, cx, pairs.min(full))).await?,
                following: Vec::new(),
                at,
            });
        }
        // A host names no start after the last page of a shard.
        let has_last = page.starts.len() < pages_ahead && !page.ends_shard;
        let mut following = page.take_following();
        if has_last {
            following.extend(page.rest.clone());
        }
        Ok(Self {
            pages: vec![page],
            following,
            at,
        })
    }

    /// Reads the following pages, as far as they lie before `end`. It stops after one that comes back short.
    pub(crate) async fn read_to(
        &mut self,
        client: &Client,
        end: &Bytes,
        received: &AtomicUsize,
    ) -> Result<(), Failure> {
        let (first, at) = (&self.pages[0], self.at);
        // Later pairs may be larger.
        let (limit, bytes_max) = (first.pairs.len() as u32, (2 * first.bytes()) as u32);
        let wanted = std::mem::take(&mut self.following)
            .into_iter()
            .filter(|range| range.start < *end);
        let requests = Vec::from_iter(wanted.map(|range| {
            let request = PageRequest {
                range: KeyRange {
                    end: nearer(&range.end, end),
                    ..range
                },
                at,
                order: Order::Ascending,
                content: Content::Pairs,
                limit,
                bytes_max,
                is_ahead: true,
                pages_ahead: 0,
                is_passive: true,
                scan_end: Some(end.clone()),
            };
            send(request, client, received)
        }));
        for page in try_join_all(requests).await? {
            if page.covered.start != *self.end() {
                break;
            }
            self.pages.push(page);
        }
        Ok(())
    }

    /// The key after those that were read.
    pub(crate) fn end(&self) -> &Bytes {
        &self.pages[self.pages.len() - 1].covered.end
    }

    /// The key after those that can be read.
    pub(crate) fn reach(&self) -> &Bytes {
        self.following.last().map_or(self.end(), |range| &range.end)
    }
}

async fn send(request: PageRequest, client: &Client, received: &AtomicUsize) -> Result<Page, Failure> {
    let sent = Box::pin(request.send(client, received)).await;
    if sent.as_ref().is_err_and(|failure| failure.end == End::Deadline) {
        client
            .shared()
            .page_size
            .record_timeout(client.config().clock.now());
    }
    sent
}
