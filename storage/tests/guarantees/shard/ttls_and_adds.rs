//! TTLs and adds against a model, under wrong wall clocks and across restarts, snapshots, splits and merges.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;
use storage::failpoint::HostFailpoints;
use storage::shard::command::{Act, Action, GrantLease, Mutation, Operation, Put, Transaction};
use storage::shard::intents::{Part, ReadSpan, Step, StepKind, TxnId};
use storage::shard::ttl::Stamp;
use storage::shard::{
    Absorb, Acted, Freeze, LEASES_UNLIMITED, MergeStep, OutcomeKind, REQUEST_ID_LIFE_MS, Refusal, Rules,
    ShardIdentity, ShardStore, Split, Successor, Upkeep, encode_merge_step, encode_split, from_memory,
};
use storage::sim_disk::SimDisk;

use super::support::*;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
const VALUES: [&str; 5] = [
    "7",
    "9223372036854775807",
    "-9223372036854775808",
    "",
    "000000000000000000001",
];

/// A shard and its leader.
struct Shard {
    disk: Arc<SimDisk>,
    store: ShardStore,
    stamp: Stamp,
    /// Each key's value, and the time that it has left.
    model: BTreeMap<&'static str, (String, Option<i64>)>,
}

impl Shard {
    fn new() -> Self {
        let disk = Arc::new(SimDisk::new(1));
        let store = create(disk.clone(), Path::new("/7"));
        apply(&store, 1, &[open_session(7)]);
        Self {
            disk,
            store,
            stamp: Stamp {
                term: 1,
                ..Stamp::default()
            },
            model: BTreeMap::new(),
        }
    }

    fn encode(&self, operation: Operation) -> [Bytes; 1] {
        let sequence = self.store.applied().unwrap().index;
        let mutation: Mutation = of_gen(0, mutation(self.store.shard_id(), sequence, operation));
        [mutation.encode_to_vec().into()]
    }

    fn run(&self, operation: Operation) -> OutcomeKind {
        enter(&self.store, self.stamp.encode_batch(1, self.encode(operation))).kind
    }

    fn step(&self, nonce: u8, kind: StepKind) -> OutcomeKind {
        let id = TxnId {
            anchor: "a".into(),
            nonce: vec![nonce; 16].into(),
            ..TxnId::default()
        };
        self.run(Operation::Step(Box::new(Step {
            id,
            key: self.store.range().start,
            kind: Some(kind),
            ..Step::default()
        })))
    }

    fn pass(&mut self, ms: u64) {
        self.stamp.uptime_ms += ms;
        enter(
            &self.store,
            Stamp {
                expires_keys: true,
                ..self.stamp
            }
            .encode_batch(1, []),
        );
        self.model.retain(|_, (_, left_ms)| {
            *left_ms = left_ms.map(|left_ms| left_ms - ms as i64);
            left_ms.is_none_or(|left_ms| left_ms >= 0)
        });
    }

    /// Writes alone, in a transaction or in a prepared part, and returns the sum.
    fn write(&self, put: Put, way: u8) -> Result<Option<i64>, Refusal> {
        let writes = vec![Action {
            act: Some(Act::Put(put.clone())),
        }];
        let outcome = match way {
            0 => self.run(Operation::Put(put)),
            1 => self.run(Operation::Transaction(Transaction {
                then: writes,
                ..Transaction::default()
            })),
            _ => self.step(
                1,
                StepKind::Prepare(Part {
                    writes,
                    ..Part::default()
                }),
            ),
        };
        self.step(1, StepKind::Resolve(true));
        match outcome {
            OutcomeKind::Refused(refusal) => Err(refusal),
            OutcomeKind::Added(sum) => Ok(Some(sum)),
            OutcomeKind::Transacted { acted, .. } => match acted.unwrap()[0] {
                Acted::Added(sum) => Ok(Some(sum)),
                _ => Ok(None),
            },
            _ => Ok(None),
        }
    }

    fn change(&mut self, key: &'static str, value: &'static str, add: Option<i64>, ttl_ms: u64, way: u8) {
        let written = self.write(
            Put {
                value: value.into(),
                add,
                ..expiring(key, ttl_ms)
            },
            way,
        );
        let left_ms = (ttl_ms > 0).then_some(ttl_ms as i64);
        let Some(delta) = add else {
            self.model.insert(key, (value.to_owned(), left_ms));
            return assert_eq!(written, Ok(None));
        };
        let (value, _) = self.model.entry(key).or_insert(("0".to_owned(), left_ms));
        let sum = match VALUES[3..].contains(&value.as_str()) {
            true => Err(Refusal::NotANumber),
            false => value
                .parse::<i64>()
                .unwrap()
                .checked_add(delta)
                .ok_or(Refusal::Overflow),
        };
        assert_eq!(written, sum.map(Some));
        *value = sum.map_or(value.clone(), |sum| sum.to_string());
    }

    /// Goes on as a replica that has received a snapshot and was then restarted.
    fn replace(&mut self) {
        checkpoint(&self.store);
        self.disk = Arc::new(SimDisk::new(1));
        let receiver = create(self.disk.clone(), Path::new("/7"));
        install_snapshot(&self.store, &receiver);
        let hash = self.store.state_hash();
        assert_eq!(receiver.state_hash(), hash);
        drop(receiver);
        self.store = reopen(self.disk.clone(), Path::new("/7"));
        assert_eq!(self.store.state_hash(), hash);
    }

    fn split(&mut self, key: &'static str, shard: u64) -> Self {
        let split = Split {
            r#gen: self.store.generation(),
            key: key.into(),
            shard,
            successors: vec![Successor { of: 1, replica: 2 }],
            mark: "mark".into(),
        };
        enter(&self.store, encode_split(1, split));
        let (path, identity) = (
            PathBuf::from(format!("/{shard}")),
            ShardIdentity {
                shard_id: shard,
                ..identity(2)
            },
        );
        let [heir] = self.store.heirs().try_into().unwrap();
        heir.write(
            &*self.disk,
            &path,
            &identity,
            1 << 20,
            &HostFailpoints::disarmed(),
        )
        .unwrap();
        let store = ShardStore::open(self.disk.clone(), &path, &identity, options()).unwrap();
        apply(&store, 1, &[of_gen(0, open_session(shard))]);
        Self {
            disk: self.disk.clone(),
            store,
            stamp: self.stamp,
            model: self.model.split_off(key),
        }
    }

    fn absorb(&mut self, mut other: Self) {
        let r#gen = self.store.generation();
        enter(
            &other.store,
            encode_merge_step(1, MergeStep::Freeze(Freeze { r#gen })),
        );
        let absorb = Absorb {
            r#gen,
            shard: other.store.shard_id(),
            shard_gen: r#gen + 1,
        };
        checkpoint(&self.store);
        self.store.prepare_absorb(&absorb, &other.store).unwrap();
        enter(&self.store, encode_merge_step(1, MergeStep::Absorb(absorb)));
        self.model.append(&mut other.model);
        // The other shard has counted this time already.
        self.stamp.uptime_ms += 1_000;
        self.pass(0);
    }

    fn check(&self) {
        let expected = self
            .model
            .iter()
            .map(|(key, (value, _))| ((*key).to_owned(), Bytes::from(value.clone())));
        assert_eq!(pairs(&self.store), Vec::from_iter(expected));
    }
}

fn expiring(key: &str, ttl_ms: u64) -> Put {
    Put {
        key: key.to_owned().into(),
        ttl_ms,
        ..Put::default()
    }
}

#[test]
fn a_scan_reads_no_row_for_an_empty_value_unless_it_has_a_lease_or_expires() {
    let mut shard = Shard::new();
    shard.stamp.unix_ms = 1_000;
    shard.run(Operation::GrantLease(GrantLease {
        key: "a".into(),
        lease: 5,
        ttl_ms: 9_000,
        on: None,
    }));
    let leased = Put {
        lease: 5,
        ..expiring("c", 0)
    };
    for put in [expiring("a", 0), expiring("b", 9_000), leased] {
        shard.run(Operation::Put(put));
    }
    checkpoint(&shard.store);
    let scan = |start: &[u8], end: &[u8]| shard.store.scan(start, Some(end), 10, usize::MAX).unwrap().pairs;
    let each = ["a", "b", "c"].map(|key| shard.store.get(key.as_bytes()).unwrap().unwrap());
    assert!(each[1].expires_at_ms > 0 && each[2].lease == 5, "{each:?}");
    assert_eq!(scan(b"a", b"d"), each);
    assert_eq!(from_memory(|| scan(b"a", b"b")).unwrap(), each[..1]);
    assert!(from_memory(|| shard.store.get(b"a")).is_none());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn keys_last_exactly_their_ttl_and_adds_keep_it(
        rounds in prop::collection::vec((1..5_usize, prop::collection::vec(
            (0..5_usize, 0..5_usize, prop::option::of(-2..3_i64), 0..5_u64, 0..3_u8, 0..4_u64, any::<u64>()),
            0..12,
        )), 3),
    ) {
        let mut left = Shard::new();
        for (id, (cut, steps)) in (8..).zip(rounds) {
            let mut right = left.split(KEYS[cut], id);
            for (key, value, add, ttl, way, pause_ms, unix_ms) in steps {
                let shard = if key < cut { &mut left } else { &mut right };
                shard.stamp.unix_ms = unix_ms;
                shard.change(KEYS[key], VALUES[value], add, ttl * ttl, way);
                shard.pass(pause_ms);
                shard.check();
            }
            left.absorb(right);
            left.replace();
        }
        for _ in 0..17 {
            left.pass(1);
            left.check();
        }
        prop_assert_eq!(left.store.expiry_status(), None);
    }
}

#[test]
fn what_is_left_of_a_ttl_excludes_only_time_that_the_leader_measured() {
    let mut shard = Shard::new();
    shard.run(Operation::Put(expiring("a", 900)));
    shard.pass(100);
    for (term, uptime_ms, left_ms) in [
        (1, 100, 800),
        (1, 400, 500),
        (1, 5_000, 1),
        (2, 400, 800),
        (0, 400, 800),
    ] {
        let stamp = Stamp {
            term,
            uptime_ms,
            unix_ms: u64::MAX,
            ..shard.stamp
        };
        assert_eq!(shard.store.ttl_left_ms(b"a", &stamp), Some(left_ms), "{stamp:?}");
    }
    assert_eq!(shard.store.ttl_left_ms(b"b", &shard.stamp), None);
}

#[test]
fn a_retried_add_returns_its_first_sum_on_another_replica() {
    let mut shard = Shard::new();
    let add = Operation::Put(Put {
        add: Some(-5),
        ..expiring("a", 0)
    });
    let first = shard.stamp.encode_batch(1, shard.encode(add.clone()));
    enter(&shard.store, first.clone());
    shard.replace();
    assert_eq!(shard.run(add.clone()), OutcomeKind::Added(-10));
    assert_eq!(enter(&shard.store, first).kind, OutcomeKind::Added(-5));
    assert_eq!(shard.run(add), OutcomeKind::Added(-15));
}

#[test]
fn expiry_goes_in_batches_and_waits_for_locks_but_not_for_new_ones() {
    let mut shard = Shard::new();
    for number in 0..1_003 {
        shard.run(Operation::Put(expiring(&format!("k{number}"), 5)));
    }
    let read = ReadSpan {
        start: "k0".into(),
        end: "k1".into(),
        revision: 1_003,
    };
    let prepare = StepKind::Prepare(Part {
        reads: vec![read],
        ..Part::default()
    });
    shard.step(1, prepare.clone());
    for keys in [3, 1, 1] {
        shard.pass(9_000);
        assert_eq!(shard.store.stats().keys, keys);
    }
    assert!(matches!(shard.step(2, prepare), OutcomeKind::Step(_)));
    shard.step(1, StepKind::Resolve(true));
    shard.pass(0);
    assert_eq!((shard.store.stats().keys, shard.store.revision()), (0, 1_006));
}

#[test]
fn entries_of_earlier_rules_apply_as_in_release_0_3() {
    let shard = Shard::new();
    let put = Operation::Put(Put {
        add: Some(1),
        ..expiring("a", 5)
    });
    enter(&shard.store, Rules::V6.encode_batch(1, shard.encode(put)));
    assert_eq!(shard.store.get(b"a").unwrap().unwrap().value, "");
    assert_eq!(shard.store.expiry_status(), None);
}

#[test]
fn only_the_former_default_of_leases_gives_way_to_the_leaders_limit() {
    for (stored, lifts, limit) in [
        (10_000, true, LEASES_UNLIMITED),
        (10_000, false, 10_000),
        (50, true, 50),
    ] {
        let (mut shard, mut options) = (Shard::new(), options());
        options.limits.leases_max = stored;
        shard.store =
            ShardStore::create(shard.disk.clone(), Path::new("/old"), identity(1), options).unwrap();
        shard.stamp.lifts_lease_limit = lifts;
        shard.pass(0);
        assert_eq!(shard.store.limits().leases_max, limit);
    }
}

#[test]
fn a_request_id_keeps_its_age_across_clock_jumps_and_merges() {
    const DAY_MS: u64 = 86_400_000;
    let apply_next = |shard: &Shard, entry: Bytes| {
        let next = shard.store.applied().unwrap().index + 1;
        shard.store.apply(at(next), Some(&entry)).unwrap()
    };
    // Each attempt has a new session, and a wall clock that shows another day.
    let is_replayed = |shard: &Shard, day: u64| {
        let mutations = [open_session(day), with_request_id(1, put(day, 1, "d", b""))];
        let encoded = mutations.map(|it| Bytes::from(of_gen(0, it).encode_to_vec()));
        apply_next(shard, shard.stamp.encode_batch(day * DAY_MS, encoded))[1].replayed
    };
    let mut left = Shard::new();
    apply_next(&left, Upkeep::default().payload());
    left.pass(0);
    let mut right = left.split("c", 8);
    assert!(!is_replayed(&right, 101));
    right.pass(1_000);
    assert!(is_replayed(&right, 102));
    left.pass(DAY_MS);
    left.absorb(right);
    left.pass(REQUEST_ID_LIFE_MS - 1_000);
    assert!(is_replayed(&left, 103));
    left.pass(1);
    assert!(!is_replayed(&left, 104));
}
