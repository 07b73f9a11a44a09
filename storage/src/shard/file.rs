//! The file of a shard replica: its tables, and how a state is read from them.
//!
//! ```text
//! table     key                        value, sealed
//! meta      "identity"                 whose file this is; written once
//! meta      "checkpoint"               range, limits, positions, the caller's mark, counts
//! meta      "tally"                    how many rows there are
//! rows      revision (8 bytes), key    one version of a key, or a block of them that ends with this one (see `rows`)
//! sessions  session id (8 bytes)       one open session
//!           time, request id (32)      the outcome of one request
//! ```
//!
//! Numbers in keys are big-endian. A checkpoint changes all of it in one transaction, so what the
//! tables hold is always the state at the checkpoint's applied position. At open every page is
//! verified, and every record verified and counted: a damaged one, or a missing one, makes the file corrupt as a
//! whole, and its owner rebuilds the replica from its peers. A [folded](super::mvcc::folded) shard has further tables,
//! and its old rows are verified later.

use std::io;
use std::path::Path;

use bytes::Bytes;

use super::bounds;
use super::folder::{open_engine, open_verified};
use super::intents::Intents;
use super::lease::Leases;
use super::limits::Limits;
use super::machine::{Position, ShardRange, State};
use super::mvcc::folded::{has_base, load_folded};
use super::mvcc::read::ReadError;
use super::mvcc::retention::Retention;
use super::mvcc::rows::RowTable;
use super::record::{
    CheckpointBody, IdentityBody, Kind, PositionBody, Row, SessionBody, UnsealError, row_key, seal,
    split_row_key, unseal,
};
use super::reshard::split::Born;
use super::snapshot::arrivals::Arrivals;
use super::ttl::Expiries;
use crate::bulk::Bulk;
use crate::disk::Disk;
use crate::engine::{
    Durability, Engine, OpenEngineError, ReadEngineError, ReadView, TableView, WriteEngineError, WriteTx,
};
use crate::seeded_bug;

pub(crate) const META: &str = "meta";
pub(crate) const SESSIONS: &str = "sessions";
const IDENTITY_KEY: &[u8] = b"identity";
const CHECKPOINT_KEY: &[u8] = b"checkpoint";
/// The pages of a file up to this size are always verified at open.
const VERIFIED_BYTES_MAX: u64 = 4 << 20;

/// Why a shard's file was not opened. The data in it is as it was.
#[derive(Debug, thiserror::Error)]
pub enum OpenShardError {
    /// There is no such file.
    #[error("the shard's file does not exist")]
    Missing,
    /// The disk failed.
    #[error("the shard's file cannot be read: {0}")]
    Io(#[source] io::Error),
    /// The file belongs to another cluster.
    #[error("the shard's file belongs to cluster {found:?}, this host to {expected:?}")]
    WrongCluster {
        /// The cluster named in the file.
        found: String,
        /// The cluster asked for.
        expected: String,
    },
    /// The file belongs to another replica.
    #[error("the file holds shard {found_shard} as replica {found_replica}, not shard {shard} as {replica}")]
    WrongReplica {
        /// The shard named in the file.
        found_shard: u64,
        /// The replica named in the file.
        found_replica: u64,
        /// The shard asked for.
        shard: u64,
        /// The replica asked for.
        replica: u64,
    },
    /// The file was written by a newer program.
    #[error("the shard's file has format {found}, which this program does not know")]
    UnknownFormat {
        /// The format found in the file.
        found: u8,
    },
    /// The file is damaged, or not a shard's.
    #[error("the shard's file is corrupt: {0}")]
    Corrupt(String),
}

/// A state as it stands in a file, and the open table of its rows.
pub(crate) struct Loaded {
    pub(crate) state: State,
    pub(crate) mark: Option<Bytes>,
    pub(crate) rows: RowTable,
    /// What both were read from.
    pub(crate) view: ReadView,
    /// Bytes of the rows and sessions and their keys.
    pub(crate) live_bytes: u64,
    /// The file has the tables of a folded index.
    pub(crate) has_tables: bool,
}

/// Writes whose file this is and what it holds.
pub(crate) fn write_meta(
    tx: &mut WriteTx<'_>,
    owner: &IdentityBody,
    checkpoint: &CheckpointBody,
) -> Result<(), WriteEngineError> {
    let identity = seal(Kind::Identity, IDENTITY_KEY, owner);
    tx.put(META, IDENTITY_KEY, &identity)?;
    let checkpoint = seal(Kind::Checkpoint, CHECKPOINT_KEY, checkpoint);
    tx.put(META, CHECKPOINT_KEY, &checkpoint)
}

/// Writes sealed sessions under their keys, as [`Engine::write_many`] does.
pub(super) fn write_sessions(
    engine: &Engine,
    durability: Durability,
    sessions: impl IntoIterator<Item = (Bytes, Bytes)>,
) -> Result<(), WriteEngineError> {
    let mut sessions = sessions.into_iter();
    let put = |bulk: &mut Bulk<'_>| sessions.try_for_each(|(key, record)| bulk.put(key, record));
    engine.write_many(durability, SESSIONS, put, |_, ()| Ok(()))
}

/// The checkpoint in a view.
pub(crate) fn read_checkpoint(view: &ReadView) -> Result<CheckpointBody, OpenShardError> {
    Ok(read_meta::<CheckpointBody>(view, Kind::Checkpoint, CHECKPOINT_KEY)?.validated()?)
}

/// Opens a file that has been at rest. Verifying its pages reads all of it, so a large one that is folded goes without.
pub(crate) fn open_and_load(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
    owner: &IdentityBody,
) -> Result<(Engine, Loaded), OpenShardError> {
    if disk
        .taken_bytes(path)
        .is_ok_and(|bytes| bytes > VERIFIED_BYTES_MAX)
        && let Ok(engine) = open_engine(disk, path, cache_bytes)
    {
        let is_folded = engine.read().and_then(|view| has_base(&view)).unwrap_or(false);
        match is_folded.then(|| load(&engine, owner)) {
            Some(Ok(loaded)) if loaded.state.keys.base().is_some() => return Ok((engine, loaded)),
            // Closing it would write to a file that may be damaged.
            _ => engine.give_up(),
        }
    }
    let engine = open_verified(disk, path, cache_bytes)?;
    let loaded = load(&engine, owner)?;
    Ok((engine, loaded))
}

/// Reads and verifies the whole file of `owner`, or what lies above its base.
pub(crate) fn load(engine: &Engine, owner: &IdentityBody) -> Result<Loaded, OpenShardError> {
    let view = engine.read()?;
    check_owner(&read_identity(&view)?, owner)?;
    let checkpoint = read_checkpoint(&view)?;
    let (arrivals, base) = load_folded(&view, &checkpoint)?.unzip();
    let mut arrivals = arrivals.unwrap_or_default();
    let rows = RowTable::of(&view)?;
    let mut row_bytes = load_rows(
        &rows,
        &checkpoint,
        base.as_ref().map(|it| it.revision),
        &mut arrivals,
    )?;
    let session_bytes = load_sessions(&view.table(SESSIONS)?, &mut arrivals)?;
    let found = (arrivals.rows(), arrivals.sessions());
    // Seeded bug B15: the count that would show a mix of two states is not looked at.
    if found != (checkpoint.rows, checkpoint.sessions) && !seeded_bug::is_on("B15") {
        let (rows, sessions) = (checkpoint.rows, checkpoint.sessions);
        let why = format!(
            "(rows, sessions) should be {:?}, found {found:?}",
            (rows, sessions)
        );
        return Err(OpenShardError::Corrupt(why));
    }
    let mut state = arrivals.into_state(&checkpoint);
    if let Some(base) = &base {
        state.keys.restore_counters(base);
        row_bytes = state.keys.stored().bytes + checkpoint.rows * super::rewrite::FRAMING_BYTES;
    }
    Ok(Loaded {
        state,
        mark: checkpoint.mark,
        has_tables: has_base(&view)?,
        rows,
        view,
        live_bytes: row_bytes + session_bytes,
    })
}

/// Takes a file for what was just written into it: only that all of it is there is looked at, not each row.
pub(super) fn load_born(engine: &Engine, owner: &IdentityBody, born: Born) -> Result<Loaded, OpenShardError> {
    let view = engine.read()?;
    check_owner(&read_identity(&view)?, owner)?;
    let checkpoint = read_checkpoint(&view)?;
    let rows = RowTable::of(&view)?;
    let found = (rows.count(), view.table(SESSIONS)?.count()?);
    let held = (born.state.keys.versions(), born.state.session_records());
    if found != held || found != (checkpoint.rows, checkpoint.sessions) {
        let why = format!("(rows, sessions) should be {held:?}, found {found:?}");
        return Err(OpenShardError::Corrupt(why));
    }
    Ok(Loaded {
        state: born.state,
        mark: checkpoint.mark,
        rows,
        view,
        live_bytes: born.live_bytes,
        has_tables: false,
    })
}

/// What a checkpoint of `state` says.
pub(crate) fn checkpoint_body(state: &State, mark: Option<Bytes>) -> CheckpointBody {
    let applied = state.applied.map(|at| PositionBody {
        term: at.term,
        index: at.index,
    });
    CheckpointBody {
        start: state.range.start.clone(),
        end: state.range.end.clone(),
        r#gen: state.range.r#gen,
        limits: state.limits.into(),
        applied,
        revision: state.revision,
        clock_ms: state.clock_ms,
        floor: state.retention.floor(),
        ages: state.retention.ages(),
        kept: state.retention.kept(),
        mark,
        rows: state.keys.versions(),
        sessions: state.session_records(),
        leases: state.leases.bodies(),
        lease_count_floor: state.leases.count_floor(),
        is_frozen: state.is_frozen,
        map_version_min: state.map_version_min,
        append_floor: state.append_floor,
        rules: state.rules.into(),
        ttl_clock: Some(state.ttl_clock).filter(|clock| *clock != Default::default()),
        ttl_segments: state.expiries.bodies(),
        erasures: state.erasures.clone(),
        compacted: state.compacted,
        intents: state.intents.body(),
        strains: state.retention.strains(),
        dead_rows: state.keys.dead_at(state.retention.floor()),
    }
}

/// A position read from disk or network.
pub(crate) fn position(body: &PositionBody) -> Position {
    Position {
        term: body.term,
        index: body.index,
    }
}

impl CheckpointBody {
    /// Whether a row under this key is one of the checkpoint's: others went to another shard in a split.
    pub(crate) fn owns_row(&self, row_key: &[u8]) -> bool {
        let key = split_row_key(row_key).map_or(&[][..], |(_, key)| key);
        bounds::contains(&self.start, self.end.as_deref(), key)
    }

    /// Whether this checkpoint's rows are those of an earlier one and rows of higher revisions, less what its floor forgets.
    /// Not so across a split or a merge, nor where a row may have come and gone in between: it may have been a deletion.
    /// Nor for a while after a merge, where rows may be dead by a part's floor, and not by this one's.
    pub(crate) fn continues(&self, earlier: &CheckpointBody) -> bool {
        (self.r#gen, &self.start, &self.end) == (earlier.r#gen, &earlier.start, &earlier.end)
            && self.revision > earlier.revision
            && self.floor <= earlier.revision
            // A keyspace that is being loaded gains rows of old revisions.
            && (earlier.compacted == 0 || earlier.floor < earlier.revision)
            && (self.strains.is_empty() || self.dead_rows == 0)
    }
}

/// Whose file a view is of.
pub(crate) fn read_identity(view: &ReadView) -> Result<IdentityBody, OpenShardError> {
    read_meta(view, Kind::Identity, IDENTITY_KEY)
}

fn read_meta<M: prost::Message + Default>(
    view: &ReadView,
    kind: Kind,
    key: &[u8],
) -> Result<M, OpenShardError> {
    let Some(record) = view.get(META, key)? else {
        let name = String::from_utf8_lossy(key);
        return Err(OpenShardError::Corrupt(format!("there is no {name}")));
    };
    unseal(kind, key, record).map_err(|error| match error {
        UnsealError::UnknownFormat { found } => OpenShardError::UnknownFormat { found },
        other => OpenShardError::Corrupt(other.to_string()),
    })
}

pub(crate) fn check_owner(found: &IdentityBody, expected: &IdentityBody) -> Result<(), OpenShardError> {
    if found.cluster_id != expected.cluster_id {
        return Err(OpenShardError::WrongCluster {
            found: found.cluster_id.clone(),
            expected: expected.cluster_id.clone(),
        });
    }
    if (found.shard_id, found.replica_id) != (expected.shard_id, expected.replica_id) {
        return Err(OpenShardError::WrongReplica {
            found_shard: found.shard_id,
            found_replica: found.replica_id,
            shard: expected.shard_id,
            replica: expected.replica_id,
        });
    }
    Ok(())
}

/// The state that a checkpoint tells of, without rows and sessions.
pub(super) fn restore(checkpoint: &CheckpointBody) -> State {
    let limits = Limits::from(&checkpoint.limits);
    let range = ShardRange {
        start: checkpoint.start.clone(),
        end: checkpoint.end.clone(),
        r#gen: checkpoint.r#gen,
    };
    let mut leases = Leases::counting_from(checkpoint.lease_count_floor);
    for lease in &checkpoint.leases {
        leases.restore(lease);
    }
    State {
        leases: leases.into(),
        retention: Retention::restore(
            limits.retention_ms,
            checkpoint.floor,
            &checkpoint.ages,
            &checkpoint.kept,
            &checkpoint.strains,
        ),
        is_frozen: checkpoint.is_frozen,
        map_version_min: checkpoint.map_version_min,
        append_floor: checkpoint.append_floor,
        rules: checkpoint.rules(),
        ttl_clock: checkpoint.ttl_clock.unwrap_or_default(),
        expiries: Expiries::restore(&checkpoint.ttl_segments).into(),
        compacted: checkpoint.compacted,
        erasures: checkpoint.erasures.clone(),
        intents: checkpoint
            .intents
            .clone()
            .map(Intents::restore)
            .unwrap_or_default()
            .into(),
        revision: checkpoint.revision,
        clock_ms: checkpoint.clock_ms,
        applied: checkpoint.applied.as_ref().map(position),
        ..State::new(range, limits)
    }
}

/// Answers with the bytes read. Rows outside the range went to another shard when this one was split, or came from one
/// that was then not absorbed.
fn load_rows(
    rows: &RowTable,
    checkpoint: &CheckpointBody,
    base: Option<u64>,
    arrivals: &mut Arrivals,
) -> Result<u64, OpenShardError> {
    let first = base.map_or(Vec::new(), |base| row_key(base.saturating_add(1), &[]));
    let (mut count, mut bytes) = (0, 0);
    let mut previous = Bytes::new();
    for stored in rows.starting_at(&first)? {
        let (row_key, record) = stored?;
        count += 1;
        if std::mem::replace(&mut previous, row_key.clone()) >= row_key {
            let why = format!("the row {row_key:?} is out of order");
            return Err(OpenShardError::Corrupt(why));
        }
        let (revision, key) = match split_row_key(&row_key) {
            Some(_) if !checkpoint.owns_row(&row_key) => continue,
            Some((revision, key)) if revision <= checkpoint.revision => (revision, key),
            _ => return Err(OpenShardError::Corrupt(format!("a row has the key {row_key:?}"))),
        };
        bytes += (row_key.len() + record.len()) as u64;
        let row: Row = unseal(Kind::Row, &row_key, record)?;
        arrivals.add_row(revision, key, &row);
    }
    if base.is_none() && count != rows.count() {
        let why = format!("the tally is {} rows, found {count}", rows.count());
        return Err(OpenShardError::Corrupt(why));
    }
    Ok(bytes)
}

/// Answers with the bytes read.
fn load_sessions(sessions: &TableView, arrivals: &mut Arrivals) -> Result<u64, OpenShardError> {
    let mut bytes = 0;
    for stored in sessions.range(..)? {
        let (key, record) = stored?;
        bytes += (key.len() + record.len()) as u64;
        let body: SessionBody = unseal(Kind::Session, &key, record)?;
        if !arrivals.add_session(&key, &body) {
            return Err(OpenShardError::Corrupt(format!("a session has the key {key:?}")));
        }
    }
    Ok(bytes)
}

/// The id in a session's key.
pub(crate) fn session_id(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.try_into().ok()?))
}

impl From<ReadEngineError> for OpenShardError {
    fn from(error: ReadEngineError) -> OpenShardError {
        match error {
            ReadEngineError::Io(error) => OpenShardError::Io(error),
            ReadEngineError::Corrupt(why) => OpenShardError::Corrupt(why),
        }
    }
}

impl From<ReadError> for OpenShardError {
    fn from(error: ReadError) -> OpenShardError {
        match error {
            ReadError::Corrupt(why) => OpenShardError::Corrupt(why),
            other => OpenShardError::Io(io::Error::other(other)),
        }
    }
}

impl From<OpenEngineError> for OpenShardError {
    fn from(error: OpenEngineError) -> OpenShardError {
        match error {
            OpenEngineError::Io(error) => OpenShardError::Io(error),
            OpenEngineError::Corrupt(why) => OpenShardError::Corrupt(why),
            OpenEngineError::UnknownFormat { found } => OpenShardError::UnknownFormat { found },
        }
    }
}

impl From<UnsealError> for OpenShardError {
    fn from(error: UnsealError) -> OpenShardError {
        OpenShardError::Corrupt(error.to_string())
    }
}
