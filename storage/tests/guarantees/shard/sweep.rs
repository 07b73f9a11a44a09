//! A replica that leaves forgotten versions in its file for a while shows what one does that removes them at once.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use storage::seed::SplitMix64;
use storage::shard::command::Mutation;
use storage::shard::{Rules, ShardOptions, ShardStore, SweepLimits};
use storage::sim_disk::SimDisk;

use super::support::*;

const AT_ONCE: u64 = 0;
/// Mutations in an entry.
const BATCH: u64 = 100;

/// A replica on a disk of its own.
struct Replica {
    disk: Arc<SimDisk>,
    options: ShardOptions,
    store: ShardStore,
}

fn path() -> PathBuf {
    Path::new("/shard").to_owned()
}

impl Replica {
    fn new(dead_percent_max: u64) -> Replica {
        let sweep = SweepLimits {
            rows_min: 0,
            dead_percent_max,
        };
        let (disk, options) = (Arc::new(SimDisk::new(1)), ShardOptions { sweep, ..options() });
        let store = ShardStore::create(disk.clone(), &path(), identity(1), options.clone()).unwrap();
        Replica { disk, options, store }
    }

    fn reopened(self) -> Replica {
        drop(self.store);
        let store = ShardStore::open(self.disk.clone(), &path(), &identity(1), self.options.clone()).unwrap();
        Replica { store, ..self }
    }

    /// What can be read now, and as far back as anything can.
    fn shown(&self, keys: u64) -> impl PartialEq + std::fmt::Debug + use<> {
        let oldest = self.store.oldest_revision(b"a", None);
        let then = |key| self.store.get_at(format!("k{key}").as_bytes(), oldest).unwrap();
        (self.store.state_hash(), (0..keys).map(then).collect::<Vec<_>>())
    }
}

/// Random writes, a batch every tenth of the retention.
struct Writer {
    chance: SplitMix64,
    keys: u64,
    sequence: u64,
    clock_ms: u64,
}

impl Writer {
    fn begin(seed: u64, keys: u64, replicas: &[&Replica]) -> Writer {
        println!("seed {seed}");
        for replica in replicas {
            apply(&replica.store, 0, &[open_session(1)]);
        }
        Writer {
            chance: SplitMix64::new(seed),
            keys,
            sequence: 0,
            clock_ms: 0,
        }
    }

    /// The same batch for each, and a checkpoint.
    fn write(&mut self, replicas: [&Replica; 2], value: &[u8]) {
        self.apply(replicas, value);
        for replica in replicas {
            checkpoint(&replica.store);
        }
    }

    fn apply(&mut self, replicas: [&Replica; 2], value: &[u8]) {
        let mutations = self.batch(value);
        self.clock_ms += 50;
        for replica in replicas {
            apply(&replica.store, self.clock_ms, &mutations);
        }
    }

    fn batch(&mut self, value: &[u8]) -> Vec<Mutation> {
        (0..BATCH).map(|_| self.mutation(value)).collect()
    }

    fn mutation(&mut self, value: &[u8]) -> Mutation {
        self.sequence += 1;
        let key = format!("k{}", self.chance.below(self.keys));
        match self.chance.one_in(5) {
            true => delete(1, self.sequence, &key),
            false => put(1, self.sequence, &key, value),
        }
    }
}

#[test]
fn no_reader_sees_the_dead_and_they_go_once_nothing_is_written() {
    const KEYS: u64 = 300;
    for seed in 0..4 {
        let (eager, mut lazy) = (Replica::new(AT_ONCE), Replica::new(50));
        let mut writer = Writer::begin(seed, KEYS, &[&eager, &lazy]);
        for step in 0..100 {
            writer.write([&eager, &lazy], b"value");
            if writer.chance.one_in(8) {
                lazy = lazy.reopened();
            }
            assert_eq!(lazy.shown(KEYS), eager.shown(KEYS), "step {step}");
        }
        let versions = |replica: &Replica| replica.store.stats().versions;
        assert!(versions(&lazy) > versions(&eager) * 3 / 2 && versions(&lazy) < versions(&eager) * 5 / 2);
        assert!(lazy.store.has_forgotten_rows());
        checkpoint(&lazy.store);
        assert!(!lazy.store.has_forgotten_rows());
        assert_eq!(versions(&lazy.reopened()), versions(&eager));
    }
}

#[test]
fn a_copy_follows_a_shard_that_keeps_its_dead() {
    const KEYS: u64 = 300;
    let (eager, lazy, receiver) = (Replica::new(AT_ONCE), Replica::new(50), Replica::new(50));
    let mut writer = Writer::begin(5, KEYS, &[&eager, &lazy]);
    (0..40).for_each(|_| writer.write([&eager, &lazy], b"value"));
    let (mut export, mut import) = (
        lazy.store.export().unwrap(),
        receiver.store.begin_import().unwrap(),
    );
    for _round in 0..10 {
        for frame in export.by_ref().take(2) {
            import.push(frame.unwrap()).unwrap();
        }
        (0..3).for_each(|_| writer.write([&eager, &lazy], b"value"));
        assert!(export.follow().unwrap());
    }
    export.for_each(|frame| import.push(frame.unwrap()).unwrap());
    receiver.store.install(import.finish().unwrap()).unwrap();
    assert_eq!(receiver.shown(KEYS), eager.shown(KEYS));
    writer.write([&eager, &receiver], b"value");
    assert_eq!(receiver.reopened().shown(KEYS), eager.shown(KEYS));
}

#[test]
fn the_dead_that_go_together_cost_fewer_writes() {
    let (eager, lazy) = (Replica::new(AT_ONCE), Replica::new(25));
    let mut writer = Writer::begin(6, 2_000, &[&eager, &lazy]);
    let written = || [&eager, &lazy].map(|replica| replica.disk.stats().bytes_written);
    (0..100).for_each(|_| writer.write([&eager, &lazy], &[7; 250]));
    let before = written();
    (0..100).for_each(|_| writer.write([&eager, &lazy], &[7; 250]));
    let [of_eager, of_lazy] = [0, 1].map(|at| written()[at] - before[at]);
    assert!(of_lazy * 3 < of_eager * 2, "{of_lazy} bytes against {of_eager}");
}

/// Requests wait while versions leave the index, and a step of the floor ends those of many checkpoints.
#[test]
fn the_dead_of_a_busy_shard_leave_a_few_with_each_entry() {
    const ENTRIES: u64 = 25;
    let replica = Replica::new(25);
    let mut writer = Writer::begin(7, 2_000, &[&replica]);
    let versions = || replica.store.stats().versions;
    let mut removed = 0;
    for interval in 0..24 {
        writer.clock_ms += if interval % 4 == 3 { 1_000 } else { 0 };
        for _ in 0..ENTRIES {
            let before = versions();
            apply(&replica.store, writer.clock_ms, &writer.batch(b"value"));
            assert!(
                before < versions() + 1_000,
                "{before} before an entry, {} now",
                versions()
            );
        }
        let before = versions();
        let capture = replica.store.capture(Bytes::new()).unwrap();
        removed += capture.write().unwrap().rows_removed;
        assert_eq!(versions(), before, "interval {interval}");
    }
    assert!(removed > 8 * ENTRIES * BATCH, "only {removed} have gone");
}

#[test]
fn rows_that_are_swept_while_they_are_written_go_whatever_becomes_of_the_checkpoint() {
    const KEYS: u64 = 20;
    let (eager, mut lazy) = (Replica::new(AT_ONCE), Replica::new(10));
    let mut writer = Writer::begin(8, KEYS, &[&eager, &lazy]);
    for step in 0..20 {
        let mut write = |batches| {
            for _ in 0..batches {
                writer.apply([&eager, &lazy], b"value");
            }
        };
        // For longer than the retention: some are dead before any file has seen them.
        write(30);
        let capture = lazy.store.capture(Bytes::new()).unwrap();
        write(10);
        match step % 2 {
            0 => drop(capture),
            _ => drop(capture.write().unwrap()),
        }
        checkpoint(&lazy.store);
        let versions = lazy.store.stats().versions;
        lazy = lazy.reopened();
        assert_eq!(lazy.store.stats().versions, versions, "step {step}");
        assert_eq!(lazy.shown(KEYS), eager.shown(KEYS), "step {step}");
    }
}

#[test]
fn the_dead_of_a_shard_that_is_left_alone_can_leave_in_slices() {
    const KEYS: u64 = 300;
    let (eager, lazy) = (Replica::new(AT_ONCE), Replica::new(100));
    let mut writer = Writer::begin(9, KEYS, &[&eager, &lazy]);
    (0..60).for_each(|_| writer.write([&eager, &lazy], b"value"));
    let versions = |replica: &Replica| replica.store.stats().versions;
    let mut before = versions(&lazy);
    assert!(before > versions(&eager) + 4_000);
    while lazy.store.sweep_ahead() {
        assert!(before < versions(&lazy) + 1_000);
        assert_eq!(lazy.shown(KEYS), eager.shown(KEYS));
        before = versions(&lazy);
    }
    assert_eq!(versions(&lazy), versions(&eager));
    assert!(lazy.store.has_forgotten_rows(), "they are still in the file");
    checkpoint(&lazy.store);
    assert_eq!(versions(&lazy.reopened()), versions(&eager));
}

#[test]
fn a_few_large_versions_among_many_small_keys_are_collected() {
    const LARGE: u64 = 100_000;
    let store = Replica::new(25).store;
    apply(&store, 0, &[open_session(1)]);
    let small = (1..=1_000).map(|number| put(1, number, &format!("k{number}"), b"v"));
    apply(&store, 0, &small.collect::<Vec<_>>());
    for sequence in (2_000..2_040).step_by(2) {
        apply(&store, 0, &[put(1, sequence, "large", &vec![7; LARGE as usize])]);
        apply(&store, 0, &[compact(1, sequence + 1, "large", store.revision())]);
        assert!(store.used_bytes() < 2 * LARGE);
        assert_eq!(store.collectable_bytes() > 0, sequence > 2_000);
        checkpoint(&store);
        assert!(store.file_size().unwrap().live_bytes < 3 * LARGE);
    }
}

#[test]
fn a_few_empty_entries_expire_all_history_and_then_none_is_due() {
    let retention_ms = options().limits.retention_ms;
    for seed in 0..20 {
        let replica = Replica::new(25);
        let (mut writer, store) = (Writer::begin(seed, 10, &[&replica]), &replica.store);
        assert_eq!(store.retention_due_ms(), None);
        for _ in 0..=seed {
            writer.clock_ms += writer.chance.below(1 + seed * 4);
            apply(store, writer.clock_ms, &writer.batch(b"value"));
        }
        for _ in 0..10 {
            if let Some(due_ms) = store.retention_due_ms() {
                assert!(due_ms >= retention_ms, "none is needed to date writes");
                let next = at(store.applied().unwrap().index + 1);
                let entry = Rules::V6.encode_batch(due_ms, []);
                store.apply(next, Some(&entry)).unwrap();
            }
        }
        assert_eq!(store.retention_due_ms(), None);
        assert!((retention_ms..=retention_ms * 9 / 8).contains(&(store.clock_ms() - writer.clock_ms)));
        // The first one saves the writes, and leaves their share of garbage.
        checkpoint(store);
        checkpoint(store);
        assert_eq!(store.stats().versions, store.stats().keys);
    }
}
