//! Reads at a consistent cut.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::cut::{Cut, Gates, pass};
use super::deadline::Deadline;
use super::keep::Keeper;
use super::spans::{RangeMap, single};
use super::token::{SnapshotToken, TokenError};
use crate::client::{Client, misread};
use crate::error::{Failure, ReadError};
use crate::operation::{Fetched, KeyRange};
use crate::paging::At;
use crate::proto::{self, Hold, reply};
use crate::request::Operation;
use crate::scan::Scan;
use crate::watch::common;

/// A range as it was at one instant, across shards. It can be read for as long as the hosts retain old versions, also
/// after splits and merges. While it is being read they retain them for up to an hour more.
#[derive(Debug, Clone)]
pub struct Snapshot {
    client: Client,
    range: KeyRange,
    cut: Arc<Cut>,
    keeper: Keeper,
}

impl Client {
    /// A consistent view of `range` as of one instant during this call. If the range is being written, the
    /// writes of each shard usually pause for its round trip to this client.
    pub fn snapshot(&self, range: KeyRange) -> BoxFuture<'_, Result<Snapshot, ReadError>> {
        Box::pin(async move {
            range.check_order()?;
            let taken = Snapshot::take(&Deadline::new(self), range, Hold::Nothing).await;
            Ok(taken.map_err(|failure| self.failed(failure))?)
        })
    }

    /// The snapshot that a token names, narrowed to `range`. It sends no request.
    pub fn snapshot_at(&self, token: &SnapshotToken, range: KeyRange) -> Result<Snapshot, TokenError> {
        let cut = Arc::new(Cut(token.within(self.shared(), &range)?.into_iter().collect()));
        let whole = Cut(token.within(self.shared(), &token.range())?.into_iter().collect());
        Ok(Snapshot {
            client: self.clone(),
            range,
            cut,
            keeper: Keeper::new(self, whole.into()),
        })
    }
}

/// `None` if `reads` still hold, and so all held before this call. Otherwise a snapshot of `range`, in which
/// to repeat them.
pub(crate) async fn validate_or_snapshot(
    client: Client,
    reads: RangeMap<u64>,
    range: KeyRange,
) -> Result<Option<Snapshot>, Failure> {
    let deadline = Deadline::by_read_rule(&client);
    if pass(&deadline, &reads, 0, Hold::Nothing).await?.is_current {
        return Ok(None);
    }
    // A shard pauses a reader at each failed pass without gates, so more of those could use up the deadline.
    Snapshot::take(&deadline, range, Hold::Writes).await.map(Some)
}

impl Snapshot {
    async fn take(deadline: &Deadline, range: KeyRange, first: Hold) -> Result<Self, Failure> {
        let client = &deadline.client;
        let mut gates = Gates::of_reader(client, vec![range.clone()]);
        let cut = Arc::new(gates.cut(deadline, first).await?);
        Ok(Self {
            client: client.clone(),
            range,
            keeper: Keeper::of_fresh(client, cut.clone()),
            cut,
        })
    }

    pub(crate) fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Its range in parts that have one revision each, in key order.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = (KeyRange, At)> {
        self.cut.pieces(&self.range)
    }

    /// Names it for watches, comparisons and other clients.
    #[must_use]
    pub fn token(&self) -> SnapshotToken {
        SnapshotToken::new(self.client.shared(), self.cut.0.iter().cloned().collect())
    }

    /// Reads a key.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] outside the snapshot's range, [`ReadError::Compacted`] once it is too old.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Fetched, ReadError> {
        let key = key.into();
        let (_, revision) = self
            .cut
            .first_piece(&single(&key))
            .ok_or(TokenError::OutOfRange)?;
        self.keeper.note_read();
        Ok(Deadline::new(&self.client).get(key, Some(revision)).await?)
    }

    /// Reads up to `limit` of the snapshot's pairs that lie in `range`, in key order.
    pub fn scan(&self, range: KeyRange, limit: usize) -> Scan {
        Scan::new(
            &Deadline::new(&self.client).caller(),
            self.cut.pieces(&range),
            limit,
        )
        .asked_for(range)
        .keeping(self.keeper.clone())
    }

    /// The beginning of `range` that has one revision, for a caller that reads it itself.
    pub(crate) fn first_piece(&self, range: &KeyRange) -> Result<(KeyRange, At), ReadError> {
        let (piece, revision) = self.cut.first_piece(range).ok_or(TokenError::OutOfRange)?;
        self.keeper.note_read();
        Ok((piece, At::Cut(revision)))
    }

    /// Counts as being read until the task is dropped.
    pub(crate) fn keep_reading(&self) -> tokio::task::JoinSet<()> {
        self.keeper.clone().keep_reading()
    }

    /// The number of the snapshot's keys that lie in `range`.
    pub async fn count(&self, range: KeyRange) -> Result<u64, ReadError> {
        self.scan(range, usize::MAX).count().await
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

    /// The parts of `range` that it covers, in key order.
    pub(super) fn pieces(&self, range: &KeyRange) -> impl Iterator<Item = (KeyRange, At)> {
        self.0
            .within(range)
            .filter_map(|(piece, revision)| Some((common(piece, range)?, At::Cut(*revision))))
    }
}

/// Reads at a revision or of the present. A shard is empty at revision 0, which on the wire means the
/// present.
impl Deadline {
    pub(crate) async fn get(&self, key: Bytes, at: Option<u64>) -> Result<Fetched, Failure> {
        if at == Some(0) {
            return Ok(Fetched {
                revision: 0,
                pair: None,
            });
        }
        self.client.shared().counters.gets.add(1);
        let (caller, revision) = (self.caller(), at.unwrap_or(0));
        let call = caller.call(Operation::Get(proto::Get { key, revision }));
        let answer = Box::pin(if at.is_some() { call.in_snapshot() } else { call }.run()).await?;
        match answer.result {
            reply::Result::Get(found) => Ok(Fetched {
                revision: at.unwrap_or(answer.revision),
                pair: found.pair,
            }),
            _ => Err(misread()),
        }
    }
}
