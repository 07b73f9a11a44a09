//! Fits replayed replicas together into one key space, its keyspaces and its settings.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use client::KeyRange;
use placement::{Keyspace, Placement, SavedPolicy, SavedRights, Settings, ShardId};
use storage::shard::intents::Stage;
use storage::shard::{ShardRange, ShardStore};

use super::directory::{Directory, OfflineError};
use super::replay::Replay;
use crate::host::ShardMap;

/// What stopped hosts hold. A store of `None` means that none of them has the data.
pub struct Salvage {
    /// Their cluster.
    pub cluster_id: String,
    /// The native key space, in key order and without gaps.
    pub ranges: Vec<(KeyRange, Option<ShardStore>)>,
    /// The keyspaces, without unfinished imports.
    pub keyspaces: Vec<(Keyspace, Option<ShardStore>)>,
    /// The newest settings found.
    pub settings: Settings,
    /// What the operator should know.
    pub doubts: Vec<Doubt>,
}

/// Why a [`Salvage`] may lack data.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Doubt {
    #[error("the replica of shard {} in {} is not used: {}", .0.0, .1.display(), .2)]
    Unusable(ShardId, PathBuf, io::Error),
    #[error(
        "only a minority of the voters was found for shards {0:?}: their newest writes may be missing, and a \
         transaction over shards may be incomplete"
    )]
    Minority(Vec<u64>),
    #[error("shard {} is left out: it holds a keyspace that was dropped, or whose name is unknown", .0.0)]
    Unnamed(ShardId),
}

impl Salvage {
    /// Reads data directories without changing them. The stores are copies in `scratch`, an empty directory.
    pub fn read(paths: &[PathBuf], scratch: &Path) -> Result<Self, OfflineError> {
        let open =
            |(number, path): (usize, &PathBuf)| Directory::open(path, &scratch.join(number.to_string()));
        let directories: Vec<_> = paths.iter().enumerate().map(open).collect::<Result<_, _>>()?;
        let first = directories
            .first()
            .ok_or_else(|| OfflineError::NoMember(PathBuf::new()))?;
        if let Some(other) = directories
            .iter()
            .find(|other| other.cluster_id != first.cluster_id)
        {
            return Err(OfflineError::Clusters(first.path.clone(), other.path.clone()));
        }
        let Replay {
            placement,
            stores,
            mut doubts,
            minorities,
            ..
        } = Replay::run(&directories);
        if !minorities.is_empty() {
            doubts.push(Doubt::Minority(minorities.iter().map(|shard| shard.0).collect()));
        }
        let (mut unnamed, native): (BTreeMap<_, _>, BTreeMap<_, _>) = stores
            .into_iter()
            .partition(|(_, store)| store.limits().is_keyspace());
        finish_transactions(&native);
        let maps = directories.iter().filter_map(|directory| directory.map.clone());
        let map = maps
            .chain(placement.as_ref().map(ShardMap::of))
            .max_by_key(|map| map.version);
        let keyspaces = map
            .into_iter()
            .flat_map(|map| map.keyspaces)
            .map(|(shard, keyspace)| (keyspace.settings, unnamed.remove(&shard)))
            .filter(|(keyspace, _)| !keyspace.name.ends_with(Keyspace::STAGING_SUFFIX))
            .collect();
        doubts.extend(unnamed.into_keys().map(Doubt::Unnamed));
        let auths = directories.iter().map(|directory| &directory.auth);
        let auth = auths
            .chain(placement.as_ref().map(Placement::auth))
            .max_by_key(|auth| auth.revision);
        let held = Vec::from_iter(native.iter().map(|(shard, store)| (*shard, store.range())));
        let ranges = cover(&held).into_iter();
        Ok(Self {
            cluster_id: first.cluster_id.clone(),
            ranges: ranges
                .map(|(range, shard)| (range, shard.map(|shard| native[&shard].clone())))
                .collect(),
            keyspaces,
            settings: Settings {
                rights: SavedRights::of(auth.unwrap_or(&first.auth)),
                policy: placement.as_ref().map(SavedPolicy::of),
            },
            doubts,
        })
    }
}

/// Applies the prepared parts of transactions that have a commit record. All others count as aborted.
fn finish_transactions(stores: &BTreeMap<ShardId, ShardStore>) {
    let intents = stores.values().flat_map(ShardStore::intents);
    for record in Vec::from_iter(intents.filter(|intent| intent.stage == Stage::Committed)) {
        stores.values().for_each(|store| store.apply_prepared(&record.id));
    }
}

/// Divides the key space among shards whose ranges may overlap, since some replicas missed a split or merge.
/// Both raise the generation, so the highest one has a key's newest state.
fn cover(held: &[(ShardId, ShardRange)]) -> Vec<(KeyRange, Option<ShardId>)> {
    let bounds = held
        .iter()
        .flat_map(|(_, range)| [range.start.clone(), range.end.clone().unwrap_or_default()]);
    let mut pieces: Vec<(KeyRange, Option<ShardId>)> = Vec::new();
    for start in BTreeSet::from_iter(bounds.chain([Bytes::new()])) {
        let holders = held.iter().filter(|(_, range)| range.contains(&start));
        let owner = holders
            .max_by_key(|(_, range)| range.r#gen)
            .map(|(shard, _)| *shard);
        match pieces.last_mut() {
            Some((_, before)) if *before == owner => continue,
            Some((range, _)) => range.end = start.clone(),
            None => {}
        }
        pieces.push((
            KeyRange {
                start,
                end: Bytes::new(),
            },
            owner,
        ));
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_generation_has_a_key_and_a_gap_has_no_shard() {
        let held = [
            (1, "", "m", 1),
            (2, "c", "f", 3),
            (3, "p", "t", 1),
            (4, "p", "x", 2),
        ];
        let held = held.map(|(shard, start, end, r#gen)| {
            (
                ShardId(shard),
                ShardRange {
                    start: start.into(),
                    end: Some(end.into()),
                    r#gen,
                },
            )
        });
        let shown = cover(&held).into_iter().map(|(KeyRange { start, end }, shard)| {
            format!(
                "{}-{}:{}",
                start.escape_ascii(),
                end.escape_ascii(),
                shard.map_or(0, |shard| shard.0)
            )
        });
        assert_eq!(
            Vec::from_iter(shown),
            ["-c:1", "c-f:2", "f-m:1", "m-p:0", "p-x:4", "x-:0"]
        );
        assert_eq!(cover(&[]), [(KeyRange::all(), None)]);
    }
}
