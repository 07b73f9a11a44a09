//! The part of a split that grows with the shard, done in slices before the split takes effect.
//!
//! It counts the upper half of the index, sorts the old versions by their side, and copies the memtable, the deadlines and
//! the request ids. Then it copies and divides the other tables without the shard's lock. Readers see the undivided shard
//! meanwhile. No entry may be applied, and nothing swept.

use bytes::Bytes;

use super::split::Split;
use crate::shard::copy_on_write::CopyOnWrite;
use crate::shard::intents::Intents;
use crate::shard::lease::Leases;
use crate::shard::machine::{State, begin_entry, finish_entry};
use crate::shard::mvcc::fresh::DividedRows;
use crate::shard::mvcc::index::DividedIndex;
use crate::shard::request_ids::RequestIds;
use crate::shard::session::Sessions;
use crate::shard::sliced::{Stepper, short_keys_max, stride};
use crate::shard::store::Inner;
use crate::shard::ttl::DividedDeadlines;
use crate::shard::{Answers, ApplyError, Entry, Position, ShardStore};
use crate::slice::guard;

/// A split in the making. Afterwards it holds what the split has replaced, which takes long to free.
pub(in crate::shard) struct Division {
    key: Bytes,
    pub(super) index: DividedIndex,
    pub(super) rows: DividedRows,
    pub(super) deadlines: DividedDeadlines,
    pub(super) request_ids: RequestIds,
    /// The lower half's and the upper half's.
    pub(super) tables: Option<[Tables; 2]>,
}

/// The tables that are divided in one pass.
pub(super) struct Tables {
    pub(super) sessions: CopyOnWrite<Sessions>,
    pub(super) leases: CopyOnWrite<Leases>,
    pub(super) intents: CopyOnWrite<Intents>,
}

impl Tables {
    /// Takes constant time.
    pub(super) fn of(state: &State) -> Self {
        Self {
            sessions: state.sessions.clone(),
            leases: state.leases.clone(),
            intents: state.intents.clone(),
        }
    }

    pub(super) fn items(&self) -> usize {
        self.sessions.items() + self.leases.items() + self.intents.items()
    }

    /// Returns halves that share nothing. The lower has no sessions: it keeps the shard's, which a failed checkpoint may
    /// change meanwhile.
    pub(super) fn divide(mut self, key: &Bytes) -> [Self; 2] {
        guard::visit_many(self.items());
        let upper = Self {
            sessions: std::mem::take(&mut self.sessions).into_inner().into(),
            leases: self.leases.split_off(key).into(),
            intents: self.intents.split_off(key).into(),
        };
        [self, upper]
    }
}

impl Division {
    pub(in crate::shard) fn of(split: &Split) -> Self {
        Self {
            key: split.key.clone(),
            index: DividedIndex::at(&split.key),
            rows: DividedRows::default(),
            deadlines: DividedDeadlines::default(),
            request_ids: RequestIds::default(),
            tables: None,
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
        let items = state.keys.versions() + state.request_ids.count() + Tables::of(state).items() as u64;
        !self.is_folded() && state.check_split(split).is_ok() && items > short_keys_max() as u64
    }
}

impl ShardStore {
    /// Applies an entry whose `split` [is long](Inner::is_long_split).
    pub(in crate::shard) async fn split_in_slices(
        self,
        stepper: Stepper,
        at: Position,
        entry: Entry,
        split: Split,
    ) -> Result<Answers, ApplyError> {
        let (mut division, mut outcomes) = (Division::of(&split), Vec::new());
        self.shared.write().is_resharding = true;
        begin_entry(&mut self.shared.write().state, at, &entry);
        loop {
            let keys = division.advance(&mut self.shared.write().state);
            if keys == 0 {
                break;
            }
            stepper.count(keys, 0).await;
        }
        let tables = Tables::of(&self.shared.read().state);
        let items = tables.items();
        guard::end_step();
        division.tables = Some(tables.divide(&split.key));
        stepper.count(items, 0).await;
        let mut inner = self.shared.write();
        finish_entry(&mut inner.state, at, &entry, &mut outcomes);
        inner.split(&split, &mut division, self.shared.owner.replica_id);
        (inner.is_resharding, inner.folding.is_splitting) = (false, false);
        drop(inner);
        Ok(Answers::Native(outcomes))
    }
}
