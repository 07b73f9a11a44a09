//! Replicas of a keyspace agree, whether their rows are in memory, in a file or from a snapshot.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use godwit_etcdpb::{self as pb, command::Write, request_op::Request};
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use storage::shard::keyspace::{Interval, Previous, encode_entry};
use storage::shard::{Limits, ShardIdentity, ShardOptions, ShardStore};
use storage::sim_disk::SimDisk;

use super::support::{at, checkpoint, identity, options, reopen};

const PATH: &str = "/keyspace";
const LOADED: i64 = 50;

fn create(disk: Arc<SimDisk>) -> ShardStore {
    let identity = ShardIdentity {
        start: Bytes::new(),
        end: None,
        ..identity(1)
    };
    ShardStore::create(
        disk,
        Path::new(PATH),
        identity,
        ShardOptions {
            limits: Limits::of_keyspace(None),
            ..options()
        },
    )
    .unwrap()
}

fn key(rng: &mut ChaCha8Rng) -> Bytes {
    vec![rng.random_range(0..12)].into()
}

fn op(rng: &mut ChaCha8Rng) -> pb::RequestOp {
    let request = match rng.random_range(0..8) {
        0 => Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key: key(rng),
            range_end: key(rng),
            prev_kv: true,
        }),
        1 => Request::RequestPut(pb::PutRequest {
            key: key(rng),
            ignore_value: true,
            ..Default::default()
        }),
        2 | 3 => Request::RequestTxn(pb::TxnRequest {
            compare: vec![pb::Compare {
                result: rng.random_range(0..5),
                target: pb::compare::CompareTarget::Value.into(),
                key: key(rng),
                range_end: key(rng),
                target_union: Some(pb::compare::TargetUnion::Value(key(rng))),
            }],
            success: vec![op(rng)],
            failure: vec![op(rng), op(rng)],
        }),
        _ => Request::RequestPut(pb::PutRequest {
            key: key(rng),
            value: key(rng),
            lease: rng.random_range(0..2),
            ..Default::default()
        }),
    };
    pb::RequestOp {
        request: Some(request),
    }
}

fn load(rng: &mut ChaCha8Rng) -> Write {
    let mod_revision = rng.random_range(0..LOADED + 5);
    let pair = pb::KeyValue {
        key: key(rng),
        create_revision: 2,
        mod_revision,
        version: 3,
        value: key(rng),
        lease: 0,
    };
    Write::Load(pb::Load {
        revision: LOADED,
        leases: Vec::new(),
        pairs: vec![pair],
    })
}

/// The first entries load. Later, some commands have a random byte.
fn command(rng: &mut ChaCha8Rng, index: u64, revision: u64) -> Bytes {
    let write = match rng.random_range(0..30) {
        draw if draw == 0 || index < 4 => load(rng),
        1 => Write::Compact(pb::CompactionRequest {
            revision: revision as i64 - 5,
            physical: false,
        }),
        2 | 3 => Write::Grant(pb::LeaseGrantRequest { id: 1, ttl: 60 }),
        4 => Write::Revoke(pb::LeaseRevokeRequest { id: 1 }),
        _ => Write::Op(op(rng)),
    };
    let mut encoded = pb::Command {
        write: Some(write),
        unwritable: Vec::new(),
    }
    .encode_to_vec();
    if index >= 4 && rng.random_ratio(1, 10) {
        let at = rng.random_range(0..encoded.len());
        encoded[at] = rng.random();
    }
    encoded.into()
}

fn observe(store: &ShardStore) -> impl PartialEq + std::fmt::Debug + use<> {
    let revisions = store.revisions();
    let events = store
        .events(&Interval::new(&[0], &[0]), revisions.floor, Previous::Included)
        .unwrap();
    let pasts =
        (revisions.compacted..=revisions.current).map(|revision| store.hash_at(revision as i64).unwrap());
    (store.state_hash(), revisions, events, Vec::from_iter(pasts))
}

fn install_copy(store: &ShardStore, disk: Arc<SimDisk>) -> ShardStore {
    let copy = create(disk);
    let mut import = copy.begin_import().unwrap();
    store
        .export()
        .unwrap()
        .for_each(|frame| import.push(frame.unwrap()).unwrap());
    copy.install(import.finish().unwrap()).unwrap();
    copy
}

#[test]
fn checkpoints_restarts_and_snapshots_change_nothing() {
    for seed in 0..6 {
        let (mut rng, mut disk) = (ChaCha8Rng::seed_from_u64(seed), Arc::new(SimDisk::new(seed)));
        let (leader, mut follower) = (create(Arc::new(SimDisk::new(seed))), create(disk.clone()));
        for index in 1..=60 {
            let entry = encode_entry(
                index,
                (0..3)
                    .map(|_| command(&mut rng, index, leader.revision()))
                    .collect(),
            );
            leader.apply_commands(at(index), &entry).unwrap();
            follower.replay_commands(at(index), &entry).unwrap();
            if index >= 3 && rng.random_ratio(3, 4) {
                continue;
            }
            checkpoint(&follower);
            if rng.random() {
                drop(follower);
                follower = reopen(disk.clone(), Path::new(PATH));
            } else {
                disk = Arc::new(SimDisk::new(seed));
                follower = install_copy(&follower, disk.clone());
            }
            assert_eq!(observe(&follower), observe(&leader), "seed {seed}, entry {index}");
        }
        assert!(leader.revision() > LOADED as u64 + 30, "seed {seed}");
    }
}
