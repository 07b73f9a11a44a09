//! Applies the entries of a keyspace's log.
//!
//! Each command is atomic, but readers may see the state between two commands of an entry. A failed read in
//! the middle of an entry therefore stops checkpoints, and the replica restarts from the last one.

use bytes::Bytes;
use godwit_etcdpb::command::Write;
use godwit_etcdpb::request_op::Request;
use godwit_etcdpb::{Command, LeaseGrantRequest, RequestOp};

use super::load::Loading;
use super::plan::{Plan, locate_compared, plan};
use super::replay::Replaying;
use super::select::{Budget, Selected, select_range};
use super::{Error, Interval, OPERATIONS_MAX, Selection, leaves, validate};
use crate::shard::inputs::Inputs;
use crate::shard::machine::{State, apply_whole};
use crate::shard::mvcc::fresh::{FreshRow, unpinned};
use crate::shard::mvcc::index::Head;
use crate::shard::mvcc::key::Key;
use crate::shard::record::Row;
use crate::shard::results::Results;
use crate::shard::store::{Activity, Inner};
use crate::shard::{ApplyError, Body, Entry, Position, ReadError, Rules, ShardStore, cached};

/// The longest TTL of a lease, in seconds.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;
const LEASE_TTL_MIN: i64 = 2;

/// The outcome of one command.
pub struct Applied {
    /// The keyspace's revision after it.
    pub revision: u64,
    /// What it did, or why it changed nothing.
    pub effect: Result<Effect, Error>,
}

/// What a command did.
pub enum Effect {
    /// A put, deletion or transaction; see [`ShardStore::respond`].
    Executed(Selection),
    /// A lease was granted or renewed.
    Leased {
        /// The lease.
        id: i64,
        /// Its TTL in seconds; 0 if there was no such lease to renew.
        ttl: i64,
    },
    /// A compaction, revocation or load.
    Done,
}

/// A command that brings many items from another store. It checks all of them before it applies the first.
pub(super) trait Import {
    /// Checks or applies the next item, and returns the bytes that it has copied; `None` after the last.
    fn advance(&mut self, state: &mut State) -> Result<Option<usize>, Error>;
}

/// A log payload of encoded [`Command`]s. `stamped_ms` is the leader's time.
pub fn encode_entry(stamped_ms: u64, commands: Vec<Bytes>) -> Bytes {
    Rules::V5.encode_entry(stamped_ms, commands)
}

/// The existing leases that a write may renew, revoke or attach a key to.
pub fn leases_of(write: &Write) -> Vec<i64> {
    match write {
        Write::Op(op) => Vec::from_iter(leaves(op).filter_map(|leaf| match leaf {
            Request::RequestPut(put) if put.lease != 0 => Some(put.lease),
            _ => None,
        })),
        Write::Renew(renew) => vec![renew.id],
        Write::Revoke(revoke) => vec![revoke.id],
        Write::Compact(_) | Write::Grant(_) | Write::Load(_) | Write::Replay(_) => Vec::new(),
    }
}

impl ShardStore {
    /// Applies the `commands` of a short entry, and returns the outcome of each. The caller holds the turn.
    pub(in crate::shard) fn apply_commands(
        &self,
        at: Position,
        entry: &Entry,
        commands: &[Command],
        is_awaited: bool,
    ) -> Result<Vec<Applied>, ApplyError> {
        let budget = if is_awaited { Budget::FULL } else { Budget::NONE };
        if !cached::may_block() {
            self.cache_compared(commands)?;
        }
        self.adopt_rules(entry);
        let rows_before = self.shared.read().state.fresh.count();
        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            let effect = cached::blocking(|| self.apply_write(self.permitted(command)?, budget));
            outcomes.push(self.outcome_of(effect)?);
        }
        self.finish_commands(at, entry, |rows| rows.saturating_sub(rows_before));
        Ok(outcomes)
    }

    pub(super) fn adopt_rules(&self, entry: &Entry) {
        if entry.rules > self.rules() {
            self.shared.write().state.rules = entry.rules;
        }
    }

    pub(super) fn outcome_of(&self, effect: Result<Effect, Error>) -> Result<Applied, ApplyError> {
        if let Err(Error::Read(error)) = effect {
            self.shared.write().activity = Activity::Stopped;
            return Err(error.into());
        }
        Ok(Applied {
            revision: self.revision(),
            effect,
        })
    }

    /// `written` gets the rows of the memtable, and returns those for which the entry sweeps.
    pub(super) fn finish_commands(&self, at: Position, entry: &Entry, written: impl FnOnce(u64) -> u64) {
        let mut inner = self.shared.write();
        if let Body::Keyspace(batch) = &entry.body
            && let Some(retention_ms) = batch.retention_ms
        {
            inner.state.limits.retention_ms = retention_ms;
            inner.state.retention.restart(retention_ms);
        }
        // Advances the clock, the retention and the applied position.
        apply_whole(&mut inner.state, at, entry, &mut Inputs::default(), Results::NONE);
        let written = written(inner.state.fresh.count());
        inner.sweep_behind_entry(&self.shared.sweep, written);
    }

    /// Brings the values that the commands compare or keep into the row cache.
    pub(in crate::shard) fn cache_compared(&self, commands: &[Command]) -> Result<(), ReadError> {
        let (inner, mut versions) = (self.shared.read(), Vec::new());
        for command in commands {
            if let Some(Write::Op(op)) = &command.write {
                locate_compared(&inner, op, &mut versions);
            }
        }
        drop(inner);
        self.cache_rows(versions)
    }

    pub(super) fn permitted<'a>(
        &self,
        Command { write, unwritable }: &'a Command,
    ) -> Result<&'a Write, Error> {
        let write = write.as_ref().ok_or(Error::Malformed)?;
        let is_foreign = |id: i64| {
            let inner = self.shared.read();
            unwritable.iter().any(|keys| {
                inner
                    .state
                    .leases
                    .holds_any(id.cast_unsigned(), &keys.start, &keys.end)
            })
        };
        if !unwritable.is_empty() && leases_of(write).into_iter().any(is_foreign) {
            return Err(Error::PermissionDenied);
        }
        Ok(write)
    }

    pub(super) fn apply_write(&self, write: &Write, budget: Budget) -> Result<Effect, Error> {
        match write {
            Write::Op(op) => self.execute(op, budget).map(Effect::Executed),
            Write::Compact(compact) => self.shared.write().state.compact(compact.revision),
            Write::Grant(grant) => self.shared.write().state.grant(*grant),
            Write::Renew(renew) => Ok(self.shared.write().state.renew(renew.id)),
            Write::Revoke(revoke) => self
                .shared
                .write()
                .state
                .revoke(revoke.id, &mut Inputs::default()),
            Write::Load(load) => self.import(Loading::new(load)),
            Write::Replay(replay) => self.import(Replaying::new(replay)),
        }
    }

    fn import(&self, mut command: impl Import) -> Result<Effect, Error> {
        let state = &mut self.shared.write().state;
        while command.advance(state)?.is_some() {}
        Ok(Effect::Done)
    }

    pub(super) fn check_op(&self, op: &RequestOp) -> Result<(), Error> {
        // The keyspace's own limit was checked before the proposal.
        let operations_max = if self.rules() >= Rules::V6 {
            usize::MAX
        } else {
            OPERATIONS_MAX
        };
        validate(op, operations_max)
    }

    fn execute(&self, op: &RequestOp, budget: Budget) -> Result<Selection, Error> {
        self.check_op(op)?;
        let plan = plan(&self.shared, &self.shared.read(), op)?;
        let mut inner = self.shared.write();
        let mut writer = Writer::new(&mut inner, budget);
        let root = writer.run(plan);
        Ok(Selection {
            root,
            budget: writer.budget,
        })
    }
}

/// Makes the changes of one request, all at one revision.
pub(super) struct Writer<'a> {
    pub(super) inner: &'a mut Inner,
    pub(super) revision: u64,
    pub(super) ordinal: u32,
    pub(super) budget: Budget,
}

impl<'a> Writer<'a> {
    pub(super) fn new(inner: &'a mut Inner, budget: Budget) -> Self {
        Self {
            revision: inner.state.revision + 1,
            inner,
            ordinal: 0,
            budget,
        }
    }

    pub(super) fn run(&mut self, plan: Plan<'_>) -> Selected {
        match plan {
            Plan::Range(request) => select_range(self.inner, request, &mut self.budget),
            Plan::Put {
                request,
                value,
                lease,
            } => {
                let row = Row {
                    create_revision: self.revision,
                    version: 1,
                    value: unpinned(value),
                    lease,
                    ordinal: self.next_ordinal(),
                    expiry: None,
                };
                let replaced = self.inner.state.insert(self.revision, &request.key, row);
                let previous = replaced
                    .filter(|_| request.prev_kv)
                    .and_then(|at| self.budget.locate(self.inner, &request.key, at));
                Selected::Put {
                    previous,
                    revision: self.revision,
                }
            }
            Plan::Delete(request) => {
                let deleted = self.delete(&Interval::new(&request.key, &request.range_end));
                let wanted = deleted.iter().filter(|_| request.prev_kv);
                let previous = wanted
                    .map_while(|(key, at)| self.budget.locate(self.inner, key, *at))
                    .collect();
                Selected::Delete {
                    previous,
                    count: deleted.len(),
                    revision: self.inner.state.revision,
                }
            }
            Plan::Txn { succeeded, steps } => Selected::Txn {
                succeeded,
                steps: steps.into_iter().map(|step| self.run(step)).collect(),
            },
        }
    }

    /// Returns the deleted keys with their last revisions.
    fn delete(&mut self, keys: &Interval<'_>) -> Vec<(Key, u64)> {
        let tombstone = Row {
            ordinal: self.next_ordinal(),
            ..Row::default()
        };
        let live = self.inner.state.keys.live_range(keys.start, keys.end());
        let deleted: Vec<_> = live.map(|(key, head)| (key, head.mod_revision)).collect();
        for (key, _) in &deleted {
            self.inner.state.insert(self.revision, key, tombstone.clone());
        }
        deleted
    }

    pub(super) fn next_ordinal(&mut self) -> u32 {
        self.ordinal += 1;
        self.ordinal - 1
    }
}

impl State {
    pub(super) fn has_lease(&self, id: i64) -> bool {
        self.leases.lives_at(id.cast_unsigned(), &[])
    }

    /// Adds a version, and returns the revision of the live one that it replaces.
    pub(super) fn insert(&mut self, revision: u64, key: &[u8], mut row: Row) -> Option<u64> {
        self.revision = self.revision.max(revision);
        let (key, before) = self.keys.succeed(key, |before| {
            if let Some(before) = before.filter(|before| before.is_live() && row.version > 0) {
                (row.create_revision, row.version) = (before.create_revision, before.version + 1);
            }
            Head::new(revision, &row)
        });
        self.leases.attach(&key, row.lease);
        self.fresh.insert(revision, FreshRow { key, row });
        before.filter(Head::is_live).map(|head| head.mod_revision)
    }

    fn compact(&mut self, revision: i64) -> Result<Effect, Error> {
        let revision = u64::try_from(revision).map_err(|_| Error::Compacted)?;
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }
        if revision.max(1) <= self.revisions().compacted {
            return Err(Error::Compacted);
        }
        self.compact_at(revision);
        Ok(Effect::Done)
    }

    fn grant(&mut self, LeaseGrantRequest { id, ttl }: LeaseGrantRequest) -> Result<Effect, Error> {
        if id == 0 {
            return Err(Error::Malformed);
        }
        if ttl > LEASE_TTL_MAX {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.has_lease(id) {
            return Err(Error::LeaseExists);
        }
        self.check_room_for_leases(1)?;
        self.leases.set(id.cast_unsigned(), ttl_ms(ttl));
        Ok(Effect::Leased {
            id,
            ttl: ttl.max(LEASE_TTL_MIN),
        })
    }

    pub(super) fn check_room_for_leases(&self, more: usize) -> Result<(), Error> {
        match self.leases.count() + more as u64 <= self.limits.leases_max {
            true => Ok(()),
            false => Err(Error::TooManyLeases(self.limits.leases_max)),
        }
    }

    fn renew(&mut self, id: i64) -> Effect {
        self.leases.renew(id.cast_unsigned());
        let lease = self.leases.find(id.cast_unsigned(), &[]);
        Effect::Leased {
            id,
            ttl: lease.map_or(0, |(lease, _)| (lease.ttl_ms / 1_000).cast_signed()),
        }
    }

    pub(super) fn revoke(&mut self, id: i64, inputs: &mut Inputs) -> Result<Effect, Error> {
        self.end_lease(id.cast_unsigned(), None, inputs)
            .then_some(Effect::Done)
            .ok_or(Error::LeaseNotFound)
    }
}

pub(super) fn ttl_ms(seconds: i64) -> u64 {
    seconds.clamp(LEASE_TTL_MIN, LEASE_TTL_MAX).cast_unsigned() * 1_000
}
