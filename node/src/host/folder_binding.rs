//! Binding the WAL to this host and its checkpoints, so that a foreign or an older one is refused at the next start.
//!
//! [`LogHub::check_binding`] describes the files. They are written once the directory has the format of
//! [`placement::ClusterVersion::GUARANTEES`], so no earlier release ever meets them.

use std::path::{Path, PathBuf};

use storage::log::{LogHub, OpenLogError};

use crate::host::{DataFolder, Identity};

impl Identity {
    /// The host's name in its WAL. It is stored, so it must never change.
    pub(crate) fn wal_owner(&self) -> String {
        match &self.cluster_id {
            Some(cluster) => format!("host {} of cluster {cluster}", self.host_id),
            None => "a new host".to_owned(),
        }
    }
}

impl DataFolder {
    /// Among the checkpoints, so that it stays with them whichever volume is put back.
    pub(super) fn anchor_in(path: &Path) -> PathBuf {
        path.join("replicas/wal.anchor")
    }

    pub(crate) fn anchor(&self) -> PathBuf {
        Self::anchor_in(&self.file(""))
    }

    /// Refuses a WAL that is another host's, or older than the checkpoints.
    pub(crate) fn check_binding(&self, identity: &Identity, log: &LogHub) -> Result<(), OpenLogError> {
        log.check_binding(&*self.disk, &self.anchor(), &identity.wal_owner())
    }
}
