//! The part of a split that grows with the shard, done in slices before the split takes effect.
//!
//! It counts the upper half of the index, sorts the old versions by their side, and copies the memtable, the deadlines and
//! the request ids. Readers see the undivided shard meanwhile. No entry may be applied, and nothing swept.

use bytes::Bytes;

use super::split::Split;
use crate::shard::command::Batch;
use crate::shard::machine::{State, begin_batch, finish_batch};
use crate::shard::mvcc::fresh::DividedRows;
use crate::shard::mvcc::index::DividedIndex;
use crate::shard::request_ids::RequestIds;
use crate::shard::sliced::{Stepper, short_keys_max, stride};
use crate::shard::store::Inner;
use crate::shard::ttl::DividedDeadlines;
use crate::shard::{ApplyError, Outcome, Position, ShardStore};

/// A split in the making. Afterwards it holds what the split has replaced, which takes long to free.
pub(in crate::shard) struct Division {
    key: Bytes,
    pub(super) index: DividedIndex,
    pub(super) rows: DividedRows,
    pub(super) deadlines: DividedDeadlines,
    pub(super) request_ids: RequestIds,
}

impl Division {
    pub(in crate::shard) fn of(split: &Split) -> Self {
        Self {
            key: split.key.clone(),
            index: DividedIndex::at(&split.key),
            rows: DividedRows::default(),
            deadlines: DividedDeadlines::default(),
            request_ids: RequestIds::default(),
        }
    }

    /// Returns about how many keys it has visited, which is 0 at the end.
    pub(super) fn advance(&mut self, state: &mut State) -> usize {
        let has_visited = state.keys.divide(&self.key, &mut self.index, stride())
            || state.expiries.divide(&self.key, &mut self.deadlines, stride())
            || state.request_ids.copy_into(&mut self.request_ids, stride());
        match has_visited {
            true => stride(),
            false => state.fresh.divide(&self.key, &mut self.rows, stride()),
        }
    }
}

impl Inner {
    /// Whether a split will be made, and of more than one step can divide.
    pub(in crate::shard) fn is_long_split(&self, split: &Split) -> bool {
        let state = &self.state;
        let items = state.keys.versions() + state.request_ids.count();
        !self.is_folded() && state.check_split(split).is_ok() && items > short_keys_max() as u64
    }
}

impl ShardStore {
    /// Applies an entry whose `split` [is long](Inner::is_long_split).
    pub(in crate::shard) async fn split_in_slices(
        self,
        stepper: Stepper,
        at: Position,
        batch: Batch,
        split: Split,
    ) -> Result<Vec<Outcome>, ApplyError> {
        let (mut division, mut outcomes) = (Division::of(&split), Vec::new());
        self.shared.write().is_dividing = true;
        begin_batch(&mut self.shared.write().state, at, &batch);
        loop {
            let keys = division.advance(&mut self.shared.write().state);
            if keys == 0 {
                break;
            }
            stepper.count(keys, 0).await;
        }
        let mut inner = self.shared.write();
        finish_batch(&mut inner.state, at, &batch, &mut outcomes);
        inner.split(&split, &mut division, self.shared.owner.replica_id);
        (inner.is_dividing, inner.folding.is_splitting) = (false, false);
        drop(inner);
        Ok(outcomes)
    }
}
