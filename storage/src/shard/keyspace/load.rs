//! Loads another store's leases and pairs into a new keyspace.
//!
//! Loaded rows arrive out of revision order. That is sound because each is the only version of its key, and lies at or
//! below the floor, where nobody asks for events. A load takes many commands, so nobody relies on seeing one whole.

use godwit_etcdpb::{KeyValue, Load};

use super::Error;
use super::apply::{Import, ttl_ms};
use crate::shard::machine::State;
use crate::shard::record::Row;

/// Leaves room to count on.
const LOADED_REVISION_MAX: i64 = 1 << 60;

pub(super) struct Loading<'a> {
    load: &'a Load,
    /// The items are the leases, and then the pairs.
    checked: usize,
    applied: usize,
    new_leases: usize,
    has_begun: bool,
}

impl<'a> Loading<'a> {
    pub(super) fn new(load: &'a Load) -> Self {
        Self {
            load,
            checked: 0,
            applied: 0,
            new_leases: 0,
            has_begun: false,
        }
    }

    fn check_next(&mut self, state: &State) -> Result<(), Error> {
        let (load, at) = (self.load, self.checked);
        self.checked += 1;
        let is_sound = match load.leases.get(at) {
            Some(lease) => {
                self.new_leases += usize::from(!state.has_lease(lease.id));
                lease.id != 0
            }
            None => {
                let pair = &load.pairs[at - load.leases.len()];
                !pair.key.is_empty()
                    && pair.version > 0
                    && (2..=load.revision).contains(&pair.mod_revision)
                    && (pair.lease == 0 || state.has_lease(pair.lease))
            }
        };
        is_sound.then_some(()).ok_or(Error::Malformed)
    }

    fn begin(&mut self, state: &mut State) -> Result<(), Error> {
        if self.load.revision > LOADED_REVISION_MAX {
            return Err(Error::Malformed);
        }
        let revision = self.load.revision.cast_unsigned();
        let is_loading = [state.revision, state.compacted, state.retention.floor()] == [revision; 3];
        if !(self.load.pairs.is_empty() || state.revision == 1 || is_loading) {
            return Err(Error::NotLoadable);
        }
        state.check_room_for_leases(self.new_leases)?;
        if state.revision == 1 && self.load.revision > 1 {
            (state.revision, state.compacted) = (revision, revision);
            state.retention.forget(revision);
        }
        self.has_begun = true;
        Ok(())
    }
}

impl Import for Loading<'_> {
    fn advance(&mut self, state: &mut State) -> Result<Option<usize>, Error> {
        let (leases, at) = (self.load.leases.len(), self.applied);
        if self.checked < leases + self.load.pairs.len() {
            return self.check_next(state).map(|()| Some(0));
        }
        if !self.has_begun {
            self.begin(state)?;
        }
        self.applied += 1;
        if let Some(lease) = self.load.leases.get(at) {
            state.leases.set(lease.id.cast_unsigned(), ttl_ms(lease.ttl));
            return Ok(Some(0));
        }
        Ok(self.load.pairs.get(at - leases).map(|pair| state.load_pair(pair)))
    }
}

impl State {
    /// Returns its bytes.
    fn load_pair(&mut self, pair: &KeyValue) -> usize {
        let row = Row {
            create_revision: pair.create_revision.cast_unsigned(),
            version: pair.version.cast_unsigned(),
            value: pair.value.clone(),
            lease: pair.lease.cast_unsigned(),
            ordinal: 0,
            expiry: None,
        };
        if self.keys.live(&pair.key).is_none() {
            self.insert(pair.mod_revision.cast_unsigned(), &pair.key, row);
        }
        pair.key.len() + pair.value.len()
    }
}
