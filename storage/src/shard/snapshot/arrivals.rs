//! The state in memory, built while its records arrive from a snapshot or a file.
//!
//! Rows come in the order of their revisions, and go into the index many at a time ([`KeyIndex::record_all`]). What
//! only the last checkpoint of a stream knows, its leases above all, is put together with them at the end.

use std::collections::BTreeMap;

use crate::shard::file::{restore, session_id};
use crate::shard::machine::State;
use crate::shard::mvcc::index::{Head, KeyIndex};
use crate::shard::mvcc::key::Key;
use crate::shard::record::{CheckpointBody, Row, SessionBody};
use crate::shard::request_ids::RequestIds;
use crate::shard::session::Sessions;
use crate::shard::ttl::Expiry;

/// Rows that wait for the index, 72 bytes each. Of fewer, few would pass the same nodes of a large tree.
const UNRECORDED_MAX: usize = 32_768;

/// What is known of the records that have arrived.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    keys: KeyIndex,
    /// Rows that are not in `keys` yet.
    unrecorded: Vec<(Key, Head)>,
    /// The keys whose newest row names a lease.
    leased: BTreeMap<Key, u64>,
    /// The keys whose newest row expires.
    expiring: BTreeMap<Key, Expiry>,
    sessions: Sessions,
    request_ids: RequestIds,
}

impl Arrivals {
    /// For the rows above the base of a folded index.
    pub(in crate::shard) fn on(keys: KeyIndex) -> Self {
        Self {
            keys,
            ..Self::default()
        }
    }

    /// Replaces what is known of a key's lease and expiry.
    pub(in crate::shard) fn note_timed(&mut self, key: &Key, lease: u64, expiry: Option<Expiry>) {
        match expiry {
            None => self.expiring.remove(key),
            Some(expiry) => self.expiring.insert(key.clone(), expiry),
        };
        match lease {
            0 => self.leased.remove(key),
            lease => self.leased.insert(key.clone(), lease),
        };
    }

    /// Takes note of a row. No row of a higher revision may have arrived.
    pub(in crate::shard) fn add_row(&mut self, revision: u64, key: &[u8], row: &Row) {
        let key = Key::from(key);
        self.note_timed(&key, row.lease, row.expiry);
        self.unrecorded.push((key, Head::new(revision, row)));
        if self.unrecorded.len() == UNRECORDED_MAX {
            self.record();
        }
    }

    fn record(&mut self) {
        self.keys.record_all(std::mem::take(&mut self.unrecorded));
    }

    /// Takes note of a session or request id; false if it makes no sense.
    pub(in crate::shard) fn add_session(&mut self, key: &[u8], body: &SessionBody) -> bool {
        match session_id(key) {
            Some(id) => self.sessions.restore(id, body),
            None => self.request_ids.restore(key, body),
        }
    }

    /// Forgets what nobody sees at `floor` or above. All rows up to that revision must have arrived. They stay in the file, until
    /// the replica's own checkpoints sweep them.
    pub(in crate::shard) fn forget(&mut self, floor: u64) {
        self.record();
        self.keys.condemn(floor, u64::MAX);
    }

    /// How many rows arrived.
    pub(in crate::shard) fn rows(&self) -> u64 {
        self.keys.versions() + self.unrecorded.len() as u64
    }

    /// How many of them are forgotten.
    pub(in crate::shard) fn dead_rows(&self) -> u64 {
        self.keys.condemned()
    }

    /// How many sessions and request ids arrived.
    pub(in crate::shard) fn sessions(&self) -> u64 {
        self.sessions.count() + self.request_ids.count()
    }

    /// The state at a checkpoint of which all has arrived.
    pub(in crate::shard) fn into_state(mut self, checkpoint: &CheckpointBody) -> State {
        self.record();
        let mut state = State {
            keys: self.keys,
            sessions: self.sessions.into(),
            request_ids: self.request_ids.into(),
            ..restore(checkpoint)
        };
        for (key, expiry) in self.expiring {
            state.expiries.set(&key, Some(expiry));
        }
        for (key, lease) in &self.leased {
            state.leases.attach(key, *lease);
        }
        state
    }
}
