//! The fold: a checkpoint that also moves the base up to the compaction revision.
//!
//! It merges the versions of that revision from memory into the tables, and removes the rows that were superseded by
//! then. All of it becomes durable with the checkpoint's one synced commit, so a crash leaves the old base or the new.
//! Then the index takes the new base and frees what is below it.
//!
//! From the capture on nothing else removes versions from the index, so those up to the new base do not change while
//! they are read in slices.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::base::Base;
use super::levels::SLICE_KEYS;
use super::stored::{BaseBody, Heads, Timed, drop_tables};
use super::table::{Table, Update};
use crate::engine::{Durability, Engine, WriteEngineError};
use crate::shard::file::Loaded;
use crate::shard::mvcc::index::Head;
use crate::shard::mvcc::key::Key;
use crate::shard::mvcc::read::{Located, ReadError};
use crate::shard::mvcc::rows::PAGE_BYTES;
use crate::shard::mvcc::sweep::SweepLimits;
use crate::shard::store::{Activity, Inner, ShardStore, Shared};
use crate::{failpoint, seeded_bug};

/// The shard's lock is not fair: without a pause between slices, requests would not get it.
pub(super) const SLICE_PAUSE: Duration = Duration::from_micros(50);

/// Whether a replica folds, and what keeps it from doing so.
#[derive(Debug, Default)]
pub(crate) struct Folding {
    /// The next checkpoint that can is to fold.
    pub(in crate::shard) is_wanted: bool,
    /// Garbage alone starts no fold.
    is_postponed: bool,
    /// The captured checkpoint folds.
    pub(in crate::shard) is_running: bool,
    /// The next entry is a split.
    pub(in crate::shard) is_splitting: bool,
    /// The file has tables, which the first checkpoint of a whole index drops.
    pub(in crate::shard) has_tables: bool,
    /// Opening has skipped the rows up to the base.
    pub(in crate::shard) is_unverified: bool,
    /// Cloned by whoever makes the index whole.
    pub(super) unfolding: Arc<()>,
}

impl Folding {
    pub(crate) fn at_open(loaded: &Loaded) -> Self {
        Self {
            has_tables: loaded.has_tables,
            is_unverified: loaded.state.keys.base().is_some(),
            ..Self::default()
        }
    }
}

/// An estimate of what a fold would do now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoldGain {
    /// The memory that it frees.
    pub memory_bytes: u64,
    /// The space in the file that it frees, and that nothing else can.
    pub garbage_bytes: u64,
    /// What it may write.
    pub written_bytes: u64,
}

/// A key's version at the new base.
enum Settled {
    Deleted,
    Newest(Head, Timed),
    /// The index has only its revision.
    Superseded(Located),
}

impl ShardStore {
    /// The revision up to which the key index is on disk; `None` if all of it is in memory.
    pub fn base_revision(&self) -> Option<u64> {
        self.shared.read().state.keys.base().map(|base| base.revision)
    }

    /// `None` if the replica cannot fold now.
    pub fn fold_gain(&self) -> Option<FoldGain> {
        let inner = self.shared.read();
        let (floor, keys) = (inner.next_base()?, &inner.state.keys);
        // Rows are taken to be spread evenly over the revisions.
        let [due, all] = [floor, inner.state.revision].map(|it| u128::from(it - keys.base_revision()));
        let memory_bytes = (u128::from(keys.memory_bytes()) * due / all.max(1)) as u64;
        let garbage = keys.garbage(floor);
        // Each dead row may be in a block of its own, whose other rows are written anew.
        let moved_bytes =
            (garbage.rows * PAGE_BYTES as u64).min(keys.stored().bytes.saturating_sub(garbage.bytes));
        Some(FoldGain {
            memory_bytes,
            garbage_bytes: keys.base().map_or(0, |_| garbage.bytes),
            written_bytes: keys.table_bytes() / 2 + memory_bytes + moved_bytes,
        })
    }

    /// The same, if there is so much garbage that the next checkpoint folds without a request.
    pub fn own_fold_gain(&self) -> Option<FoldGain> {
        let is_due = self.shared.read().needs_fold(&self.shared.sweep);
        is_due.then(|| self.fold_gain())?
    }

    /// Lets checkpoints fold only on request, until [`Self::resume_own_folds`].
    pub fn postpone_own_folds(&self) {
        self.shared.write().folding.is_postponed = true;
    }

    /// Lets checkpoints fold for their garbage again.
    pub fn resume_own_folds(&self) {
        self.shared.write().folding.is_postponed = false;
    }

    /// Has the next checkpoint fold. Release 0.4 reads such a file, but may lack the memory for it.
    pub fn request_fold(&self) {
        self.shared.write().folding.is_wanted = true;
    }

    /// Whether a fold was requested, and none has begun since.
    pub fn awaits_fold(&self) -> bool {
        self.shared.read().folding.is_wanted
    }
}

impl Inner {
    /// The base of a fold that begins now, if one can.
    pub(in crate::shard) fn next_base(&self) -> Option<u64> {
        let (state, floor) = (&self.state, self.state.retention.floor());
        let must_stay_whole = state.limits.is_keyspace()
            || state.is_frozen
            || self.folding.is_splitting
            || self.staged.is_some()
            || self.intake.strong_count() + self.copied_by.strong_count() > 0
            || Arc::strong_count(&self.folding.unfolding) > 1;
        // After a merge, one part may lack versions that were superseded above the lower floor.
        let has_one_floor = state.retention.floor_over(&[], None) == floor;
        let is_ready = !self.folding.is_running && self.activity != Activity::Stopped;
        (floor > state.keys.base_revision() && has_one_floor && is_ready && !must_stay_whole).then_some(floor)
    }

    /// Whether garbage is left to folds.
    pub(in crate::shard) fn is_folded(&self) -> bool {
        self.folding.is_running || self.state.keys.base().is_some()
    }

    /// Whether a folded shard has as much garbage as a whole one may keep.
    pub(in crate::shard) fn needs_fold(&self, limits: &SweepLimits) -> bool {
        let keys = &self.state.keys;
        let has_excess = |floor| {
            keys.garbage(floor)
                .exceeds(keys.stored().percent(limits.dead_percent_max))
        };
        keys.base().is_some() && self.next_base().is_some_and(has_excess)
    }

    /// The record of the base for the checkpoint that is being captured. Begins a fold if one is due.
    pub(in crate::shard) fn capture_base(&mut self, limits: &SweepLimits) -> Option<BaseBody> {
        let is_due = self.folding.is_wanted || !self.folding.is_postponed && self.needs_fold(limits);
        let next = self.next_base().filter(|_| is_due);
        self.folding.is_running = next.is_some();
        self.folding.is_wanted &= next.is_none();
        let revision = next.or(self.state.keys.base().map(|base| base.revision))?;
        self.folding.has_tables = true;
        Some(self.state.keys.describe(revision))
    }

    /// The keys from `start` on that have a version at `base`. Adds the older rows in memory to `dead`.
    fn settled_slice(
        &self,
        start: &Key,
        base: u64,
        dead: &mut Vec<(u64, Key)>,
    ) -> (Vec<(Key, Settled)>, Option<Key>) {
        let (state, mut settled) = (&self.state, Vec::new());
        crate::slice::guard::allow(SLICE_KEYS);
        let mut slice = state.keys.keys.range(start, None);
        for (key, versions) in slice.by_ref().take(SLICE_KEYS) {
            let Some(stamp) = versions.stamp_at(base) else {
                continue;
            };
            let older = versions.older().take(versions.count_below(stamp.revision()));
            let deletion = Some(stamp).filter(|stamp| !stamp.is_live());
            dead.extend(older.chain(deletion).map(|it| (it.revision(), key.clone())));
            let version = match *versions.head() {
                _ if deletion.is_some() => Settled::Deleted,
                head if head.mod_revision <= base => {
                    let (lease, expiry) = (state.leases.of(key), state.expiries.of(key));
                    Settled::Newest(head, Timed { lease, expiry })
                }
                _ => Settled::Superseded(self.locate(key, stamp.revision())),
            };
            settled.push((key.clone(), version));
        }
        (settled, slice.next().map(|(key, _)| key.clone()))
    }
}

/// Brings the tables up to `body.revision` without a sync, and completes `body`. Returns the rows that the checkpoint
/// must remove, of which it expects `dead_rows`. After an error the engine must not be synced again.
pub(crate) fn write_tables(
    shared: &Shared,
    engine: &Engine,
    body: &mut BaseBody,
    dead_rows: u64,
) -> Result<Vec<(u64, Key)>, WriteEngineError> {
    let folded = {
        let inner = shared.read();
        inner.state.keys.base().map(|_| inner.newest.clone())
    };
    let (heads, timed) = match folded {
        Some(view) => (Heads::of(&view)?, Table::<Timed>::of(&view)?),
        None => {
            engine.write(Durability::Unsynced, drop_tables)?;
            (Heads::EMPTY, Table::EMPTY)
        }
    };
    let mut merge = Merge {
        body,
        dead: Vec::new(),
        timed: BTreeMap::new(),
        had_timed: timed.block_count() > 1
            || timed
                .blocks()
                .next()
                .transpose()?
                .is_some_and(|it| !it.is_empty()),
    };
    heads.update(engine, |heads| merge.run(shared, heads))?;
    timed.update(engine, |update| {
        let mut changes = merge.timed.iter();
        changes.try_for_each(|(key, timed)| update.set(key, *timed).map(drop))
    })?;
    // Seeded bug B100: the tables are durable before the checkpoint that belongs to them.
    if seeded_bug::is_on("B100") {
        engine.write(Durability::Synced, |_| Ok::<_, WriteEngineError>(()))?;
    }
    failpoint!(shared.failpoints, "shard.fold.after_tables").map_err(WriteEngineError::Io)?;
    if merge.dead.len() as u64 != dead_rows {
        let why = format!("a fold found {} dead rows of {dead_rows}", merge.dead.len());
        return Err(WriteEngineError::Corrupt(why));
    }
    Ok(merge.dead)
}

struct Merge<'a> {
    body: &'a mut BaseBody,
    dead: Vec<(u64, Key)>,
    timed: BTreeMap<Key, Option<Timed>>,
    /// Whether the table of leases and expiries has any key.
    had_timed: bool,
}

impl Merge<'_> {
    fn run(&mut self, shared: &Shared, heads: &mut Update<'_, '_, Head>) -> Result<(), WriteEngineError> {
        let mut next = Some(Key::EMPTY);
        while let Some(start) = next {
            let slice;
            (slice, next) = shared
                .read()
                .settled_slice(&start, self.body.revision, &mut self.dead);
            for (key, version) in slice {
                self.add(key, version.resolve()?, heads)?;
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        key: Key,
        version: Option<(Head, Timed)>,
        heads: &mut Update<'_, '_, Head>,
    ) -> Result<(), WriteEngineError> {
        let (head, timed) = version.unzip();
        let former = heads.set(&key, head)?;
        self.body.keys = self.body.keys + u64::from(head.is_some()) - u64::from(former.is_some());
        self.body.value_len_max = self.body.value_len_max.max(head.map_or(0, |head| head.value_len));
        // Seeded bug B101: a tombstone leaves, and the version that it deleted stays in the table.
        if let (None, Some(former), true) = (head, former, seeded_bug::is_on("B101")) {
            heads.set(&key, Some(former))?;
        }
        self.dead
            .extend(former.map(|former| (former.mod_revision, key.clone())));
        // Seeded bug B105: a fold drops a key's lease.
        let timed = timed.filter(|it| it.lease != 0 && !seeded_bug::is_on("B105") || it.expiry.is_some());
        if timed.is_some() || former.is_some() && self.had_timed {
            self.timed.insert(key, timed);
        }
        Ok(())
    }
}

impl Settled {
    fn resolve(self) -> Result<Option<(Head, Timed)>, WriteEngineError> {
        Ok(match self {
            Self::Deleted => None,
            Self::Newest(head, timed) => Some((head, timed)),
            Self::Superseded(located) => {
                let row = located.read_uncached().map_err(|error| match error {
                    ReadError::Corrupt(cause) => WriteEngineError::Corrupt(cause),
                    other => WriteEngineError::Io(std::io::Error::other(other)),
                })?;
                let (lease, expiry) = (row.lease, row.expiry);
                Some((Head::new(located.revision, &row), Timed { lease, expiry }))
            }
        })
    }
}

impl Shared {
    /// Gives the index its new base, and frees what lies below. Call it before the view of the rows is replaced: until
    /// then the dead versions that are still in the index stay readable.
    pub(in crate::shard) fn finish_fold(&self, body: &BaseBody, heads: Heads, collected: u64) {
        let former = self.write().state.keys.rebase(Base::new(body, heads), collected);
        drop(former);
        self.trim_index();
    }

    pub(super) fn trim_index(&self) {
        let mut next = Some(Key::EMPTY);
        while let Some(start) = next {
            next = self.write().state.keys.trim(&start);
            std::thread::sleep(SLICE_PAUSE);
        }
        let mut next = Some(Key::EMPTY);
        while let Some(start) = next {
            next = self.write().state.keys.keys.reallocate(&start, 8 * SLICE_KEYS);
            std::thread::sleep(SLICE_PAUSE);
        }
    }
}
