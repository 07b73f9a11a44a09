//! A backup from the data directories of stopped hosts.

use std::io;
use std::path::Path;

use client::{KeyRange, KeyValue};
use godwit_backup::{Manifest, OfflineBackup, Order, Progress};
use godwit_etcd::copy::{Export, StoredKeyspace};
use godwit_node::host::offline::Salvage;
use placement::ShardId;
use storage::shard::ShardStore;

use crate::CreateJob;
use crate::keyspace::backup as keyspaces;
use crate::missing::describe;
use crate::{BackupError, settings};

const PAGE_PAIRS: usize = 10_000;
const PAGE_BYTES: usize = 4 << 20;

pub(crate) async fn create(
    job: &CreateJob,
    order: Order,
    scratch: &Path,
    tell: Progress<'_>,
) -> Result<Manifest, BackupError> {
    // Each shard takes a descriptor. If there are too few, opening one says so.
    drop(godwit_node::process::raise_open_files_limit());
    let found = Salvage::read(&job.from_data_dir, scratch)?;
    found
        .doubts
        .iter()
        .for_each(|doubt| tell(format!("warning: {doubt}")));
    let lost_keyspaces = Vec::from_iter(absent(&found.keyspaces).map(|keyspace| keyspace.name.clone()));
    let lost_writes = lost_writes(&found);
    let mut lost = describe(absent(&found.ranges).cloned(), &lost_keyspaces);
    lost.extend_from_slice(&lost_writes);
    if !lost.is_empty() && !job.allow_partial {
        return Err(BackupError::Missing(lost));
    }
    if !job.allow_partial {
        settings::refuse_gaps(&found.settings)?;
    }
    let directory = order.folder.clone();
    let mut backup = OfflineBackup::begin(order, found.cluster_id)?;
    backup.add_missing_writes(lost_writes);
    for (range, store) in &found.ranges {
        match store {
            Some(store) => backup.add(store.shard_id(), range, store.revision(), pages(store, range))?,
            None => backup.add_missing(range)?,
        }
        backup.add_append_floor(store.as_ref().map_or(0, |store| store.append_floor()));
        // Lets a signal end the backup.
        tokio::task::yield_now().await;
    }
    let mut files = Vec::new();
    for (keyspace, store) in found.keyspaces {
        if let Some(store) = store {
            let shard = ShardId(store.shard_id());
            let export = Export::begin(StoredKeyspace(store)).await;
            files.push(keyspaces::save(export, shard, &keyspace, &directory, tell).await?);
        }
    }
    settings::save(Some(&found.settings), &directory, tell)?;
    Ok(backup.finish(files, lost_keyspaces)?)
}

fn lost_writes(found: &Salvage) -> Vec<String> {
    let names = Vec::from_iter(found.keyspaces.iter().map(|(keyspace, _)| keyspace.name.clone()));
    let parts = describe(found.ranges.iter().map(|(range, _)| range.clone()), &names);
    let stores = found
        .ranges
        .iter()
        .map(|(_, store)| store)
        .chain(found.keyspaces.iter().map(|(_, store)| store));
    let writes = parts.into_iter().zip(stores).filter_map(|(part, store)| {
        let store = store.as_ref()?;
        let cause = found.why_outdated(store)?;
        Some(format!(
            "any writes after revision {} to {part} ({cause})",
            store.revision()
        ))
    });
    let settings = found.outdated.get(&ShardId::PLACEMENT);
    writes
        .chain(settings.map(|cause| format!("any recent changes of users, rules and keyspaces ({cause})")))
        .chain(
            found
                .is_half_restored
                .then(|| "the rest of an unfinished restore".to_owned()),
        )
        .collect()
}

fn absent<T>(found: &[(T, Option<ShardStore>)]) -> impl Iterator<Item = &T> {
    found
        .iter()
        .filter(|(_, store)| store.is_none())
        .map(|(item, _)| item)
}

fn pages(store: &ShardStore, range: &KeyRange) -> impl Iterator<Item = io::Result<Vec<KeyValue>>> {
    let (mut start, end) = (
        Some(range.start.clone()),
        (!range.end.is_empty()).then_some(&range.end[..]),
    );
    std::iter::from_fn(move || {
        let page = store.scan(&start.take()?, end, PAGE_PAIRS, PAGE_BYTES);
        Some(page.map_err(io::Error::other).map(|page| {
            start = page.next;
            page.pairs.into_iter().map(godwit_node::key_value).collect()
        }))
    })
}
