//! Replays another store's changes at their own revisions, so that a copy keeps up with its source.
//!
//! A revision that the keyspace has already is skipped, so a command can be sent again. No revision spans two
//! commands: watches, snapshots and scrubs rely on a checkpoint holding all rows of its revision.

use std::collections::BTreeSet;

use godwit_etcdpb::{KeyValue, Replay};

use super::apply::Import;
use super::{Error, LEASE_TTL_MAX};
use crate::shard::Rules;
use crate::shard::inputs::Inputs;
use crate::shard::machine::State;
use crate::shard::mvcc::fresh::{FreshRow, unpinned};
use crate::shard::mvcc::index::Head;
use crate::shard::record::Row;

pub(super) struct Replaying<'a> {
    replay: &'a Replay,
    checked: usize,
    /// The items are the changes, and then the ended leases.
    applied: usize,
    /// The keyspace's revision before the command, once its changes are checked.
    before: Option<i64>,
    /// The revision of the last change that was checked.
    reached: u64,
    new_leases: BTreeSet<i64>,
}

impl<'a> Replaying<'a> {
    pub(super) fn new(replay: &'a Replay) -> Self {
        Self {
            replay,
            checked: 0,
            applied: 0,
            before: None,
            reached: 0,
            new_leases: BTreeSet::new(),
        }
    }

    fn check_next(&mut self, state: &State) -> Result<(), Error> {
        if state.rules < Rules::V6 {
            return Err(Error::Malformed);
        }
        let Some(change) = self.replay.changes.get(self.checked) else {
            self.before = Some(state.revision.cast_signed());
            return state.check_room_for_leases(self.new_leases.len());
        };
        self.checked += 1;
        let pair = change.pair.as_ref().ok_or(Error::Malformed)?;
        if pair.mod_revision <= state.revision.cast_signed() {
            return Ok(());
        }
        let (reached, revision) = (
            self.reached.max(state.revision),
            pair.mod_revision.cast_unsigned(),
        );
        if pair.key.is_empty() || pair.version < 0 || !(reached..=reached + 1).contains(&revision) {
            return Err(Error::Malformed);
        }
        self.reached = revision;
        self.new_leases
            .extend(Some(pair.lease).filter(|id| *id != 0 && !state.has_lease(*id)));
        Ok(())
    }
}

impl Import for Replaying<'_> {
    /// A revision is published when the next one begins, or after the last change.
    fn advance(&mut self, state: &mut State) -> Result<Option<usize>, Error> {
        let Some(before) = self.before else {
            return self.check_next(state).map(|()| Some(0));
        };
        let at = self.applied;
        self.applied += 1;
        if let Some(change) = self.replay.changes.get(at) {
            let Some(pair) = change.pair.as_ref().filter(|pair| pair.mod_revision > before) else {
                return Ok(Some(0));
            };
            let bytes = pair.key.len() + pair.value.len();
            state.revision = pair.mod_revision.cast_unsigned() - 1;
            state.replay_change(pair, change.ordinal);
            return Ok(Some(bytes));
        }
        state.revision = state.revision.max(self.reached);
        let Some(id) = self.replay.ended_leases.get(at - self.replay.changes.len()) else {
            return Ok(None);
        };
        // Deleting its keys would make a revision that the source does not have.
        if state.leases.key_count(id.cast_unsigned()) == 0 {
            state.end_lease(id.cast_unsigned(), None, &mut Inputs::default());
        }
        Ok(Some(0))
    }
}

impl State {
    fn replay_change(&mut self, pair: &KeyValue, ordinal: u32) {
        let revision = pair.mod_revision.cast_unsigned();
        if self.keys.has(&pair.key, revision) {
            return;
        }
        let row = match pair.version {
            0 if self.keys.live(&pair.key).is_none() => return,
            0 => Row {
                ordinal,
                ..Row::default()
            },
            version => Row {
                create_revision: pair.create_revision.cast_unsigned(),
                version: version.cast_unsigned(),
                value: unpinned(pair.value.clone()),
                lease: pair.lease.cast_unsigned(),
                ordinal,
                expiry: None,
            },
        };
        if row.lease != 0 && !self.has_lease(pair.lease) {
            self.leases.set(row.lease, LEASE_TTL_MAX.cast_unsigned() * 1_000);
        }
        let (key, _) = self.keys.succeed(&pair.key, |_| Head::new(revision, &row));
        self.leases.attach(&key, row.lease);
        self.fresh.insert(revision, FreshRow { key, row });
    }
}
