//! The state in memory that a snapshot makes, built while its records arrive.
//!
//! Rows come in the order of their revisions, as they are read when a file is opened, so the same calls make the same index. What
//! only the last checkpoint of a stream knows, its leases above all, is put together with them at the end.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::file::restore;
use super::index::{Head, KeyIndex};
use super::key::Key;
use super::machine::State;
use super::record::{CheckpointBody, Row, SessionBody, row_key};
use super::session::Sessions;

/// What is known of the records that have arrived.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    keys: KeyIndex,
    /// The keys whose newest row names a lease.
    leased: BTreeMap<Key, u64>,
    sessions: Sessions,
    /// Rows that left the index and are still in the file.
    forgotten: VecDeque<(u64, Key)>,
}

impl Arrivals {
    /// Takes note of a row. No row of a higher revision may have arrived.
    pub(super) fn add_row(&mut self, revision: u64, key: &[u8], row: &Row) {
        let key = self.keys.record(key, Head::new(revision, row));
        match row.lease {
            0 => self.leased.remove(&key),
            lease => self.leased.insert(key, lease),
        };
    }

    /// Takes note of a session; false if it makes no sense.
    pub(super) fn add_session(&mut self, id: u64, body: &SessionBody) -> bool {
        self.sessions.restore(id, body)
    }

    /// Forgets what nobody sees at `floor` or above. All rows up to that revision must have arrived.
    pub(super) fn forget(&mut self, floor: u64) {
        let mut gone = self.keys.reclaim(floor);
        // Neighbours share a page.
        gone.sort_unstable_by_key(|(revision, _)| *revision);
        self.forgotten.extend(gone);
    }

    /// The keys in the file of at most `most` forgotten rows, which the caller removes.
    pub(super) fn take_forgotten(&mut self, most: usize) -> impl Iterator<Item = Bytes> {
        let taken = self.forgotten.drain(..most.min(self.forgotten.len()));
        taken.map(|(revision, key)| row_key(revision, &key).into())
    }

    /// How many rows arrived and are not forgotten.
    pub(super) fn rows(&self) -> u64 {
        self.keys.versions()
    }

    /// How many sessions arrived.
    pub(super) fn sessions(&self) -> u64 {
        self.sessions.count()
    }

    /// The state at a checkpoint of which all has arrived.
    pub(super) fn into_state(self, checkpoint: &CheckpointBody) -> State {
        let mut state = State {
            keys: self.keys,
            sessions: self.sessions,
            ..restore(checkpoint)
        };
        for (key, lease) in &self.leased {
            state.leases.attach(key, *lease);
        }
        state
    }
}
