//! The part of a merge that grows with the shards, done without the shard's lock before the merge takes effect.
//!
//! It unites copies of both shards' sessions, request ids, leases, intents and old versions. One short step then puts those
//! in the place of the shard's own. Readers see the unmerged shard meanwhile.
//!
//! What must hold: nothing changes those tables in between, or the change is lost. No other entry is applied, nothing is
//! swept, and no checkpoint runs, since the merge has claimed the file.

use std::mem::{swap, take};

use super::merge::MergeStep;
use crate::shard::machine::{State, begin_entry, finish_entry};
use crate::shard::sliced::{Stepper, short_keys_max};
use crate::shard::store::Inner;
use crate::shard::{Answers, ApplyError, Entry, Position, ShardStore};
use crate::slice::guard;

/// A state of which only the tables count. After the merge it holds those that were replaced, which take long to free.
pub(super) struct Union(State);

impl Union {
    /// Takes constant time.
    pub(super) fn of(own: &State) -> Self {
        let mut state = State {
            rules: own.rules,
            clock_ms: own.clock_ms,
            ttl_clock: own.ttl_clock,
            sessions: own.sessions.clone(),
            request_ids: own.request_ids.clone(),
            leases: own.leases.clone(),
            intents: own.intents.clone(),
            ..State::new(own.range.clone(), own.limits)
        };
        state.keys.dying = own.keys.dying.clone();
        Self(state)
    }

    /// Takes the tables out of the next shard's state. Returns about how many items it has visited.
    pub(super) fn absorb(&mut self, other: &mut State) -> usize {
        let own = &mut self.0;
        let items = items(own) + items(other);
        guard::visit_many(items);
        own.absorb_request_ids(other);
        drop(take(&mut other.request_ids));
        own.sessions.absorb(take(&mut other.sessions).into_inner());
        own.intents.absorb(take(&mut other.intents).into_inner());
        own.keys.dying.absorb(take(&mut other.keys.dying).into_inner());
        let leases = take(&mut other.leases).into_inner();
        own.leases.absorb(&own.range, leases, &other.range);
        items
    }

    /// Exchanges its tables for those of the state that it was made of.
    pub(super) fn install(&mut self, state: &mut State) {
        let united = &mut self.0;
        state.ttl_clock = united.ttl_clock;
        swap(&mut state.sessions, &mut united.sessions);
        swap(&mut state.request_ids, &mut united.request_ids);
        swap(&mut state.leases, &mut united.leases);
        swap(&mut state.intents, &mut united.intents);
        swap(&mut state.keys.dying, &mut united.keys.dying);
    }
}

impl Inner {
    /// Whether the step will absorb a shard, and has more to unite than one step can.
    pub(in crate::shard) fn is_long_merge(&self, step: &MergeStep) -> bool {
        let (MergeStep::Absorb(absorb), Some(dowry)) = (step, &self.dowry) else {
            return false;
        };
        self.state.check_absorb(absorb).is_ok()
            && self.is_prepared_for(step)
            && items(&self.state) + items(&dowry.state) > short_keys_max()
    }
}

impl ShardStore {
    /// Applies an entry whose merge [is long](Inner::is_long_merge).
    pub(in crate::shard) async fn merge_in_slices(
        self,
        stepper: Stepper,
        at: Position,
        entry: Entry,
    ) -> Result<Answers, ApplyError> {
        let (mut dowry, mut union) = {
            let mut inner = self.shared.write();
            let dowry = inner.dowry.take().ok_or(ApplyError::Unprepared)?;
            inner.is_resharding = true;
            begin_entry(&mut inner.state, at, &entry);
            (dowry, Union::of(&inner.state))
        };
        guard::end_step();
        let items = union.absorb(&mut dowry.state);
        stepper.count(items, 0).await;
        let (mut inner, mut outcomes) = (self.shared.write(), Vec::new());
        finish_entry(&mut inner.state, at, &entry, &mut outcomes);
        inner.absorb_united(dowry, &mut union);
        (inner.is_resharding, inner.folding.is_splitting) = (false, false);
        drop(inner);
        Ok(Answers::Native(outcomes))
    }
}

fn items(state: &State) -> usize {
    let rows = state.request_ids.count() + state.keys.dying.amount().rows;
    rows as usize + state.sessions.items() + state.leases.items() + state.intents.items()
}
