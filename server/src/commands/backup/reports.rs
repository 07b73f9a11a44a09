//! The reports of backup jobs, as text and as JSON.

use godwit_backup::{Differences, KeyspaceFile, Manifest, Restored, Verified};
use godwit_jobs::{IntactPoints, Pruned, RestoreOutcome, RestoreReport, RestoredKeys, listed, missing};
use serde_json::{Value, json};

use crate::text::counted;

/// A result for scripts, and for people.
pub(super) type Output = (Value, String);

pub(super) fn created(manifest: &Manifest) -> Output {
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

pub(super) fn verified(verified: &Verified) -> Output {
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

pub(super) fn intact(
    &IntactPoints {
        points,
        chains,
        partial,
    }: &IntactPoints,
) -> Output {
    let mut text = format!(
        "intact: {} in {}",
        counted(points, "point"),
        counted(chains, "chain")
    );
    let mut document = json!({ "points": points, "chains": chains });
    if partial > 0 {
        text.push_str(&format!("; partial points: {partial}, see `godwit backup list`"));
        document["partial"] = partial.into();
    }
    (document, text)
}

pub(super) fn pruned(
    &Pruned {
        deleted,
        left,
        keep_last,
    }: &Pruned,
) -> Output {
    let text = format!("deleted {}, and left {left}", counted(deleted as u64, "backup"));
    (
        json!({ "deleted": deleted, "left": left, "keep_last": keep_last }),
        text,
    )
}

pub(super) fn abandoned(id: u64) -> Output {
    let text =
        format!("abandoned restore {id}; clients now see what it wrote, which may be a part of its backup");
    (json!({ "abandoned": id }), text)
}

pub(super) fn restore(
    RestoreReport {
        outcome, manifest, ..
    }: &RestoreReport,
) -> Output {
    match outcome {
        RestoreOutcome::DryRun { keys, keyspaces } => {
            with_missing(dry_run(keys.as_ref(), keyspaces), manifest)
        }
        RestoreOutcome::Done {
            keys,
            keyspaces,
            has_settings,
        } => {
            let native = match keys {
                Some(RestoredKeys::Whole(whole)) => restored(whole),
                Some(RestoredKeys::Compared(differences)) => compared(differences, "restored:"),
                None => (
                    json!({}),
                    "restored the keyspace, and verified the result".to_owned(),
                ),
            };
            report(native, *has_settings, manifest, keyspaces)
        }
    }
}

fn dry_run(keys: Option<&Differences>, keyspaces: &[(String, Differences)]) -> Output {
    let heading = "dry run; nothing was written";
    let (mut document, mut text) = match keys {
        Some(differences) => compared(differences, &format!("{heading}\nwould be restored:")),
        None => (json!({}), heading.to_owned()),
    };
    let mut documents = Vec::new();
    for (name, differences) in keyspaces {
        let heading = format!("\nkeyspace {} would be replaced:", name.escape_debug());
        let (mut document, line) = compared(differences, &heading);
        document["name"] = name.clone().into();
        documents.push(document);
        text.push_str(&line);
    }
    (document["dry_run"], document["keyspaces"]) = (true.into(), documents.into());
    (document, text)
}

fn compared(differences: &Differences, heading: &str) -> Output {
    let Differences {
        added,
        changed,
        unchanged,
        deleted,
        others,
        skipped,
        data_bytes,
        ..
    } = *differences;
    let document = json!({
        "keys": added + changed + unchanged,
        "data_bytes": data_bytes,
        "added": added,
        "changed": changed,
        "unchanged": unchanged,
        "deleted": deleted,
        "skipped": skipped,
        "others": others,
    });
    let added = counted(added, "key");
    let text =
        format!("{heading} {added} added, {changed} changed, {deleted} deleted, {unchanged} unchanged");
    (document, with_remarks(text, skipped, others))
}

fn restored(restored: &Restored) -> Output {
    let Restored {
        keys,
        data_bytes,
        skipped,
        others,
        ..
    } = *restored;
    let document = json!({ "keys": keys, "data_bytes": data_bytes, "skipped": skipped, "others": others });
    let text = format!(
        "restored {}, {data_bytes} bytes, and verified the result",
        counted(keys, "key")
    );
    (document, with_remarks(text, skipped, others))
}

fn with_remarks(mut text: String, skipped: u64, others: u64) -> String {
    if skipped > 0 {
        text.push_str(&format!("; skipped {skipped} with a lease or an expired TTL"));
    }
    if others > 0 {
        text.push_str(&format!("; the cluster has {others} more"));
    }
    text
}

/// Adds the keyspaces, and what the backup lacks.
fn report(output: Output, has_settings: bool, manifest: &Manifest, files: &[KeyspaceFile]) -> Output {
    let (mut document, text) = with_keyspaces(output, files);
    document["has_settings"] = has_settings.into();
    with_missing((document, text), manifest)
}

fn with_missing((mut document, mut text): Output, manifest: &Manifest) -> Output {
    let missing = missing(manifest);
    if !missing.is_empty() {
        text.push_str(&format!("\nthe backup is partial; missing: {}", listed(&missing)));
    }
    add_missing(&mut document, manifest);
    (document, text)
}

/// Adds `missing` to a document, and for a restore point also `unavailable`, which has the manifest's form.
pub(super) fn add_missing(document: &mut Value, manifest: &Manifest) {
    let missing = missing(manifest);
    if !missing.is_empty() {
        document["missing"] = missing.into();
    }
    if let Some(unavailable) = &manifest.unavailable {
        document["unavailable"] = json!(unavailable);
    }
}

fn with_keyspaces((mut document, mut text): Output, keyspaces: &[KeyspaceFile]) -> Output {
    let mut documents = Vec::new();
    for KeyspaceFile {
        name, revision, keys, ..
    } in keyspaces
    {
        documents.push(json!({ "name": name, "revision": revision, "keys": keys }));
        text.push_str(&format!(
            "\nkeyspace {}: {keys} keys at revision {revision}",
            name.escape_debug()
        ));
    }
    if !documents.is_empty() {
        document["keyspaces"] = documents.into();
    }
    (document, text)
}
