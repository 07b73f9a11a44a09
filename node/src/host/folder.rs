//! A host's data folder.
//!
//! ```text
//! lock                 held while a process uses the folder
//! identity             which cluster and host this is, and the folder's format
//! orders               the highest controller term obeyed, and the replicas destroyed or fenced here
//! peers                the newest shard map seen: how to find the others after a restart
//! lease                raft.election_max_ms of the last run, if it was ever changed
//! auth                 users, roles and the security mode
//! audit/               who changed what, logins and refusals
//! log/                 the Raft log of all groups
//! replicas/s7-r21      the state of replica 21 of shard 7; s0-* is the placement group's
//! replicas/wal.anchor  whose WAL the replicas were written with, and how far it reached
//! replicas/*.damaged   the files of damaged replicas that have been replaced
//! access/              which keys were accessed lately, by whom and from where
//! windows/             what the cluster's shards were asked in past windows: what models are trained on
//! retraining/          the model that is being trained, if one is
//! ```
//!
//! The small files are JSON with a checksum, replaced atomically and durably. A folder of a newer format is refused
//! and left as it is. [`folder_check`](super::folder_check) decides about files that are missing or damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use placement::auth::Auth;
use placement::{ReplicaId, ShardId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::disk::Disk;
use storage::failpoint::HostFailpoints;
use storage::shard::ShardStore;

use super::folder_check::{REMEDY, Record};
use super::tombstone_floor::Floor;

/// The lowest folder format this build writes; it reads the earlier ones too. Since 2, shards' files may have blocks of rows.
pub(crate) const FORMAT: u32 = 2;
/// The highest format that it reads. The cluster version raises a folder to it.
const FORMAT_MAX: u32 = super::cluster::version::format_for(placement::ClusterVersion::LATEST);

/// Why a data folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// The disk failed.
    #[error("{path}: {source}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// It holds etcd's data, beside which a host would start empty.
    #[error(
        "{0} is etcd's data directory. Start the host on an empty one, then run `godwit keyspace import --data-dir {0}`"
    )]
    OfEtcd(PathBuf),
    /// Another process uses it.
    #[error("{0} is in use by another godwit process")]
    InUse(PathBuf),
    /// The log is gone, and with it what the host has promised as a voter.
    #[error(
        "{0} holds no log, but this host belongs to a cluster: its replicas must not vote again. If the log has a disk \
         of its own, mount it; if it is lost, start with an empty data folder, and the host gets a new id"
    )]
    LogLost(PathBuf),
    /// A file is damaged.
    #[error("{path} is corrupt: {reason}")]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The identity or the orders are missing or damaged.
    #[error(
        "cannot use {path}: {reason}. Without it this host could break its promises as a voter. {REMEDY}"
    )]
    PromisesLost {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The rights are missing or damaged, and the host lacks the certificates to fetch them.
    #[error(
        "{0} is missing or damaged, and this host's cluster may use TLS: start it with --certs-dir, or copy the file \
         from another host"
    )]
    AuthLost(PathBuf),
    /// It was written by a newer godwit.
    #[error("{path} has format {found}; this godwit reads format {FORMAT_MAX}. Nothing was changed")]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
}

/// Which host this folder belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The folder's format.
    pub format: u32,
    /// Drawn when the folder was made; the placement group tells a lost folder from a returning one by it.
    pub token: String,
    /// The cluster, once it is known.
    pub cluster_id: Option<String>,
    /// The host, once it is known; 0 before.
    pub host_id: u64,
    /// On the first host, until the cluster is bootstrapped: the encoded first command of the placement log.
    pub bootstrap: Option<Vec<u8>>,
    /// What earlier starts have left here; `None` until the first start of a release after 0.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<Record>,
}

/// What this host has been told by controllers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    /// The highest controller term seen; older ones are refused.
    pub controller_term: u64,
    /// Replicas destroyed here; they are never created again.
    pub tombstones: BTreeSet<u64>,
    /// Stands for the tombstones that were pruned.
    #[serde(default)]
    pub(super) floor: Floor,
    /// Replicas that were taken out of their groups for good, and wait to be destroyed.
    #[serde(default)]
    pub fenced: BTreeMap<u64, FencedBy>,
    /// The latest forced recovery of the placement group that this host has followed.
    #[serde(default)]
    pub(crate) era: placement::Era,
}

/// What a replica was fenced for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedBy {
    /// Its shard.
    pub shard: u64,
    /// The recovery; 0 if the replica is superseded already.
    pub migration: u64,
    /// Only an operator deletes it: it holds a keyspace that a rebuilt placement group does not know.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_kept: bool,
}

impl FencedBy {
    /// The fence of a superseded replica.
    pub(crate) fn roster(shard: ShardId) -> Self {
        Self {
            shard: shard.0,
            migration: 0,
            is_kept: false,
        }
    }

    pub(crate) fn is_superseded(self) -> bool {
        self.migration == 0
    }
}

/// A locked data folder.
pub struct DataFolder {
    pub(super) disk: Arc<dyn Disk>,
    path: PathBuf,
    is_hung: AtomicBool,
    _lock: Box<dyn Send + Sync>,
}

impl DataFolder {
    /// Makes the folder if there is none, and locks it.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, FolderError> {
        let failed = |source| FolderError::Io {
            path: path.to_owned(),
            source,
        };
        let has = |name: &str| disk.exists(&path.join(name)).unwrap_or(false);
        if has("member/snap/db") && !has("identity") {
            return Err(FolderError::OfEtcd(path.to_owned()));
        }
        disk.create_dir_all(&path.join("replicas")).map_err(failed)?;
        disk.create_dir_all(&path.join("log")).map_err(failed)?;
        let lock = disk
            .lock_exclusive(&path.join("lock"))
            .map_err(|source| match source.kind() {
                io::ErrorKind::WouldBlock => FolderError::InUse(path.to_owned()),
                _ => failed(source),
            })?;
        // The last process may have died between a rename and its sync.
        for directory in [path, &path.join("log"), &path.join("replicas")] {
            disk.sync_dir(directory).map_err(failed)?;
        }
        Ok(Self {
            disk,
            path: path.to_owned(),
            is_hung: AtomicBool::new(false),
            _lock: lock,
        })
    }

    /// The folder of the Raft log.
    pub fn log(&self) -> PathBuf {
        Self::log_in(&self.path)
    }

    /// The folder of the Raft log in a data folder that is not open.
    pub(crate) fn log_in(path: &Path) -> PathBuf {
        path.join("log")
    }

    /// Refuses a member's folder without a log. One that was rolled back is refused by its own guard, which is gone here.
    pub(crate) fn check_log(&self, identity: &Identity) -> Result<(), FolderError> {
        match identity.cluster_id.is_some() && !self.has_log()? {
            true => Err(FolderError::LogLost(self.log())),
            false => Ok(()),
        }
    }

    pub(super) fn has_log(&self) -> Result<bool, FolderError> {
        let log = self.log();
        // A disk that was replaced has a folder of its own.
        let is_log = |file: &PathBuf| file.extension().is_some_and(|end| end == "log" || end == "guard");
        match self.disk.list(&log) {
            Ok(files) => Ok(files.iter().any(is_log)),
            Err(source) => Err(FolderError::Io { path: log, source }),
        }
    }

    /// The folder of windows that are kept here.
    pub fn windows(&self) -> PathBuf {
        self.path.join("windows")
    }

    /// Where retraining works.
    pub fn retraining(&self) -> PathBuf {
        self.path.join("retraining")
    }

    /// The folder of sampled accesses.
    pub fn access_log(&self) -> PathBuf {
        self.path.join("access")
    }

    /// Bytes that the replicas' files and the log take on the disk, with what lies beside them for a while.
    pub fn taken_bytes(&self) -> io::Result<u64> {
        let mut taken = 0;
        for folder in [self.log(), self.path.join("replicas")] {
            for file in self.disk.list(&folder)? {
                match self.disk.taken_bytes(&file) {
                    Ok(bytes) => taken += bytes,
                    // Removed since it was listed.
                    Err(e) if e.kind() == io::ErrorKind::NotFound => {}
                    Err(e) => return Err(e),
                }
            }
        }
        Ok(taken)
    }

    /// Free bytes on the fuller of the volumes that hold the WAL and the replicas.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let replicas = self.disk.free_bytes(&self.path.join("replicas"))?;
        Ok(replicas.min(self.disk.free_bytes(&self.log())?))
    }

    /// The size of the volume that holds the replicas, if it is known.
    pub(crate) fn volume_bytes(&self) -> Option<u64> {
        self.disk.volume_bytes(&self.path.join("replicas"))
    }

    /// The file of a replica's state.
    pub fn replica(&self, shard: ShardId, replica: ReplicaId) -> PathBuf {
        self.path
            .join("replicas")
            .join(format!("s{}-r{}", shard.0, replica.0))
    }

    /// The replicas whose state is here.
    pub fn replicas(&self) -> Result<Vec<(ShardId, ReplicaId)>, FolderError> {
        let folder = self.path.join("replicas");
        let files = self
            .disk
            .list(&folder)
            .map_err(|source| FolderError::Io { path: folder, source })?;
        Ok(files
            .iter()
            .filter_map(|file| parse_replica(file.file_name()?.to_str()?))
            .collect())
    }

    /// Deletes a replica's state, if it is there, and what lies beside it.
    pub fn remove_replica(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        failpoints: &HostFailpoints,
    ) -> Result<(), FolderError> {
        let path = self.replica(shard, replica);
        let removed = ShardStore::destroy(self.disk.as_ref(), &path, failpoints);
        removed.map_err(|source| FolderError::Io { path, source })
    }

    /// The host's identity; `None` in a new folder.
    pub fn identity(&self) -> Result<Option<Identity>, FolderError> {
        let Some(identity) = self.read::<Identity>("identity")? else {
            return Ok(None);
        };
        if identity.format > FORMAT_MAX {
            return Err(FolderError::NewerFormat {
                path: self.path.join("identity"),
                found: identity.format,
            });
        }
        Ok(Some(identity))
    }

    /// Makes the folder one of this build's format, durably. Must come before anything else is written: an older build would take
    /// what it cannot read for damage, and give its replicas up.
    pub fn upgrade(&self, mut identity: Identity) -> Result<Identity, FolderError> {
        if identity.format < FORMAT {
            identity.format = FORMAT;
            self.write_identity(&identity)?;
        }
        Ok(identity)
    }

    /// Replaces the identity.
    pub fn write_identity(&self, identity: &Identity) -> Result<(), FolderError> {
        self.write("identity", identity)
    }

    /// What controllers have ordered.
    pub fn orders(&self) -> Result<Orders, FolderError> {
        Ok(self.read("orders")?.unwrap_or_default())
    }

    /// Replaces the orders, durably.
    pub fn write_orders(&self, orders: &Orders) -> Result<(), FolderError> {
        self.write("orders", orders)
    }

    /// The newest map seen before the last stop, encoded.
    pub fn peers(&self) -> Result<Option<Vec<u8>>, FolderError> {
        self.read("peers")
    }

    /// Remembers a map.
    pub fn write_peers(&self, map: &Vec<u8>) -> Result<(), FolderError> {
        self.write("peers", map)
    }

    pub(crate) fn write_auth(&self, auth: &Auth) -> Result<(), FolderError> {
        self.write("auth", auth)
    }

    /// The leader lease that this host's voters promised during the last run, unless it was the default.
    pub(crate) fn promised_lease_ms(&self) -> Result<Option<u64>, FolderError> {
        self.read("lease")
    }

    pub(crate) fn write_promised_lease_ms(&self, lease_ms: u64) -> Result<(), FolderError> {
        self.write("lease", &lease_ms)
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    pub(crate) fn has(&self, name: &str) -> Result<bool, FolderError> {
        let path = self.file(name);
        self.disk
            .exists(&path)
            .map_err(|source| FolderError::Io { path, source })
    }

    pub(super) fn read<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, FolderError> {
        if !self.has(name)? {
            return Ok(None);
        }
        let path = self.file(name);
        let failed = |source| FolderError::Io {
            path: path.clone(),
            source,
        };
        let content = self.disk.read(&path).map_err(failed)?;
        let corrupt = |reason: &str| FolderError::Corrupt {
            path: path.clone(),
            reason: reason.to_owned(),
        };
        let text = std::str::from_utf8(&content).map_err(|_| corrupt("not text"))?;
        let (body, checksum) = text
            .trim_end()
            .rsplit_once('\n')
            .ok_or_else(|| corrupt("no checksum"))?;
        if checksum != checksum_of(body) {
            return Err(corrupt("its checksum does not match"));
        }
        serde_json::from_str(body)
            .map(Some)
            .map_err(|e| corrupt(&e.to_string()))
    }

    /// Small files are written on the runtime's threads, so their writes fail while the disk hangs.
    pub(crate) fn note_disk_health(&self, health: raft::DiskHealth) {
        self.is_hung
            .store(health == raft::DiskHealth::Hung, Ordering::Relaxed);
    }

    pub(crate) fn is_disk_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }

    fn write<T: Serialize>(&self, name: &str, value: &T) -> Result<(), FolderError> {
        let path = self.file(name);
        if self.is_disk_hung() {
            let source = io::ErrorKind::TimedOut.into();
            return Err(FolderError::Io { path, source });
        }
        let body = serde_json::to_string(value).map_err(|e| FolderError::Corrupt {
            path: path.clone(),
            reason: e.to_string(),
        })?;
        let content = format!("{body}\n{}\n", checksum_of(&body));
        self.disk
            .replace(&path, content.as_bytes())
            .map_err(|source| FolderError::Io { path, source })
    }
}

fn checksum_of(body: &str) -> String {
    format!("crc32c {:08x}", crc32c::crc32c(body.as_bytes()))
}

pub(super) fn parse_replica(name: &str) -> Option<(ShardId, ReplicaId)> {
    let (shard, replica) = name.strip_prefix('s')?.split_once("-r")?;
    Some((ShardId(shard.parse().ok()?), ReplicaId(replica.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use storage::disk::RealDisk;

    fn folder(path: &Path) -> Result<DataFolder, FolderError> {
        DataFolder::open(Arc::new(RealDisk), path)
    }

    fn identity(format: u32) -> Identity {
        Identity {
            format,
            token: "t".into(),
            cluster_id: Some("c".into()),
            host_id: 3,
            bootstrap: None,
            record: None,
        }
    }

    #[test]
    fn a_folder_has_one_user() {
        let temp = tempfile::tempdir().unwrap();
        let first = folder(temp.path()).unwrap();
        assert!(matches!(folder(temp.path()), Err(FolderError::InUse(_))));
        drop(first);
        folder(temp.path()).unwrap();
    }

    #[test]
    fn a_member_that_has_lost_its_log_does_not_start() {
        let temp = tempfile::tempdir().unwrap();
        let folder = folder(temp.path()).unwrap();
        let member = identity(FORMAT);
        let new = Identity {
            cluster_id: None,
            ..member.clone()
        };
        folder.check_log(&new).unwrap();
        assert!(matches!(folder.check_log(&member), Err(FolderError::LogLost(_))));
        std::fs::write(folder.log().join("log.guard"), "").unwrap();
        folder.check_log(&member).unwrap();
    }

    #[test]
    fn what_was_written_reads_back() {
        let temp = tempfile::tempdir().unwrap();
        let folder = folder(temp.path()).unwrap();
        assert_eq!(folder.identity().unwrap(), None);
        folder.write_identity(&identity(FORMAT)).unwrap();
        assert_eq!(folder.identity().unwrap(), Some(identity(FORMAT)));
        let orders = Orders {
            era: placement::Era(1),
            controller_term: 4,
            tombstones: BTreeSet::from([7, 9]),
            floor: Floor::default(),
            fenced: BTreeMap::from([(
                8,
                FencedBy {
                    is_kept: false,
                    shard: 2,
                    migration: 5,
                },
            )]),
        };
        folder.write_orders(&orders).unwrap();
        assert_eq!(folder.orders().unwrap(), orders);
    }

    #[test]
    fn an_older_folder_becomes_one_that_older_builds_refuse() {
        let temp = tempfile::tempdir().unwrap();
        let folder = folder(temp.path()).unwrap();
        folder.write_identity(&identity(1)).unwrap();
        let found = folder.identity().unwrap().unwrap();
        assert_eq!(folder.upgrade(found).unwrap(), identity(FORMAT));
        assert_eq!(folder.identity().unwrap(), Some(identity(FORMAT)));
    }

    #[test]
    fn a_newer_folder_is_refused_and_a_damaged_one_detected() {
        let temp = tempfile::tempdir().unwrap();
        let folder = folder(temp.path()).unwrap();
        folder.write_identity(&identity(FORMAT_MAX + 1)).unwrap();
        assert!(matches!(
            folder.identity(),
            Err(FolderError::NewerFormat { found, .. }) if found == FORMAT_MAX + 1
        ));
        let path = temp.path().join("identity");
        let damaged = std::fs::read_to_string(&path)
            .unwrap()
            .replace("\"host_id\":3", "\"host_id\":4");
        std::fs::write(&path, damaged).unwrap();
        assert!(matches!(folder.identity(), Err(FolderError::Corrupt { .. })));
    }

    #[test]
    fn replicas_are_found_by_name() {
        assert_eq!(parse_replica("s7-r21"), Some((ShardId(7), ReplicaId(21))));
        for other in ["s7-r21.new", "x7-r21", "s7", "s-r1"] {
            assert_eq!(parse_replica(other), None, "{other}");
        }
    }
}
