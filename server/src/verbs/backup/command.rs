//! `godwit backup`: runs a subcommand and prints its answer. Progress goes to standard error.

use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client::{AdminError, ReadError};
use godwit_backup::{self as backup, CreateError, Manifest, Verified};
use godwit_bucket::Point;
use godwit_etcd::Code;
use placement::auth::ClusterRole;
use serde_json::{Value, json};

use super::error::listed;
use super::missing::{add_missing, missing};
use super::provisional::Provisional;
use super::scratch::Scratch;
use super::sources::{Partial, STDIO, verified_chain};
use super::{create, every_point, follow, points, prune, restore};
use crate::cli::{BackupArgs, BackupVerb, ConnectArgs};
use crate::verbs::connect::operator_of;
use crate::verbs::keyspace::backup as keyspaces;
use crate::verbs::text::{bytes, counted};
use crate::verbs::{Exit, KeyspaceError, VerbError};

/// How long one call may take, retries included: longer than a shard needs to find a new home.
pub(super) const CALL: Duration = Duration::from_secs(60);

/// Does what the verb says and prints its answer.
pub async fn backup(connect: &ConnectArgs, args: BackupArgs, out: &mut dyn Write) -> Result<Exit, VerbError> {
    let is_streamed = matches!(&args.verb, BackupVerb::Create(create) if create.folder.as_os_str() == STDIO);
    // Those that write to a destination catch signals themselves, to clean up there.
    let grace = match args.verb {
        BackupVerb::Create(_) | BackupVerb::Follow(_) if !is_streamed => 2 * create::CLEANUP_TIMEOUT,
        _ => Duration::ZERO,
    };
    let scratch = &mut Scratch::new(args.scratch_dir, grace);
    let answer = |(document, text): (Value, String)| if args.json { document.to_string() } else { text };
    let (output, point) = match &args.verb {
        BackupVerb::Create(args) => {
            let made = match is_streamed {
                true => Box::pin(create::to_stdout(connect, args, scratch))
                    .await
                    .map(|made| (made, None)),
                false => Box::pin(create::to_destination(connect, args, scratch)).await,
            };
            let (manifest, point) = naming_role(connect, ClusterRole::Backup, made).await?;
            (created(&manifest), point)
        }
        BackupVerb::Verify(args) if args.all => (Box::pin(every_point::verify(args, scratch)).await?, None),
        BackupVerb::Verify(args) => {
            let reading = verified_chain(&args.folders, &args.point, Partial::Allowed, scratch);
            let (chain, point) = Box::pin(reading).await?;
            (verified(&backup::count_keys(chain)?), point)
        }
        BackupVerb::Restore(args) => {
            let selection = restore::select(args)?;
            if let Some(selection) = selection.as_ref().filter(|_| args.dry_run) {
                Box::pin(restore::refuse_closed(connect, &selection.part)).await?;
            }
            let provisional = Box::pin(Provisional::begin(connect, args, scratch)).await;
            let restored = Box::pin(async {
                let partial = match args.allow_partial {
                    true => Partial::Allowed,
                    false => Partial::Refused,
                };
                let (chain, point) =
                    Box::pin(verified_chain(&args.folders, &args.point, partial, scratch)).await?;
                Ok::<_, VerbError>((
                    Box::pin(restore::run(connect, args, selection, &chain)).await?,
                    point,
                ))
            })
            .await;
            if let Some(provisional) = provisional.filter(|_| restored.is_err()) {
                provisional.end().await;
            }
            naming_role(connect, ClusterRole::Admin, restored).await?
        }
        BackupVerb::Abandon(args) => {
            let abandoned = Box::pin(restore::abandon(connect, args.id)).await;
            (naming_role(connect, ClusterRole::Admin, abandoned).await?, None)
        }
        BackupVerb::List(args) => (Box::pin(points::list(&args.url)).await?, None),
        BackupVerb::Prune(args) => (prune::run(args)?, None),
        BackupVerb::Follow(args) => {
            let mut print = |point: &Point, manifest: &Manifest, size: u64| {
                let mut text = format!("{}: {}", points::describe(point), bytes(size));
                if point.is_partial {
                    text.push_str(&format!("; missing: {}", listed(&missing(manifest))));
                }
                let mut document = points::document(point);
                add_missing(&mut document, manifest);
                // A full disk under the log must not stop the backups.
                drop(writeln!(out, "{}", answer((document, text))));
            };
            Box::pin(follow::run(connect, args, scratch.path()?, &mut print)).await?;
            return Ok(Exit::Ok);
        }
    };
    let answer = answer(with_point(output, point));
    match is_streamed {
        true => tell(answer),
        false => writeln!(out, "{answer}")?,
    }
    Ok(Exit::Ok)
}

fn with_point((mut document, mut text): (Value, String), point: Option<Point>) -> (Value, String) {
    if let Some(point) = point {
        document["point"] = points::document(&point);
        text = format!("{}\n{text}", points::describe(&point));
    }
    (document, text)
}

/// A host names only what the refused call needs, which is less than the whole command does.
pub(super) async fn naming_role<T>(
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
            crate::verbs::stale::for_display(&operator_of(&connect.connect)?)
                .who_am_i()
                .await
                .is_ok()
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

/// Adds the keyspaces, and what the backup lacks.
pub(super) fn report(
    output: (Value, String),
    has_settings: bool,
    manifest: &Manifest,
    files: &[backup::KeyspaceFile],
) -> (Value, String) {
    let (mut document, text) = keyspaces::report(output, files);
    document["has_settings"] = has_settings.into();
    with_missing((document, text), manifest)
}

pub(super) fn with_missing(
    (mut document, mut text): (Value, String),
    manifest: &Manifest,
) -> (Value, String) {
    let missing = missing(manifest);
    if !missing.is_empty() {
        text.push_str(&format!("\nthe backup is partial; missing: {}", listed(&missing)));
    }
    add_missing(&mut document, manifest);
    (document, text)
}

pub(super) fn tell(line: String) {
    crate::output::to_stderr(&line);
}

pub(super) fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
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
    report(
        (document, text),
        manifest.settings_crc32c.is_some(),
        manifest,
        &manifest.keyspaces,
    )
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
    let has_settings = verified.chain.latest_with_settings().is_some();
    report((document, text), has_settings, manifest, &manifest.keyspaces)
}
