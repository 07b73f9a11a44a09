//! Reads at a consistent cut.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::budget::Budget;
use super::cut::{Cut, Gates};
use super::spans::{between, rest_from, single};
use crate::client::{Client, misread};
use crate::error::{Failure, ReadError};
use crate::operation::{Fetched, KeyRange};
use crate::proto::{self, Hold, KeyValue, reply};
use crate::request::{Operation, nearer};
use crate::scan::Scan;
use crate::setback::Refusal;
use crate::watch::common;

/// A range as it was at one instant, across shards. It holds nothing on the hosts, and can be read for as
/// long as they retain old versions, also after splits and merges.
#[derive(Debug, Clone)]
pub struct Snapshot {
    client: Client,
    range: KeyRange,
    cut: Arc<Cut>,
}

/// Pairs from one shard.
pub(super) struct Page {
    pub(super) pairs: Vec<KeyValue>,
    /// There are no other pairs in this range.
    pub(super) covered: KeyRange,
    pub(super) revision: u64,
}

impl Client {
    /// A consistent view of `range` as of one instant during this call. If the range is being written, those
    /// writes pause for a few round trips.
    ///
    /// # Errors
    /// [`ReadError::Incompatible`] before cluster version 5.
    pub fn snapshot(&self, range: KeyRange) -> BoxFuture<'_, Result<Snapshot, ReadError>> {
        Box::pin(async move {
            let mut gates = Gates::of_reader(self, vec![range.clone()]);
            let cut = gates.cut(&Budget::new(self), Hold::Nothing).await;
            let cut = Arc::new(cut.map_err(|failure| self.failed(failure))?);
            Ok(Snapshot {
                client: self.clone(),
                range,
                cut,
            })
        })
    }
}

impl Snapshot {
    /// Reads a key.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] outside the snapshot's range, [`ReadError::Compacted`] once it is too old.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Fetched, ReadError> {
        let key = key.into();
        let (_, revision) = self.cut.first_piece(&single(&key)).ok_or_else(outside)?;
        Ok(Budget::new(&self.client).get(key, Some(revision)).await?)
    }

    /// Reads up to `limit` of the snapshot's pairs that lie in `range`, in key order.
    pub fn scan(&self, range: KeyRange, limit: usize) -> Scan {
        let (range, limit) = common(&range, &self.range).map_or((range, 0), |shared| (shared, limit));
        Scan::new(self.client.clone(), range, limit, 0).at_cut(Arc::clone(&self.cut))
    }

    /// The revision that it shows of `range`; `None` unless that is the same for all of these keys.
    #[must_use]
    pub fn revision_of(&self, range: &KeyRange) -> Option<u64> {
        let (_, revision) = self.cut.0.at(&range.start)?;
        let is_inside = common(range, &self.range).as_ref() == Some(range);
        (is_inside && self.cut.0.overlapping(range).all(|(_, other)| other == revision)).then_some(*revision)
    }
}

impl Cut {
    /// The beginning of `range` that has one revision.
    pub(super) fn first_piece(&self, range: &KeyRange) -> Option<(KeyRange, u64)> {
        let (piece, revision) = self.0.at(&range.start)?;
        Some((common(piece, range)?, *revision))
    }

    /// The first page of a range, and what is left to read.
    pub(crate) async fn page(
        &self,
        client: &Client,
        range: &KeyRange,
        limit: usize,
    ) -> Result<(Vec<KeyValue>, Option<KeyRange>), Failure> {
        let (piece, revision) = self.first_piece(range).ok_or_else(outside)?;
        let page = Budget::new(client).page(&piece, limit, Some(revision)).await?;
        Ok((page.pairs, rest_from(range, &page.covered.end)))
    }
}

/// Reads at a revision or of the present. A shard is empty at revision 0, which on the wire means the
/// present.
impl Budget {
    pub(super) async fn get(&self, key: Bytes, at: Option<u64>) -> Result<Fetched, Failure> {
        if at == Some(0) {
            return Ok(Fetched {
                revision: 0,
                pair: None,
            });
        }
        self.client.shared().counters.gets.add(1);
        let answer = self
            .send(Operation::Get(proto::Get {
                key,
                revision: at.unwrap_or(0),
            }))
            .await?;
        match answer.result {
            reply::Result::Get(found) => Ok(Fetched {
                revision: at.unwrap_or(answer.revision),
                pair: found.pair,
            }),
            _ => Err(misread()),
        }
    }

    pub(super) async fn page(
        &self,
        range: &KeyRange,
        limit: usize,
        at: Option<u64>,
    ) -> Result<Page, Failure> {
        if at == Some(0) {
            return Ok(Page {
                pairs: Vec::new(),
                covered: range.clone(),
                revision: 0,
            });
        }
        self.client.shared().counters.scan_pages.add(1);
        let pairs_max = self.client.config().limits.scan_page_pairs.max(1);
        let scan = proto::Scan {
            start: range.start.clone(),
            end: range.end.clone(),
            limit: u32::try_from(limit).unwrap_or(u32::MAX).min(pairs_max),
            revision: at.unwrap_or(0),
        };
        let answer = self.send(Operation::Scan(scan)).await?;
        let reply::Result::Scan(found) = answer.result else {
            return Err(misread());
        };
        let end = nearer(&found.next, &nearer(&range.end, &answer.shard.end));
        Ok(Page {
            pairs: found.pairs,
            covered: between(&range.start, &end),
            revision: answer.revision,
        })
    }
}

fn outside() -> Failure {
    Failure::refused(Refusal::Invalid, "the key lies outside the snapshot's range")
}
