//! A stopped host's data directory, read through a scratch copy.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use placement::auth::Auth;
use placement::{ReplicaId, ShardId};
use raft::StoredLog;
use storage::clock::ManualClock;
use storage::disk::{Disk, RealDisk};
use storage::log::{LogGroup, LogHub, LogOptions, OpenLogError};

use crate::host::folder::{Orders, parse_replica};
use crate::host::{DataFolder, FolderError, Identity, ShardMap};

/// Why a data directory cannot be backed up.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum OfflineError {
    #[error("{0} is not the data directory of a cluster's member")]
    NoMember(PathBuf),
    #[error("{0} is in use: stop its host, or take the backup without --from-data-dir")]
    InUse(PathBuf),
    #[error("{0} and {1} belong to different clusters")]
    Clusters(PathBuf, PathBuf),
    #[error("cannot copy {0} to the temporary directory (see TMPDIR): {1}")]
    Copy(PathBuf, io::Error),
    #[error("cannot use a copy of {0}: {1}")]
    Folder(PathBuf, FolderError),
    #[error("cannot read the WAL of {0}: {1}. Leave that directory out")]
    Log(PathBuf, OpenLogError),
}

pub(super) struct Directory {
    pub(super) path: PathBuf,
    pub(super) cluster_id: String,
    pub(super) auth: Auth,
    pub(super) map: Option<ShardMap>,
    pub(super) orders: Orders,
    /// The small files that fail their checksums, and are treated as absent.
    pub(super) damaged_files: Vec<PathBuf>,
    /// Whether `orders` is among them. Nothing else shows which replicas this host had fenced or destroyed.
    pub(super) has_lost_fences: bool,
    /// Whether `peers` is among them.
    pub(super) has_lost_map: bool,
    /// Without the destroyed ones.
    pub(super) replicas: Vec<(ShardId, ReplicaId)>,
    pub(super) copy: DataFolder,
    pub(super) wal: Wal,
    /// Keeps the host from starting.
    _lock: Option<File>,
}

/// What can be read of a WAL.
pub(super) struct Wal {
    hub: LogHub,
    /// Damage that may have cost any replica its newest entries.
    pub(super) damage: Option<OpenLogError>,
    /// The replicas with a damaged record of their own.
    quarantined: Vec<LogGroup>,
}

impl Wal {
    /// A WAL that is not the host's present one counts as damaged.
    fn of(copy: &DataFolder, identity: &Identity) -> Result<Self, OpenLogError> {
        let wal = Self::open(&copy.log())?;
        match copy.check_binding(identity, &wal.hub) {
            Ok(()) => Ok(wal),
            Err(error @ OpenLogError::Io(_)) => Err(error),
            // The name may lie behind the damage.
            Err(OpenLogError::Unnamed) if wal.damage.is_some() => Ok(wal),
            Err(older @ OpenLogError::BehindCheckpoints { .. }) => Ok(Self {
                damage: wal.damage.or(Some(older)),
                ..wal
            }),
            // Another cluster has replicas of the same ids, so nothing of it may be replayed.
            Err(foreign) => {
                let empty = copy.file("no-log");
                RealDisk.create_dir_all(&empty)?;
                Self::salvage(&empty, foreign)
            }
        }
    }

    fn open(path: &Path) -> Result<Self, OpenLogError> {
        // A host's own check decides what is damage, and what is only the torn end of a power cut.
        let quarantined = match LogHub::open(Arc::new(RealDisk), path, log_options()) {
            Err(damage) if damage.is_damage() => return Self::salvage(path, damage),
            opened => opened?.0.quarantined(),
        };
        let hub = LogHub::salvage(Arc::new(RealDisk), path, &log_options())?;
        Ok(Self {
            hub,
            damage: None,
            quarantined,
        })
    }

    fn salvage(path: &Path, damage: OpenLogError) -> Result<Self, OpenLogError> {
        let hub = LogHub::salvage(Arc::new(RealDisk), path, &log_options())?;
        Ok(Self {
            hub,
            damage: Some(damage),
            quarantined: Vec::new(),
        })
    }
}

fn log_options() -> LogOptions {
    LogOptions::new(Arc::new(ManualClock::default()))
}

impl Directory {
    /// Copies the WAL and the small files to `scratch`.
    pub(super) fn open(path: &Path, scratch: &Path) -> Result<Self, OfflineError> {
        let uncopied = |error| OfflineError::Copy(path.to_owned(), error);
        let unusable = |error| OfflineError::Folder(path.to_owned(), error);
        let lock = File::open(path.join("lock")).ok();
        if let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock_shared) {
            return Err(OfflineError::InUse(path.to_owned()));
        }
        if !path.join("identity").try_exists().map_err(uncopied)? {
            return Err(OfflineError::NoMember(path.to_owned()));
        }
        let copy = DataFolder::open(Arc::new(RealDisk), scratch).map_err(unusable)?;
        copy_files(path, scratch).map_err(uncopied)?;
        if DataFolder::log_in(path).try_exists().map_err(uncopied)? {
            copy_files(&DataFolder::log_in(path), &copy.log()).map_err(uncopied)?;
        }
        if DataFolder::anchor_in(path).try_exists().map_err(uncopied)? {
            copy_file(&DataFolder::anchor_in(path), &copy.anchor()).map_err(uncopied)?;
        }
        let identity = copy.identity().map_err(unusable)?;
        let member = identity.and_then(|identity| Some((identity.cluster_id.clone()?, identity)));
        let (cluster_id, identity) = member.ok_or_else(|| OfflineError::NoMember(path.to_owned()))?;
        let wal = match copy.check_log(&identity) {
            Err(FolderError::LogLost(log)) => Wal::salvage(&log, OpenLogError::GuardLost),
            checked => checked.map(|()| Wal::of(&copy, &identity)).map_err(unusable)?,
        };
        let files = RealDisk.list(&path.join("replicas")).map_err(uncopied)?;
        let mut replicas = Vec::from_iter(
            files
                .iter()
                .filter_map(|file| parse_replica(file.file_name()?.to_str()?)),
        );
        let mut damaged_files = Vec::new();
        let orders = unless_damaged(copy.orders_of(&identity, &replicas), path, &mut damaged_files)?;
        let auth = unless_damaged(copy.auth_of(&identity), path, &mut damaged_files)?;
        let map = unless_damaged(copy.peers(), path, &mut damaged_files)?;
        let (has_lost_fences, has_lost_map) = (orders.is_none(), map.is_none());
        let orders = orders.unwrap_or_default();
        replicas.retain(|(_, replica)| !orders.tombstones.contains(&replica.0));
        Ok(Self {
            path: path.to_owned(),
            cluster_id,
            auth: auth.flatten().unwrap_or_default(),
            map: map.flatten().and_then(|map| ShardMap::decode(&map)),
            orders,
            damaged_files,
            has_lost_fences,
            has_lost_map,
            replicas,
            copy,
            wal: wal.map_err(|error| OfflineError::Log(path.to_owned(), error))?,
            _lock: lock,
        })
    }

    pub(super) fn log(&self, replica: ReplicaId) -> StoredLog {
        StoredLog(self.wal.hub.group(LogGroup(replica.0)))
    }

    pub(super) fn has_damaged_log(&self, replica: ReplicaId) -> bool {
        self.wal.damage.is_some() || self.wal.quarantined.contains(&LogGroup(replica.0))
    }

    pub(super) fn has_superseded(&self, replica: ReplicaId) -> bool {
        self.orders
            .fenced
            .get(&replica.0)
            .is_some_and(|by| by.is_superseded() && !by.is_kept)
    }

    /// Copies a replica's file, unless a replayed split has made it, and returns the copy's path.
    pub(super) fn fetch(&self, shard: ShardId, replica: ReplicaId) -> io::Result<PathBuf> {
        let copy = self.copy.replica(shard, replica);
        if let Some(name) = copy.file_name().filter(|_| !copy.exists()) {
            copy_file(&self.path.join("replicas").join(name), &copy)?;
        }
        Ok(copy)
    }
}

/// `None` for a corrupt file, whose original in `directory` is added to `damaged`.
fn unless_damaged<T>(
    read: Result<T, FolderError>,
    directory: &Path,
    damaged: &mut Vec<PathBuf>,
) -> Result<Option<T>, OfflineError> {
    match read {
        Err(FolderError::Corrupt { path, .. }) => {
            damaged.extend(path.file_name().map(|name| directory.join(name)));
            Ok(None)
        }
        read => read
            .map(Some)
            .map_err(|error| OfflineError::Folder(directory.to_owned(), error)),
    }
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.path().is_file() {
            copy_file(&entry.path(), &to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Unlike [`fs::copy`], it makes a writable copy of a read-only file.
fn copy_file(from: &Path, to: &Path) -> io::Result<()> {
    io::copy(&mut File::open(from)?, &mut File::create(to)?).map(drop)
}
