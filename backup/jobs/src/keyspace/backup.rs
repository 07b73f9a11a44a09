//! Keyspaces in backups: one snapshot each. The points of a continuous backup hold only the changes after it.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::io::Write;
use std::path::{Path, PathBuf};

use futures_util::TryStreamExt;
use godwit_backup::{
    Backup, Chain, Differences, KeyspaceFile, Progress, RestoreOptions, create_private_file,
};
use godwit_etcd::admin::{Admin, KeyspaceInfo, Remote};
use godwit_etcd::copy::changes::{self, Changes, LeaseTtls, Replayed, SaveError};
use godwit_etcd::copy::{Existing, Export, LoadError, Loader, Reach, Summary, snapshot};
use godwit_etcd::{Code, Endpoint, Status, pb};
use placement::{Keyspace, Settings, ShardId};

use super::import::{in_file, load, revision_after_restore};
use crate::KeyspaceError;

/// Exports of a keyspace that a compaction or an import may overtake.
const ATTEMPTS: u32 = 3;

/// What a continuous backup remembers of each keyspace's leases.
pub(crate) type Leases = BTreeMap<ShardId, LeaseTtls>;

/// With the base's keyspaces in `following`, saves only the changes of those that retain them. It leaves out the
/// `lost` ones.
pub(crate) async fn save_all(
    admin: &Admin,
    directory: &Path,
    lost: &[String],
    mut following: Option<(&[KeyspaceFile], &mut Leases)>,
    tell: Progress<'_>,
) -> Result<Vec<KeyspaceFile>, KeyspaceError> {
    let (mut files, mut keyspaces) = (Vec::new(), admin.list().await?);
    keyspaces.retain(|keyspace| !keyspace.settings.name.ends_with(Keyspace::STAGING_SUFFIX));
    for keyspace in &keyspaces {
        if let Some(fence) = keyspace.closure.clone() {
            let name = keyspace.settings.name.clone();
            return Err(KeyspaceError::Closed { name, fence });
        }
    }
    if let Some((_, leases)) = &mut following {
        leases.retain(|shard, _| keyspaces.iter().any(|keyspace| keyspace.shard == *shard));
    }
    keyspaces.retain(|keyspace| !lost.contains(&keyspace.settings.name));
    for keyspace in keyspaces {
        if let Some((earlier, leases)) = &mut following
            && let ttls = leases.entry(keyspace.shard).or_default()
            && let Some(file) = save_changes(admin, &keyspace, earlier, ttls, directory).await?
        {
            files.push(file);
        } else {
            files.extend(save_with_retries(admin, keyspace, directory, tell).await?);
        }
    }
    Ok(files)
}

/// `None` if the keyspace needs a snapshot.
async fn save_changes(
    admin: &Admin,
    keyspace: &KeyspaceInfo,
    earlier: &[KeyspaceFile],
    ttls: &mut LeaseTtls,
    directory: &Path,
) -> Result<Option<KeyspaceFile>, KeyspaceError> {
    let KeyspaceInfo { shard, settings, .. } = keyspace;
    let snapshot = file_name(*shard, &settings.name);
    let file = Path::new(&snapshot)
        .with_extension("changes")
        .display()
        .to_string();
    let Some(base) = earlier
        .iter()
        .find(|base| base.file == snapshot || base.file == file)
    else {
        return Ok(None);
    };
    let path = &directory.join(&file);
    let write = async {
        let mut out = create_private_file(path)?;
        let changes = Changes::begin(admin.open(*shard), base.revision).await?;
        changes.write(settings, ttls, &mut out).await?;
        out.sync_all()?;
        Ok((changes.summary, KeyspaceFile::measure(path)?))
    };
    match write.await {
        Ok((Summary { revision, keys }, (file_bytes, crc32c))) => Ok(Some(KeyspaceFile {
            name: settings.name.clone(),
            revision,
            keys,
            file,
            file_bytes,
            crc32c,
        })),
        Err(SaveError::NoHistory) => Ok(std::fs::remove_file(path).map(|()| None)?),
        Err(SaveError::Source(status)) => Err(KeyspaceError::Source {
            what: format!("keyspace {}", settings.name),
            status,
        }),
        Err(SaveError::Write(error)) => Err(in_file(path)(error.into())),
    }
}

/// `None` if the keyspace is dropped meanwhile.
async fn save_with_retries(
    admin: &Admin,
    mut keyspace: KeyspaceInfo,
    directory: &Path,
    tell: Progress<'_>,
) -> Result<Option<KeyspaceFile>, KeyspaceError> {
    let mut attempt = 1;
    loop {
        let KeyspaceInfo { shard, settings, .. } = keyspace;
        let export = match attempt {
            1 => Export::begin(admin.open(shard)).await,
            _ => begin_again(admin.open(shard), &settings.name, directory, tell).await,
        };
        let (what, status) = match save(export, shard, &settings, directory, tell).await {
            Err(KeyspaceError::Source { what, status }) if attempt < ATTEMPTS => (what, status),
            saved => return saved.map(Some),
        };
        std::fs::remove_file(directory.join(file_name(shard, &settings.name)))?;
        keyspace = match admin.find(&settings.name).await? {
            None => return Ok(None),
            Some(now) if now.shard != shard || status.code() == Code::OutOfRange => now,
            Some(_) => return Err(KeyspaceError::Source { what, status }),
        };
        attempt += 1;
    }
}

/// Only a repeated export is pinned, since that costs the host a list of the keys, and the backup a second file.
async fn begin_again(
    source: Remote,
    name: &str,
    directory: &Path,
    tell: Progress<'_>,
) -> Result<Export<Remote>, Status> {
    tell(format!(
        "keyspace {name}: compacted or replaced; restarting from a snapshot"
    ));
    match Box::pin(Export::pinned(source.clone(), directory)).await {
        Err(status) => {
            tell(format!(
                "keyspace {name}: no snapshot ({}); reading pages",
                status.message()
            ));
            Export::begin(source).await
        }
        pinned => pinned,
    }
}

fn file_name(shard: ShardId, name: &str) -> String {
    format!("keyspace-{}-{name}.snapshot", shard.0)
}

/// The shard that [`file_name`] was given.
pub(crate) fn shard_of(saved: &KeyspaceFile) -> Option<ShardId> {
    Some(ShardId(saved.file.split('-').nth(1)?.parse().ok()?))
}

pub(crate) async fn save(
    export: Result<Export<impl Endpoint + 'static>, Status>,
    shard: ShardId,
    settings: &Keyspace,
    directory: &Path,
    tell: Progress<'_>,
) -> Result<KeyspaceFile, KeyspaceError> {
    let name = settings.name.clone();
    let file = file_name(shard, &name);
    let path = &directory.join(&file);
    let unreadable = |status| KeyspaceError::Source {
        what: format!("keyspace {name}"),
        status,
    };
    let unwritable = |error: std::io::Error| in_file(path)(error.into());
    let mut out = create_private_file(path).map_err(unwritable)?;
    let export = export.map_err(unreadable)?;
    let Summary { revision, keys } = export.summary();
    let mut pieces = snapshot::write(settings, export);
    while let Some(piece) = pieces.try_next().await.map_err(unreadable)? {
        out.write_all(&piece).map_err(unwritable)?;
    }
    out.sync_all().map_err(unwritable)?;
    tell(format!("keyspace {name}: {keys} keys at revision {revision}"));
    let (file_bytes, crc32c) = KeyspaceFile::measure(path)?;
    Ok(KeyspaceFile {
        name,
        revision,
        keys,
        file,
        file_bytes,
        crc32c,
    })
}

fn existing(options: RestoreOptions) -> Existing {
    if options.into_non_empty {
        Existing::Replace
    } else {
        Existing::Refuse
    }
}

/// Refuses a restore before any of it is written, and names the `flag` that allows it.
pub(crate) async fn check_targets(
    admin: &Admin,
    keyspaces: &[KeyspaceFile],
    options: RestoreOptions,
    flag: &'static str,
) -> Result<(), KeyspaceError> {
    for saved in keyspaces {
        let checked = existing(options).check(admin, &saved.name).await;
        checked.map_err(KeyspaceError::suggesting(flag))?;
    }
    Ok(())
}

/// Whether no keyspace has keys. One that cannot be read may have some.
pub(crate) async fn are_all_empty(admin: &Admin) -> Result<bool, KeyspaceError> {
    for KeyspaceInfo { settings, .. } in admin.list().await? {
        if !settings.name.ends_with(Keyspace::STAGING_SUFFIX)
            && Existing::Refuse.check(admin, &settings.name).await.is_err()
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A keyspace's saved settings, and those that it has in the cluster.
pub(crate) async fn settings_of(
    admin: &Admin,
    backup: &Backup,
    saved: &KeyspaceFile,
) -> Result<(Keyspace, Option<Keyspace>), KeyspaceError> {
    let path = backup.folder.join(&saved.file);
    let settings = changes::read_settings(&path).map_err(in_file(&path))?;
    Ok((
        settings,
        admin.find(&saved.name).await?.map(|target| target.settings),
    ))
}

/// Returns the backup's entries with their new revisions and key counts. With `keeps_users`, an existing target
/// keeps its users and Auth. The backup must have been verified.
pub(crate) async fn restore_all(
    admin: &Admin,
    chain: &Chain,
    keyspaces: Vec<(&KeyspaceFile, Keyspace)>,
    cluster: Option<&Settings>,
    keeps_users: bool,
    options: RestoreOptions,
    tell: Progress<'_>,
) -> Result<Vec<KeyspaceFile>, KeyspaceError> {
    let mut restored = Vec::new();
    for (saved, settings) in keyspaces {
        let (mut file, path) = replay(chain, saved)?;
        let is_in_use = keeps_users && was_written(admin, &saved.name).await?;
        let mut loader = Loader::begin(
            admin,
            settings,
            revision_after_restore(file.summary),
            existing(options),
            // The settings are within the cluster's rule, or were an exception from the same rule before.
            Reach::Widened,
        )
        .await?;
        if let Some(cluster) = cluster.filter(|_| !is_in_use) {
            loader.protect(cluster.rights.keyspace(&saved.name)).await?;
        }
        let next = async || next_chunk(&mut file, options.skip_leased).map_err(in_file(&path));
        let Summary { revision, keys } = load(loader, &saved.name, saved.keys, next, tell).await?.summary;
        restored.push(KeyspaceFile {
            revision,
            keys,
            ..saved.clone()
        });
    }
    Ok(restored)
}

/// Also if all its keys have been deleted since. A new keyspace is at revision 1, and has no users worth keeping.
async fn was_written(admin: &Admin, name: &str) -> Result<bool, LoadError> {
    let found = Existing::Replace.check(admin, name).await?;
    Ok(found.is_some_and(|(_, revision)| revision > 1))
}

/// Counts how replacing a keyspace would change it. It holds two hashes for each saved key in memory.
pub(crate) async fn compare(
    admin: &Admin,
    chain: &Chain,
    saved: &KeyspaceFile,
    skip_leased: bool,
) -> Result<Differences, KeyspaceError> {
    let (hasher, mut values, mut counts) = (RandomState::new(), HashMap::new(), Differences::default());
    let (mut file, path) = replay(chain, saved)?;
    while let Some(chunk) = next_chunk(&mut file, skip_leased).map_err(in_file(&path))? {
        for pair in chunk.pairs {
            counts.data_bytes += (pair.key.len() + pair.value.len()) as u64;
            values.insert(hasher.hash_one(pair.key), hasher.hash_one(pair.value));
        }
    }
    if let Some(target) = admin.find(&saved.name).await? {
        let mut export = Export::begin(admin.open(target.shard)).await?;
        while let Some(chunk) = export.next().await? {
            for pair in chunk.pairs {
                match values.remove(&hasher.hash_one(pair.key)) {
                    Some(value) if value == hasher.hash_one(pair.value) => counts.unchanged += 1,
                    Some(_) => counts.changed += 1,
                    None => counts.deleted += 1,
                }
            }
        }
    }
    counts.added = values.len() as u64;
    Ok(counts)
}

/// Also returns the snapshot's path, for errors.
fn replay(chain: &Chain, saved: &KeyspaceFile) -> Result<(Replayed, PathBuf), KeyspaceError> {
    let mut files = chain.keyspace_files(saved).into_iter();
    let path = files.next().unwrap_or_default();
    let replayed = Replayed::open(&path, files.collect()).map_err(in_file(&path))?;
    Ok((replayed, path))
}

fn next_chunk(file: &mut Replayed, skip_leased: bool) -> Result<Option<pb::Load>, snapshot::ReadError> {
    let mut chunk = file.next_chunk()?;
    if let Some(chunk) = chunk.as_mut().filter(|_| skip_leased) {
        chunk.leases.clear();
        chunk.pairs.retain(|pair| pair.lease == 0);
    }
    Ok(chunk)
}
