//! The cluster version in joining and founding, and raising the data directory's format for it.

use placement::{Bootstrap, ClusterVersion, Command, SplittingChange, Versions};
use tonic::{Request, Status};

use super::Membership;
use crate::host::{FolderError, Identity, format_for};

/// Metadata of a join request: the highest cluster version that the joining host supports.
const SUPPORTED_VERSION: &str = "godwit-cluster-version";

/// The highest cluster version that the sender of a join request supports.
pub(crate) fn version_of_joiner<T>(request: &Request<T>) -> ClusterVersion {
    let sent = request.metadata().get(SUPPORTED_VERSION);
    sent.and_then(|value| value.to_str().ok()?.parse().ok())
        .map_or(ClusterVersion::FIRST, ClusterVersion)
}

impl Membership {
    /// Raises the data directory's format for `announced`, durably, if this host supports it.
    pub(crate) async fn prepare_for(&self, announced: ClusterVersion) -> Result<(), FolderError> {
        if announced <= self.host.prepared_version() || announced > self.host.supported_version() {
            return Ok(());
        }
        let _changing = self.replicas.lock_changes().await;
        let identity = Identity {
            format: format_for(announced),
            ..self.host.identity().clone()
        };
        self.host.folder().write_identity(&identity)?;
        self.host.publish_identity(identity);
        Ok(())
    }

    /// The version that a joining host must prepare for, unless it supports too little.
    pub(crate) fn admit_version(&self, supported: ClusterVersion) -> Result<ClusterVersion, Status> {
        let required = self.host.prepared_version();
        if supported < required {
            return Err(Status::failed_precondition(format!(
                "the cluster is at version {required}, and the joining host supports only {supported}: \
                 upgrade it, or remove its cluster_version_max"
            )));
        }
        Ok(required)
    }

    pub(super) fn with_version<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request
            .metadata_mut()
            .insert(SUPPORTED_VERSION, self.host.supported_version().0.into());
        request
    }

    /// The first entry of a new cluster, which begins at the version of its only member.
    pub(super) fn first_entry(&self, bootstrap: Bootstrap) -> Command {
        let (version, now_ms) = (self.host.supported_version(), bootstrap.now_ms);
        let to = Versions {
            announced: version,
            active: version,
        };
        let mut commands = vec![
            Command::Bootstrap(bootstrap),
            Command::RaiseVersion {
                to,
                polled_index: u64::MAX,
                now_ms,
            },
            Command::ChangeSplitting {
                change: SplittingChange::ByAffinity(true),
                reason: "the default of a new cluster".to_owned(),
                now_ms,
            },
        ];
        commands.extend(self.host.auth().founding_command(&self.host));
        Command::Batch(commands)
    }
}
