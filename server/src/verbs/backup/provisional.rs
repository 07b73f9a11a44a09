//! Closing an empty cluster while its backup is downloaded and verified, so that no client takes it for the restored one.
//!
//! The backup's id is not known yet, so the cluster records a provisional restore, which writes nothing and which any
//! restore takes over. Ending it after that changes nothing, so it is ended after every failure and signal.

use std::time::Duration;

use client::proto::{BeginRestoreRequest, EndRestoreRequest, KeyRun, UnfinishedRestore};
use client::{AdminClient, Client};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::BackupError;
use super::command::{CALL, tell};
use super::scratch::Scratch;
use super::settings::Cluster;
use crate::cli::{BackupRestoreArgs, ConnectArgs};
use crate::verbs::VerbError;
use crate::verbs::connect::{client_of, responsive_operator};
use crate::verbs::keyspace::{self, backup as keyspaces};
use godwit_backup::{self as backup, RestoreError};

/// How long a signal waits for the cluster to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// A provisional restore that this process has begun.
#[derive(Clone)]
pub(super) struct Provisional {
    admin: AdminClient,
    id: u64,
}

impl Provisional {
    /// Closes the cluster if it is empty and gets a whole restore. A failure is only a warning, since the restore
    /// makes the same calls again, and reports faults of the backup first.
    pub(super) async fn begin(
        connect: &ConnectArgs,
        args: &BackupRestoreArgs,
        scratch: &mut Scratch,
    ) -> Option<Self> {
        if args.dry_run || args.into_non_empty || super::restore::is_part(args) {
            return None;
        }
        Self::close(connect, scratch).await.unwrap_or_else(|error| {
            tell(format!(
                "warning: the cluster is not closed while the backup is read: {error}"
            ));
            None
        })
    }

    async fn close(connect: &ConnectArgs, scratch: &mut Scratch) -> Result<Option<Self>, VerbError> {
        let admin = responsive_operator(connect).await?;
        let cluster = Cluster { connect, admin };
        let unfinished = cluster.answer(cluster.admin.restores().await)?;
        if !unfinished.iter().all(is_provisional) {
            return Ok(None);
        }
        match refuse_keys(&client_of(connect, None, CALL).await?, &unfinished).await {
            Err(RestoreError::NotEmpty { .. }) => return Ok(None),
            checked => checked?,
        }
        let request = BeginRestoreRequest {
            ranges: vec![KeyRun::default()],
            all_keyspaces: keyspaces::are_all_empty(&keyspace::connect(connect).await?).await?,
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
        };
        drop(announce.send(begun.clone()));
        tell("other clients are now refused; reading the backup".to_owned());
        Ok(Some(begun))
    }

    /// Opens the cluster, unless a restore has taken over.
    pub(super) async fn end(self) {
        let (id, is_abandoned) = (self.id, true);
        if let Err(error) = self
            .admin
            .end_restore(EndRestoreRequest { id, is_abandoned })
            .await
        {
            tell(format!(
                "warning: restore {id} may still keep the cluster closed; see `godwit admin alarms`: {error}"
            ));
        }
    }
}

/// As [`placement::Restore::is_provisional`].
pub(super) fn is_provisional(restore: &UnfinishedRestore) -> bool {
    restore.was_empty && restore.backup_id.is_empty()
}

/// Fails unless the cluster has no keys, also where a provisional restore has closed them.
pub(super) async fn refuse_keys(
    client: &Client,
    unfinished: &[UnfinishedRestore],
) -> Result<(), RestoreError> {
    match unfinished.iter().find(|it| is_provisional(it)) {
        Some(provisional) => backup::refuse_keys(&client.of_restore(provisional.id)).await,
        None => backup::refuse_keys(client).await,
    }
}
