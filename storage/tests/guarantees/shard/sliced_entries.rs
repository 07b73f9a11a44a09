//! A replica that applies entries in tiny slices equals one that applies them whole, also after a crash between slices.

use std::fmt::Debug;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use godwit_etcdpb::{self as pb, command::Write, request_op::Request};
use prost::Message;
use storage::seed::SplitMix64;
use storage::shard::command::{Act, DeleteRange, Operation, Put, Transaction};
use storage::shard::intents::ReadSpan;
use storage::shard::keyspace::Effect;
use storage::shard::ttl::Stamp;
use storage::shard::{
    Acted, Answers, ApplyError, CaptureError, ChangeQuery, KeyValue, Limits, OutcomeKind, RowCache, Rules,
    ShardIdentity, ShardOptions, ShardStore, from_memory,
};
use storage::sim_disk::SimDisk;
use storage::slice::{KEYS_MAX, Slice, shrink_to};

use super::folds::entries::{Entries, MARKER, actions, key, limits};
use super::support::*;

const PATH: &str = "/shard";

pub(super) struct Replica {
    pub(super) disk: Arc<SimDisk>,
    pub(super) store: ShardStore,
}

impl Replica {
    pub(super) fn new(limits: Limits) -> Self {
        let disk = Arc::new(SimDisk::new(1));
        let identity = ShardIdentity {
            start: Bytes::new(),
            end: None,
            ..identity(1)
        };
        let options = ShardOptions {
            limits,
            row_cache: RowCache::new(1 << 20),
            ..options()
        };
        let store = ShardStore::create(disk.clone(), Path::new(PATH), identity, options).unwrap();
        Self { disk, store }
    }

    /// Loses the power, and replays `log` from the last checkpoint.
    pub(super) fn crash(self, log: &[Bytes], replay: impl Fn(&ShardStore, u64, &Bytes)) -> Self {
        let Self { disk, store } = self;
        disk.crash();
        drop(store);
        let store = reopen(disk.clone(), Path::new(PATH));
        let applied = store.applied().map_or(0, |applied| applied.index);
        for (index, payload) in (1..).zip(log).skip(applied as usize) {
            replay(&store, index, payload);
        }
        Self { disk, store }
    }
}

pub(super) fn changes(store: &ShardStore, after: u64, through: u64) -> Vec<KeyValue> {
    let query = ChangeQuery {
        after,
        start: b"",
        end: None,
        rows_max: usize::MAX,
        bytes_max: usize::MAX,
    };
    let (mut all, mut after) = (Vec::new(), after);
    while after < through {
        let page = store.changes(ChangeQuery { after, ..query }).unwrap();
        all.extend(page.changes.into_iter().filter(|it| it.mod_revision <= through));
        after = page.through;
    }
    all
}

/// The entries of one kind of shard, and what its clients see.
pub(super) trait Kind {
    type Response: PartialEq + Debug;

    fn next(&mut self, store: &ShardStore) -> Bytes;
    fn respond(store: &ShardStore, answers: Answers) -> Self::Response;
    /// The pairs at a revision, or now; `None` if it is compacted.
    fn read(store: &ShardStore, revision: Option<u64>) -> Option<String>;
}

/// Returns the number of pauses at which a reader was compared.
pub(super) fn compare<K: Kind>(seed: u64, limits: Limits, mut kind: K, entries: u64) -> u64 {
    println!("seed {seed}");
    let (whole, mut replica) = (Replica::new(limits).store, Replica::new(limits));
    let (mut chance, mut log, mut compared) = (SplitMix64::new(seed), Vec::new(), 0);
    for index in 1..=entries {
        let (payload, before) = (kind.next(&whole), whole.revision());
        log.push(payload.clone());
        shrink_to(KEYS_MAX);
        assert!(in_slices(&whole, at(index), &payload).is_none());
        let expected = K::respond(&whole, apply_awaited(&whole, at(index), &payload));
        let keys_max = 1 + chance.below(5) as usize;
        shrink_to(keys_max);
        let store = replica.store.clone();
        let outcomes = match in_slices(&store, at(index), &payload) {
            None => Some(apply_awaited(&store, at(index), &payload)),
            Some(mut entry) => loop {
                shrink_to(keys_max);
                if let ControlFlow::Break(outcomes) = entry.step(&mut Slice::default()) {
                    break Some(outcomes.unwrap());
                }
                shrink_to(KEYS_MAX);
                assert_eq!(store.capture(Bytes::new()).err(), Some(CaptureError::InProgress));
                assert_eq!(store.state_hash_at(), (None, 0));
                store.sweep_ahead();
                if chance.one_in(20)
                    && let Some(past) = K::read(&whole, Some(store.revision()))
                {
                    compared += 1;
                    assert_eq!(K::read(&store, None), Some(past), "entry {index}");
                    let now = store.revision();
                    let everything = ReadSpan {
                        start: Bytes::new(),
                        end: Bytes::new(),
                        revision: before,
                    };
                    assert_eq!(store.has_changed(&[everything]), now > before, "entry {index}");
                    assert_eq!(changes(&store, before, now), changes(&whole, before, now));
                }
                if chance.one_in(300) {
                    break None;
                }
            },
        };
        if let Some(outcomes) = outcomes {
            shrink_to(KEYS_MAX);
            assert_eq!(K::respond(&store, outcomes), expected, "entry {index}");
            let now = whole.revision();
            assert_eq!(changes(&store, before, now), changes(&whole, before, now));
        } else {
            drop(store);
            shrink_to(keys_max);
            replica = replica.crash(&log, |store, index, payload| {
                drop(apply_awaited(store, at(index), payload))
            });
            shrink_to(KEYS_MAX);
        }
        let summary = |it: &ShardStore| {
            (
                it.state_hash_at(),
                limits.is_keyspace().then(|| it.used_bytes()),
                it.stats().keys,
                it.stats().bytes,
            )
        };
        assert_eq!(summary(&replica.store), summary(&whole), "entry {index}");
        if chance.one_in(12) {
            if !limits.is_keyspace() {
                replica.store.request_fold();
            }
            checkpoint(&replica.store);
        }
    }
    compared
}

pub(super) struct Native(Entries);

impl Kind for Native {
    type Response = Vec<storage::shard::Outcome>;

    fn next(&mut self, store: &ShardStore) -> Bytes {
        if store.applied().is_none() {
            return batch(1, &[open_session(1)]);
        }
        let put = |key: Bytes| {
            Act::Put(Put {
                key,
                ..Put::default()
            })
        };
        let then = match self.0.chance.below(16) {
            0 => actions((450..500).map(key).chain([MARKER.into()]).map(put)),
            1 => actions([put(key(1)), destruction(MARKER), put(key(2))]),
            _ => return self.0.next(store),
        };
        self.0.batch(vec![transaction(then)])
    }

    fn respond(_: &ShardStore, answers: Answers) -> Self::Response {
        answers.into_outcomes()
    }

    fn read(store: &ShardStore, revision: Option<u64>) -> Option<String> {
        let mut pairs = Vec::new();
        for key in (0..500).step_by(5).map(key).chain([MARKER.into()]) {
            let found = store.get_in_range(&key, revision).ok()?;
            pairs.extend(found.unwrap().pair.map(|pair| (pair.mod_revision, pair.version)));
        }
        Some(format!("{pairs:?}"))
    }
}

pub(super) fn destruction(marker: &'static str) -> Act {
    Act::DeleteRange(DeleteRange {
        start: marker.into(),
        end: format!("{marker}\x01").into(),
    })
}

pub(super) fn transaction(then: Vec<storage::shard::command::Action>) -> Operation {
    Operation::Transaction(Transaction {
        then,
        ..Transaction::default()
    })
}

pub(super) struct Keyspace(SplitMix64);

impl Keyspace {
    fn key(&mut self) -> Bytes {
        vec![1 + self.0.below(40) as u8].into()
    }

    /// A single key, a range that may run backwards, or one without an end.
    fn end(&mut self) -> Bytes {
        match self.0.below(8) {
            0 => Bytes::new(),
            1 => vec![0].into(),
            _ => self.key(),
        }
    }

    fn put(&mut self, key: Bytes) -> Request {
        Request::RequestPut(pb::PutRequest {
            key,
            value: vec![self.0.below(20) as u8].into(),
            lease: self.0.below(2) as i64,
            prev_kv: true,
            ..Default::default()
        })
    }

    fn compare(&mut self) -> pb::Compare {
        use pb::compare::{CompareTarget, TargetUnion};
        let (target, operand) = match self.0.below(2) {
            0 => (
                CompareTarget::Value,
                TargetUnion::Value(vec![self.0.below(20) as u8].into()),
            ),
            _ => (
                CompareTarget::Version,
                TargetUnion::Version(self.0.below(3) as i64),
            ),
        };
        pb::Compare {
            result: self.0.below(4) as i32,
            target: target.into(),
            key: self.key(),
            range_end: self.end(),
            target_union: Some(operand),
        }
    }

    fn op(&mut self, depth: u64) -> pb::RequestOp {
        let request = match self.0.below(4) {
            draw if depth == 0 || draw == 0 && depth < 2 => Request::RequestTxn(pb::TxnRequest {
                compare: vec![self.compare()],
                success: Vec::from_iter((0..4).map(|_| self.op(depth + 1))),
                failure: Vec::from_iter((0..3).map(|_| self.op(depth + 1))),
            }),
            1 => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: self.key(),
                range_end: self.end(),
                prev_kv: self.0.one_in(2),
            }),
            2 => {
                let key = self.key();
                self.put(key)
            }
            _ => Request::RequestRange(pb::RangeRequest {
                key: self.key(),
                range_end: self.end(),
                limit: self.0.below(4) as i64,
                sort_order: self.0.below(3) as i32,
                ..Default::default()
            }),
        };
        request_op(request)
    }

    fn write(&mut self, revision: u64) -> Write {
        match self.0.below(12) {
            0 => Write::Compact(pb::CompactionRequest {
                revision: revision as i64 - 3,
                physical: false,
            }),
            1..4 => Write::Grant(pb::LeaseGrantRequest { id: 1, ttl: 60 }),
            4 => Write::Revoke(pb::LeaseRevokeRequest { id: 1 }),
            5..7 => Write::Op(request_op(Request::RequestTxn(pb::TxnRequest {
                success: Vec::from_iter((1..=40_u8).map(|key| request_op(self.put(vec![key].into())))),
                ..Default::default()
            }))),
            _ => Write::Op(self.op(0)),
        }
    }
}

fn request_op(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

pub(super) fn entry_of(writes: impl Iterator<Item = Write>) -> Bytes {
    let commands = writes.map(|write| pb::Command {
        write: Some(write),
        ..Default::default()
    });
    Rules::V6.encode_entry(
        0,
        Vec::from_iter(commands.map(|it| Bytes::from(it.encode_to_vec()))),
    )
}

impl Kind for Keyspace {
    type Response = Vec<(u64, String)>;

    fn next(&mut self, store: &ShardStore) -> Bytes {
        let writes = 1 + self.0.below(2);
        entry_of((0..writes).map(|_| self.write(store.revision())))
    }

    fn respond(store: &ShardStore, answers: Answers) -> Self::Response {
        let describe = |effect| match effect {
            Ok(Effect::Executed(selection)) => format!("{:?}", store.respond(selection).unwrap()),
            Ok(Effect::Leased { id, ttl }) => format!("lease {id} of {ttl}"),
            Ok(Effect::Done) => "done".to_owned(),
            Err(error) => format!("{error}"),
        };
        Vec::from_iter(
            of_commands(answers)
                .into_iter()
                .map(|it| (it.revision, describe(it.effect))),
        )
    }

    fn read(store: &ShardStore, revision: Option<u64>) -> Option<String> {
        let hash = store.hash_at(revision.unwrap_or(0) as i64).ok()?;
        Some(hash.to_string())
    }
}

#[test]
fn a_sliced_shard_equals_a_whole_one() {
    let compared = (0..4).map(|seed| compare(seed, limits(), Native(Entries::new(seed)), 150));
    assert!(compared.sum::<u64>() > 50);
}

#[test]
fn a_sliced_keyspace_equals_a_whole_one() {
    let limits = Limits::of_keyspace(None);
    let compared = (0..8).map(|seed| compare(seed, limits, Keyspace(SplitMix64::new(seed)), 150));
    assert!(compared.sum::<u64>() > 50);
}

#[test]
fn a_large_entity_leaves_at_once_in_revisions_of_65_536_keys_and_40_bytes_a_key() {
    const KEYS: u64 = 66_000;
    let store = Replica::new(limits()).store;
    apply(&store, 1, &[open_session(1)]);
    let mut sequence = 0;
    let mut entry = |acts: Vec<Act>| {
        sequence += 1;
        let mutation = answered(mutation(1, sequence, transaction(actions(acts))));
        Stamp::default().encode_under(Rules::V8, 1, [Bytes::from(mutation.encode_to_vec())])
    };
    let put = |key: String| {
        Act::Put(Put {
            key: key.into(),
            ..Put::default()
        })
    };
    apply_entry(&store, &entry(vec![put("e".to_owned()), put("z".to_owned())]));
    for first in (0..KEYS).step_by(125) {
        let puts = (first..first + 125).map(|number| put(format!("e\0{number:05}")));
        apply_entry(&store, &entry(puts.collect()));
    }
    let (before, dirty_bytes) = (store.revision(), store.stats().dirty_bytes);
    let next = at(store.applied().unwrap().index + 1);
    let payload = entry(vec![destruction("e"), put("z".to_owned())]);
    assert!(from_memory(|| store.apply(next, Some(&payload))).is_none());
    let (mut sliced, mut steps) = (in_slices(&store, next, &payload).unwrap(), 0);
    let outcomes = loop {
        if let ControlFlow::Break(outcomes) = sliced.step(&mut Slice::default()) {
            break outcomes.unwrap().into_outcomes();
        }
        steps += 1;
        let keys = store.scan(b"", None, 2, usize::MAX).unwrap().pairs.len();
        let seen = (store.revision() - before, store.stats().keys, keys);
        assert!(seen == (0, KEYS + 2, 2) || seen == (2, 1, 1), "{seen:?}");
        assert!(matches!(store.apply(next, None), Err(ApplyError::Unfinished)));
    };
    assert!(steps >= 30, "{steps} steps");
    let OutcomeKind::Transacted {
        acted: Some(acted), ..
    } = &outcomes[0].kind
    else {
        panic!("{outcomes:?}");
    };
    assert_eq!(acted[0], Acted::RangeDeleted { keys: KEYS + 1 });
    assert!(store.stats().dirty_bytes - dirty_bytes < 41 * KEYS);
    let first = changes(&store, before, before + 1);
    assert_eq!((first.len(), &first[0].key[..]), (65_536, &b"e\x0000464"[..]));
    assert_eq!(store.get(b"z").unwrap().unwrap().mod_revision, before + 2);
}
