//! [`ShardStore`]: the key-value machine over a file.
//!
//! Where a version's value lies, newest first: fresh rows in memory, the frozen rows of a checkpoint
//! that is being written, the file. Readers look through one view of the file, opened after each
//! checkpoint, and rows leave memory in the same step that installs the view, so every version in
//! the index is in exactly one of the three.
//!
//! What must hold:
//! - `apply` changes memory only, and all of an entry or nothing (but see `sliced`); values it needs from the file are
//!   read before the lock is taken or after it (see `values`), so no reader waits for a disk that
//!   an entry waits for, except for a folded key that the prefetch has missed;
//! - entries are applied one at a time, in the order of the log;
//! - a checkpoint must not be captured before the log is durable up to the applied position (the
//!   caller's duty: else a restart finds a state ahead of its log);
//! - the file is written by one at a time: a checkpoint, an import's end, a rewrite or an intake.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard, TryLockError, Weak};

use bytes::Bytes;

use super::admission::Pending;
use super::cached;
use super::command::DecodeError;
use super::file::{Loaded, OpenShardError, checkpoint_body, load, load_born, open_and_load, write_meta};
use super::folder::{beside, create_draft, move_into_place, open_engine, remove_leftover, remove_leftovers};
use super::idle::CacheUse;
use super::limits::Limits;
use super::machine::{Position, ShardRange, State};
use super::mvcc::folded::{Base, Fetched, Folding, UnfoldError};
use super::mvcc::fresh::FreshRows;
use super::mvcc::key::Key;
use super::mvcc::pins::Pins;
use super::mvcc::read::ReadError;
use super::mvcc::row_cache::RowCache;
use super::mvcc::rows::RowTable;
use super::mvcc::sweep::SweepLimits;
use super::record::IdentityBody;
use super::reshard::intake::Intake;
use super::reshard::merge::Dowry;
use super::reshard::split::Heir;
use super::reshard::stage::Staged;
use super::rewrite::{FileSize, RewriteLimits};
use super::scrub::ScrubPoint;
use crate::disk::Disk;
use crate::engine::{Draft, Durability, Engine, ReadView, WriteEngineError};
use crate::failpoint;
use crate::failpoint::HostFailpoints;

const PANICKED: &str = "a panic while the state was being changed leaves nothing to serve";

/// Which replica of which shard a store is, and the range the shard was created with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardIdentity {
    /// The cluster.
    pub cluster_id: String,
    /// The shard.
    pub shard_id: u64,
    /// The replica; never used twice.
    pub replica_id: u64,
    /// The range's first key.
    pub start: Bytes,
    /// The first key beyond the range; `None`: to the end of the key space.
    pub end: Option<Bytes>,
    /// The range's version.
    pub r#gen: u64,
}

/// How a store is run.
#[derive(Debug, Clone)]
pub struct ShardOptions {
    /// The host's fail points.
    pub failpoints: HostFailpoints,
    /// Memory for cached pages of the file, in bytes.
    pub cache_bytes: usize,
    /// How a state that is received is written.
    pub draft: Draft,
    /// Rows that were read from files, the host's other shards' too.
    pub row_cache: RowCache,
    /// When [`ShardStore::rewrite_if_sparse`] rewrites the file.
    pub rewrite: RewriteLimits,
    /// How many forgotten rows checkpoints leave in the file.
    pub sweep: SweepLimits,
    /// What a shard that is being created accepts. An existing shard keeps its own.
    pub limits: Limits,
}

impl Default for ShardOptions {
    fn default() -> ShardOptions {
        ShardOptions {
            failpoints: HostFailpoints::disarmed(),
            cache_bytes: 1 << 20,
            draft: Draft {
                page_cache_bytes: 64 << 20,
            },
            row_cache: RowCache::default(),
            rewrite: RewriteLimits::default(),
            sweep: SweepLimits::default(),
            limits: Limits::default(),
        }
    }
}

/// Why a shard's file was not created.
#[derive(Debug, thiserror::Error)]
pub enum CreateShardError {
    /// There is a file already.
    #[error("the shard's file exists")]
    Exists,
    /// The file could not be written; there is none.
    #[error("the shard's file cannot be written: {0}")]
    Write(#[from] WriteEngineError),
    /// The file could not be written or opened.
    #[error(transparent)]
    Open(#[from] OpenShardError),
}

impl CreateShardError {
    /// The checksum failure behind it, in the file that was read or the one that was written.
    pub fn corruption(&self) -> Option<&str> {
        match self {
            Self::Write(WriteEngineError::Corrupt(cause)) | Self::Open(OpenShardError::Corrupt(cause)) => {
                Some(cause)
            }
            _ => None,
        }
    }
}

/// Why an entry was not applied, and the state is as it was; or why it was applied and cannot be answered, and no checkpoint
/// will hold it. The replica stops.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// The entry is not above the applied position.
    #[error("entry {at:?} does not follow the applied position {applied:?}")]
    OutOfOrder {
        /// The entry's position.
        at: Position,
        /// The position applied last.
        applied: Position,
    },
    /// The payload is damaged, or of a newer program.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The entry absorbs another shard, and [`ShardStore::prepare_absorb`] was not called for it; or it is a split, and a
    /// fold is in progress.
    #[error("the shard was not made ready for a merge or split")]
    Unprepared,
    /// A [`SlicedEntry`](super::SlicedEntry) was begun and has not ended.
    #[error("the entry before is not finished")]
    Unfinished,
    /// A value that the entry compares or answers with could not be read.
    #[error(transparent)]
    Read(#[from] ReadError),
}

impl From<UnfoldError> for ApplyError {
    fn from(error: UnfoldError) -> Self {
        match error {
            UnfoldError::Busy => Self::Unprepared,
            UnfoldError::Read(error) => Self::Read(error),
        }
    }
}

/// The state of one shard replica, in memory and in its file.
#[derive(Debug, Clone)]
pub struct ShardStore {
    pub(crate) shared: Arc<Shared>,
}

/// What the handles of a store share.
#[derive(Debug)]
pub(crate) struct Shared {
    corruption: std::sync::OnceLock<String>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) failpoints: HostFailpoints,
    pub(crate) path: PathBuf,
    pub(crate) owner: IdentityBody,
    pub(crate) cache_bytes: usize,
    pub(crate) draft: Draft,
    pub(crate) row_cache: RowCache,
    /// Whether readers are to find what checkpoints write in the cache.
    pub(crate) keeps_written: AtomicBool,
    pub(crate) rewrite: RewriteLimits,
    pub(crate) sweep: SweepLimits,
    /// Held by whoever writes the file. Taken before `inner`.
    file: Mutex<()>,
    /// Held by whoever changes the state: entries and installations, one at a time.
    turn: Mutex<()>,
    inner: RwLock<Inner>,
    /// Held by whoever copies ahead.
    stage: Mutex<()>,
    /// The file that rows are copied ahead into. Only the stage that owns the file holds a clone.
    pub(super) stage_path: Arc<Path>,
    /// Asked for by an entry, and not taken yet.
    scrub: Mutex<Option<ScrubPoint>>,
    /// Taken after `inner`.
    pub(super) pending: Mutex<Pending>,
    /// The folded keys of the next entry.
    fetched: Mutex<Fetched>,
}

/// The state and where its rows lie.
pub(crate) struct Inner {
    pub(crate) state: State,
    /// Rows that a checkpoint is writing.
    pub(crate) frozen: Option<Arc<FreshRows>>,
    /// Versions superseded at or before this revision may have left the index; never above the retention's floor.
    pub(crate) reclaimed: u64,
    pub(super) pins: Pins,
    /// The highest floor of the shards that were merged into this one.
    pub(super) merged_floor: u64,
    /// Rows of an absorbed shard are in the file, and its newest checkpoint does not count them.
    pub(super) has_uncounted_rows: bool,
    /// The newest checkpoint precedes a split, and still owns the rows that left.
    pub(super) has_unsaved_split: bool,
    /// Bytes of the rows that left in splits since the file was opened or rewritten.
    pub(super) departed_bytes: u64,
    /// Rows that left the index and are still in the file, or on their way there.
    pub(crate) unremoved: Vec<(u64, Key)>,
    /// Bytes of the rows that left the index since the last capture.
    pub(super) swept_bytes: u64,
    /// The file's rows as of the newest checkpoint.
    pub(crate) rows: Arc<RowTable>,
    /// The newest checkpoint as a whole. A view opened now may have a part of the next one.
    pub(crate) newest: Arc<ReadView>,
    pub(crate) engine: Arc<Engine>,
    /// Bytes of the file's rows and sessions and their keys, as of the newest checkpoint.
    pub(crate) live_bytes: u64,
    /// The size right after the last rewrite.
    pub(crate) rewritten: Option<FileSize>,
    /// Versions that have left the index since the replica was opened.
    pub(crate) swept_rows: u64,
    /// See [`ShardStore::arrivals`].
    pub(crate) arrivals: u64,
    pub(super) cache_use: CacheUse,
    pub(crate) durable: Durable,
    pub(crate) activity: Activity,
    pub(crate) importing: bool,
    /// A sliced entry has begun, and the state is that of no position in the log.
    pub(super) is_amid_entry: bool,
    /// That entry is a split or a merge. Nothing is swept meanwhile.
    pub(super) is_resharding: bool,
    /// What is held for replicas that do not exist yet.
    pub(crate) heirs: Vec<Arc<Heir>>,
    /// What the next entry absorbs.
    pub(super) dowry: Option<Dowry>,
    /// What was copied ahead for a split.
    pub(super) staged: Option<Arc<Staged>>,
    /// What copies the next shard into this file, which is not rewritten meanwhile.
    pub(super) intake: Weak<Intake>,
    /// What copies this shard for a merge. No version leaves the index meanwhile.
    pub(super) copied_by: Weak<Intake>,
    pub(super) folding: Folding,
}

/// What the newest checkpoint says.
#[derive(Debug, Clone, Default)]
pub(crate) struct Durable {
    pub(crate) applied: Option<Position>,
    /// The shard is frozen there.
    pub(crate) is_frozen: bool,
    pub(crate) mark: Option<Bytes>,
}

/// What is being done to the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    Idle,
    Checkpoint,
    Install,
    /// Another shard's rows are in the file, and the entry that takes them in is not applied yet.
    Absorb,
    /// The file must be opened anew: a commit or an installation has an unknown outcome, or an entry was applied that its
    /// caller takes for not applied.
    Stopped,
}

impl ShardStore {
    /// Creates the file of a new replica, empty, and opens it. A crash leaves the file or none.
    pub fn create(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: ShardIdentity,
        options: ShardOptions,
    ) -> Result<ShardStore, CreateShardError> {
        if disk.exists(path).map_err(OpenShardError::Io)? {
            return Err(CreateShardError::Exists);
        }
        let temporary = beside(path, "new");
        remove_leftover(&*disk, &temporary).map_err(OpenShardError::Io)?;
        let engine = create_draft(&*disk, &temporary, options.cache_bytes, options.draft)?;
        failpoint!(options.failpoints, "shard.create.before_write").map_err(OpenShardError::Io)?;
        let range = ShardRange {
            start: identity.start.clone(),
            end: identity.end.clone(),
            r#gen: identity.r#gen,
        };
        let checkpoint = checkpoint_body(&State::new(range, options.limits), None);
        engine.write(Durability::Synced, |tx| {
            write_meta(tx, &owner(&identity), &checkpoint)
        })?;
        drop(engine);
        failpoint!(options.failpoints, "shard.create.before_rename").map_err(OpenShardError::Io)?;
        move_into_place(&*disk, &temporary, path).map_err(OpenShardError::Io)?;
        failpoint!(options.failpoints, "shard.create.after_rename").map_err(OpenShardError::Io)?;
        let engine = open_engine(&*disk, path, options.cache_bytes)?;
        let loaded = load(&engine, &owner(&identity))?;
        Ok(Self::of(disk, path, &identity, options, engine, loaded)?)
    }

    /// Opens the file of a replica at its newest checkpoint, and verifies all of it but what is left to
    /// [`ShardStore::verify_base`]. Of `identity` only the ids count: the range is the shard's own affair.
    pub fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: &ShardIdentity,
        options: ShardOptions,
    ) -> Result<ShardStore, OpenShardError> {
        let (engine, loaded) = open_and_load(&*disk, path, options.cache_bytes, &owner(identity))?;
        Self::of(disk, path, identity, options, engine, loaded)
    }

    /// Opens the file that an heir has just written, with what the heir holds in memory instead of what the file says;
    /// from the file where it holds nothing any more.
    pub fn open_heir(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: &ShardIdentity,
        options: ShardOptions,
        heir: &Heir,
    ) -> Result<ShardStore, OpenShardError> {
        let Some(born) = heir.take_born() else {
            return Self::open(disk, path, identity, options);
        };
        let engine = open_engine(&*disk, path, options.cache_bytes)?;
        let loaded = load_born(&engine, &owner(identity), born)?;
        Self::of(disk, path, identity, options, engine, loaded)
    }

    fn of(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: &ShardIdentity,
        options: ShardOptions,
        engine: Engine,
        loaded: Loaded,
    ) -> Result<ShardStore, OpenShardError> {
        remove_leftovers(&*disk, path).map_err(OpenShardError::Io)?;
        let shared = Shared {
            disk,
            failpoints: options.failpoints,
            path: path.to_owned(),
            owner: owner(identity),
            cache_bytes: options.cache_bytes,
            draft: options.draft,
            row_cache: options.row_cache,
            corruption: Default::default(),
            keeps_written: AtomicBool::new(false),
            rewrite: options.rewrite,
            sweep: options.sweep,
            file: Mutex::new(()),
            turn: Mutex::new(()),
            inner: RwLock::new(Inner::new(engine, loaded)),
            stage: Mutex::default(),
            stage_path: beside(path, "stage").into(),
            scrub: Mutex::default(),
            pending: Mutex::default(),
            fetched: Mutex::default(),
        };
        Ok(ShardStore {
            shared: Arc::new(shared),
        })
    }

    /// Removes a replica's file and what lies beside it, the file last: where it is gone, all is. No
    /// store may be open on it. The caller has written down that the replica is not to come back.
    pub fn destroy(disk: &dyn Disk, path: &Path, failpoints: &HostFailpoints) -> io::Result<()> {
        remove_leftovers(disk, path)?;
        failpoint!(failpoints, "shard.destroy.before_remove")?;
        remove_leftover(disk, path)?;
        failpoint!(failpoints, "shard.destroy.after_remove")
    }

    /// The first checksum failure in the file since it was opened.
    pub fn corruption(&self) -> Option<&str> {
        self.shared.corruption.get().map(String::as_str)
    }

    /// Records a checksum failure that a reader of the file has met.
    pub fn note_corruption(&self, cause: &str) {
        self.shared.note_corruption(cause);
    }

    /// The position applied last; at open, the newest checkpoint's.
    pub fn applied(&self) -> Option<Position> {
        self.shared.read().state.applied
    }

    /// The applied position of the newest durable checkpoint: the log may be purged up to here.
    pub fn durable_applied(&self) -> Option<Position> {
        self.shared.read().durable.applied
    }

    /// The caller's mark in the newest durable checkpoint; `None` before the first.
    pub fn mark(&self) -> Option<Bytes> {
        self.shared.read().durable.mark.clone()
    }

    /// The shard's range as the applied entries left it.
    pub fn range(&self) -> ShardRange {
        self.shared.read().state.range.clone()
    }

    /// The shard that this is a replica of.
    pub fn shard_id(&self) -> u64 {
        self.shared.owner.shard_id
    }

    /// The version of the shard's range.
    pub fn generation(&self) -> u64 {
        self.shared.read().state.range.r#gen
    }

    /// The index of the last entry with a write for an earlier version of the range, as when it raced a split; 0 if none
    /// was applied since the store was opened. The write was not executed, but the log has its value.
    pub fn last_outdated_entry(&self) -> u64 {
        self.shared.read().state.last_outdated_entry
    }

    /// The highest timestamp of any applied entry, by which sessions expire. It never decreases.
    pub fn clock_ms(&self) -> u64 {
        self.shared.read().state.clock_ms
    }

    /// What the shard accepts.
    pub fn limits(&self) -> Limits {
        self.shared.read().state.limits
    }

    /// A fingerprint of the data and the sessions. Equal on all replicas that applied the same
    /// entries, whenever their checkpoints were.
    pub fn state_hash(&self) -> u64 {
        self.shared.read().state.fingerprint()
    }

    /// The position applied last and the fingerprint of the state there, of one moment: no entry is applied between.
    /// Walks over all keys, so entries wait meanwhile. During a sliced entry there is no position, and the fingerprint is 0.
    pub fn state_hash_at(&self) -> (Option<Position>, u64) {
        // A keyspace releases the state between the commands of an entry.
        let _turn = self.limits().is_keyspace().then(|| self.shared.turn());
        let inner = self.shared.read();
        match inner.is_amid_entry {
            true => (None, 0),
            false => (inner.state.applied, inner.state.fingerprint()),
        }
    }
}

impl Shared {
    pub(crate) fn note_corruption(&self, cause: &str) {
        self.corruption.get_or_init(|| cause.to_owned());
    }

    /// The right to write the file; waits for whoever writes it.
    pub(crate) fn file(&self) -> MutexGuard<'_, ()> {
        self.file.lock().expect(PANICKED)
    }

    /// The right to write the file, unless somebody is writing it.
    pub(crate) fn try_file(&self) -> Option<MutexGuard<'_, ()>> {
        unless_taken(&self.file)
    }

    /// The right to change the state.
    pub(crate) fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().expect(PANICKED)
    }

    /// The right to copy ahead, unless somebody is copying.
    pub(super) fn try_stage(&self) -> Option<MutexGuard<'_, ()>> {
        unless_taken(&self.stage)
    }

    pub(crate) fn scrub(&self) -> MutexGuard<'_, Option<ScrubPoint>> {
        self.scrub.lock().expect(PANICKED)
    }

    pub(super) fn fetched(&self) -> MutexGuard<'_, Fetched> {
        self.fetched.lock().expect(PANICKED)
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Inner> {
        cached::note_lock();
        self.inner.read().expect(PANICKED)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Inner> {
        cached::note_lock();
        self.inner.write().expect(PANICKED)
    }
}

impl Inner {
    /// Stops checkpoints if an entry has gone on without a folded key that it needed.
    pub(super) fn check_base(&mut self, shared: &Shared) -> Result<(), ReadError> {
        let checked = self.state.keys.base().map_or(Ok(()), Base::check);
        if let Err(error) = &checked {
            self.activity = Activity::Stopped;
            error.note_in(shared);
        }
        checked
    }

    pub(crate) fn new(engine: Engine, loaded: Loaded) -> Inner {
        Inner {
            folding: Folding::at_open(&loaded),
            durable: Durable {
                applied: loaded.state.applied,
                is_frozen: loaded.state.is_frozen,
                mark: loaded.mark,
            },
            // What the file lacks was forgotten up to its floor.
            reclaimed: loaded.state.retention.floor(),
            pins: Pins::default(),
            merged_floor: 0,
            has_uncounted_rows: false,
            has_unsaved_split: false,
            departed_bytes: 0,
            state: loaded.state,
            frozen: None,
            unremoved: Vec::new(),
            swept_bytes: 0,
            rows: Arc::new(loaded.rows),
            newest: Arc::new(loaded.view),
            engine: Arc::new(engine),
            live_bytes: loaded.live_bytes,
            rewritten: None,
            swept_rows: 0,
            arrivals: 0,
            cache_use: CacheUse::default(),
            activity: Activity::Idle,
            importing: false,
            is_amid_entry: false,
            is_resharding: false,
            heirs: Vec::new(),
            dowry: None,
            staged: None,
            intake: Weak::new(),
            copied_by: Weak::new(),
        }
    }
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inner")
            .field("applied", &self.state.applied)
            .field("revision", &self.state.revision)
            .field("durable", &self.durable)
            .field("activity", &self.activity)
            .finish_non_exhaustive()
    }
}

fn unless_taken(right: &Mutex<()>) -> Option<MutexGuard<'_, ()>> {
    match right.try_lock() {
        Ok(guard) => Some(guard),
        Err(TryLockError::WouldBlock) => None,
        Err(TryLockError::Poisoned(_)) => panic!("{PANICKED}"),
    }
}

pub(crate) fn owner(identity: &ShardIdentity) -> IdentityBody {
    IdentityBody {
        cluster_id: identity.cluster_id.clone(),
        shard_id: identity.shard_id,
        replica_id: identity.replica_id,
    }
}
