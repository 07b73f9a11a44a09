//! Two replicas apply the same random entries. One never folds. The other folds, crashes at fail points, is rewritten
//! and gets snapshots; both are split and merged.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use storage::failpoint::{Action, Failpoints, Firing, HostFailpoints};
use storage::shard::command::KeyRun;
use storage::shard::intents::ReadSpan;
use storage::shard::{
    Absorb, ChangeQuery, Freeze, MergeStep, Outcome, RowCache, ScanContent, ScanOrder, ScanQuery,
    ShardIdentity, ShardOptions, ShardStore, Split, Successor, encode_merge_step, encode_split, from_memory,
};
use storage::sim_disk::SimDisk;

use super::entries::{Entries, KEYS, LEASES, key, limits};
use crate::shard::scrub::scrub;
use crate::shard::support::*;

const STEPS: u64 = 700;
const POINTS: [&str; 8] = [
    "shard.fold.after_tables",
    "shard.checkpoint.before_write",
    "shard.checkpoint.before_commit",
    "shard.checkpoint.after_commit",
    "shard.rewrite.piece",
    "shard.rewrite.before_finish",
    "shard.rewrite.before_replace",
    "shard.rewrite.after_replace",
];

struct Replica {
    disk: Arc<SimDisk>,
    options: ShardOptions,
    store: ShardStore,
}

struct World {
    seed: u64,
    entries: Entries,
    /// The entries since the last split or merge, by index.
    log: Vec<(u64, Bytes)>,
    points: Failpoints,
    whole: Replica,
    folded: Replica,
    folded_steps: u64,
}

fn path(shard: u64) -> PathBuf {
    format!("/{shard}").into()
}

/// As a host does it: from memory, or else after a prefetch.
fn apply_as_host(store: &ShardStore, index: u64, payload: &Bytes) -> Vec<Outcome> {
    let entry = decode(payload);
    let apply = || store.apply_entry(at(index), Some(&entry), true);
    let outcomes = from_memory(apply).unwrap_or_else(|| {
        store.prefetch(&entry, true);
        apply()
    });
    outcomes.unwrap().into_outcomes()
}

fn fold(store: &ShardStore) {
    store.request_fold();
    checkpoint(store);
}

impl Replica {
    fn new(seed: u64, failpoints: HostFailpoints, row_cache: RowCache) -> Self {
        let options = ShardOptions {
            failpoints,
            row_cache,
            limits: limits(),
            cache_bytes: 64 << 10,
            ..options()
        };
        let disk = Arc::new(SimDisk::new(seed));
        let store = ShardStore::create(disk.clone(), &path(7), identity(1), options.clone()).unwrap();
        Self { disk, options, store }
    }

    /// Splits, lets both parts fold if `folds`, and merges them again. Returns the upper part's fingerprint.
    fn reshape(&self, at_key: &Bytes, id: u64, folds: bool, copies_ahead: bool) -> u64 {
        let lower = &self.store;
        assert!(!copies_ahead || lower.stage_split(lower.generation(), at_key).unwrap());
        let split = Split {
            r#gen: lower.generation(),
            key: at_key.clone(),
            shard: id,
            successors: vec![Successor { of: 1, replica: id }],
            mark: Bytes::new(),
        };
        enter(lower, encode_split(0, split));
        let (heir, owner) = (
            lower.heirs().remove(0),
            ShardIdentity {
                shard_id: id,
                ..identity(id)
            },
        );
        heir.write(
            &*self.disk,
            &path(id),
            &owner,
            1 << 20,
            &HostFailpoints::disarmed(),
        )
        .unwrap();
        let upper =
            ShardStore::open_heir(self.disk.clone(), &path(id), &owner, self.options.clone(), &heir).unwrap();
        [lower, &upper]
            .into_iter()
            .for_each(if folds { fold } else { checkpoint });
        let (print, intake) = (
            upper.state_hash(),
            copies_ahead.then(|| lower.begin_intake(&upper).unwrap()),
        );
        enter(
            &upper,
            encode_merge_step(
                0,
                MergeStep::Freeze(Freeze {
                    r#gen: upper.generation(),
                }),
            ),
        );
        let absorb = Absorb {
            r#gen: lower.generation(),
            shard: id,
            shard_gen: upper.generation(),
        };
        lower.prepare_absorb(&absorb, &upper).unwrap();
        enter(lower, encode_merge_step(0, MergeStep::Absorb(absorb)));
        drop(intake);
        checkpoint(lower);
        print
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let points = Failpoints::new(seed);
        let row_cache = RowCache::new(seed % 2 * 20_000);
        let mut world = Self {
            seed,
            entries: Entries::new(seed),
            log: Vec::new(),
            whole: Replica::new(seed, HostFailpoints::disarmed(), RowCache::default()),
            folded: Replica::new(seed, points.host(1), row_cache),
            points,
            folded_steps: 0,
        };
        world.enter(batch(1, &[open_session(1)]));
        world
    }

    fn enter(&mut self, payload: Bytes) {
        let (store, expected) = (&self.folded.store, apply_entry(&self.whole.store, &payload));
        let (index, blocking_reads) = (
            self.whole.store.applied().unwrap().index,
            store.blocking_index_reads(),
        );
        assert_eq!(
            apply_as_host(store, index, &payload),
            expected,
            "seed {}, entry {index}",
            self.seed
        );
        // A later mutation of an entry may reach keys that only an earlier one has uncovered.
        assert!(
            expected.len() > 1 || store.blocking_index_reads() == blocking_reads,
            "seed {}, entry {index}",
            self.seed
        );
        self.log.push((index, payload));
    }

    fn enter_random(&mut self) {
        let payload = self.entries.next(&self.whole.store);
        self.enter(payload);
    }

    fn step(&mut self, number: u64) {
        let store = self.folded.store.clone();
        self.folded_steps += u64::from(store.base_revision().is_some());
        match self.entries.chance.below(120) {
            0..4 => fold(&store),
            4..7 => {
                store.request_fold();
                let capture = store.capture(mark(&store)).unwrap();
                (0..6).for_each(|_| self.enter_random());
                if !self.entries.chance.one_in(4) {
                    capture.write().unwrap();
                }
            }
            7..10 => [&store, &self.whole.store].into_iter().for_each(checkpoint),
            10..14 => {
                drop(store);
                self.crash();
            }
            14 => drop(store.rewrite().unwrap()),
            15 => {
                store.unfold().unwrap();
                self.compare_reads();
                (0..20).for_each(|_| self.enter_random());
                checkpoint(&store);
                drop(store);
                self.restart();
            }
            16 => self.send_snapshots(),
            17 => {
                let (at_key, ahead) = (
                    key(1 + self.entries.chance.below(KEYS)),
                    self.entries.chance.one_in(2),
                );
                let expected = self.whole.reshape(&at_key, 100 + number, false, ahead);
                assert_eq!(self.folded.reshape(&at_key, 100 + number, true, ahead), expected);
                self.log.clear();
            }
            18 => {
                let [expected, found] = [&self.whole.store, &store].map(|store| scrub(store).unwrap());
                assert_eq!(found, expected);
                [&store, &self.whole.store].into_iter().for_each(checkpoint);
                store.verify_base().unwrap();
            }
            _ => self.enter_random(),
        }
        self.compare_reads();
    }

    /// Fails a fold or a rewrite. The process then ends, or the power goes.
    fn crash(&mut self) {
        let point = POINTS[self.entries.chance.below(POINTS.len() as u64) as usize];
        self.points.arm(1, point, Action::ReturnError, Firing::Nth(1));
        let store = &self.folded.store;
        store.request_fold();
        if store.capture(mark(store)).unwrap().write().is_ok() {
            drop(store.rewrite());
        }
        self.points.disarm(1, point);
        self.compare_reads();
        if self.entries.chance.one_in(2) {
            self.folded.disk.crash();
        }
        self.restart();
    }

    fn restart(&mut self) {
        let Replica { disk, options, store } = &mut self.folded;
        drop(std::mem::replace(store, self.whole.store.clone()));
        *store = ShardStore::open(disk.clone(), &path(7), &identity(1), options.clone()).unwrap();
        store.verify_base().unwrap();
        self.replay(&self.folded.store);
    }

    fn replay(&self, store: &ShardStore) {
        let applied = store.applied().map_or(0, |applied| applied.index);
        for (index, payload) in self.log.iter().filter(|(index, _)| *index > applied) {
            apply_as_host(store, *index, payload);
        }
    }

    /// The folded replica's checkpoint makes a new one, and that one's replaces its state.
    fn send_snapshots(&mut self) {
        let options = ShardOptions {
            limits: limits(),
            ..options()
        };
        let new =
            ShardStore::create(Arc::new(SimDisk::new(1)), Path::new("/new"), identity(2), options).unwrap();
        install_snapshot(&self.folded.store, &new);
        self.replay(&new);
        assert_eq!(
            new.state_hash(),
            self.whole.store.state_hash(),
            "seed {}",
            self.seed
        );
        fold(&new);
        install_snapshot(&new, &self.folded.store);
    }

    fn compare_reads(&mut self) {
        let (whole, entries) = (&self.whole.store, &mut self.entries);
        let oldest = whole.oldest_revision(&[], None);
        let past = oldest + entries.chance.below(whole.revision() - oldest + 1);
        let (key, (start, end), lease) = (
            entries.key(),
            entries.range(300),
            1 + entries.chance.below(LEASES),
        );
        let query = ScanQuery {
            at: entries.chance.one_in(2).then_some(past),
            order: [ScanOrder::Ascending, ScanOrder::Descending][entries.chance.below(2) as usize],
            content: [ScanContent::Pairs, ScanContent::Keys, ScanContent::Count]
                [entries.chance.below(3) as usize],
            limit: 1 << entries.chance.below(9),
            ..ScanQuery::of(KeyRun::new(
                &start,
                &if entries.chance.one_in(4) {
                    Default::default()
                } else {
                    end.clone()
                },
            ))
        };
        let changes = ChangeQuery {
            after: past,
            start: &start,
            end: Some(&end),
            rows_max: usize::MAX,
            bytes_max: usize::MAX,
        };
        let read = [ReadSpan {
            start: start.clone(),
            end: end.clone(),
            revision: past,
        }];
        let [expected, found] = [whole, &self.folded.store].map(|store| {
            let (stats, mut page) = (store.stats(), store.changes(changes).unwrap());
            while page.through < page.newest {
                let next = store
                    .changes(ChangeQuery {
                        after: page.through,
                        ..changes
                    })
                    .unwrap();
                page = storage::shard::ChangePage {
                    changes: [page.changes, next.changes].concat(),
                    ..next
                };
            }
            (
                (
                    store.state_hash(),
                    stats.keys,
                    stats.bytes,
                    store.lease(lease, &key, 99),
                    store.validate(&read).unwrap(),
                ),
                (
                    store.get(&key).unwrap(),
                    store.get_at(&key, past).unwrap(),
                    store.version_before(&key, past + 1).unwrap(),
                ),
                (
                    store.history(&key, None, 99, 99).unwrap(),
                    store.scan_page(&query).unwrap(),
                    page.changes,
                ),
                (
                    store.size_of(&query.span).unwrap(),
                    past.is_multiple_of(16).then(|| store.middle_key()),
                ),
            )
        });
        assert_eq!(
            found, expected,
            "seed {}, {key:?} at {past}, {query:?}",
            self.seed
        );
    }
}

/// `FOLD_SEEDS=N` tries more.
#[test]
fn a_folded_replica_equals_a_whole_one() {
    let seeds = std::env::var("FOLD_SEEDS").map_or(6, |seeds| seeds.parse().unwrap());
    let mut folded_steps = 0;
    for seed in 0..seeds {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|number| world.step(number));
        folded_steps += world.folded_steps;
    }
    assert!(folded_steps > seeds * STEPS / 3, "{folded_steps}");
}
