//! Fits replayed replicas together into one key space, its keyspaces and its settings.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use client::KeyRange;
use placement::{Keyspace, Lineage, Placement, SavedPolicy, SavedRights, Settings, ShardId};
use storage::seeded_bug;
use storage::shard::intents::Stage;
use storage::shard::{ShardRange, ShardStore};

use super::directory::{Directory, OfflineError};
use super::replay::{Replay, lineage};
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
    /// The shards that are known to lack their newest writes, or to have lost them to damage.
    pub outdated: BTreeMap<ShardId, Outdated>,
    /// Whether a restore was unfinished, so that the data may be a part of its backup.
    pub is_half_restored: bool,
    replaced: BTreeMap<(ShardId, Lineage), ShardStore>,
}

/// Why a shard of a [`Salvage`] is not up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Outdated {
    #[error("the WAL is damaged")]
    DamagedWal,
    #[error("the cluster has replaced these replicas")]
    Superseded,
    #[error("a file is damaged")]
    DamagedFile,
    #[error("a replica may be superseded: an `orders` file is damaged")]
    LostFences,
    #[error("a replica may be superseded: the recovered placement group was not found")]
    OldPlacement,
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
    #[error("a keyspace whose name was lost is saved as {0}, without its users and settings")]
    Renamed(String),
    #[error("the WAL in {} is read only up to its damage: {}", .0.display(), .1)]
    DamagedWal(PathBuf, storage::log::OpenLogError),
    #[error("{0} is damaged and not used")]
    DamagedFile(PathBuf),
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
            replaced,
            mut doubts,
            minorities,
            damaged,
            fenced,
            ..
        } = Replay::run(&directories);
        if !minorities.is_empty() {
            doubts.push(Doubt::Minority(minorities.iter().map(|shard| shard.0).collect()));
        }
        let maps = directories.iter().filter_map(|directory| directory.map.clone());
        let map = maps
            .chain(placement.as_ref().map(ShardMap::of))
            .max_by_key(|map| map.version)
            .unwrap_or_default();
        let (mut unnamed, native): (BTreeMap<_, _>, BTreeMap<_, _>) = stores
            .into_iter()
            .partition(|(_, store)| store.limits().is_keyspace());
        let is_half_restored = !map.restores.unfinished.is_empty()
            || native.values().any(|store| store.map_version_min() > map.version);
        let held = Vec::from_iter(native.iter().map(|(shard, store)| (*shard, store.range())));
        let ranges = cover(&held, &fenced);
        let superseded = superseded(&map, &ranges, [&native, &unnamed])
            .into_iter()
            .chain(fenced);
        let mut outdated: BTreeMap<_, _> = maybe_superseded(&directories, placement.as_ref())
            .into_iter()
            .chain(damaged.iter().map(|shard| (*shard, Outdated::DamagedWal)))
            .chain(superseded.map(|shard| (shard, Outdated::Superseded)))
            .collect();
        let lacks_placement = placement.is_none()
            || minorities.contains(&ShardId::PLACEMENT)
            || outdated.contains_key(&ShardId::PLACEMENT);
        for file in directories.iter().flat_map(|it| &it.damaged_files) {
            doubts.push(Doubt::DamagedFile(file.clone()));
            // A quorum of the current placement group has all the settings that these files repeat.
            if lacks_placement {
                outdated
                    .entry(ShardId::PLACEMENT)
                    .or_insert(Outdated::DamagedFile);
            }
        }
        let mut keyspaces: Vec<_> = map
            .keyspaces
            .into_iter()
            .map(|(shard, keyspace)| (keyspace.settings, unnamed.remove(&shard)))
            .filter(|(keyspace, _)| !keyspace.name.ends_with(Keyspace::STAGING_SUFFIX))
            .collect();
        let fences = directories
            .iter()
            .flat_map(|directory| directory.orders.fenced.values());
        let kept = fences.filter(|by| by.is_kept).map(|by| ShardId(by.shard));
        // A damaged file may have held a keyspace's name or fence.
        let uncertain = shards_in(&directories, |it| {
            it.has_lost_fences || (it.has_lost_map && lacks_placement)
        });
        for shard in kept.chain(uncertain) {
            if let Some(store) = unnamed.remove(&shard) {
                let name = format!("lost-{}", shard.0);
                keyspaces.push((Keyspace::named(&name), Some(store)));
                doubts.push(Doubt::Renamed(name));
            }
        }
        doubts.extend(unnamed.into_keys().map(Doubt::Unnamed));
        let auths = directories.iter().map(|directory| &directory.auth);
        let auth = auths
            .chain(placement.as_ref().map(Placement::auth))
            .max_by_key(|auth| auth.revision);
        let mut found = Self {
            cluster_id: first.cluster_id.clone(),
            ranges: ranges
                .into_iter()
                .map(|(range, shard)| (range, shard.map(|shard| native[&shard].clone())))
                .collect(),
            keyspaces,
            settings: Settings {
                rights: SavedRights::of(auth.unwrap_or(&first.auth)),
                policy: placement.as_ref().map(SavedPolicy::of),
            },
            doubts,
            outdated,
            is_half_restored,
            replaced,
        };
        found.take_absorbed_ranges(&(&minorities | &damaged));
        found.finish_transactions();
        let damage = directories
            .into_iter()
            .filter_map(|it| Some(Doubt::DamagedWal(it.path, it.wal.damage?)));
        found.doubts.extend(damage);
        Ok(found)
    }

    /// Why one of its stores is known to lack writes.
    pub fn why_outdated(&self, store: &ShardStore) -> Option<Outdated> {
        let shard = ShardId(store.shard_id());
        match self.replaced.contains_key(&(shard, lineage(store))) {
            true => Some(Outdated::Superseded),
            false => self.outdated.get(&shard).copied(),
        }
    }

    /// Applies the prepared parts of transactions that have a commit record. All others count as aborted.
    /// The records of a group that supplies no keys decide nothing.
    fn finish_transactions(&self) {
        let stores = self.ranges.iter().filter_map(|(_, store)| store.as_ref());
        let stores = BTreeMap::from_iter(stores.map(|store| ((store.shard_id(), lineage(store)), store)));
        let intents = stores.values().flat_map(|store| store.intents());
        for record in Vec::from_iter(intents.filter(|intent| intent.stage == Stage::Committed)) {
            stores.values().for_each(|store| store.apply_prepared(&record.id));
        }
    }

    /// A replaced group has the newest copy of a range that it absorbed, unless that range's own group went on.
    /// The `incomplete` groups may have been frozen by entries that were not found.
    fn take_absorbed_ranges(&mut self, incomplete: &BTreeSet<ShardId>) {
        let mut groups = Vec::from_iter(self.replaced.values());
        groups.sort_by_key(|store| store.generation());
        for replaced in groups.into_iter().rev() {
            let held = replaced.range();
            let is_behind = |store: &ShardStore| {
                store.generation() < held.r#gen
                    && (store.is_frozen() || incomplete.contains(&ShardId(store.shard_id())))
            };
            for (mut range, store) in std::mem::take(&mut self.ranges) {
                if !held.contains(&range.start) || !store.as_ref().is_none_or(is_behind) {
                    self.ranges.push((range, store));
                    continue;
                }
                let rest = held
                    .end
                    .clone()
                    .filter(|end| range.contains(end))
                    .map(|start| KeyRange {
                        end: std::mem::replace(&mut range.end, start.clone()),
                        start,
                    });
                self.ranges.push((range, Some(replaced.clone())));
                self.ranges.extend(rest.map(|rest| (rest, store)));
            }
        }
    }
}

/// The shards that a forced recovery may have replaced, when the records that would show it are missing.
fn maybe_superseded(directories: &[Directory], placement: Option<&Placement>) -> BTreeMap<ShardId, Outdated> {
    let mut shards = BTreeMap::new();
    let eras = directories.iter().map(|it| it.orders.era);
    let (oldest, newest) = (eras.clone().min(), eras.max());
    if placement.map(Placement::era).or(oldest) < newest {
        let behind = shards_in(directories, |it| Some(it.orders.era) < newest);
        shards.extend(
            behind
                .chain([ShardId::PLACEMENT])
                .map(|shard| (shard, Outdated::OldPlacement)),
        );
    }
    if directories.iter().any(|it| it.has_lost_fences) {
        let unfenced = shards_in(directories, |it| it.has_lost_fences);
        shards.extend(
            unfenced
                .chain([ShardId::PLACEMENT])
                .map(|shard| (shard, Outdated::LostFences)),
        );
    }
    shards
}

/// The shards with a replica in one of the selected directories.
fn shards_in(
    directories: &[Directory],
    is_selected: impl Fn(&&Directory) -> bool,
) -> impl Iterator<Item = ShardId> {
    let replicas = directories.iter().filter(is_selected).flat_map(|it| &it.replicas);
    replicas.map(|(shard, _)| *shard)
}

/// The shards that supply keys for which the map has a later lineage.
fn superseded(
    map: &ShardMap,
    ranges: &[(KeyRange, Option<ShardId>)],
    stores: [&BTreeMap<ShardId, ShardStore>; 2],
) -> Vec<ShardId> {
    let owner = |key: &Bytes| ranges[ranges.partition_point(|(range, _)| range.start <= key) - 1].1;
    let starts = ranges
        .iter()
        .map(|(range, _)| &range.start)
        .chain(map.shards.iter().map(|route| &route.start));
    let native = starts.filter_map(|key| Some((owner(key)?, map.shard_of(key)?.r#gen)));
    let keyspaces = map
        .keyspaces
        .iter()
        .map(|(shard, keyspace)| (*shard, keyspace.route.r#gen));
    let is_superseded = |(shard, generation): &(ShardId, u64)| {
        let store = stores.iter().find_map(|stores| stores.get(shard));
        store.is_some_and(|store| lineage(store) < Lineage::of(*generation))
    };
    native
        .chain(keyspaces)
        .filter(is_superseded)
        .map(|(shard, _)| shard)
        .collect()
}

/// Divides the key space among shards whose ranges may overlap, since some replicas missed a split or merge.
/// The highest generation has a key's newest state (see [`Lineage`]). Before cluster version 7 a forced recovery starts
/// no lineage, and only the fence on a replica shows that it is superseded.
fn cover(held: &[(ShardId, ShardRange)], fenced: &BTreeSet<ShardId>) -> Vec<(KeyRange, Option<ShardId>)> {
    let bounds = held
        .iter()
        .flat_map(|(_, range)| [range.start.clone(), range.end.clone().unwrap_or_default()]);
    let mut pieces: Vec<(KeyRange, Option<ShardId>)> = Vec::new();
    for start in BTreeSet::from_iter(bounds.chain([Bytes::new()])) {
        let holders = held.iter().filter(|(_, range)| range.contains(&start));
        let owner = holders
            .max_by_key(|(shard, range)| {
                // Seeded bug B83: a backup prefers a split's new shard, even if a recovery has superseded it.
                let newest = seeded_bug::is_on("B83").then_some(*shard);
                (
                    newest,
                    Lineage::of(range.r#gen),
                    !fenced.contains(shard),
                    range.r#gen,
                )
            })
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
        let without_fenced = cover(&held, &[ShardId(2)].into());
        assert!(without_fenced.iter().all(|(_, shard)| *shard != Some(ShardId(2))));
        let shown = cover(&held, &BTreeSet::new())
            .into_iter()
            .map(|(KeyRange { start, end }, shard)| {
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
        assert_eq!(cover(&[], &BTreeSet::new()), [(KeyRange::all(), None)]);
    }
}
