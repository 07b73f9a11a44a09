//! `godwit backup`: a cluster into a folder, a folder checked, a folder into a cluster.
//!
//! What is going on is told on standard error; the answer comes at the end. The time and the backup's name are taken here.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use client::{AdminError, Location, ReadError};
use godwit_etcd::Code;
use placement::auth::ClusterRole;
use rand::TryRng;
use serde_json::{Value, json};

use super::error::{BackupError, listed};
use super::offline;
use super::scratch::{STDIO, Scratch, refuse_terminal, refuse_url};
use super::settings::{self, Cluster};
use crate::backup::{
    self, Backup, Chain, ChainError, CreateError, Manifest, Order, RestoreOptions, Restored, Source, Verified,
};
use crate::cli::{BackupArgs, BackupCreateArgs, BackupRestoreArgs, BackupVerb, ConnectArgs};
use crate::verbs::{
    Exit, KeyspaceError, VerbError,
    connect::{client_of, operator_of, responsive_operator},
    keyspace::{self, backup as keyspaces},
    text::counted,
};

/// How long one call may take, retries included: longer than a shard needs to find a new home.
const CALL: Duration = Duration::from_secs(60);

/// Does what the verb says and prints its answer.
pub async fn backup(connect: &ConnectArgs, args: BackupArgs, out: &mut dyn Write) -> Result<Exit, VerbError> {
    let scratch = &mut Scratch::default();
    let is_streamed = matches!(&args.verb, BackupVerb::Create(create) if create.folder.as_os_str() == STDIO);
    let (document, text) = match args.verb {
        BackupVerb::Create(create) => {
            let made = match is_streamed {
                true => Box::pin(stream_out(connect, create, scratch)).await,
                false => Box::pin(make(connect, create, scratch)).await,
            };
            created(&naming_role(connect, ClusterRole::Backup, made).await?)
        }
        BackupVerb::Verify(args) => {
            verified(&backup::verify(in_order(&scratch.directories(&args.folders)?)?)?)
        }
        BackupVerb::Restore(restore) => {
            let restored = Box::pin(bring_back(connect, restore, scratch)).await;
            naming_role(connect, ClusterRole::Admin, restored).await?
        }
    };
    let answer = if args.json { document.to_string() } else { text };
    match is_streamed {
        true => tell(answer),
        false => writeln!(out, "{answer}")?,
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
fn in_order(folders: &[PathBuf]) -> Result<&[PathBuf], VerbError> {
    match Chain::open(folders) {
        Err(error @ (ChainError::NoBase { .. } | ChainError::Broken { .. })) => {
            Err(VerbError::BackupOrder(error))
        }
        _ => Ok(folders),
    }
}

/// Files are appended to until the final cut, so the stream begins only when the backup is complete.
async fn stream_out(
    connect: &ConnectArgs,
    mut create: BackupCreateArgs,
    scratch: &mut Scratch,
) -> Result<Manifest, VerbError> {
    refuse_terminal(&io::stdout())?;
    let folder = scratch.path()?.join("backup");
    create.folder.clone_from(&folder);
    let made = Backup {
        folder,
        manifest: make(connect, create, scratch).await?,
    };
    backup::pack(&made, &mut io::stdout().lock()).map_err(BackupError::Output)?;
    Ok(made.manifest)
}

async fn make(
    connect: &ConnectArgs,
    create: BackupCreateArgs,
    scratch: &mut Scratch,
) -> Result<Manifest, VerbError> {
    refuse_url(&create.folder)?;
    let base = scratch.directories(create.incremental_from.as_slice())?.pop();
    let order = Order {
        base: base.as_deref().map(Backup::open).transpose()?,
        id: new_id(&create.folder)?,
        folder: create.folder.clone(),
        begun_ms: now_ms(),
        piece: Duration::from_millis(create.piece_ms),
    };
    if !create.from_data_dir.is_empty() {
        return offline::create(&create, order, scratch.path()?).await;
    }
    let cluster = Cluster {
        connect,
        admin: responsive_operator(connect).await?,
    };
    let source = source(connect, cluster.id().await?).await?;
    let admin = keyspace::connect(connect).await?;
    let saved = async {
        let files = Box::pin(keyspaces::save_all(&admin, &create.folder)).await?;
        // Last, so that the rights are at least as new as the data that they protect.
        settings::save(cluster.settings().await?.as_ref(), &create.folder)?;
        Ok::<_, VerbError>(files)
    };
    backup::create_with(&source, order, &tell, saved).await
}

/// The shards come from the shard map, which every host serves without the placement group.
async fn source(connect: &ConnectArgs, cluster_id: String) -> Result<Source, VerbError> {
    let client = client_of(connect, Some(cluster_id.clone()), CALL)
        .await?
        .for_bulk();
    let next = |shard: &Location| (!shard.range.end.is_empty()).then(|| client.locate(&shard.range.end));
    let shards = std::iter::successors(Some(client.locate(b"")), next);
    let shards = shards.map(|shard| (shard.shard_id, shard.range)).collect();
    Ok(Source {
        client,
        cluster_id,
        shards,
    })
}

async fn bring_back(
    connect: &ConnectArgs,
    restore: BackupRestoreArgs,
    scratch: &mut Scratch,
) -> Result<(Value, String), VerbError> {
    let chain = backup::verify_files(in_order(&scratch.directories(&restore.folders)?)?)?;
    let latest = chain.latest();
    let (saved, missing) = (settings::read(latest)?, offline::missing(&latest.manifest));
    if !missing.is_empty() && !restore.allow_partial {
        return Err(BackupError::Partial(missing).into());
    }
    let client = client_of(connect, None, CALL).await?.for_bulk();
    let options = RestoreOptions {
        into_non_empty: restore.into_non_empty,
        skip_leased: restore.skip_leased,
    };
    let admin = keyspace::connect(connect).await?;
    keyspaces::check_targets(&admin, latest, options).await?;
    let cluster = Cluster {
        connect,
        admin: responsive_operator(connect).await?,
    };
    if let Some(saved) = &saved {
        cluster.check_mode(saved, &restore).await?;
    }
    let prepare = Box::pin(async {
        cluster.prepare(&chain, saved.as_ref(), &restore).await?;
        // Only now, since keyspaces inherit the restored rule for all keys.
        if !latest.manifest.keyspaces.is_empty() {
            let policy = cluster.settings().await?.and_then(|now| now.policy);
            let intent = policy.map(|policy| policy.intent).unwrap_or_default();
            keyspaces::check_regions(&admin, latest, &intent, &cluster.regions().await?).await?;
        }
        Ok::<_, VerbError>(())
    });
    let native = restored(&backup::restore_with(&client, &chain, options, &tell, prepare).await?);
    let files = Box::pin(keyspaces::restore_all(&admin, latest, saved.as_ref(), options)).await?;
    Ok(report(native, &latest.manifest, &files))
}

/// Adds the keyspaces, and what the backup lacks.
fn report(output: (Value, String), manifest: &Manifest, files: &[backup::KeyspaceFile]) -> (Value, String) {
    let ((mut document, mut text), missing) = (keyspaces::report(output, files), offline::missing(manifest));
    document["has_settings"] = manifest.settings_crc32c.is_some().into();
    if !missing.is_empty() {
        text.push_str(&format!("\nthe backup is partial; missing: {}", listed(&missing)));
        document["missing"] = missing.into();
    }
    (document, text)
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
    report((document, text), manifest, &manifest.keyspaces)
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
    let manifest = &verified.chain.latest().manifest;
    report((document, text), manifest, &manifest.keyspaces)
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
        text.push_str(&format!("; skipped {skipped} with a lease or an expired TTL"));
    }
    if *others > 0 {
        text.push_str(&format!("; the cluster has {others} more"));
    }
    (document, text)
}
