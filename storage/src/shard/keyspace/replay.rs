//! Replays another store's changes at their own revisions, so that a copy keeps up with its source.
//!
//! A revision that the keyspace has already is skipped, so a command can be sent again. No revision spans two
//! commands: watches, snapshots and scrubs rely on a checkpoint holding all rows of its revision.

use godwit_etcdpb::{KeyValue, Replay};

use super::{Effect, Error, LEASE_TTL_MAX};
use crate::shard::Rules;
use crate::shard::machine::State;
use crate::shard::mvcc::fresh::{FreshRow, unpinned};
use crate::shard::mvcc::index::Head;
use crate::shard::record::Row;

impl State {
    pub(super) fn replay(&mut self, mut replay: Replay) -> Result<Effect, Error> {
        let is_new = |pair: &KeyValue| pair.mod_revision > self.revision.cast_signed();
        replay
            .changes
            .retain(|change| change.pair.as_ref().is_none_or(is_new));
        self.check_replay(&replay)?;
        for change in replay.changes {
            self.replay_change(change.pair.unwrap_or_default(), change.ordinal);
        }
        for id in replay.ended_leases.into_iter().map(i64::cast_unsigned) {
            // Deleting its keys would make a revision that the source does not have.
            if self.leases.key_count(id) == 0 {
                self.end_lease(id, None);
            }
        }
        Ok(Effect::Done)
    }

    fn check_replay(&self, replay: &Replay) -> Result<(), Error> {
        if self.rules < Rules::V6 {
            return Err(Error::Malformed);
        }
        let (mut reached, mut leases) = (self.revision, std::collections::BTreeSet::new());
        for change in &replay.changes {
            let pair = change.pair.as_ref().ok_or(Error::Malformed)?;
            let revision = pair.mod_revision.cast_unsigned();
            if pair.key.is_empty() || pair.version < 0 || !(reached..=reached + 1).contains(&revision) {
                return Err(Error::Malformed);
            }
            reached = revision;
            leases.extend(Some(pair.lease).filter(|id| *id != 0 && !self.has_lease(*id)));
        }
        self.check_room_for_leases(leases.len())
    }

    fn replay_change(&mut self, pair: KeyValue, ordinal: u32) {
        let revision = pair.mod_revision.cast_unsigned();
        if self.keys.has(&pair.key, revision) {
            return;
        }
        self.revision = revision;
        let row = match pair.version {
            0 if self.keys.live(&pair.key).is_none() => return,
            0 => Row {
                ordinal,
                ..Row::default()
            },
            version => Row {
                create_revision: pair.create_revision.cast_unsigned(),
                version: version.cast_unsigned(),
                value: unpinned(pair.value),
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
