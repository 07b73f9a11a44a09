//! Replicas of a keyspace agree, whether their rows are in memory, in a file or from a snapshot.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use godwit_etcdpb::{self as pb, command::Write, request_op::Request};
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use storage::shard::keyspace::{Error, Interval, Previous, encode_entry};
use storage::shard::{Limits, Rules, ShardIdentity, ShardOptions, ShardStore};
use storage::sim_disk::SimDisk;

use super::support::{
    apply_awaited, apply_unheard, at, checkpoint, identity, install_snapshot, of_commands, options, reopen,
};

const PATH: &str = "/keyspace";
const LOADED: i64 = 50;

fn create(disk: Arc<SimDisk>) -> ShardStore {
    create_retaining(disk, None)
}

fn create_retaining(disk: Arc<SimDisk>, retention_ms: Option<u64>) -> ShardStore {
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
            limits: Limits::of_keyspace(retention_ms),
            ..options()
        },
    )
    .unwrap()
}

fn write(store: &ShardStore, rules: Rules, write: Write) {
    let command = pb::Command {
        write: Some(write),
        ..Default::default()
    };
    let entry = rules.encode_entry(0, vec![command.encode_to_vec().into()]);
    let next = at(store.applied().map_or(1, |applied| applied.index + 1));
    assert!(of_commands(apply_awaited(store, next, &entry))[0].effect.is_ok());
}

/// Five keys are written, and deleted at revision 7.
fn deleted(rules: Rules, value_bytes: usize) -> ShardStore {
    let store = create_retaining(Arc::new(SimDisk::new(1)), Some(1_000));
    let puts = (1..=5).map(|key| {
        Request::RequestPut(pb::PutRequest {
            key: vec![key].into(),
            value: vec![7; value_bytes].into(),
            ..Default::default()
        })
    });
    let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: vec![1].into(),
        range_end: vec![6].into(),
        prev_kv: false,
    });
    for request in puts.chain([delete]).map(Some) {
        write(&store, rules, Write::Op(pb::RequestOp { request }));
    }
    store
}

#[test]
fn a_compaction_at_a_mass_deletion_frees_it_under_the_new_rules() {
    for (rules, value_bytes, kept) in [
        (Rules::V6, 1 << 20, 0),
        (Rules::V6, 1, 10),
        (Rules::V5, 1 << 20, 10),
    ] {
        let store = deleted(rules, value_bytes);
        write(
            &store,
            rules,
            Write::Compact(pb::CompactionRequest {
                revision: 7,
                physical: false,
            }),
        );
        assert_eq!(store.used_bytes(), 0);
        let events = || store.events(&Interval::new(&[1], &[6]), 6, Previous::Omitted);
        assert_eq!(events().unwrap().events.len(), 5, "a running watch gets them");
        checkpoint(&store);
        assert_eq!((store.stats().versions, events().is_ok()), (kept, kept > 0));
    }
}

#[test]
fn an_erasure_keeps_the_deletions_of_the_compacted_revision_without_their_values() {
    let store = deleted(Rules::V6, 1);
    let compaction = pb::CompactionRequest {
        revision: 7,
        physical: false,
    };
    write(&store, Rules::V6, Write::Compact(compaction));
    checkpoint(&store);
    while !matches!(store.sweep_all(), storage::shard::Sweep::Done(_)) {}
    checkpoint(&store);
    let copy = install_copy(&store, Arc::new(SimDisk::new(2)));
    for store in [store, copy] {
        let page = store.events(&Interval::new(&[1], &[6]), 6, Previous::Included);
        let previous = Vec::from_iter(page.unwrap().events.into_iter().map(|event| event.prev_kv));
        assert_eq!(
            (previous, store.stats().versions, store.used_bytes()),
            (vec![None; 5], 5, 0)
        );
    }
}

#[test]
fn an_idle_keyspace_keeps_the_events_of_its_current_revision_under_the_new_rules() {
    for (rules, entries, floor) in [(Rules::V6, 1, 6), (Rules::V5, 2, 7)] {
        let store = deleted(rules, 1);
        for index in 7..7 + entries {
            let entry = rules.encode_batch(store.retention_due_ms().unwrap(), []);
            store.apply(at(index), Some(&entry)).unwrap();
        }
        assert_eq!((store.retention_due_ms(), store.used_bytes()), (None, 0));
        assert_eq!((store.revisions().compacted, store.revisions().floor), (7, floor));
    }
}

#[test]
fn a_transaction_that_only_reads_is_limited_in_keys_and_compared_bytes() {
    let store = create(Arc::new(SimDisk::new(1)));
    for key in 0..2_000_u16 {
        let request = Some(Request::RequestPut(pb::PutRequest {
            key: key.to_be_bytes().to_vec().into(),
            value: vec![7; 100].into(),
            ..Default::default()
        }));
        write(&store, Rules::V6, Write::Op(pb::RequestOp { request }));
    }
    let comparing_all = |target: pb::compare::CompareTarget, times| {
        let compare = pb::Compare {
            key: vec![0].into(),
            range_end: vec![0].into(),
            target: target.into(),
            ..Default::default()
        };
        let request = Some(Request::RequestTxn(pb::TxnRequest {
            compare: vec![compare; times],
            ..Default::default()
        }));
        store.select(&pb::RequestOp { request }).map(drop)
    };
    use pb::compare::CompareTarget::{Value, Version};
    assert!(comparing_all(Version, 2_000).is_ok() && comparing_all(Value, 50).is_ok());
    assert!(matches!(
        comparing_all(Version, 2_200),
        Err(Error::VisitsTooManyKeys(_))
    ));
    assert!(matches!(comparing_all(Value, 128), Err(Error::ReadsTooMuch(_))));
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
    install_snapshot(store, &copy);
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
            apply_awaited(&leader, at(index), &entry);
            apply_unheard(&follower, at(index), &entry);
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

#[test]
fn a_changed_retention_counts_from_its_entry_and_travels_with_copies() {
    let store = deleted(Rules::V6, 1);
    apply_unheard(&store, at(7), &Rules::V6.encode_retention(900, 5_000));
    checkpoint(&store);
    let copy = install_copy(&store, Arc::new(SimDisk::new(2)));
    for store in [store, copy] {
        for (index, stamped_ms, compacted) in [(8, 5_899, 0), (9, 5_900, 7)] {
            apply_unheard(&store, at(index), &Rules::V6.encode_entry(stamped_ms, Vec::new()));
            assert_eq!(store.revisions().compacted, compacted);
        }
    }
}

#[test]
fn a_replay_in_overlapping_parts_gives_the_history_of_its_source() {
    let history = |store: &ShardStore| {
        let (mut events, mut after) = (Vec::new(), 1);
        while after < store.revision() {
            let page = store
                .events(&Interval::new(&[0], &[0]), after, Previous::Included)
                .unwrap();
            events.extend(page.events);
            after = page.through;
        }
        events
    };
    let try_write = |store: &ShardStore, rules: Rules, write| {
        let command = pb::Command {
            write: Some(write),
            ..Default::default()
        };
        let next = at(store.applied().map_or(1, |applied| applied.index + 1));
        let entry = rules.encode_entry(0, vec![command.encode_to_vec().into()]);
        of_commands(apply_awaited(store, next, &entry))[0].effect.is_ok()
    };
    for seed in 0..6 {
        let (mut rng, disk) = (ChaCha8Rng::seed_from_u64(seed), Arc::new(SimDisk::new(seed)));
        let (source, mut copy) = (create(Arc::new(SimDisk::new(seed))), create(disk.clone()));
        write(
            &source,
            Rules::V6,
            Write::Grant(pb::LeaseGrantRequest { id: 1, ttl: 60 }),
        );
        while source.revision() < 50 {
            try_write(&source, Rules::V6, Write::Op(op(&mut rng)));
        }
        let events = history(&source).into_iter().zip(0..);
        let changes = Vec::from_iter(events.map(|(event, ordinal)| pb::ReplayedChange {
            pair: event.kv,
            ordinal,
        }));
        let replay = |changes: &[pb::ReplayedChange]| {
            Write::Replay(pb::Replay {
                changes: changes.to_vec(),
                ended_leases: vec![1],
            })
        };
        assert!(!try_write(&copy, Rules::V5, replay(&changes)));
        assert!(!try_write(
            &copy,
            Rules::V6,
            replay(&changes[changes.len() - 1..])
        ));
        let revision = |at: usize| {
            changes
                .get(at)
                .map(|change| change.pair.as_ref().unwrap().mod_revision)
        };
        let mut sent = 0;
        for last in (0..changes.len()).filter(|at| revision(*at) != revision(at + 1)) {
            write(
                &copy,
                Rules::V6,
                replay(&changes[rng.random_range(0..=sent)..=last]),
            );
            sent = last + 1;
            if rng.random_ratio(1, 8) {
                checkpoint(&copy);
                drop(copy);
                copy = reopen(disk.clone(), Path::new(PATH));
            }
        }
        let mut late = changes[changes.len() - 1].clone();
        late.pair = late.pair.map(|pair| pb::KeyValue {
            key: "late".into(),
            version: 1,
            ..pair
        });
        write(&copy, Rules::V6, replay(&[late]));
        assert_eq!(history(&copy), history(&source), "seed {seed}");
    }
}
