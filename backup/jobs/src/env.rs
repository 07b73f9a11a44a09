//! What a job gets from its caller: connections to the cluster, and a place for its progress.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client::{AdminClient, AdminError, Client, Confined, ReadError, StaleAnswers};
use futures_util::future::LocalBoxFuture;
use godwit_backup::{CreateError, Progress};
use godwit_etcd::Code;
use godwit_etcd::admin::Admin;
use placement::auth::ClusterRole;

use crate::{BackupError, KeyspaceError};

/// How long one call may take, retries included: longer than a shard needs to find a new home.
pub(crate) const CALL: Duration = Duration::from_secs(60);

/// The surroundings of a job.
#[derive(Clone)]
pub struct Env {
    /// The way to the cluster.
    pub cluster: Arc<dyn Connector>,
    /// Gets each line of progress, and each warning.
    pub progress: Progress<'static>,
}

/// Opens connections to one cluster, with the caller's addresses and credentials. Its admin clients refuse
/// stale answers, so a job that accepts them says so.
pub trait Connector: Send + Sync {
    /// A client whose every operation may take `deadline`; of `cluster_id`, where that is named.
    fn client(
        &self,
        cluster_id: Option<String>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Client, ClusterError>>;

    /// An admin client that begins with a host that answers, and has the time to send `upload_bytes`.
    fn responsive_admin(&self, upload_bytes: usize) -> LocalBoxFuture<'_, Result<AdminClient, ClusterError>>;

    /// An admin client that tries the hosts in their order.
    fn admin(&self) -> Result<AdminClient, ClusterError>;

    /// The client for keyspaces.
    fn keyspaces(&self) -> LocalBoxFuture<'_, Result<Admin, KeyspaceError>>;

    /// Returns once the rules of the keys hold.
    fn wait_until_confined(&self, keys: Confined) -> LocalBoxFuture<'_, Result<(), ClusterError>>;

    /// Words the failure of an admin call, with the addresses and what to do about it.
    fn explain(&self, error: AdminError) -> ClusterError;
}

/// A failure to connect to the cluster or of an admin call, in the words of the [`Connector`].
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// The caller lacks a right, or could not log in.
    #[error("{0}")]
    Denied(Box<dyn Error + Send + Sync>),
    /// Any other failure.
    #[error("{0}")]
    Failed(Box<dyn Error + Send + Sync>),
}

impl Env {
    pub(crate) fn tell(&self, line: impl Into<String>) {
        (self.progress)(line.into());
    }

    pub(crate) async fn client(&self, cluster_id: Option<String>) -> Result<Client, ClusterError> {
        self.cluster.client(cluster_id, CALL).await
    }

    pub(crate) async fn admin(&self) -> Result<AdminClient, ClusterError> {
        self.cluster.responsive_admin(0).await
    }
}

/// A host names only what the refused call needs, which is less than the whole job does.
pub(crate) async fn naming_role<T>(
    env: &Env,
    role: ClusterRole,
    outcome: Result<T, BackupError>,
) -> Result<T, BackupError> {
    let is_denied = match &outcome {
        // This error also stands for a failed login.
        Err(BackupError::Cluster(ClusterError::Denied(_))) => {
            let admin = env.cluster.admin()?.with_stale_answers(StaleAnswers::Accept);
            admin.who_am_i().await.is_ok()
        }
        Err(BackupError::Create(CreateError::Read { source, .. })) => {
            matches!(source, ReadError::PermissionDenied { .. })
        }
        Err(BackupError::Keyspace(
            KeyspaceError::Cluster(status) | KeyspaceError::Unreachable { status, .. },
        )) => status.code() == Code::PermissionDenied,
        _ => false,
    };
    match is_denied {
        true => Err(BackupError::NeedsRole(role.name())),
        false => outcome,
    }
}

/// The Unix time, as restore points record it.
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
