//! Copying ahead for a merge: it leaves little for the merge itself, and makes no difference to the state.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use storage::failpoint::HostFailpoints;
use storage::seed::SplitMix64;
use storage::shard::command::Mutation;
use storage::shard::{
    AbsorbError, ChangeQuery, Intake, KeyValue, RewriteError, RewriteLimits, ShardStore, Split, Successor,
    encode_split,
};
use storage::sim_disk::SimDisk;

use super::merges::{GEN, LEFT, Pair, open_right, pair, right_identity, write};
use super::support::*;
use super::world::Log;

const KEYS: [[&str; 4]; 2] = [["a", "b", "c", "d"], ["m", "mm", "n", "w"]];
const ALWAYS: RewriteLimits = RewriteLimits {
    file_bytes_min: 0,
    live_percent_min: 100_000,
};

fn side(pair: &Pair, side: usize) -> &ShardStore {
    [&pair.left, &pair.right][side]
}

fn copy_ahead(pair: &Pair) -> Arc<Intake> {
    checkpoint(&pair.left);
    let intake = pair.left.begin_intake(&pair.right).unwrap();
    while !intake.advance(64 << 10).unwrap() {}
    intake
}

fn fill(store: &ShardStore, key: &str, versions: u64, value: &[u8]) {
    for _ in 0..versions {
        write(store, 1, &[put(9, store.revision() + 10, key, value)]);
    }
}

fn install(from: &ShardStore, to: &ShardStore) {
    checkpoint(from);
    install_snapshot(from, to);
}

/// What a watcher of one side's keys gets, in the smallest pages.
fn changes(store: &ShardStore, side: usize, mut after: u64) -> Vec<KeyValue> {
    let mut all = Vec::new();
    while after < store.revision() {
        let query = ChangeQuery {
            after,
            start: ["a", "m"][side].as_bytes(),
            end: Some(["m", "x"][side].as_bytes()),
            rows_max: 1,
            bytes_max: usize::MAX,
        };
        let page = store.changes(query).unwrap();
        after = page.through;
        all.extend(page.changes);
    }
    all
}

#[test]
fn the_merge_writes_only_what_came_after_the_copy() {
    let written_bytes = |is_ahead: bool| {
        let pair = pair();
        fill(&pair.right, "m", 500, &[7; 8_000]);
        let _intake = is_ahead.then(|| copy_ahead(&pair));
        fill(&pair.right, "n", 1, b"late");
        let before = pair.disk.stats().bytes_written;
        pair.merge();
        checkpoint(&pair.left);
        assert_eq!(pairs(&pair.left), pairs(&pair.right));
        pair.disk.stats().bytes_written - before
    };
    let (ahead, at_once) = (written_bytes(true), written_bytes(false));
    assert!(ahead * 5 < at_once, "{ahead} and {at_once} bytes");
}

#[test]
fn garbage_collection_and_rewrites_wait_until_the_copy_is_dropped() {
    let pair = pair();
    fill(&pair.right, "m", 5, b"old");
    let intake = copy_ahead(&pair);
    write(&pair.right, 1, &[compact(9, 100, "m", pair.right.revision())]);
    assert!(!pair.right.sweep_ahead());
    assert!(matches!(
        pair.left.rewrite_if_sparser(ALWAYS),
        Err(RewriteError::Busy(_))
    ));
    drop(intake);
    assert!(pair.right.sweep_ahead());
    assert_eq!(pair.left.rewrite_if_sparser(ALWAYS).unwrap().unwrap().rows, 0);
}

#[test]
fn nothing_is_copied_into_a_range_that_a_checkpoint_still_owns() {
    let pair = pair();
    assert!(matches!(
        pair.left.begin_intake(&pair.right),
        Err(AbsorbError::NotReady(_))
    ));
    checkpoint(&pair.left);
    assert!(matches!(
        pair.right.begin_intake(&pair.left),
        Err(AbsorbError::NotReady(_))
    ));
}

/// Here as many rows are stray as are written later, so a count would not show one taken for the other.
#[test]
fn a_split_ignores_the_rows_of_an_abandoned_merge() {
    let pair = pair();
    fill(&pair.right, "m", 30, b"stray");
    write(&pair.right, 1, &[compact(9, 100, "m", pair.right.revision())]);
    checkpoint(&pair.right);
    drop(copy_ahead(&pair));
    let key = Bytes::from_static(b"c");
    pair.left.stage_split(GEN, &key).unwrap();
    fill(&pair.left, "d", 2, b"own");
    let expected = changes(&pair.left, 0, 3);
    let identity = right_identity();
    let split = Split {
        r#gen: GEN,
        key,
        shard: identity.shard_id,
        successors: vec![Successor {
            of: 1,
            replica: identity.replica_id,
        }],
        mark: Bytes::new(),
    };
    enter(&pair.left, encode_split(1, split));
    let (path, points) = (Path::new("/middle"), HostFailpoints::disarmed());
    pair.left.heirs()[0]
        .write(&*pair.disk, path, &identity, 1 << 20, &points)
        .unwrap();
    let middle = ShardStore::open(pair.disk.clone(), path, &identity, options()).unwrap();
    assert_eq!(changes(&middle, 0, 3), expected);
}

/// Two hosts with the same logs. Only one copies ahead, crashes and gets snapshots.
struct World {
    random: SplitMix64,
    ahead: Pair,
    plain: Pair,
    intake: Option<Arc<Intake>>,
    logs: [Log; 2],
    floors: [u64; 2],
}

impl World {
    fn new(seed: u64) -> World {
        let (ahead, plain) = (pair(), pair());
        checkpoint(&ahead.left);
        World {
            random: SplitMix64::new(seed),
            ahead,
            plain,
            intake: None,
            logs: Default::default(),
            floors: [0; 2],
        }
    }

    fn step(&mut self, sequence: u64, on: usize) {
        let key = KEYS[on][self.random.below(4) as usize];
        match self.random.below(50) {
            0..16 => {
                let value = vec![sequence as u8; 1 << self.random.below(14)];
                self.log(on, put(9, sequence, key, &value));
            }
            16..22 => self.log(on, delete(9, sequence, key)),
            22..25 => {
                self.floors[on] = side(&self.plain, on).revision();
                self.log(on, compact(9, sequence, key, self.floors[on]));
            }
            25..29 => checkpoint(side(&self.ahead, on)),
            29 => while side(&self.ahead, on).sweep_ahead() {},
            30 | 31 => {
                let capture = side(&self.ahead, on).capture(Bytes::new()).unwrap();
                self.log(on, put(9, sequence, key, b"during a checkpoint"));
                self.advance();
                if self.random.one_in(2) {
                    capture.write().unwrap();
                }
            }
            32 => {
                let rewritten = side(&self.ahead, on).rewrite_if_sparser(ALWAYS);
                assert!(matches!(rewritten, Ok(_) | Err(RewriteError::Busy(_))));
            }
            33 => install(side(&self.plain, on), side(&self.ahead, on)),
            34 => self.crash(),
            35 => {
                self.intake = None;
                checkpoint(&self.ahead.right);
            }
            _ => self.advance(),
        }
    }

    fn log(&mut self, on: usize, mutation: Mutation) {
        let payload = batch(1, &[of_gen(GEN, mutation)]);
        let ahead = enter(side(&self.ahead, on), payload.clone());
        let plain = self.logs[on].enter(side(&self.plain, on), payload);
        assert_eq!(describe(&ahead), describe(&plain));
    }

    fn advance(&mut self) {
        let Pair { left, right, .. } = &self.ahead;
        let intake = self
            .intake
            .get_or_insert_with(|| left.begin_intake(right).unwrap());
        match intake.advance(1 << self.random.below(20)) {
            Ok(_) => {}
            Err(AbsorbError::Outdated) => self.intake = None,
            Err(error) => panic!("{error}"),
        }
    }

    fn crash(&mut self) {
        self.ahead.disk.crash();
        self.intake = None;
        self.ahead.left = reopen(self.ahead.disk.clone(), Path::new(LEFT));
        self.ahead.right = open_right(&self.ahead.disk);
        for (on, log) in self.logs.iter().enumerate() {
            log.replay(side(&self.ahead, on), |_| {});
        }
    }

    fn history(&self, store: &ShardStore, on: usize) -> Vec<KeyValue> {
        changes(store, on, self.floors[on])
    }

    fn merge(&mut self) {
        let histories = [0, 1].map(|on| self.history(side(&self.plain, on), on));
        let all = [pairs(&self.plain.left), pairs(&self.plain.right)].concat();
        self.plain.merge();
        self.ahead.merge();
        if self.random.one_in(4) {
            self.crash();
            self.ahead.merge();
        }
        let check = |store: &ShardStore| {
            assert_eq!(store.state_hash(), self.plain.left.state_hash());
            assert_eq!(pairs(store), all);
            assert_eq!([0, 1].map(|on| self.history(store, on)), histories);
        };
        check(&self.plain.left);
        check(&self.ahead.left);
        let member = create(Arc::new(SimDisk::new(2)), Path::new(LEFT));
        install(&self.ahead.left, &member);
        check(&member);
        self.ahead.disk.crash();
        check(&reopen(self.ahead.disk.clone(), Path::new(LEFT)));
    }
}

#[test]
fn replicas_agree_whether_or_not_they_copied_ahead() {
    for seed in 0..48 {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for sequence in 10..20 + world.random.below(90) {
            // Either shard may be far ahead of the other in its revisions.
            let on = usize::from(world.random.below(4) <= seed % 3);
            world.step(sequence, on);
            assert_eq!(
                world.history(&world.ahead.left, 0),
                world.history(&world.plain.left, 0)
            );
        }
        world.merge();
    }
}
