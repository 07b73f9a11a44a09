//! Staged commits, scans, ending leases, imports and splits give the same in slices as whole, and pause on the way.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use godwit_etcdpb::{self as pb, command::Write};
use prost::Message;
use storage::failpoint::HostFailpoints;
use storage::seed::SplitMix64;
use storage::shard::command::{Act, Action, Delete, DeleteRange, GrantLease, Mutation, Operation, Put, Scan};
use storage::shard::intents::{Commit, Part, ReadSpan, Step, StepKind, TxnId};
use storage::shard::ttl::Stamp;
use storage::shard::{
    Answers, EndedLease, EntityWrite, Limits, Rules, ShardIdentity, ShardStore, Split, StagedKeys, Successor,
    Upkeep, encode_ended_leases, encode_split,
};
use storage::slice::{KEYS_MAX, Slice, shrink_to};

use super::folds::entries::{Entries, MARKER, actions, key, limits};
use super::sliced_entries::{Keyspace, Kind, Native, Replica, compare, destruction, entry_of, transaction};
use super::support::*;

/// Entries that come in rounds. The last of each round is the one under test.
struct Rounds {
    round: fn(&mut Rounds, &ShardStore),
    chance: SplitMix64,
    queued: VecDeque<Bytes>,
    sequence: u64,
}

impl Rounds {
    fn new(seed: u64, round: fn(&mut Rounds, &ShardStore)) -> Self {
        Self {
            round,
            chance: SplitMix64::new(seed),
            queued: VecDeque::from([batch(1, &[open_session(1)])]),
            sequence: 0,
        }
    }

    fn now_ms(&self) -> u64 {
        1 + self.sequence * 100
    }

    fn push(&mut self, operation: Operation, entity: Option<EntityWrite>) {
        self.sequence += 1;
        let mutation = Mutation {
            entity: entity.map(Box::new),
            ..answered(mutation(1, self.sequence, operation))
        };
        let stamp = Stamp {
            term: 1,
            uptime_ms: self.now_ms(),
            unix_ms: self.now_ms(),
            ..Stamp::default()
        };
        let encoded = [Bytes::from(mutation.encode_to_vec())];
        let payload = stamp.encode_under(Rules::V8, self.now_ms(), encoded);
        self.queued.push_back(payload);
    }

    fn transact(&mut self, acts: impl IntoIterator<Item = Act>) {
        self.push(transaction(actions(acts)), None);
    }

    fn put(&mut self, key: Bytes) -> Put {
        Put {
            key,
            value: self.chance.below(1_000).to_string().into(),
            ttl_ms: self.chance.below(3) / 2 * 60_000,
            ..Put::default()
        }
    }

    /// The entity arrives, perhaps over keys that exist, with the deletion of its source, or in vain.
    fn arrival(&mut self, store: &ShardStore) {
        let source = (0..10).map(|number| Bytes::from(format!("v\0{number}")));
        let mut first = Vec::from_iter(source.chain(["v".into()]).map(empty));
        first.extend((!self.chance.one_in(4)).then(|| destruction(MARKER)));
        self.transact(first);
        let mut encoded = Vec::new();
        for number in 450..500 {
            let act = Some(Act::Put(self.put(key(number).slice(2..))));
            encoded.extend(Action { act }.encode_length_delimited_to_vec());
        }
        let staged = StagedKeys {
            prefix: format!("w\0~{}", self.sequence).into(),
            chunks: 3,
            tail: Bytes::copy_from_slice(&encoded[900..]),
        };
        let stored = if self.chance.one_in(8) { 2 } else { 3 };
        self.transact((0..stored).zip(encoded.chunks(300)).map(|(number, chunk)| {
            Act::Put(Put {
                key: staged.key(number),
                value: Bytes::copy_from_slice(chunk),
                ..Put::default()
            })
        }));
        let outdated = self.chance.one_in(6).then(|| ReadSpan {
            start: "v".into(),
            end: "v\x01".into(),
            revision: store.revision(),
        });
        let moved = self.chance.one_in(2).then(|| destruction("v"));
        let part = Part {
            reads: Vec::from_iter(outdated),
            writes: actions([empty(MARKER.into())].into_iter().chain(moved)),
        };
        let commit = StepKind::Commit(Commit {
            part,
            ..Commit::default()
        });
        let entity = EntityWrite {
            owner: MARKER.into(),
            staged: Some(staged),
            ..EntityWrite::default()
        };
        self.push(step(MARKER.into(), commit), Some(entity));
    }

    /// Scans before, between and after writes in their ranges.
    fn scans(&mut self, _: &ShardStore) {
        let puts = Vec::from_iter((0..100).map(|number| Act::Put(self.put(key(number)))));
        self.transact(puts);
        let mut acts = Vec::new();
        for place in (0..12).map(|index| index * 7 % 12 * 10) {
            acts.push(match self.chance.below(6) {
                0 => Act::Put(self.put(key(place))),
                1 => Act::Delete(Delete {
                    key: key(place),
                    return_previous: true,
                }),
                2 => Act::DeleteRange(DeleteRange {
                    start: key(place),
                    end: key(place + 6),
                }),
                _ => Act::Scan(Scan {
                    start: key(self.chance.below(60)),
                    end: match self.chance.below(4) {
                        0 => Bytes::new(),
                        _ => key(50 + self.chance.below(90)),
                    },
                    limit: self.chance.below(60) as u32,
                    revision: 0,
                }),
            });
        }
        self.transact(acts);
    }

    /// Two leases expire while a transaction has locked a key of each.
    fn endings(&mut self, _: &ShardStore) {
        for lease in [1, 2] {
            let grant = GrantLease {
                key: key(0),
                lease,
                ttl_ms: 1_000,
                on: None,
            };
            self.push(Operation::GrantLease(grant), None);
            self.transact((0..15).map(|number| {
                Act::Put(Put {
                    key: key(lease * 100 + number),
                    lease,
                    ..Put::default()
                })
            }));
        }
        let part = Part {
            reads: Vec::new(),
            writes: actions([empty(key(105)), empty(key(205))]),
        };
        self.push(step(key(0), StepKind::Prepare(part)), None);
        let ended = [1, 2].map(|id| EndedLease { id, renewals: 1 });
        let expiry = encode_ended_leases(self.now_ms(), ended.into());
        self.queued.push_back(expiry);
        self.push(step(key(1), StepKind::Resolve(true)), None);
        let is_committed = self.chance.one_in(2);
        self.push(step(key(0), StepKind::Resolve(is_committed)), None);
    }
}

pub(super) fn empty(key: Bytes) -> Act {
    Act::Put(Put {
        key,
        ..Put::default()
    })
}

pub(super) fn step(anchor: Bytes, kind: StepKind) -> Operation {
    Operation::Step(Box::new(Step {
        id: TxnId {
            anchor: anchor.clone(),
            nonce: vec![0; 16].into(),
            ..TxnId::default()
        },
        key: anchor,
        gate: 0,
        kind: Some(kind),
    }))
}

impl Kind for Rounds {
    type Response = Vec<storage::shard::Outcome>;

    fn next(&mut self, store: &ShardStore) -> Bytes {
        if self.queued.is_empty() {
            let round = self.round;
            round(self, store);
        }
        self.queued.pop_front().unwrap()
    }

    fn respond(_: &ShardStore, answers: Answers) -> Self::Response {
        answers.into_outcomes()
    }

    fn read(store: &ShardStore, revision: Option<u64>) -> Option<String> {
        let at = revision.unwrap_or_else(|| store.revision());
        let page = store.scan_at(b"", None, usize::MAX, usize::MAX, at).ok()?;
        Some(format!("{} {:?}", Native::read(store, revision)?, page.pairs))
    }
}

/// The most pauses that the last entry of a round makes in slices of 16 keys, over a few rounds.
fn pauses(round: fn(&mut Rounds, &ShardStore)) -> u64 {
    let (store, mut rounds, mut most) = (Replica::new(limits()).store, Rounds::new(0, round), 0);
    shrink_to(16);
    for index in 1..=25 {
        let payload = rounds.next(&store);
        match in_slices(&store, at(index), &payload).filter(|_| rounds.queued.is_empty()) {
            None => drop(apply_awaited(&store, at(index), &payload)),
            Some(mut entry) => {
                let mut pauses = 0;
                while entry.step(&mut Slice::default()).is_continue() {
                    pauses += 1;
                }
                most = most.max(pauses);
            }
        }
    }
    most
}

fn check_rounds(round: fn(&mut Rounds, &ShardStore), limits: Limits, pauses_min: u64) {
    let compared = (0..3).map(|seed| compare(seed, limits, Rounds::new(seed, round), 60));
    assert!(compared.sum::<u64>() > 10);
    let pauses = pauses(round);
    assert!(pauses >= pauses_min, "{pauses} pauses");
}

#[test]
fn staged_keys_arrive_in_slices_and_appear_at_once() {
    // Each of 50 keys is decoded, checked and recorded.
    check_rounds(Rounds::arrival, limits(), 3 * 50 / 16);
}

#[test]
fn sliced_scans_see_the_actions_before_them_and_end_at_the_same_byte() {
    let tight = Limits {
        transaction_bytes_max: 8_000,
        ..limits()
    };
    check_rounds(Rounds::scans, tight, 8);
}

#[test]
fn leases_that_waited_for_locks_end_in_slices() {
    check_rounds(Rounds::endings, limits(), 2 * 2 * 14 / 16);
}

/// Loads, and then replays that overlap what the keyspace has. Some have a bad last item.
struct Imports(SplitMix64);

impl Imports {
    fn pair(&mut self, mod_revision: i64, version: i64) -> pb::KeyValue {
        pb::KeyValue {
            key: vec![1 + self.0.below(60) as u8].into(),
            create_revision: 2,
            mod_revision,
            version,
            value: vec![self.0.below(20) as u8].into(),
            lease: self.0.below(2) as i64,
        }
    }

    /// The first brings the revision, the second leases too, and later ones also pairs.
    fn load(&mut self, number: u64) -> Write {
        let leases = (1..9).filter(|_| number > 0);
        let revisions = (2..20).filter(|_| number > 1);
        Write::Load(pb::Load {
            revision: 20,
            leases: Vec::from_iter(leases.map(|id| pb::LoadedLease { id, ttl: 60 })),
            pairs: Vec::from_iter(revisions.map(|revision| self.pair(revision, 1))),
        })
    }

    fn replay(&mut self, revision: i64) -> Write {
        let mut changes = Vec::from_iter((0..40_u32).map(|ordinal| {
            let version = self.0.below(3) as i64;
            let pair = Some(self.pair(revision + i64::from(ordinal / 10), version));
            pb::ReplayedChange { pair, ordinal }
        }));
        changes.extend(self.0.one_in(5).then(pb::ReplayedChange::default));
        Write::Replay(pb::Replay {
            changes,
            ended_leases: vec![1, self.0.below(9) as i64],
        })
    }
}

impl Kind for Imports {
    type Response = <Keyspace as Kind>::Response;

    fn next(&mut self, store: &ShardStore) -> Bytes {
        let write = match store.applied().map_or(0, |applied| applied.index) {
            index @ (0..4 | 9) => self.load(index),
            _ => self.replay(store.revision() as i64),
        };
        entry_of([write].into_iter())
    }

    fn respond(store: &ShardStore, answers: Answers) -> Self::Response {
        Keyspace::respond(store, answers)
    }

    /// A load's rows appear one by one, below the first revision that is replayed.
    fn read(store: &ShardStore, revision: Option<u64>) -> Option<String> {
        Keyspace::read(store, revision).filter(|_| revision.is_none_or(|revision| revision > 20))
    }
}

#[test]
fn sliced_imports_equal_whole_ones_and_show_whole_revisions() {
    let limits = Limits::of_keyspace(None);
    let compared = (0..3).map(|seed| compare(seed, limits, Imports(SplitMix64::new(seed)), 30));
    assert!(compared.sum::<u64>() > 20);
}

/// What a shard and its heir hold, and what the heir's file says.
fn halves(replica: &Replica) -> Vec<(u64, u64, u64)> {
    let [heir] = replica.store.heirs().try_into().unwrap();
    let (disk, path) = (replica.disk.clone(), Path::new("/child"));
    let child = ShardIdentity {
        shard_id: 8,
        replica_id: 21,
        ..identity(1)
    };
    heir.write(&*disk, path, &child, 1 << 20, &HostFailpoints::disarmed())
        .unwrap();
    let of_file = ShardStore::open(disk.clone(), path, &child, options())
        .unwrap()
        .state_hash();
    let born = ShardStore::open_heir(disk, path, &child, options(), &heir).unwrap();
    assert_eq!(born.state_hash(), of_file);
    Vec::from_iter([&replica.store, &born].map(|store| {
        checkpoint(store);
        (store.state_hash(), store.stats().keys, store.stats().bytes)
    }))
}

#[test]
fn a_sliced_split_equals_a_whole_one_also_after_a_crash() {
    let split = Split {
        r#gen: 3,
        key: key(250),
        shard: 8,
        successors: vec![Successor { of: 1, replica: 21 }],
        mark: Bytes::new(),
    };
    for seed in 0..4 {
        let (whole, mut sliced, mut entries) =
            (Replica::new(limits()), Replica::new(limits()), Entries::new(seed));
        let with_ids = [1, 2, 3].map(|id: u8| with_request_id(id, put(2, id.into(), "z", b"v")));
        let mut log = vec![
            batch(1, &[open_session(1), open_session(2)]),
            Upkeep::default().payload(),
            Stamp::default().encode_batch(1, with_ids.map(|it| Bytes::from(it.encode_to_vec()))),
        ];
        for index in 1..=80 {
            if index > log.len() {
                log.push(entries.next(&whole.store));
            }
            for replica in [&whole, &sliced] {
                apply_awaited(&replica.store, at(index as u64), &log[index - 1]);
                if index == 60 {
                    checkpoint(&replica.store);
                }
            }
        }
        let (payload, before) = (encode_split(entries.now_ms, split.clone()), pairs(&whole.store));
        let expected = apply_awaited(&whole.store, at(81), &payload).into_outcomes();
        shrink_to(16);
        if seed % 2 == 0 {
            let mut entry = in_slices(&sliced.store, at(81), &payload).unwrap();
            assert!((0..10).all(|_| entry.step(&mut Slice::default()).is_continue()));
            drop(entry);
            sliced = sliced.crash(&log, |store, index, payload| {
                drop(apply_awaited(store, at(index), payload))
            });
        }
        let mut entry = in_slices(&sliced.store, at(81), &payload).unwrap();
        let outcomes = loop {
            if let ControlFlow::Break(outcomes) = entry.step(&mut Slice::default()) {
                break outcomes.unwrap().into_outcomes();
            }
            assert!(!sliced.store.sweep_ahead());
            assert_eq!((sliced.store.generation(), &pairs(&sliced.store)), (3, &before));
        };
        shrink_to(KEYS_MAX);
        assert_eq!(
            (outcomes, halves(&sliced)),
            (expected, halves(&whole)),
            "seed {seed}"
        );
    }
}
