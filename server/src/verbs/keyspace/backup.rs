//! Keyspaces in backups: one snapshot each, complete also in an incremental backup.

use std::io::Write;
use std::path::Path;

use futures_util::TryStreamExt;
use godwit_etcd::Code;
use godwit_etcd::admin::{Admin, KeyspaceInfo};
use godwit_etcd::copy::{Existing, Export, Loader, Summary, snapshot};
use placement::Keyspace;
use serde_json::json;

use super::KeyspaceError;
use super::import::{in_file, load, revision_after_restore};
use super::manage::Output;
use crate::backup::{Backup, KeyspaceFile, RestoreOptions, create_private_file};

/// Exports of a keyspace that a compaction may overtake.
const ATTEMPTS: u32 = 3;

pub(in crate::verbs) async fn save_all(
    admin: &Admin,
    directory: &Path,
) -> Result<Vec<KeyspaceFile>, KeyspaceError> {
    let mut files = Vec::new();
    for keyspace in admin.list().await? {
        let name = &keyspace.settings.name;
        if name.ends_with(Keyspace::STAGING_SUFFIX) {
            continue;
        }
        let file = format!("keyspace-{}-{name}.snapshot", keyspace.shard.0);
        let Summary { revision, keys } = save_with_retries(admin, &keyspace, &directory.join(&file)).await?;
        crate::output::to_stderr(&format!("keyspace {name}: {keys} keys at revision {revision}"));
        let (file_bytes, crc32c) = KeyspaceFile::measure(&directory.join(&file))?;
        files.push(KeyspaceFile {
            name: name.clone(),
            revision,
            keys,
            file,
            file_bytes,
            crc32c,
        });
    }
    Ok(files)
}

async fn save_with_retries(
    admin: &Admin,
    keyspace: &KeyspaceInfo,
    path: &Path,
) -> Result<Summary, KeyspaceError> {
    for _ in 1..ATTEMPTS {
        match save(admin, keyspace, path).await {
            Err(KeyspaceError::Source { status, .. }) if status.code() == Code::OutOfRange => {}
            saved => return saved,
        }
    }
    save(admin, keyspace, path).await
}

async fn save(admin: &Admin, keyspace: &KeyspaceInfo, path: &Path) -> Result<Summary, KeyspaceError> {
    let unreadable = |status| KeyspaceError::Source {
        what: format!("keyspace {}", keyspace.settings.name),
        status,
    };
    let unwritable = |error: std::io::Error| in_file(path)(error.into());
    let export = Export::begin(admin.open(keyspace.shard))
        .await
        .map_err(unreadable)?;
    let (summary, mut file) = (export.summary(), create_private_file(path).map_err(unwritable)?);
    let mut pieces = snapshot::write(&keyspace.settings, export);
    while let Some(piece) = pieces.try_next().await.map_err(unreadable)? {
        file.write_all(&piece).map_err(unwritable)?;
    }
    file.sync_all().map_err(unwritable)?;
    Ok(summary)
}

fn existing(options: RestoreOptions) -> Existing {
    if options.into_non_empty {
        Existing::Replace
    } else {
        Existing::Refuse
    }
}

/// Refuses a restore before any of it is written.
pub(in crate::verbs) async fn check_targets(
    admin: &Admin,
    backup: &Backup,
    options: RestoreOptions,
) -> Result<(), KeyspaceError> {
    for saved in &backup.manifest.keyspaces {
        let checked = existing(options).check(admin, &saved.name).await;
        checked.map_err(KeyspaceError::suggesting("--into-non-empty"))?;
    }
    Ok(())
}

/// Returns the backup's entries with their new revisions and key counts. An existing target keeps its settings.
pub(in crate::verbs) async fn restore_all(
    admin: &Admin,
    backup: &Backup,
    options: RestoreOptions,
) -> Result<Vec<KeyspaceFile>, KeyspaceError> {
    let mut restored = Vec::new();
    for saved in &backup.manifest.keyspaces {
        let path = backup.folder.join(&saved.file);
        let mut file = snapshot::Reader::open(&path).map_err(in_file(&path))?;
        let target = admin.find(&saved.name).await?.map(|target| target.settings);
        // A first request creates the default keyspace, which is nobody's choice of settings.
        let chosen = target.filter(|settings| *settings != Keyspace::named(Keyspace::DEFAULT));
        let settings = chosen.unwrap_or_else(|| file.settings.clone());
        let loader = Loader::begin(
            admin,
            settings,
            revision_after_restore(file.summary),
            existing(options),
        )
        .await?;
        let next = async || {
            let mut chunk = file.next_chunk().map_err(in_file(&path))?;
            if let Some(chunk) = chunk.as_mut().filter(|_| options.skip_leased) {
                chunk.leases.clear();
                chunk.pairs.retain(|pair| pair.lease == 0);
            }
            Ok(chunk)
        };
        let Summary { revision, keys } = load(loader, &saved.name, saved.keys, next).await?.summary;
        restored.push(KeyspaceFile {
            revision,
            keys,
            ..saved.clone()
        });
    }
    Ok(restored)
}

/// Adds keyspaces to the result of a backup subcommand.
pub(in crate::verbs) fn report((mut document, mut text): Output, keyspaces: &[KeyspaceFile]) -> Output {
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
