//! `godwit backup`: a cluster into a folder, a folder checked, a folder into a cluster.
//!
//! What is going on is told on standard error; the answer comes at the end. The time and the backup's name are taken here.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use client::{AdminError, KeyRange, ReadError, proto::ShardsRequest};
use godwit_etcd::Code;
use placement::auth::ClusterRole;
use rand::TryRng;
use serde_json::{Value, json};

use super::{
    Exit, KeyspaceError, VerbError,
    connect::{client_of, failed, operator_of, responsive_operator},
    keyspace::{self, backup as keyspaces},
    text::counted,
};
use crate::backup::{
    self, Backup, Chain, ChainError, CreateError, Manifest, Order, RestoreOptions, Restored, Source, Verified,
};
use crate::cli::{BackupArgs, BackupCreateArgs, BackupRestoreArgs, BackupVerb, ConnectArgs};

/// How long one call may take, retries included: longer than a shard needs to find a new home.
const CALL: Duration = Duration::from_secs(60);

/// Does what the verb says and prints its answer.
pub async fn backup(connect: &ConnectArgs, args: BackupArgs, out: &mut dyn Write) -> Result<Exit, VerbError> {
    let (document, text) = match args.verb {
        BackupVerb::Create(create) => {
            created(&naming_role(connect, ClusterRole::Backup, make(connect, create).await).await?)
        }
        BackupVerb::Verify(args) => verified(&verify(&args.folders)?),
        BackupVerb::Restore(restore) => {
            naming_role(connect, ClusterRole::Admin, bring_back(connect, restore).await).await?
        }
    };
    match args.json {
        true => writeln!(out, "{document}")?,
        false => writeln!(out, "{text}")?,
    }
    Ok(Exit::Ok)
}

/// A host names only what the refused call needs, which is less than the whole command does.
async fn naming_role<T>(
    connect: &ConnectArgs,
    role: ClusterRole,
    outcome: Result<T, VerbError>,
) -> Result<T, VerbError> {
    let is_denied = match &outcome {
        Err(VerbError::Admin {
            source: AdminError::PermissionDenied { .. },
            ..
        }) => {
            // This error also stands for a failed login.
            operator_of(&connect.connect)?.who_am_i().await.is_ok()
        }
        Err(VerbError::BackupCreate(CreateError::Read { source, .. })) => {
            matches!(source, ReadError::PermissionDenied { .. })
        }
        Err(VerbError::Keyspace(
            KeyspaceError::Cluster(status) | KeyspaceError::Unreachable { status, .. },
        )) => status.code() == Code::PermissionDenied,
        _ => false,
    };
    match is_denied {
        true => Err(VerbError::NeedsRole(role.name())),
        false => outcome,
    }
}

/// Reports mistakes in the arguments first, so that they are not taken for damage.
fn verify(folders: &[PathBuf]) -> Result<Verified, VerbError> {
    folders.iter().try_for_each(|folder| check_directory(folder))?;
    match Chain::open(folders) {
        Err(error @ (ChainError::NoBase { .. } | ChainError::Broken { .. })) => {
            Err(VerbError::BackupOrder(error))
        }
        _ => Ok(backup::verify(folders)?),
    }
}

fn check_directory(path: &Path) -> Result<(), VerbError> {
    path.read_dir().map(drop).map_err(VerbError::in_file(path))
}

async fn make(connect: &ConnectArgs, create: BackupCreateArgs) -> Result<Manifest, VerbError> {
    create
        .incremental_from
        .as_deref()
        .map_or(Ok(()), check_directory)?;
    let base = create.incremental_from.as_deref().map(Backup::open);
    let order = Order {
        base: base.transpose()?,
        id: new_id(&create.folder)?,
        folder: create.folder,
        begun_ms: now_ms(),
        piece: Duration::from_millis(create.piece_ms),
    };
    let source = source(connect).await?;
    let (admin, directory) = (keyspace::connect(connect).await?, order.folder.clone());
    let saved = async { Ok(Box::pin(keyspaces::save_all(&admin, &directory)).await?) };
    backup::create_with(&source, order, &tell, saved).await
}

/// The cluster that answers, and no other afterwards.
async fn source(connect: &ConnectArgs) -> Result<Source, VerbError> {
    let admin = responsive_operator(connect).await?;
    let look = "godwit admin shards";
    let status = admin.status().await.map_err(failed(connect, look))?;
    let request = ShardsRequest {
        shard_id: 0,
        placement_group: false,
    };
    let reply = admin.shards(request).await.map_err(failed(connect, look))?;
    let shards = reply.shards.into_iter().map(|shard| {
        let range = KeyRange {
            start: shard.start,
            end: shard.end,
        };
        (shard.shard_id, range)
    });
    let mut shards: Vec<_> = shards.collect();
    shards.sort_by(|a, b| a.1.start.cmp(&b.1.start));
    Ok(Source {
        client: client_of(connect, Some(status.cluster_id.clone()), CALL).await?,
        cluster_id: status.cluster_id,
        shards,
    })
}

async fn bring_back(connect: &ConnectArgs, restore: BackupRestoreArgs) -> Result<(Value, String), VerbError> {
    let Verified { chain, .. } = verify(&restore.folders)?;
    let client = client_of(connect, None, CALL).await?;
    let options = RestoreOptions {
        into_non_empty: restore.into_non_empty,
        skip_leased: restore.skip_leased,
    };
    let admin = keyspace::connect(connect).await?;
    keyspaces::check_targets(&admin, chain.latest(), options).await?;
    let native = restored(&backup::restore(&client, &chain, options, &tell).await?);
    Ok(keyspaces::report(
        native,
        &Box::pin(keyspaces::restore_all(&admin, chain.latest(), options)).await?,
    ))
}

fn tell(line: String) {
    crate::output::to_stderr(&line);
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn new_id(folder: &Path) -> Result<String, VerbError> {
    let mut bytes = [0; 16];
    let drawn = rand::rngs::SysRng.try_fill_bytes(&mut bytes);
    drawn.map_err(|error| CreateError::File {
        path: PathBuf::from(folder),
        source: io::Error::other(error),
    })?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

fn created(manifest: &Manifest) -> (Value, String) {
    let versions: u64 = manifest.shards.iter().map(|shard| shard.versions).sum();
    let data_bytes: u64 = manifest.shards.iter().map(|shard| shard.data_bytes).sum();
    let file_bytes: u64 = manifest.shards.iter().map(|shard| shard.file_bytes).sum();
    let shards = manifest.shards.iter().map(|shard| {
        json!({
            "shard_id": shard.shard_id,
            "after": shard.after,
            "revision": shard.revision,
            "versions": shard.versions,
        })
    });
    let document = json!({
        "id": manifest.id,
        "cluster_id": manifest.cluster_id,
        "begun_ms": manifest.begun_ms,
        "consistent": manifest.consistent,
        "base": manifest.base.as_ref().map(|base| &base.id),
        "versions": versions,
        "data_bytes": data_bytes,
        "file_bytes": file_bytes,
        "shards": shards.collect::<Vec<Value>>(),
    });
    let text = format!(
        "backup {} of {}: {}, {data_bytes} bytes of data, {file_bytes} bytes on disk",
        manifest.id,
        counted(manifest.shards.len() as u64, "shard"),
        counted(versions, "key version")
    );
    keyspaces::report((document, text), &manifest.keyspaces)
}

fn verified(verified: &Verified) -> (Value, String) {
    let keys: u64 = verified.keys.iter().sum();
    let backups = verified.chain.backups();
    let ids: Vec<&str> = backups.iter().map(|backup| &*backup.manifest.id).collect();
    let shards = verified.chain.shards().iter().zip(&verified.keys);
    let shards = shards
        .map(|(shard, keys)| json!({ "shard_id": shard.shard_id, "revision": shard.revision, "keys": keys }));
    let document = json!({
        "backups": ids,
        "consistent": verified.chain.latest().manifest.consistent,
        "keys": keys,
        "shards": shards.collect::<Vec<Value>>(),
    });
    let text = format!(
        "intact: {} of {} in {}",
        counted(keys, "key"),
        counted(verified.keys.len() as u64, "shard"),
        counted(ids.len() as u64, "backup")
    );
    keyspaces::report((document, text), &verified.chain.latest().manifest.keyspaces)
}

fn restored(restored: &Restored) -> (Value, String) {
    let Restored {
        keys,
        data_bytes,
        skipped,
        others,
    } = restored;
    let document = json!({ "keys": keys, "data_bytes": data_bytes, "skipped": skipped, "others": others });
    let mut text = format!(
        "restored {}, {data_bytes} bytes, and verified the result",
        counted(*keys, "key")
    );
    if *skipped > 0 {
        text.push_str(&format!("; skipped {skipped} with a lease"));
    }
    if *others > 0 {
        text.push_str(&format!("; the cluster has {others} more"));
    }
    (document, text)
}
