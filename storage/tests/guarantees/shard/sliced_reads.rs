//! A read in slices yields what a whole one would have at its start, whatever is written or compacted meanwhile.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use godwit_etcdpb::compare::{CompareTarget, TargetUnion};
use godwit_etcdpb::{self as pb, command::Write, request_op::Request, response_op::Response};
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use storage::shard::keyspace::{Digest, Effect, Error, PinnedPair, SlicedRead};
use storage::shard::{Limits, Rules, ShardIdentity, ShardOptions, ShardStore, Sweep, from_memory};
use storage::sim_disk::SimDisk;
use storage::slice::{self, Slice};

use super::support::{apply_awaited, at, checkpoint, identity, install_snapshot, of_commands, options};

const KEYS: u8 = 24;

struct Keyspace {
    store: ShardStore,
    rng: ChaCha8Rng,
}

impl Keyspace {
    fn new(seed: u64) -> Self {
        let identity = ShardIdentity {
            start: Bytes::new(),
            end: None,
            ..identity(1)
        };
        let options = ShardOptions {
            limits: Limits::of_keyspace(None),
            ..options()
        };
        let disk = Arc::new(SimDisk::new(seed));
        Self {
            store: ShardStore::create(disk, Path::new("/keyspace"), identity, options).unwrap(),
            rng: ChaCha8Rng::seed_from_u64(seed),
        }
    }

    fn apply(&self, write: Write) -> Result<Effect, Error> {
        let command = pb::Command {
            write: Some(write),
            ..Default::default()
        };
        let entry = Rules::V6.encode_entry(0, vec![command.encode_to_vec().into()]);
        let next = at(self.store.applied().map_or(1, |applied| applied.index + 1));
        of_commands(apply_awaited(&self.store, next, &entry))
            .remove(0)
            .effect
    }

    /// Through the log, which plans and selects in one step.
    fn execute(&self, op: &pb::RequestOp) -> Result<Response, Error> {
        match self.apply(Write::Op(op.clone()))? {
            Effect::Executed(selection) => self.store.respond(selection),
            _ => panic!("an operation has a response"),
        }
    }

    fn put(&self, key: Bytes, value: Bytes, lease: i64) {
        let put = pb::PutRequest {
            key,
            value,
            lease,
            ..Default::default()
        };
        self.execute(&op(Request::RequestPut(put))).unwrap();
    }

    fn compact(&self) {
        drop(self.apply(Write::Compact(pb::CompactionRequest {
            revision: self.store.revision() as i64,
            physical: false,
        })));
    }

    fn key(&mut self) -> Bytes {
        vec![self.rng.random_range(1..=KEYS)].into()
    }

    fn range_end(&mut self) -> Bytes {
        match self.rng.random_range(0..4) {
            0 => Bytes::new(),
            1 => self.key(),
            _ => vec![0].into(),
        }
    }

    fn disturb(&mut self) {
        let (key, value) = (self.key(), self.key());
        match self.rng.random_range(0..24) {
            0 => {
                self.compact();
                while self.store.sweep_ahead() {}
                while self.store.sweep_all() == Sweep::Progress {}
            }
            1 => checkpoint(&self.store),
            2 => drop(self.apply(Write::Revoke(pb::LeaseRevokeRequest { id: 1 }))),
            3..6 => {
                let delete = pb::DeleteRangeRequest {
                    range_end: vec![key[0] + 2].into(),
                    key,
                    prev_kv: false,
                };
                self.execute(&op(Request::RequestDeleteRange(delete))).unwrap();
            }
            draw => {
                drop(self.apply(Write::Grant(pb::LeaseGrantRequest { id: 1, ttl: 60 })));
                self.put(key, value, i64::from(draw > 11));
            }
        }
    }

    fn request(&mut self, depth: u32) -> pb::RequestOp {
        let (key, range_end, revision) = (self.key(), self.range_end(), self.store.revision() as i64);
        if depth > 0 && self.rng.random_ratio(1, 2) {
            let (target, operand) = match self.rng.random_range(0..5) {
                0 => (CompareTarget::Version, TargetUnion::Version(2)),
                1 => (CompareTarget::Create, TargetUnion::CreateRevision(revision + 1)),
                2 => (CompareTarget::Mod, TargetUnion::ModRevision(revision + 1)),
                3 => (CompareTarget::Lease, TargetUnion::Lease(1)),
                _ => (CompareTarget::Value, TargetUnion::Value(self.key())),
            };
            let compare = pb::Compare {
                result: self.rng.random_range(0..4),
                target: target.into(),
                key,
                range_end,
                target_union: Some(operand),
            };
            return op(Request::RequestTxn(pb::TxnRequest {
                compare: vec![compare; self.rng.random_range(0..3)],
                success: vec![self.request(depth - 1), self.request(depth - 1)],
                failure: vec![self.request(depth - 1)],
            }));
        }
        let mut rarely = |value: i64| if self.rng.random_ratio(1, 5) { value } else { 0 };
        op(Request::RequestRange(pb::RangeRequest {
            key,
            range_end,
            revision: rarely(revision - 3),
            min_mod_revision: rarely(revision - 10),
            keys_only: rarely(1) == 1,
            count_only: rarely(1) == 1,
            limit: self.rng.random_range(0..5),
            sort_order: self.rng.random_range(0..3),
            sort_target: self.rng.random_range(-3..5_i32).max(0),
            ..Default::default()
        }))
    }

    fn pairs(&self) -> Vec<pb::KeyValue> {
        match self.execute(&all_keys()).unwrap() {
            Response::ResponseRange(range) => range.kvs,
            other => panic!("{other:?}"),
        }
    }

    /// In slices of 1 to 5 keys, with changes between them.
    fn run<R: SlicedRead>(&mut self, mut read: R) -> Result<R::Output, Error> {
        loop {
            slice::shrink_to(self.rng.random_range(1..=5));
            let stepped = read.step(&mut Slice::default());
            slice::shrink_to(slice::KEYS_MAX);
            match stepped? {
                Some(output) => return Ok(output),
                None => self.disturb(),
            }
        }
    }
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

fn all_keys() -> pb::RequestOp {
    op(Request::RequestRange(pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..Default::default()
    }))
}

fn for_each_state(rounds: usize, check: impl Fn(&mut Keyspace, u64)) {
    for seed in 0..4 {
        let mut keyspace = Keyspace::new(seed);
        (0..50).for_each(|_| keyspace.disturb());
        (0..rounds).for_each(|_| check(&mut keyspace, seed));
    }
}

fn with_keys(count: u16) -> Keyspace {
    let keyspace = Keyspace::new(1);
    for key in 1..=count {
        keyspace.put(key.to_be_bytes().to_vec().into(), "v".into(), 0);
    }
    keyspace
}

#[test]
fn ranges_and_transactions_equal_whole_ones() {
    for_each_state(40, |keyspace, seed| {
        let request = keyspace.request(2);
        let revision = keyspace.store.revision();
        let whole = keyspace.execute(&request).map(|response| (revision, response));
        let begun = keyspace.store.begin_read(&request, usize::MAX);
        let sliced = begun.and_then(|read| keyspace.run(read));
        let [whole, sliced] = [whole, sliced].map(|read| read.map_err(|error| error.to_string()));
        assert_eq!(sliced, whole, "seed {seed}: {request:?}");
    });
}

#[test]
fn checksums_images_and_the_keys_of_a_lease_equal_whole_ones() {
    for_each_state(5, |keyspace, seed| {
        let (store, mut pairs) = (keyspace.store.clone(), keyspace.pairs());
        let revision = store.revision();
        let (hashing, digesting, imaging) = (store.begin_hash(0), store.begin_digest(), store.begin_image());

        let encoded = Vec::from_iter(pairs.iter().flat_map(|pair| pair.encode_to_vec()));
        let hash = keyspace.run(hashing.unwrap()).unwrap();
        assert_eq!(hash, (revision, crc32c::crc32c(&encoded)), "seed {seed}");

        let mut digest = Digest::default();
        digest.add(&pairs);
        assert_eq!(keyspace.run(digesting).unwrap(), digest, "seed {seed}");

        pairs.sort_by_key(|pair| pair.mod_revision);
        let image = PinnedPair::read_all(keyspace.run(imaging).unwrap().pairs);
        assert_eq!(Vec::from_iter(image.map(Result::unwrap)), pairs, "seed {seed}");

        let (lease, _) = store.lease(1, &[], usize::MAX);
        assert_eq!(
            keyspace.run(store.begin_lease_keys(1)).unwrap(),
            lease,
            "seed {seed}"
        );
    });
}

#[test]
fn all_leases_are_listed() {
    let keyspace = Keyspace::new(1);
    for id in [-1, 1, 2, 3, 7] {
        assert!(
            keyspace
                .apply(Write::Grant(pb::LeaseGrantRequest { id, ttl: 60 }))
                .is_ok()
        );
    }
    slice::shrink_to(2);
    let listed = keyspace.store.begin_lease_list().finish();
    slice::shrink_to(slice::KEYS_MAX);
    assert_eq!(listed.unwrap(), keyspace.store.leases());
}

#[test]
fn a_long_read_leaves_a_runtimes_thread_and_a_hash_holds_one_slice() {
    let store = with_keys(600).store;
    let mut read = store.begin_read(&all_keys(), usize::MAX).unwrap();
    let short = from_memory(|| read.step(&mut Slice::default()).unwrap());
    assert_eq!(short, Some(None));
    assert!(read.step(&mut Slice::default()).unwrap().is_some());

    slice::shrink_to(4);
    let (mut hashing, mut bytes_max) = (store.begin_hash(0).unwrap(), 0_usize);
    while hashing.step(&mut Slice::default()).unwrap().is_none() {
        bytes_max = bytes_max.max(hashing.bytes());
    }
    slice::shrink_to(slice::KEYS_MAX);
    assert!((1..2_000).contains(&bytes_max), "{bytes_max}");
}

#[test]
fn a_read_delays_the_sweep_until_it_is_dropped_and_fails_if_a_snapshot_lacks_its_revision() {
    let (keyspace, follower) = (with_keys(3), Keyspace::new(2).store);
    checkpoint(&keyspace.store);
    install_snapshot(&keyspace.store, &follower);
    let (pinning, overtaken) = (keyspace.store.begin_digest(), follower.begin_digest());
    for _ in 0..3 {
        keyspace.put(vec![0, 1].into(), "w".into(), 0);
    }
    keyspace.compact();
    checkpoint(&keyspace.store);
    assert_eq!(
        (keyspace.store.sweep_all(), keyspace.store.stats().versions),
        (Sweep::Busy, 6)
    );
    drop(pinning);
    while keyspace.store.sweep_all() == Sweep::Progress {}
    assert_eq!(keyspace.store.stats().versions, 3);

    checkpoint(&keyspace.store);
    install_snapshot(&keyspace.store, &follower);
    assert!(matches!(overtaken.finish(), Err(Error::Compacted)));
}
