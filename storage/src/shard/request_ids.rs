//! Request ids (idempotency keys): deduplication for callers that have no session of their own.
//!
//! The shard records the outcome of each executed mutation that carries an id, and replays it to a later
//! mutation with that id, in whatever session. An id is never dropped before [`REQUEST_ID_LIFE_MS`] have passed
//! on [`State::request_clock_ms`]: a full table refuses new ids instead. Splits copy the table and merges unite it.
//!
//! A [numbered](is_numbered) id stands for all earlier ones of its name, which is that of a lane: a client's series of
//! writes, one at a time. Executing it removes those, and a late copy of one is refused. So a lane takes one record at
//! any rate, and no write runs twice however long a copy is delayed within the life of the lane's last id.
//!
//! The records share the session table of the file and of snapshots, under longer keys. A key begins with the
//! time of execution, so that a checkpoint appends at one place and deletes at another.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut};

use super::fingerprint::Fingerprint;
use super::machine::{Refusal, State};
use super::mvcc::key_map::KeyMap;
use super::record::{OutcomeBody, SessionBody};
use super::session::{Effect, Remembered, effect, effect_code};

/// How long a shard remembers a request id, at least.
pub const REQUEST_ID_LIFE_MS: u64 = 5 * 60 * 1_000;
/// How many request ids a shard accepts within that time.
pub const REQUEST_IDS_MAX: usize = 500_000;
/// Further ids for users who have sent few, so that one user cannot lock out the others.
pub(crate) const REQUEST_IDS_RESERVE: usize = 250_000;
/// Bounds the time that one entry spends on expiry after the shard was idle.
const EXPIRED_PER_ENTRY_MAX: usize = 4_096;
const NAME_BYTES: usize = 16;
/// How many request ids move with an entity.
pub const EXPORTED_IDS_MAX: usize = 1 << 14;
/// The size of each: the id, its age in milliseconds, the kind of its outcome, and a sum.
pub const EXPORTED_ID_BYTES: usize = size_of::<Id>() + 4 + 4 + 8;

/// The kinds of exported records that release 0.5 does not know: the outcomes of appends, and the append floor.
const APPEND_KINDS: std::ops::RangeInclusive<u32> = 9..=FLOOR_KIND;
const FLOOR_KIND: u32 = 11;

/// [`NAME_BYTES`] that name the request, then a digest of its content.
type Id = [u8; 24];

/// In a numbered id, so many bytes after the name are its number, in big-endian order. The digest has the rest.
const NUMBER_BYTES: usize = 5;

/// Whether a mutation's id has 24 bytes and then the byte 1, which needs [`Rules::V9`](super::Rules::V9).
pub fn is_numbered(id: &[u8]) -> bool {
    matches!(id.get(size_of::<Id>()..), Some([1]))
}

fn parse(id: &[u8]) -> Option<Id> {
    match is_numbered(id) {
        true => id.first_chunk().copied(),
        false => id.try_into().ok(),
    }
}

/// The first id that begins with `prefix`.
fn first_with(prefix: &[u8]) -> Id {
    let mut first = Id::default();
    first[..prefix.len()].copy_from_slice(prefix);
    first
}

/// The key of a stored record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestKey {
    executed_ms: u64,
    id: Id,
}

impl RequestKey {
    pub(crate) fn encode(&self) -> Vec<u8> {
        [&self.executed_ms.to_be_bytes()[..], &self.id].concat()
    }

    fn decode(key: &[u8]) -> Option<Self> {
        let (time, id) = key.split_first_chunk()?;
        Some(Self {
            executed_ms: u64::from_be_bytes(*time),
            id: id.try_into().ok()?,
        })
    }
}

/// An outcome and its time. Padding would add a seventh to an entry of the table.
#[derive(Debug, Clone, Copy)]
#[repr(C, packed)]
struct Execution {
    at_ms: u64,
    revision: u64,
    sum: i64,
    kind: u8,
}

impl Execution {
    fn new(at_ms: u64, outcome: Remembered) -> Self {
        let body = outcome.body(0);
        Self {
            at_ms,
            revision: body.revision,
            sum: body.sum,
            kind: body.kind.try_into().expect("there are few kinds of outcomes"),
        }
    }

    fn outcome(self) -> Remembered {
        let body = OutcomeBody {
            kind: self.kind.into(),
            sum: self.sum,
            ..OutcomeBody::default()
        };
        Remembered {
            effect: effect(&body).expect("the kind is that of an outcome"),
            revision: self.revision,
        }
    }

    fn key(self, id: Id) -> RequestKey {
        RequestKey {
            executed_ms: self.at_ms,
            id,
        }
    }
}

/// The recently executed requests of a shard.
#[derive(Debug, Clone, Default)]
pub(crate) struct RequestIds {
    executions: KeyMap<Execution, Id>,
    /// Exactly one key for each execution.
    by_age: KeyMap<(), RequestKey>,
    count: usize,
    /// The file has no key from this time on. So one that comes and goes between two checkpoints never reaches it.
    unsaved_from_ms: u64,
    /// The earlier keys at which the file may differ.
    changed: BTreeSet<RequestKey>,
}

impl State {
    /// The clock by which ids age. From cluster version 7 on, a wall clock that jumps forward does not advance it.
    pub(super) fn request_clock_ms(&self) -> u64 {
        self.ttl_clock.steady_ms.unwrap_or(self.clock_ms)
    }

    /// Steady clocks of two shards differ, so ids keep their age instead of their time.
    pub(super) fn absorb_request_ids(&mut self, other: &Self) {
        if self.ttl_clock.steady_ms.or(other.ttl_clock.steady_ms).is_none() {
            return self.request_ids.absorb(&other.request_ids, |at_ms| at_ms);
        }
        let (own_ms, other_ms) = (self.request_clock_ms(), other.request_clock_ms());
        self.ttl_clock.steady_ms = Some(own_ms);
        let to_own_clock = |at_ms| own_ms.saturating_sub(other_ms.saturating_sub(at_ms));
        self.request_ids.absorb(&other.request_ids, to_own_clock);
    }
}

impl super::ShardStore {
    /// Whether new request ids are refused, but for the reserve and for lanes that the shard knows.
    pub fn is_full_of_request_ids(&self) -> bool {
        self.shared.read().state.request_ids.count >= REQUEST_IDS_MAX
    }
}

impl RequestIds {
    /// The outcome to replay, or `None` if the mutation may be executed. An empty `id` is no id.
    pub(crate) fn admit(&self, id: &[u8], reserve: usize) -> Result<Option<Remembered>, Refusal> {
        if id.is_empty() {
            return Ok(None);
        }
        let (is_numbered, id) = (is_numbered(id), parse(id).ok_or(Refusal::Invalid)?);
        if let Some((_, execution)) = self.executions.find(&id) {
            return Ok(Some(execution.outcome()));
        }
        match self.starting_with(&id[..NAME_BYTES]).last() {
            Some((last, _)) if is_numbered && last < first_with(&id[..NAME_BYTES + NUMBER_BYTES]) => Ok(None),
            // Seeded bug B180: a late copy of a lane's earlier write is executed.
            Some(_) if is_numbered && crate::seeded_bug::is_on("B180") => Ok(None),
            Some(_) => Err(Refusal::RequestIdReused),
            None if self.count < REQUEST_IDS_MAX + reserve => Ok(None),
            None => Err(Refusal::TooManyRequestIds),
        }
    }

    pub(crate) fn remember(&mut self, id: &[u8], executed_ms: u64, outcome: Remembered) {
        let (is_numbered, Some(id)) = (is_numbered(id), parse(id)) else {
            return;
        };
        // A merge or an entity's move can have brought several, and later ones too.
        let earliest = |table: &Self| table.starting_with(&id[..NAME_BYTES]).next();
        while is_numbered && let Some((earlier, execution)) = earliest(self).filter(|(other, _)| *other < id)
        {
            self.remove(execution.key(earlier));
        }
        let key = RequestKey { executed_ms, id };
        if self.insert(key, outcome) {
            self.note_change(key);
        }
    }

    pub(crate) fn expire(&mut self, now_ms: u64) {
        let is_expired = |key: &RequestKey| now_ms.saturating_sub(key.executed_ms) > REQUEST_ID_LIFE_MS;
        for _ in 0..EXPIRED_PER_ENTRY_MAX {
            let Some(key) = self.by_age.keys().next().copied().filter(is_expired) else {
                return;
            };
            self.remove(key);
        }
    }

    /// Adds so many more ids to a copy that is to be written whole; false if it had all.
    pub(crate) fn copy_into(&self, copy: &mut Self, ids_max: usize) -> bool {
        let (last, before) = (copy.by_age.keys().next_back().copied(), copy.count);
        let first = last.unwrap_or_default();
        let rest = self.by_age.at_or_after(&first).map(|(key, ())| *key);
        for key in rest.filter(|key| Some(*key) != last).take(ids_max) {
            copy.insert_saved(key, self.outcome_of(&key));
        }
        copy.count > before
    }

    fn absorb(&mut self, other: &Self, to_own_clock: impl Fn(u64) -> u64) {
        for key in other.by_age.keys() {
            self.remember(&key.id, to_own_clock(key.executed_ms), other.outcome_of(key));
        }
    }

    /// Ages replace times, since each shard has its own clock. Revisions mean nothing in another shard.
    pub(crate) fn export(&self, prefix: [u8; 8], now_ms: u64) -> Option<Vec<u8>> {
        let (mut ids, mut exported) = (self.starting_with(&prefix), Vec::new());
        for (id, execution) in ids.by_ref().take(EXPORTED_IDS_MAX) {
            exported.put_slice(&id);
            exported.put_u32(
                now_ms
                    .saturating_sub(execution.at_ms)
                    .try_into()
                    .unwrap_or(u32::MAX),
            );
            exported.put_u32(execution.kind.into());
            exported.put_i64(execution.sum);
        }
        ids.next().is_none().then_some(exported)
    }

    pub(crate) fn has_room_for(&self, exported: &[u8]) -> bool {
        exported.is_empty() || self.count + exported.len() / EXPORTED_ID_BYTES <= REQUEST_IDS_MAX
    }

    /// Skips malformed records.
    pub(crate) fn import(&mut self, exported: &[u8], now_ms: u64) {
        for record in exported.as_chunks::<EXPORTED_ID_BYTES>().0 {
            let (id, mut rest) = record.split_at(size_of::<Id>());
            let (age_ms, kind, sum) = (rest.get_u32(), rest.get_u32(), rest.get_i64());
            if let Some(effect) = effect(&OutcomeBody {
                kind,
                sum,
                ..OutcomeBody::default()
            }) {
                self.remember(
                    id,
                    now_ms.saturating_sub(age_ms.into()),
                    Remembered { effect, revision: 0 },
                );
            }
        }
    }

    /// When the last add was executed, whose result is a key's value.
    pub(crate) fn last_add_ms(&self) -> Option<u64> {
        let all = self.starting_with(&[]).map(|(_, execution)| execution);
        let adds = all.filter(|it| matches!(it.outcome().effect, Effect::Added(_)));
        adds.map(|it| it.at_ms).max()
    }

    /// Whether an id is left that was executed by that time.
    pub(crate) fn has_any_through(&self, at_ms: u64) -> bool {
        self.by_age
            .keys()
            .next()
            .is_some_and(|key| key.executed_ms <= at_ms)
    }

    pub(crate) fn count(&self) -> u64 {
        self.count as u64
    }

    /// The records to write at a checkpoint; `None`: to delete.
    ///
    /// The newest comes first. Ids lie just before the first session, and if that record exceeds a page, redb gives a
    /// page of its own to each key that is inserted next to it.
    pub(crate) fn take_changed(&mut self) -> Vec<(RequestKey, Option<Remembered>)> {
        let first = RequestKey {
            executed_ms: self.unsaved_from_ms,
            id: Id::default(),
        };
        let added = self.by_age.at_or_after(&first).map(|(key, ())| *key);
        let changed = std::mem::take(&mut self.changed).into_iter().chain(added).rev();
        let outcome_at = |key: RequestKey| {
            let (_, execution) = self.executions.find(&key.id)?;
            (execution.key(key.id) == key).then(|| execution.outcome())
        };
        let records = Vec::from_iter(changed.map(|key| (key, outcome_at(key))));
        if let Some((newest, _)) = records.first() {
            self.note_saved(newest);
        }
        records
    }

    /// Takes back the keys of a checkpoint that was not written.
    pub(crate) fn mark_changed(&mut self, keys: impl IntoIterator<Item = RequestKey>) {
        self.changed.extend(keys);
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = (Vec<u8>, SessionBody)> {
        self.by_age
            .keys()
            .map(|key| (key.encode(), record_of(self.outcome_of(key))))
    }

    /// Adds a stored record; false if it is malformed.
    pub(crate) fn restore(&mut self, key: &[u8], body: &SessionBody) -> bool {
        let (Some(key), [outcome]) = (RequestKey::decode(key), &body.outcomes[..]) else {
            return false;
        };
        let revision = outcome.revision;
        effect(outcome).is_some_and(|effect| self.insert_saved(key, Remembered { effect, revision }))
    }

    /// An empty table adds nothing, so that scrubs agree with builds that have none.
    pub(crate) fn fingerprint(&self, print: Fingerprint) -> Fingerprint {
        self.by_age.keys().fold(print, |print, key| {
            let outcome = self.outcome_of(key);
            let print = print.number(key.executed_ms).bytes(&key.id);
            print
                .number(effect_code(outcome.effect).into())
                .number(outcome.revision)
        })
    }

    fn starting_with(&self, prefix: &[u8]) -> impl Iterator<Item = (Id, Execution)> + use<'_> {
        let (first, length) = (first_with(prefix), prefix.len());
        let all = self.executions.at_or_after(&first).map(|(id, it)| (*id, *it));
        all.take_while(move |(id, _)| id[..length] == first[..length])
    }

    fn outcome_of(&self, key: &RequestKey) -> Remembered {
        let (_, execution) = self.executions.find(&key.id).expect("each key has its execution");
        execution.outcome()
    }

    /// False if the id is known.
    fn insert(&mut self, key: RequestKey, outcome: Remembered) -> bool {
        let execution = Execution::new(key.executed_ms, outcome);
        let is_new = self
            .executions
            .upsert(key.id, |_, known| (Some(execution), known.is_none()));
        if is_new {
            self.by_age.upsert(key, |_, _| (Some(()), ()));
            self.count += 1;
        }
        is_new
    }

    fn insert_saved(&mut self, key: RequestKey, outcome: Remembered) -> bool {
        self.note_saved(&key);
        self.insert(key, outcome)
    }

    fn remove(&mut self, key: RequestKey) {
        self.by_age.remove(&key);
        self.executions.remove(&key.id);
        self.count -= 1;
        self.note_change(key);
    }

    fn note_saved(&mut self, key: &RequestKey) {
        self.unsaved_from_ms = self.unsaved_from_ms.max(key.executed_ms.saturating_add(1));
    }

    fn note_change(&mut self, key: RequestKey) {
        if key.executed_ms < self.unsaved_from_ms {
            self.changed.insert(key);
        }
    }
}

/// The stored record of an id.
pub(super) fn record_of(outcome: Remembered) -> SessionBody {
    SessionBody {
        outcomes: vec![outcome.body(0)],
        ..SessionBody::default()
    }
}

/// The exported record that carries a shard's append floor. Clients of any release pass it on with the request ids.
pub(super) fn floor_record(prefix: [u8; 8], floor: u64) -> Vec<u8> {
    let mut record = prefix.to_vec();
    record.resize(size_of::<Id>() + 4, 0);
    record.put_u32(FLOOR_KIND);
    record.put_u64(floor);
    record
}

/// The append floor among exported records, or 0.
pub(super) fn carried_floor(exported: &[u8]) -> u64 {
    let records = exported.chunks(EXPORTED_ID_BYTES).filter_map(kind_and_number);
    let floors = records.filter(|(kind, _)| *kind == FLOOR_KIND);
    floors.map(|(_, floor)| floor).max().unwrap_or(0)
}

/// The exported records that release 0.5 knows.
pub(super) fn without_appends(exported: &[u8]) -> Vec<u8> {
    let is_old =
        |record: &&[u8]| kind_and_number(record).is_none_or(|(kind, _)| !APPEND_KINDS.contains(&kind));
    Vec::from_iter(exported.chunks(EXPORTED_ID_BYTES).filter(is_old)).concat()
}

fn kind_and_number(record: &[u8]) -> Option<(u32, u64)> {
    let mut rest = record.get(size_of::<Id>() + 4..EXPORTED_ID_BYTES)?;
    Some((rest.get_u32(), rest.get_u64()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::shard::session::Effect;

    fn id(name: usize, content: u8) -> Id {
        let mut id = [content; 24];
        id[..NAME_BYTES].copy_from_slice(&(name as u128).to_be_bytes());
        id
    }

    fn outcome(revision: u64) -> Remembered {
        Remembered {
            effect: Effect::Applied { existed: true },
            revision,
        }
    }

    #[test]
    fn a_full_table_refuses_new_ids_and_forgets_none() {
        let mut full = RequestIds::default();
        (0..REQUEST_IDS_MAX).for_each(|name| full.remember(&id(name, 0), 0, outcome(1)));
        assert_eq!(
            full.admit(&id(REQUEST_IDS_MAX, 0), 0),
            Err(Refusal::TooManyRequestIds)
        );
        assert_eq!(full.admit(&id(0, 0), 0), Ok(Some(outcome(1))));
        assert_eq!(full.admit(&id(REQUEST_IDS_MAX, 0), 1), Ok(None));
        assert_eq!(full.admit(b"", 0), Ok(None));
        assert_eq!(full.admit(b"short", 0), Err(Refusal::Invalid));
    }

    #[test]
    fn an_id_takes_under_100_bytes_before_and_after_a_checkpoint() {
        const IDS: u64 = 100_000;
        let (mut table, mut chance) = (RequestIds::default(), crate::seed::SplitMix64::new(1));
        for number in 0..IDS {
            let name = chance.below(u64::MAX) as usize;
            table.remember(&id(name, 0), number / 20, outcome(number));
            if number == IDS / 2 {
                assert_eq!(table.take_changed().len() as u64, number + 1);
            }
        }
        assert!(table.changed.len() < 20);
        let bytes = table.executions.leaf_bytes() + table.by_age.leaf_bytes();
        assert!(bytes as u64 / IDS < 100, "{bytes}");
    }

    fn numbered(lane: usize, number: u8, content: u8) -> Vec<u8> {
        [
            &id(lane, 0)[..NAME_BYTES],
            &[0, 0, 0, 0, number],
            &[content; 3],
            &[1],
        ]
        .concat()
    }

    #[test]
    fn a_lane_goes_on_in_a_full_table_and_writes_only_its_last_id() {
        let mut table = RequestIds::default();
        for number in 1..=100 {
            table.remember(&numbered(0, number, 0), 0, outcome(number.into()));
        }
        assert_eq!((table.count(), table.take_changed().len()), (1, 1));
        (1..REQUEST_IDS_MAX).for_each(|name| table.remember(&id(name, 0), 0, outcome(1)));
        assert_eq!(table.admit(&numbered(0, 101, 0), 0), Ok(None));
        assert_eq!(
            table.admit(&numbered(REQUEST_IDS_MAX, 1, 0), 0),
            Err(Refusal::TooManyRequestIds)
        );
    }

    #[test]
    fn a_late_move_forgets_no_later_id_that_it_carries() {
        let (mut source, mut target) = (RequestIds::default(), RequestIds::default());
        source.remember(&numbered(0, 9, 0), 0, outcome(0));
        target.import(&source.export([0; 8], 0).unwrap(), 0);
        target.remember(&numbered(0, 8, 0), 0, outcome(1));
        assert_eq!(target.admit(&numbered(0, 9, 0), 0), Ok(Some(outcome(0))));
    }

    #[test]
    fn exported_ids_keep_their_outcome_and_age_under_another_clock() {
        let (mut source, mut target) = (RequestIds::default(), RequestIds::default());
        let sum = Remembered {
            effect: Effect::Added(-7),
            revision: 0,
        };
        source.remember(&id(0, 0), 100, sum);
        source.remember(&[1; 24], 100, sum);
        target.import(&source.export([0; 8], 130).unwrap(), 5_030);
        target.expire(5_000 + REQUEST_ID_LIFE_MS);
        assert_eq!((target.count(), target.admit(&id(0, 0), 0)), (1, Ok(Some(sum))));
        target.expire(5_001 + REQUEST_ID_LIFE_MS);
        target.import(&[0xff; EXPORTED_ID_BYTES + 3], 0);
        assert_eq!(target.count(), 0);
        (1..=EXPORTED_IDS_MAX).for_each(|name| source.remember(&id(name, 0), 100, sum));
        assert_eq!(source.export([0; 8], 130), None);
    }

    proptest! {
        #[test]
        fn a_lane_runs_each_number_once_and_in_order_across_restarts_and_failed_checkpoints(
            steps in prop::collection::vec((0..3_usize, 0..12_u8, 0..2_u8, 0..2_u64, 0..6_u8), 1..80),
        ) {
            let (mut table, mut file, mut now_ms) = (RequestIds::default(), BTreeMap::new(), 0);
            let mut model: BTreeMap<usize, (u8, u8, u64)> = BTreeMap::new();
            for (lane, number, content, pause, event) in steps {
                now_ms += pause * REQUEST_ID_LIFE_MS / 8;
                table.expire(now_ms);
                model.retain(|_, (_, _, at_ms)| now_ms <= *at_ms + REQUEST_ID_LIFE_MS);
                let expected = match model.get(&lane) {
                    Some(&(last, first, at_ms)) if (last, first) == (number, content) => Ok(Some(outcome(at_ms))),
                    Some(&(last, ..)) if last >= number => Err(Refusal::RequestIdReused),
                    _ => Ok(None),
                };
                prop_assert_eq!(table.admit(&numbered(lane, number, content), 0), expected);
                if expected == Ok(None) {
                    table.remember(&numbered(lane, number, content), now_ms, outcome(now_ms));
                    model.insert(lane, (number, content, now_ms));
                }
                if event == 0 {
                    let unwritten = table.take_changed();
                    table.mark_changed(unwritten.into_iter().map(|(key, _)| key));
                } else if event == 1 {
                    file.extend(table.take_changed());
                    table = RequestIds::default();
                    for (key, body) in &file {
                        prop_assert!(body.iter().all(|body| table.restore(&key.encode(), &record_of(*body))));
                    }
                }
                prop_assert_eq!(table.count(), model.len() as u64);
            }
        }

        #[test]
        fn an_id_runs_once_in_its_life_across_restarts_and_merges(
            steps in prop::collection::vec((0..4_usize, 0..2_u8, 0..3_u64, 0..4_u8), 1..60),
        ) {
            let (mut table, mut file, mut now_ms) = (RequestIds::default(), BTreeMap::new(), 0);
            let mut model: BTreeMap<usize, (u8, u64)> = BTreeMap::new();
            for (name, content, pause, event) in steps {
                now_ms += pause * REQUEST_ID_LIFE_MS / 4;
                table.expire(now_ms);
                model.retain(|_, (_, at_ms)| now_ms <= *at_ms + REQUEST_ID_LIFE_MS);
                let expected = match model.get(&name) {
                    None => Ok(None),
                    Some((first, at_ms)) if *first == content => Ok(Some(outcome(*at_ms))),
                    Some(_) => Err(Refusal::RequestIdReused),
                };
                prop_assert_eq!(table.admit(&id(name, content), 0), expected);
                if expected == Ok(None) {
                    let mut sibling = table.clone();
                    sibling.remember(&id(name, content), now_ms, outcome(now_ms));
                    table.absorb(&sibling, |at_ms| at_ms);
                    model.insert(name, (content, now_ms));
                }
                if event == 0 {
                    file.extend(table.take_changed());
                    table = RequestIds::default();
                    for (key, body) in &file {
                        prop_assert!(body.iter().all(|body| table.restore(&key.encode(), &record_of(*body))));
                    }
                }
                prop_assert_eq!(table.count(), model.len() as u64);
            }
        }
    }
}
