//! The key-value machine: what a batch of mutations does to a shard's state. Pure.
//!
//! How a mutation is taken, in this order: does it make sense; is its session open; was it executed
//! before (then the remembered outcome answers); does the shard still have the range the client
//! believed in; is the key in the range; are key and value within the limits. Only then is it
//! executed. Every mutation that changes something gets the next revision of the shard, and no other
//! does, as in etcd.
//!
//! What must hold:
//! - nothing but the state, the position and the batch decides an outcome: time is the leader's
//!   stamp, made monotone; limits are part of the state and travel with it;
//! - nothing that a command brings panics: it is refused, equally on every replica.
//!
//! Values that lie in the file are not part of the state in memory. `apply_whole` gets those that the
//! batch compares as `StoredValues`, and leaves out those that it answers with (see `values`).

use bytes::Bytes;

use super::bounds;
use super::command::{
    Action, Compact, CompareAndSet, Delete, EndedLease, Expectation, GrantLease, KeepLease, Mutation,
    NewGroup, Operation, Put, RevokeLease, Transaction,
};
use super::copy_on_write::CopyOnWrite;
use super::entity::EntityWrite;
use super::entry::{Body, Entry};
use super::erasure::ErasureMark;
use super::fingerprint::Fingerprint;
use super::inputs::Inputs;
use super::intents::{Intents, Step, StepOutcome};
use super::lease::Leases;
use super::limits::Limits;
use super::mvcc::fresh::{FreshRow, FreshRows, unpinned};
use super::mvcc::index::{Head, KeyIndex};
use super::mvcc::key::Key;
use super::mvcc::listed::Target;
use super::mvcc::retention::Retention;
use super::mvcc::values::StoredValues;
use super::record::{LimitsBody, Row};
use super::request_ids::{REQUEST_IDS_RESERVE, RequestIds};
use super::results::Results;
use super::rules::Rules;
use super::session::{Effect, Remembered, Sessions, Standing, TooManySessions};
use super::session_order::Owner;
use super::staged::Unpacked;
use super::transaction::Acted;
use super::ttl::{Clock, Expiries, Expiry};
use crate::counter::COUNTER_MAX;
use crate::seeded_bug;

/// The highest revision to skip to: JSON readers keep integers exact up to 2^53.
const SKIP_REVISION_MAX: u64 = 1 << 52;

/// A position in the shard's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position {
    /// The term of the leader that proposed the entry.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

/// The keys a shard holds, and the version of that range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardRange {
    /// The first key.
    pub start: Bytes,
    /// The first key beyond; `None`: to the end of the key space.
    pub end: Option<Bytes>,
    /// The range's version: a mutation that names another is refused.
    pub r#gen: u64,
}

impl ShardRange {
    /// Whether the range holds a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        bounds::contains(&self.start, self.end.as_deref(), key)
    }

    /// Whether the range holds all keys of `[start, end)`; an `end` of `None` means to the end of the key space.
    pub fn covers(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        self.start <= start && bounds::ends_within(end, self.end.as_deref())
    }
}

/// A key that exists, and its newest version at the time of reading.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision at which the key came into being.
    pub create_revision: u64,
    /// The revision of its last change.
    pub mod_revision: u64,
    /// 1 at creation, 1 more each change.
    pub version: u64,
    /// The lease that the key hangs on; 0: on none.
    pub lease: u64,
    /// The Unix time at which it expires; 0: never.
    pub expires_at_ms: u64,
}

/// What became of a mutation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The shard's revision when the mutation took effect, or was refused.
    pub revision: u64,
    /// What it did.
    pub kind: OutcomeKind,
    /// It was executed earlier, and this is what is remembered of it: pairs are not. Also set where the
    /// entry had no room for its results.
    pub replayed: bool,
    /// The number from which a transaction's or a commit's appends count, also in a replay; 0 if it made none.
    pub append_number: u64,
}

/// What a mutation did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutcomeKind {
    /// It was executed.
    Applied {
        /// The key existed before.
        existed: bool,
        /// What it held, if the mutation asked and this is no replay.
        previous: Option<KeyValue>,
    },
    /// The compare-and-set met something else than it expected, and changed nothing.
    CasFailed {
        /// The key existed.
        existed: bool,
        /// What it held, if this is no replay.
        current: Option<KeyValue>,
    },
    /// The transaction was executed.
    Transacted {
        /// All comparisons held.
        succeeded: bool,
        /// What the actions of the list that was taken did, if this is no replay.
        acted: Option<Vec<Acted>>,
    },
    /// The add was executed, with this result.
    Added(i64),
    /// The session is open.
    SessionOpened,
    /// The shard was split.
    Split,
    /// A step of a merge was made.
    MergeStep,
    /// A step of a transaction over shards. A successful prepare or commit is [`OutcomeKind::Transacted`].
    Step(StepOutcome),
    /// It was not executed.
    Refused(Refusal),
}

/// Why a mutation was not executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// No such session is open on this shard.
    SessionExpired,
    /// The session was not opened: as many are open as may be, and all of them were active within
    /// the longest deadline. Open it again later.
    TooManySessions,
    /// The shard's range has another version than the client believes.
    StaleRange,
    /// The sequence lies below the session's low-water mark, and its outcome was forgotten. The one
    /// refusal that does not mean that the mutation never was executed.
    SequenceForgotten,
    /// The key or the value is longer than the limit.
    TooLarge,
    /// The key lies outside the shard's range.
    OutOfRange,
    /// The revision lies ahead of the shard's.
    FutureRevision,
    /// The request id was used for a mutation with other content.
    RequestIdReused,
    /// The shard remembers as many request ids as it may.
    TooManyRequestIds,
    /// There is no such lease, or it has ended.
    NoLease,
    /// A key that the caller may not write is attached to the lease.
    Forbidden,
    /// There are as many leases as there may be.
    TooManyLeases,
    /// An add met a value that is not a decimal `i64`.
    NotANumber,
    /// The result of an add does not fit an `i64`.
    Overflow,
    /// A prepared transaction has locked one of the keys. Propose it again after the release.
    Locked,
    /// The mutation makes no sense: undecodable, no operation known here, no key, no expectation,
    /// session 0, lease 0 or one without a length, or a sequence that contradicts the operation or the low-water mark.
    Invalid,
}

/// A shard's state, but for the values that lie in its file.
#[derive(Debug, Clone)]
pub(crate) struct State {
    pub(crate) range: ShardRange,
    pub(crate) limits: Limits,
    pub(crate) rules: Rules,
    pub(crate) keys: KeyIndex,
    pub(crate) sessions: CopyOnWrite<Sessions>,
    pub(crate) request_ids: CopyOnWrite<RequestIds>,
    pub(crate) leases: CopyOnWrite<Leases>,
    pub(crate) expiries: CopyOnWrite<Expiries>,
    pub(crate) ttl_clock: Clock,
    pub(crate) intents: CopyOnWrite<Intents>,
    pub(crate) retention: Retention,
    /// The oldest first.
    pub(crate) erasures: Vec<ErasureMark>,
    /// Rows since the last checkpoint was captured.
    pub(crate) fresh: FreshRows,
    /// The revision of a keyspace's last compaction or load.
    pub(crate) compacted: u64,
    pub(crate) revision: u64,
    /// The greatest stamp so far.
    pub(crate) clock_ms: u64,
    pub(crate) applied: Option<Position>,
    /// Nothing changes any more: another shard is to absorb this one.
    pub(crate) is_frozen: bool,
    /// The highest that any stamp has carried.
    pub(crate) map_version_min: u64,
    /// See [`super::ShardStore::append_floor`].
    pub(crate) append_floor: u64,
    /// See [`super::ShardStore::last_outdated_entry`]. It decides no outcome, so it is neither stored nor compared.
    pub(crate) last_outdated_entry: u64,
}

/// What to do with a mutation that is to be neither refused nor opened.
enum Admission<'m> {
    Open,
    Replay(Remembered),
    /// A step whose request id belongs to another attempt. Its own parts must be aborted, unlike after a
    /// replay.
    Duplicate(Remembered),
    Execute(Change<'m>),
}

/// A mutation of data, checked.
enum Change<'m> {
    Put(&'m Put),
    Delete(&'m Delete),
    CompareAndSet(&'m CompareAndSet, &'m Expectation),
    Compact(&'m Compact),
    SkipRevisions(&'m Compact),
    Transaction(&'m Transaction),
    /// With its owner.
    GrantLease(&'m GrantLease, &'m [u8]),
    KeepLease(&'m KeepLease),
    RevokeLease(&'m RevokeLease),
    Step(&'m Step),
}

impl Change<'_> {
    /// The actions that have taken effect with this outcome.
    fn list_taken(&self, outcome: &OutcomeKind) -> &[Action] {
        match (self, outcome) {
            (Self::Transaction(it), OutcomeKind::Transacted { succeeded: true, .. }) => &it.then[..],
            (Self::Transaction(it), OutcomeKind::Transacted { .. }) => &it.otherwise[..],
            (Self::Step(step), OutcomeKind::Transacted { .. }) => match &step.kind {
                Some(super::intents::StepKind::Commit(commit)) => &commit.part.writes[..],
                _ => &[],
            },
            _ => &[],
        }
    }
}

/// Applies one entry, at its position in the log. The outcomes are the mutations', in order, or one for the
/// leases that it ends, or one for a split or a step of a merge. What an accepted split parts, what is
/// absorbed, a keyspace's commands and the values of the pairs in the outcomes are its caller's affair, who
/// knows where the rows lie.
pub(super) fn apply_whole(
    state: &mut State,
    at: Position,
    entry: &Entry,
    inputs: &mut Inputs,
    mut results: Results,
) -> Vec<Outcome> {
    if state.is_frozen && !state.is_thawed_by(entry) {
        return state.stay_frozen(at, entry);
    }
    begin_entry(state, at, entry);
    let apply = |mutation: &Option<Mutation>| state.answer(mutation.as_ref(), inputs, &mut results);
    let mut outcomes: Vec<Outcome> = entry.mutations().iter().map(apply).collect();
    if !entry.ended_leases().is_empty() {
        outcomes.push(state.end_leases(entry.ended_leases(), inputs));
    }
    finish_entry(state, at, entry, &mut outcomes);
    outcomes
}

/// What an entry does before its mutations.
pub(super) fn begin_entry(state: &mut State, at: Position, entry: &Entry) {
    state.rules = state.rules.max(entry.rules);
    let kept = state.note_entry(entry, at.term);
    if state.rules >= Rules::V6 {
        state
            .retention
            .resume(state.clock_ms, entry.stamped_ms, state.revision);
    }
    state.clock_ms = state.clock_ms.max(entry.stamped_ms);
    if seeded_bug::is_on("B26") {
        // Seeded bug B26: each replica takes the time from its own clock, not from the entry.
        let local = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        state.clock_ms = state
            .clock_ms
            .max(u64::try_from(local).unwrap_or(u64::MAX) / 1_000);
    }
    state
        .sessions
        .expire(state.clock_ms, state.limits.session_idle_ms);
    state
        .sessions
        .expire_evicted(state.clock_ms, state.limits.evictable_idle_ms);
    match &entry.body {
        Body::Limits(limits) => state.change_limits(*limits),
        Body::Upkeep(upkeep) => state.apply_upkeep(upkeep),
        _ => {}
    }
    if let Some(revision) = kept {
        state.retention.keep(revision, state.clock_ms, state.revision);
    }
    if let Some(stamp) = entry.stamp() {
        state.apply_stamp(stamp, at.term);
        state.map_version_min = state.map_version_min.max(stamp.map_version_min);
    }
    let now_ms = state.request_clock_ms();
    state.request_ids.expire(now_ms);
    state.intents.is_enabled |= matches!(&entry.body, Body::Mutations(batch) if batch.enables_steps);
    let is_outdated = |mutation: &Mutation| (1..state.range.r#gen).contains(&mutation.r#gen);
    if entry.mutations().iter().flatten().any(is_outdated) {
        state.last_outdated_entry = at.index;
    }
}

/// What an entry does after its mutations and the ends of its leases.
pub(super) fn finish_entry(state: &mut State, at: Position, entry: &Entry, outcomes: &mut Vec<Outcome>) {
    match &entry.body {
        Body::Mutations(batch) => {
            if batch.stamp.is_some_and(|stamp| stamp.expires_keys) {
                let any = state.expire_keys();
                outcomes.push(state.executed(done(any)));
            }
        }
        Body::Erase(erase) => {
            state.apply_erase(erase);
            outcomes.push(state.executed(done(false)));
        }
        Body::Split(split) => outcomes.push(match state.check_split(split) {
            Ok(()) => state.executed(OutcomeKind::Split),
            Err(refusal) => state.refused(refusal),
        }),
        Body::Merge(step) => outcomes.push(state.merge_step(step)),
        Body::NewGroup(new_group) => outcomes.push(state.begin_group(new_group)),
        Body::Keyspace(_) | Body::EndedLeases(_) | Body::Scrub(_) | Body::Upkeep(_) | Body::Limits(_) => {}
    }
    state.expire_history();
    state.applied = Some(at);
}

impl State {
    pub(crate) fn new(range: ShardRange, limits: Limits) -> State {
        State {
            range,
            limits,
            rules: Rules::V5,
            keys: KeyIndex::default(),
            sessions: CopyOnWrite::default(),
            request_ids: CopyOnWrite::default(),
            leases: CopyOnWrite::default(),
            expiries: CopyOnWrite::default(),
            ttl_clock: Clock::default(),
            intents: CopyOnWrite::default(),
            retention: Retention::new(limits.retention_ms),
            erasures: Vec::new(),
            fresh: FreshRows::default(),
            compacted: 0,
            revision: u64::from(limits.is_keyspace()),
            clock_ms: 0,
            applied: None,
            is_frozen: false,
            map_version_min: 0,
            append_floor: 0,
            last_outdated_entry: 0,
        }
    }

    /// The records in the file's session table, which also holds request ids.
    pub(crate) fn session_records(&self) -> u64 {
        self.sessions.count() + self.request_ids.count()
    }

    /// A fingerprint of all that decides future outcomes; equal on replicas that applied the same
    /// entries, whenever their checkpoints were.
    pub(crate) fn fingerprint(&self) -> u64 {
        let print = Fingerprint::new()
            .bytes(&self.range.start)
            .bytes(self.range.end.as_deref().unwrap_or_default())
            .number(self.range.r#gen)
            .number(self.revision)
            .number(self.clock_ms)
            .number(u64::from(self.is_frozen));
        // Scrubs must agree with older builds while those can be members.
        let print = match self.rules {
            Rules::V5 => print,
            Rules::V6 | Rules::V7 | Rules::V8 => print.number(self.rules as u64),
            Rules::V9 | Rules::V10 => print
                .number(self.rules as u64)
                .number(self.append_floor)
                .number(self.ttl_clock.entry_term),
        };
        let print = self.retention.fingerprint(print);
        let limits = LimitsBody::from(self.limits);
        let print = print.bytes(&prost::Message::encode_to_vec(&limits));
        let print = self.sessions.fingerprint(self.keys.fingerprint(print));
        let print = self.request_ids.fingerprint(print);
        let print = self.intents.fingerprint(print);
        let print = self.fingerprint_erasures(self.expiries.fingerprint(print));
        self.leases.fingerprint(print).finish()
    }

    /// Applies one mutation of a batch; `None`: bytes that are no mutation.
    pub(super) fn answer(
        &mut self,
        mutation: Option<&Mutation>,
        inputs: &mut Inputs,
        results: &mut Results,
    ) -> Outcome {
        let Some(mutation) = mutation else {
            return self.refused(Refusal::Invalid);
        };
        let mut outcome = self.apply_mutation(mutation, inputs, *results);
        results.charge(&mut outcome);
        outcome
    }

    fn apply_mutation(&mut self, mutation: &Mutation, inputs: &mut Inputs, results: Results) -> Outcome {
        match self.admit(mutation) {
            Err(refusal) => self.refused(refusal),
            Ok(Admission::Replay(remembered)) => replay(remembered),
            Ok(Admission::Duplicate(remembered)) => {
                let earlier = replay(remembered);
                let succeeded = matches!(earlier.kind, OutcomeKind::Transacted { succeeded: true, .. });
                let kind = OutcomeKind::Step(StepOutcome::Duplicate { succeeded });
                self.remember(mutation, &kind, 0);
                Outcome { kind, ..earlier }
            }
            Ok(Admission::Open) => self.open_session(mutation.session, Owner::named(self.owner_in(mutation))),
            Ok(Admission::Execute(change)) => {
                let before = self.revision;
                let kind = match &mutation.entity {
                    Some(entity) => self.execute_in_entity(entity, &change, inputs, results),
                    None => self.execute(&change, inputs, results),
                };
                let append_number = self.append(change.list_taken(&kind), before);
                self.remember(mutation, &kind, append_number);
                Outcome {
                    append_number,
                    ..self.executed(kind)
                }
            }
        }
    }

    fn admit<'m>(&mut self, mutation: &'m Mutation) -> Result<Admission<'m>, Refusal> {
        let operation = mutation.operation.as_ref().ok_or(Refusal::Invalid)?;
        if matches!(operation, Operation::SkipRevisions(_)) && !self.is_upgraded() {
            return Err(Refusal::Invalid);
        }
        match operation {
            Operation::Step(_) if !self.intents.is_enabled => return Err(Refusal::Invalid),
            Operation::Step(step) if step.is_idempotent() => {
                self.check_range_version(mutation)?;
                return Ok(Admission::Execute(Change::Step(step)));
            }
            _ => {}
        }
        if mutation.session == 0 {
            return Err(Refusal::Invalid);
        }
        if let Operation::OpenSession(_) = operation {
            self.check_range_version(mutation)?;
            return match mutation.sequence {
                0 => Ok(Admission::Open),
                _ => Err(Refusal::Invalid),
            };
        }
        if mutation.sequence == 0 || mutation.low_water > mutation.sequence {
            return Err(Refusal::Invalid);
        }
        self.sessions
            .hear(mutation.session, mutation.low_water, self.clock_ms);
        match self.sessions.standing(mutation.session, mutation.sequence) {
            Standing::Closed => Err(Refusal::SessionExpired),
            Standing::Forgotten => Err(Refusal::SequenceForgotten),
            // Seeded bug B8: a mutation that was executed before is executed again.
            Standing::Executed(remembered) if !seeded_bug::is_on("B8") => Ok(Admission::Replay(remembered)),
            Standing::New | Standing::Executed(_) => {
                if self.rules < Rules::V9 && super::is_numbered(self.request_id_of(mutation)) {
                    return Err(Refusal::Invalid);
                }
                let reserve = match mutation.is_within_share {
                    Some(true) if self.rules >= Rules::V6 => REQUEST_IDS_RESERVE,
                    _ => 0,
                };
                if let Some(remembered) = self.request_ids.admit(self.request_id_of(mutation), reserve)? {
                    return Ok(match operation {
                        Operation::Step(_) => Admission::Duplicate(remembered),
                        _ => Admission::Replay(remembered),
                    });
                }
                self.check_range_version(mutation)?;
                let change = self.check_change(operation, self.owner_in(mutation))?;
                self.check_confinement(mutation)?;
                // Steps conflict instead of waiting, which rules out deadlocks.
                if !matches!(change, Change::Step(_)) && self.is_blocked(operation) {
                    return Err(Refusal::Locked);
                }
                Ok(Admission::Execute(change))
            }
        }
    }

    /// Older builds ignore the field, so it counts only in an upgraded shard.
    fn request_id_of<'m>(&self, mutation: &'m Mutation) -> &'m [u8] {
        if self.is_upgraded() {
            &mutation.request_id
        } else {
            &[]
        }
    }

    fn check_range_version(&self, mutation: &Mutation) -> Result<(), Refusal> {
        match mutation.r#gen {
            0 => Ok(()),
            believed if believed == self.range.r#gen => Ok(()),
            _ => Err(Refusal::StaleRange),
        }
    }

    fn check_change<'m>(&self, operation: &'m Operation, owner: &'m [u8]) -> Result<Change<'m>, Refusal> {
        let (key, value, change) = match operation {
            Operation::Put(put) if put.append.is_some() => return Err(Refusal::Invalid),
            Operation::Put(put) => {
                self.leases.check(put.lease, &put.key, &self.limits)?;
                (&put.key, Some(&put.value), Change::Put(put))
            }
            Operation::Delete(delete) => (&delete.key, None, Change::Delete(delete)),
            Operation::CompareAndSet(swap) => {
                let expect = swap.expect.as_ref().ok_or(Refusal::Invalid)?;
                if *expect == Expectation::Absent(false) {
                    return Err(Refusal::Invalid);
                }
                self.leases.check(swap.lease, &swap.key, &self.limits)?;
                (
                    &swap.key,
                    Some(&swap.new_value),
                    Change::CompareAndSet(swap, expect),
                )
            }
            Operation::Compact(compact) => (&compact.key, None, Change::Compact(compact)),
            Operation::SkipRevisions(skip) if skip.revision > SKIP_REVISION_MAX => {
                return Err(Refusal::FutureRevision);
            }
            Operation::SkipRevisions(skip) => (&skip.key, None, Change::SkipRevisions(skip)),
            Operation::GrantLease(grant) => {
                self.leases.check_grant(grant, owner, &self.limits)?;
                (&grant.key, None, Change::GrantLease(grant, owner))
            }
            Operation::KeepLease(keep) => (&keep.key, None, Change::KeepLease(keep)),
            Operation::RevokeLease(revoke) => (&revoke.key, None, Change::RevokeLease(revoke)),
            Operation::Transaction(transaction) => {
                self.check_transaction(transaction)?;
                return Ok(Change::Transaction(transaction));
            }
            Operation::Step(step) => return Ok(Change::Step(step)),
            Operation::OpenSession(_) => return Err(Refusal::Invalid),
        };
        self.check_pair(key, value)?;
        match change {
            Change::Put(Put { lease, .. }) | Change::CompareAndSet(CompareAndSet { lease, .. }, _) => {
                self.check_lease_keys([(*lease, key)]).map(|()| change)
            }
            Change::GrantLease(grant, _) => self.check_lease_ranges(grant).map(|()| change),
            Change::Compact(compact) if compact.revision > self.revision => Err(Refusal::FutureRevision),
            Change::KeepLease(keep) => self.leases.check_keep(keep, &self.range).map(|()| change),
            Change::RevokeLease(revoke) if !self.leases.lives_at(revoke.lease, &revoke.key) => {
                Err(Refusal::NoLease)
            }
            change => Ok(change),
        }
    }

    pub(super) fn check_pair(&self, key: &Bytes, value: Option<&Bytes>) -> Result<(), Refusal> {
        let value_bytes = value.map_or(0, |value| value.len() as u64);
        if key.is_empty() {
            return Err(Refusal::Invalid);
        }
        let is_too_long =
            value_bytes > self.limits.value_bytes_max && !super::staged::is_chunk(key, value_bytes as usize);
        if key.len() as u64 > self.limits.key_bytes_max || is_too_long {
            return Err(Refusal::TooLarge);
        }
        match self.range.contains(key) {
            true => Ok(()),
            false => Err(Refusal::OutOfRange),
        }
    }

    /// The staged keys that a write to entities brings, or else its outcome.
    ///
    /// A missing marker is a conflict and not a refusal, so that the session remembers it: a late copy must not
    /// succeed after the entity has returned.
    fn check_entity(
        &self,
        entity: &EntityWrite,
        change: &Change<'_>,
        inputs: &Inputs,
    ) -> Result<Option<Unpacked>, OutcomeKind> {
        if !entity
            .markers
            .iter()
            .all(|marker| self.has_marker(marker, self.revision))
        {
            return Err(OutcomeKind::Step(StepOutcome::Conflict { fence: 0 }));
        }
        if !self.request_ids.has_room_for(&entity.request_ids) {
            return Err(OutcomeKind::Refused(Refusal::TooManyRequestIds));
        }
        match (entity.staged.as_ref().filter(|_| self.rules >= Rules::V8), change) {
            (None, _) => Ok(None),
            (
                Some(staged),
                Change::Step(super::intents::Step {
                    kind: Some(super::intents::StepKind::Commit(commit)),
                    ..
                }),
            ) => self.unpack(staged, &entity.owner, &commit.part, inputs).map(Some),
            (Some(_), _) => Err(OutcomeKind::Refused(Refusal::Invalid)),
        }
    }

    /// Whether the mutation is a commit that will write its staged keys. It changes only what its answer will anyway.
    pub(super) fn will_unpack(&mut self, mutation: &Mutation, inputs: &Inputs) -> bool {
        let (Some(entity), Ok(Admission::Execute(change))) = (&mutation.entity, self.admit(mutation)) else {
            return false;
        };
        matches!(self.check_entity(entity, &change, inputs), Ok(Some(_)))
            && matches!(change, Change::Step(step) if self.will_commit(step, inputs))
    }

    fn execute_in_entity(
        &mut self,
        entity: &EntityWrite,
        change: &Change<'_>,
        inputs: &mut Inputs,
        results: Results,
    ) -> OutcomeKind {
        let unpacked = match self.check_entity(entity, change, inputs) {
            Ok(unpacked) => unpacked,
            Err(outcome) => return outcome,
        };
        let outcome = self.execute(change, inputs, results);
        if let OutcomeKind::Transacted { .. } = outcome {
            if let Some(unpacked) = unpacked {
                self.write_unpacked(unpacked);
            }
            let now_ms = self.request_clock_ms();
            self.request_ids.import(&entity.request_ids, now_ms);
            self.raise_append_floor(super::request_ids::carried_floor(&entity.request_ids));
        }
        outcome
    }

    fn execute(&mut self, change: &Change<'_>, inputs: &mut Inputs, results: Results) -> OutcomeKind {
        match change {
            Change::Put(put) => {
                let put = match self.with_sum(put, &inputs.stored) {
                    Ok(put) => put,
                    Err(refusal) => return OutcomeKind::Refused(refusal),
                };
                let previous = self.pair_if(put.return_previous, &put.key);
                let existed = self.put_at(self.revision + 1, &put);
                put.sum()
                    .map_or(OutcomeKind::Applied { existed, previous }, OutcomeKind::Added)
            }
            Change::Delete(delete) => {
                let previous = self.pair_if(delete.return_previous, &delete.key);
                let existed = self.remove(&delete.key);
                OutcomeKind::Applied { existed, previous }
            }
            Change::Transaction(transaction) => self.transact(transaction, inputs, results),
            Change::Step(step) => self.apply_step(step, inputs).unwrap_or_else(OutcomeKind::Refused),
            Change::GrantLease(grant, owner) => match self.leases.grant(grant, owner, &self.range) {
                true => done(false),
                false => OutcomeKind::CasFailed {
                    existed: true,
                    current: None,
                },
            },
            Change::KeepLease(keep) => done(self.leases.renew(keep.lease)),
            Change::RevokeLease(revoke) => done(self.end_lease(revoke.lease, None, inputs)),
            Change::SkipRevisions(skip) => {
                self.revision = self.revision.max(skip.revision);
                self.retention.forget(skip.revision);
                self.raise_append_floor(skip.append_floor);
                done(false)
            }
            Change::Compact(compact) => {
                self.retention.forget(compact.revision);
                done(false)
            }
            Change::CompareAndSet(swap, expect) => {
                if !self.holds(&swap.key, expect, &inputs.stored) {
                    let current = self.pair(&swap.key);
                    let existed = current.is_some();
                    return OutcomeKind::CasFailed { existed, current };
                }
                let existed = self.set(&swap.key, swap.new_value.clone(), swap.lease);
                OutcomeKind::Applied {
                    existed,
                    previous: None,
                }
            }
        }
    }

    /// Sets a key's value at the next revision; true if the key existed.
    fn set(&mut self, key: &[u8], value: Bytes, lease: u64) -> bool {
        self.set_at(self.revision + 1, key, value, lease, None)
    }

    /// Sets a key's value at this revision, which the key has not yet; true if the key existed.
    pub(super) fn set_at(
        &mut self,
        revision: u64,
        key: &[u8],
        value: Bytes,
        lease: u64,
        expiry: Option<Expiry>,
    ) -> bool {
        self.note_stored_key(key);
        self.revision = revision;
        let mut row = Row {
            create_revision: revision,
            version: 1,
            value: unpinned(value),
            lease,
            expiry,
            ordinal: 0,
        };
        let (key, before) = self.keys.succeed(key, |before| {
            if let Some(before) = before.filter(|head| head.is_live()) {
                row.create_revision = before.create_revision;
                row.version = before.version.saturating_add(1);
            }
            Head::new(revision, &row)
        });
        self.keep(key, row);
        before.is_some_and(|head| head.is_live())
    }

    /// Removes a key at the next revision; false, and no revision, if there was none.
    fn remove(&mut self, key: &[u8]) -> bool {
        self.remove_at(self.revision + 1, key)
    }

    /// Removes a key at this revision, which the key has not yet; false, and no revision, if there was none.
    pub(super) fn remove_at(&mut self, revision: u64, key: &[u8]) -> bool {
        if self.keys.live(key).is_none() {
            return false;
        }
        self.revision = revision;
        let row = Row::default();
        let (key, _) = self.keys.succeed(key, |_| Head::new(revision, &row));
        self.keep(key, row);
        true
    }

    /// Keeps the row of a version that was recorded just now.
    fn keep(&mut self, key: Key, row: Row) {
        self.leases.attach(&key, row.lease);
        self.expiries.set(&key, row.expiry);
        self.fresh.insert(self.revision, FreshRow { key, row });
    }

    fn holds(&self, key: &Bytes, expect: &Expectation, stored: &StoredValues) -> bool {
        match expect {
            Expectation::Absent(_) => self.keys.live(key).is_none(),
            Expectation::Value(value) => self.value(key, stored) == Some(value),
            Expectation::Revision(revision) => {
                let head = self.keys.live(key);
                head.is_some_and(|head| head.mod_revision == *revision)
            }
        }
    }

    /// The value of a key that the batch compares, or its beginning where that is enough.
    pub(super) fn value<'v>(&'v self, key: &Bytes, stored: &'v StoredValues) -> Option<&'v Bytes> {
        let head = self.keys.live(key)?;
        let fresh = self.fresh.get(head.mod_revision, key).map(|row| &row.value);
        // What the batch has not written itself is as it was before. Broken only by a caller that did not read what the
        // batch compares; going on would part the replicas.
        let value = fresh
            .or_else(|| stored.get(&(key.clone(), head.mod_revision)))
            .expect("the values that a batch compares were read before it is applied");
        Some(value)
    }

    pub(super) fn pair_if(&self, wanted: bool, key: &Bytes) -> Option<KeyValue> {
        if wanted { self.pair(key) } else { None }
    }

    /// A key as it is now, to answer with: without its value.
    pub(super) fn pair(&self, key: &Bytes) -> Option<KeyValue> {
        let head = self.keys.live(key)?;
        Some(KeyValue {
            key: key.clone(),
            value: Bytes::new(),
            create_revision: head.create_revision,
            mod_revision: head.mod_revision,
            version: head.version,
            lease: self.leases.of(key),
            expires_at_ms: self.expiries.of(key).map_or(0, |expiry| expiry.unix_ms),
        })
    }

    /// Ends the leases that have not been renewed since their leader saw them end.
    fn end_leases(&mut self, ended: &[EndedLease], inputs: &mut Inputs) -> Outcome {
        let mut any = false;
        for EndedLease { id, renewals } in ended {
            any |= self.expire_lease(*id, *renewals, inputs);
        }
        self.executed(done(any))
    }

    /// A group is begun anew. Unless the range has the new version already, which is refused.
    fn begin_group(&mut self, new_group: &NewGroup) -> Outcome {
        if new_group.r#gen <= self.range.r#gen {
            return self.refused(Refusal::StaleRange);
        }
        let revision = self.revision.saturating_add(new_group.revisions_skipped);
        if revision.max(new_group.r#gen) > COUNTER_MAX {
            return self.refused(Refusal::Invalid);
        }
        self.range.r#gen = new_group.r#gen;
        self.skip_lost_appends();
        self.revision = revision;
        self.retention.forget(self.revision);
        self.executed(done(true))
    }

    /// Ends a lease: all keys that hang on it go at one revision. False if it goes on.
    pub(super) fn end_lease(&mut self, id: u64, renewals: Option<u64>, inputs: &mut Inputs) -> bool {
        if inputs.list(&Target::Lease(id)).is_some() {
            let has_ended = self.leases.end_listed(id, renewals);
            if has_ended && let Some(list) = inputs.take_list(&Target::Lease(id)) {
                self.delete_listed(list, std::iter::repeat(self.revision + 1), 0);
            }
            return has_ended;
        }
        let Some(keys) = self.leases.end(id, renewals) else {
            return false;
        };
        let revision = self.revision + 1;
        for key in keys {
            self.remove_at(revision, &key);
        }
        true
    }

    fn open_session(&mut self, session: u64, owner: Owner) -> Outcome {
        if self.is_upgraded() {
            self.sessions
                .evict_for(session, owner, self.clock_ms, &self.limits);
        }
        match self.sessions.open(session, owner, self.clock_ms, &self.limits) {
            Ok(()) => self.executed(OutcomeKind::SessionOpened),
            Err(TooManySessions) => self.refused(Refusal::TooManySessions),
        }
    }

    fn remember(&mut self, mutation: &Mutation, outcome: &OutcomeKind, append_number: u64) {
        let effect = match outcome {
            // Seeded bug B91: an add is not remembered, so its retry adds again.
            OutcomeKind::Added(_) if seeded_bug::is_on("B91") => return,
            OutcomeKind::Added(sum) => Effect::Added(*sum),
            OutcomeKind::Applied { existed, .. } => Effect::Applied { existed: *existed },
            OutcomeKind::CasFailed { existed, .. } => Effect::CasFailed { existed: *existed },
            OutcomeKind::Transacted { succeeded, .. } if append_number != 0 => Effect::Appended {
                succeeded: *succeeded,
                number: append_number,
            },
            OutcomeKind::Transacted { succeeded, .. } => Effect::Transacted {
                succeeded: *succeeded,
            },
            OutcomeKind::Step(StepOutcome::Conflict { .. } | StepOutcome::Duplicate { .. }) => {
                Effect::Conflict
            }
            OutcomeKind::SessionOpened
            | OutcomeKind::Step(_)
            | OutcomeKind::Split
            | OutcomeKind::MergeStep
            | OutcomeKind::Refused(_) => return,
        };
        let remembered = Remembered {
            effect,
            revision: self.revision,
        };
        // The next attempt carries the same request id.
        if effect != Effect::Conflict {
            let (id, now_ms) = (self.request_id_of(mutation), self.request_clock_ms());
            self.request_ids.remember(id, now_ms, remembered);
        }
        let outcomes_max = self.limits.outcomes_max;
        self.sessions
            .remember(mutation.session, mutation.sequence, remembered, outcomes_max);
    }

    pub(super) fn refused(&self, refusal: Refusal) -> Outcome {
        self.executed(OutcomeKind::Refused(refusal))
    }

    pub(super) fn executed(&self, kind: OutcomeKind) -> Outcome {
        Outcome {
            revision: self.revision,
            kind,
            replayed: false,
            append_number: 0,
        }
    }
}

pub(super) fn done(existed: bool) -> OutcomeKind {
    OutcomeKind::Applied {
        existed,
        previous: None,
    }
}

fn replay(remembered: Remembered) -> Outcome {
    let kind = match remembered.effect {
        Effect::Added(sum) => OutcomeKind::Added(sum),
        Effect::Conflict => OutcomeKind::Step(StepOutcome::Conflict { fence: 0 }),
        Effect::Applied { existed } => OutcomeKind::Applied {
            existed,
            previous: None,
        },
        Effect::CasFailed { existed } => OutcomeKind::CasFailed {
            existed,
            current: None,
        },
        Effect::Transacted { succeeded } | Effect::Appended { succeeded, .. } => OutcomeKind::Transacted {
            succeeded,
            acted: None,
        },
    };
    Outcome {
        revision: remembered.revision,
        kind,
        append_number: match remembered.effect {
            Effect::Appended { number, .. } => number,
            _ => 0,
        },
        replayed: true,
    }
}
