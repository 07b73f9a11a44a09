//! Closing an empty cluster while its backup is downloaded and verified, so that no client takes it for the restored one.
//!
//! The backup's id is not known yet, so the cluster records a provisional restore, which writes nothing and which any
//! restore takes over. Ending it after that changes nothing, so it is ended after every failure and signal.

use std::time::Duration;

use client::proto::{BeginRestoreRequest, EndRestoreRequest, KeyRun, UnfinishedRestore};
use client::{AdminClient, Client};
use godwit_backup::{self as backup, Progress, RestoreError};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::RestoreJob;
use crate::keyspace::backup as keyspaces;
use crate::scratch::Scratch;
use crate::settings::Cluster;
use crate::{BackupError, Env};

/// How long a signal waits for the cluster to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// A provisional restore that this process has begun.
#[derive(Clone)]
pub(crate) struct Provisional {
    admin: AdminClient,
    id: u64,
    progress: Progress<'static>,
}

impl Provisional {
    /// Closes the cluster if it is empty and gets a whole restore. A failure is only a warning, since the restore
    /// makes the same calls again, and reports faults of the backup first.
    pub(crate) async fn begin(env: &Env, job: &RestoreJob, scratch: &mut Scratch) -> Option<Self> {
        if job.dry_run || job.into_non_empty || job.is_part() {
            return None;
        }
        Self::close(env, scratch).await.unwrap_or_else(|error| {
            env.tell(format!(
                "warning: the cluster is not closed while the backup is read: {error}"
            ));
            None
        })
    }

    async fn close(env: &Env, scratch: &mut Scratch) -> Result<Option<Self>, BackupError> {
        let admin = env.admin().await?;
        let cluster = Cluster { env, admin };
        let unfinished = cluster.answer(cluster.admin.restores().await)?;
        if !unfinished.iter().all(is_provisional) {
            return Ok(None);
        }
        match refuse_keys(&env.client(None).await?, &unfinished).await {
            Err(RestoreError::NotEmpty { .. }) => return Ok(None),
            checked => checked?,
        }
        let request = BeginRestoreRequest {
            ranges: vec![KeyRun::default()],
            all_keyspaces: keyspaces::are_all_empty(&env.cluster.keyspaces().await?).await?,
            was_empty: true,
            ..BeginRestoreRequest::default()
        };
        // Before the call, so that a signal during it also opens the cluster.
        let (announce, announced) = oneshot::channel::<Self>();
        let open = async move {
            if let Ok(begun) = announced.await {
                begun.end().await;
            }
        };
        let cleanup = async move { timeout(OPEN_TIMEOUT, open).await.unwrap_or_default() };
        scratch.on_signal(cleanup).map_err(BackupError::Scratch)?;
        let id = cluster.answer(cluster.admin.begin_restore(request).await)?.id;
        let begun = Self {
            admin: cluster.admin,
            id,
            progress: env.progress,
        };
        drop(announce.send(begun.clone()));
        env.tell("other clients are now refused; reading the backup");
        Ok(Some(begun))
    }

    /// Opens the cluster, unless a restore has taken over.
    pub(crate) async fn end(self) {
        let (id, is_abandoned) = (self.id, true);
        if let Err(error) = self
            .admin
            .end_restore(EndRestoreRequest { id, is_abandoned })
            .await
        {
            (self.progress)(format!(
                "warning: restore {id} may still keep the cluster closed; see `godwit admin alarms`: {error}"
            ));
        }
    }
}

/// As [`placement::Restore::is_provisional`].
pub(crate) fn is_provisional(restore: &UnfinishedRestore) -> bool {
    restore.was_empty && restore.backup_id.is_empty()
}

/// Fails unless the cluster has no keys, also where a provisional restore has closed them.
pub(crate) async fn refuse_keys(
    client: &Client,
    unfinished: &[UnfinishedRestore],
) -> Result<(), RestoreError> {
    match unfinished.iter().find(|it| is_provisional(it)) {
        Some(provisional) => backup::refuse_keys(&client.of_restore(provisional.id)).await,
        None => backup::refuse_keys(client).await,
    }
}
