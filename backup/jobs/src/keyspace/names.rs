//! Giving the name of a dropped keyspace to another.

use client::proto::change_rights_request::Change;
use futures_util::future::LocalBoxFuture;
use godwit_backup::KeyspaceFile;
use godwit_etcd::Status;
use placement::SavedRights;
use placement::auth::Mode;

use crate::{BackupError, Env, KeyspaceError};

/// Lets the next keyspace take `name`.
pub fn release_keyspace_name<'a>(env: &'a Env, name: &'a str) -> LocalBoxFuture<'a, Result<(), BackupError>> {
    Box::pin(async move {
        let (admin, change) = (env.admin().await?, Change::ReleaseKeyspaceName(name.to_owned()));
        let released = admin.change_rights(None, change).await;
        released
            .map(drop)
            .map_err(|error| env.cluster.explain(error).into())
    })
}

/// Whose certificates a restore may bring back into force.
#[derive(Clone, Copy)]
pub(crate) enum Reuse<'a> {
    Nobodys,
    /// Those of the keyspaces in this backup of the same cluster.
    Saved(&'a SavedRights),
    Anybodys,
}

/// The retired names that a restore must release, in a cluster with the rights `present`.
pub(crate) fn to_release<'a>(
    keyspaces: &'a [KeyspaceFile],
    present: &SavedRights,
    reuse: Reuse<'_>,
) -> Result<Vec<&'a str>, KeyspaceError> {
    let mut names = Vec::new();
    for KeyspaceFile { name, .. } in keyspaces {
        let former = |rights: &SavedRights| rights.cluster.former_keyspaces.get(name).copied();
        let retired = former(present).filter(|former| !former.is_released);
        let may_release = match reuse {
            Reuse::Nobodys => false,
            // No other keyspace has had the name since the backup.
            Reuse::Saved(saved) => {
                retired.is_some_and(|now| now.count == former(saved).unwrap_or_default().count + 1)
            }
            Reuse::Anybodys => true,
        };
        if may_release {
            names.push(name.as_str());
        } else if retired.is_some() && present.mode > Mode::Off {
            // The cluster would refuse it only after the other keys are written.
            let refusal = placement::KeyspaceError::NameRetired(name.clone());
            return Err(Status::failed_precondition(refusal.to_string()).into());
        }
    }
    Ok(names)
}
