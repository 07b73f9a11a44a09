//! What a backup or a collection's watch needs while some shards are lost: a way to find them, and a cut of the others.
//!
//! A prepared part whose anchor lies in a lost shard cannot be resolved, so its locks would prevent every cut. This cut
//! passes such locks, and names the shards that have them. Every other transaction is in it whole or not at all.

use futures_util::future::BoxFuture;

use super::cut::{Cut, Gates, UNKNOWN, pass};
use super::deadline::Deadline;
use super::spans::RangeMap;
use crate::client::Client;
use crate::error::ReadError;
use crate::operation::KeyRange;
use crate::proto::Hold;

/// The revisions that the available shards had at one instant.
#[derive(Debug)]
pub struct AvailableCut {
    cut: Cut,
    undecided: Vec<KeyRange>,
    append_floor: u64,
}

impl Client {
    /// A cut of all keys outside `lost`, which pauses writes as a [snapshot](Self::snapshot) does.
    pub fn cut_without<'a>(&'a self, lost: &'a [KeyRange]) -> BoxFuture<'a, Result<AvailableCut, ReadError>> {
        self.cut_of(KeyRange::all(), lost)
    }

    /// The same for some keys. If it meets a lock, it also needs the right to read `lost`.
    pub(crate) fn cut_of<'a>(
        &'a self,
        keys: KeyRange,
        lost: &'a [KeyRange],
    ) -> BoxFuture<'a, Result<AvailableCut, ReadError>> {
        Box::pin(async move {
            let mut gates = Gates::without(self, keys, lost);
            let cut = gates.cut(&Deadline::new(self), Hold::Nothing).await;
            Ok(AvailableCut {
                cut: cut.map_err(|failure| self.failed(failure))?,
                undecided: std::mem::take(&mut gates.undecided),
                append_floor: gates.append_floor,
            })
        })
    }

    /// The present revision of the shard that has the first key of `range`, once all shards of the range have
    /// answered. Unlike a read, it waits for no lock. `None` if the range turns out to have been split.
    pub fn shard_revision(&self, range: KeyRange) -> BoxFuture<'_, Result<Option<u64>, ReadError>> {
        Box::pin(async move {
            range.check_order()?;
            let reads = RangeMap::from_iter([(range, UNKNOWN)]);
            let found = pass(&Deadline::new(self), &reads, 0, Hold::Nothing).await;
            let found = found.map_err(|failure| self.failed(failure))?;
            let first = found.revisions.iter().next().map(|(_, revision)| *revision);
            Ok(first.filter(|revision| *revision != UNKNOWN))
        })
    }
}

impl AvailableCut {
    /// All keys in order, those that it leaves out at revision 0.
    pub(crate) fn pieces(&self) -> Vec<(KeyRange, u64)> {
        let all = [(KeyRange::all(), 0)]
            .into_iter()
            .chain(self.cut.0.iter().cloned());
        RangeMap::from_iter(all).iter().cloned().collect()
    }

    /// The revision of `range`; `None` unless that is the same for all of its available keys.
    #[must_use]
    pub fn revision_of(&self, range: &KeyRange) -> Option<u64> {
        let (_, revision) = self.cut.0.at(&range.start)?;
        let mut pieces = self.cut.0.overlapping(range);
        pieces.all(|(_, other)| other == revision).then_some(*revision)
    }

    /// No key that was appended in the available shards before the cut has a higher number, not even a deleted one.
    #[must_use]
    pub fn append_floor(&self) -> u64 {
        self.append_floor
    }

    /// The shards with prepared writes whose outcome only a lost shard knows. The cut is without those writes.
    #[must_use]
    pub fn undecided(&self) -> &[KeyRange] {
        &self.undecided
    }
}
