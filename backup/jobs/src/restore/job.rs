//! The options and the report of a restore, and what precedes its [order](super::order): fencing an empty
//! cluster, and reading the backup.

use client::StaleAnswers;
use client::proto::EndRestoreRequest;
use futures_util::future::LocalBoxFuture;
use godwit_backup::{
    self as backup, Differences, KeyspaceFile, Manifest, NewerKeys, Part, Restored, Selection,
};
use godwit_bucket::Point;
use placement::auth::ClusterRole;

use super::order;
use super::provisional::Provisional;
use crate::env::naming_role;
use crate::settings::Cluster;
use crate::sources::{Partial, verified_chain};
use crate::{BackupError, Env, Scratch, Sources};

/// Restores a backup, or a part of it, and verifies the result.
#[derive(Debug, Clone)]
pub struct RestoreJob {
    /// The backup.
    pub sources: Sources,
    /// How much of it.
    pub scope: Scope,
    /// Allows a whole restore into a cluster that has keys.
    pub into_non_empty: bool,
    /// Omits the keys that were attached to a lease.
    pub skip_leased: bool,
    /// Allows a backup that lacks a range or a keyspace.
    pub allow_partial: bool,
    /// Allows a cluster that does not require TLS and logins, although the backup's did.
    pub allow_insecure: bool,
    /// Allows `exact` with a backup of another cluster.
    pub allow_other_cluster: bool,
    /// Lets keyspaces take the names of other, dropped ones.
    pub reuse_name: bool,
    /// Lets values leave their regions where the cluster cannot follow the backup's rule.
    pub widen: bool,
    /// Deletes the keys that the backup lacks.
    pub exact: bool,
    /// Keeps the keys of a part that the backup lacks.
    pub keep_newer: bool,
    /// Only counts what would change.
    pub dry_run: bool,
    /// What to tell if the restored rules turn on read leases.
    pub read_lease_notice: &'static str,
}

/// What a restore takes from its backup.
#[derive(Debug, Clone)]
pub enum Scope {
    /// All keys and keyspaces, and the settings if the cluster is empty.
    All,
    /// A prefix or an entity.
    Keys(Part),
    /// The keyspace of this name.
    Keyspace(String),
}

/// The result of a [`RestoreJob`].
#[derive(Debug)]
pub struct RestoreReport {
    /// What it changed, or would.
    pub outcome: RestoreOutcome,
    /// That of the newest backup that it read.
    pub manifest: Manifest,
    /// The restore point, if it read one.
    pub point: Option<Point>,
}

/// What a restore changed, or would.
#[derive(Debug)]
pub enum RestoreOutcome {
    /// Nothing was written.
    DryRun {
        /// `None` for [`Scope::Keyspace`].
        keys: Option<Differences>,
        /// By name, in the backup's order.
        keyspaces: Vec<(String, Differences)>,
    },
    /// The data is written and verified.
    Done {
        /// `None` for [`Scope::Keyspace`].
        keys: Option<RestoredKeys>,
        /// With their new revisions and key counts.
        keyspaces: Vec<KeyspaceFile>,
        /// Whether the backup holds settings.
        has_settings: bool,
    },
}

/// How the native keys were restored.
#[derive(Debug)]
pub enum RestoredKeys {
    /// All were written.
    Whole(Restored),
    /// Only the differences were written.
    Compared(Differences),
}

impl RestoreJob {
    /// Downloads and unpacks into `scratch`, which must be unused: the job decides what a signal does.
    pub fn run<'a>(
        &'a self,
        env: &'a Env,
        scratch: &'a mut Scratch,
    ) -> LocalBoxFuture<'a, Result<RestoreReport, BackupError>> {
        Box::pin(async move {
            if let Some(selection) = self.selection().filter(|_| self.dry_run) {
                Box::pin(refuse_fenced(env, &selection.part)).await?;
            }
            let provisional = Box::pin(Provisional::begin(env, self, scratch)).await;
            let restored = Box::pin(self.read_and_restore(env, scratch)).await;
            if let Some(provisional) = provisional.filter(|_| restored.is_err()) {
                provisional.end().await;
            }
            naming_role(env, ClusterRole::Admin, restored).await
        })
    }

    async fn read_and_restore(&self, env: &Env, scratch: &mut Scratch) -> Result<RestoreReport, BackupError> {
        let partial = match self.allow_partial {
            true => Partial::Allowed,
            false => Partial::Refused,
        };
        let (chain, point) = Box::pin(verified_chain(&self.sources, partial, scratch, env.progress)).await?;
        Ok(RestoreReport {
            outcome: Box::pin(order::run(env, self, self.selection(), &chain)).await?,
            manifest: chain.latest().manifest.clone(),
            point,
        })
    }

    pub(super) fn is_part(&self) -> bool {
        !matches!(self.scope, Scope::All)
    }

    /// Its native keys; `None` for a keyspace.
    fn selection(&self) -> Option<Selection> {
        let part = match &self.scope {
            Scope::All => Part::Prefix(Default::default()),
            Scope::Keys(part) => part.clone(),
            Scope::Keyspace(_) => return None,
        };
        let newer = if self.exact {
            NewerKeys::Delete
        } else if self.keep_newer || !self.is_part() {
            // A whole restore finds no keys, unless `into_non_empty` keeps them.
            NewerKeys::Keep
        } else {
            NewerKeys::Refuse
        };
        Some(Selection {
            part,
            newer,
            skip_leased: self.skip_leased,
        })
    }
}

/// Ends an unfinished restore, so that clients see what it has written.
pub fn abandon_restore(env: &Env, id: u64) -> LocalBoxFuture<'_, Result<(), BackupError>> {
    Box::pin(async move { naming_role(env, ClusterRole::Admin, Box::pin(abandon(env, id)).await).await })
}

async fn abandon(env: &Env, id: u64) -> Result<(), BackupError> {
    let admin = env.admin().await?;
    let cluster = Cluster { env, admin };
    let unfinished = cluster.answer(cluster.admin.restores().await)?;
    if unfinished.iter().all(|restore| restore.id != id) {
        return Err(BackupError::NoRestore(id));
    }
    let is_abandoned = true;
    let ended = cluster.admin.end_restore(EndRestoreRequest { id, is_abandoned });
    cluster.answer(ended.await)?;
    Ok(())
}

/// Refuses a dry run on fenced keys, whose reads would be retried until their deadline.
async fn refuse_fenced(env: &Env, part: &Part) -> Result<(), BackupError> {
    // This only shortens a failure, so a dry run goes on without the answer.
    let admin = env.admin().await?.with_stale_answers(StaleAnswers::Accept);
    let unfinished = admin.restores().await.unwrap_or_default();
    match unfinished.iter().find(|it| backup::closes_part(it, part)) {
        Some(restore) => Err(BackupError::Closed(restore.id)),
        None => Ok(()),
    }
}
