//! When a disk may be spoilt, and how bits flip on one.

use std::path::{Path, PathBuf};

use placement::Role::Voter;
use placement::{HostId, HostState, MigrationKind, Placed, Placement, Shard};
use server::host::Host;
use storage::disk::Disk;
use storage::sim_disk::SimDisk;

use super::plan::pick;
use super::survival::newest;
use super::world::{SimHost, World};
use crate::generate::Chance;

/// Hosts without which no disk is spoilt: three replicas, and one host to make a new one on.
const HOSTS_TO_SPOIL_MIN: usize = 4;
/// Voters of every group when a disk is spoilt.
const VOTERS_MIN: usize = 3;
/// Whether every group has a majority without any one host.
pub(super) fn may_spoil(world: &World<'_>) -> bool {
    let whole = |host: Host| {
        host.look_at_placement(|placement| {
            let voters = |shard: &Shard| {
                shard
                    .replicas
                    .values()
                    .filter(|replica| replica.role == Voter)
                    .count()
            };
            !placement.shards().is_empty()
                && placement
                    .shards()
                    .values()
                    .all(|shard| voters(shard) >= VOTERS_MIN)
        })
    };
    let running = world.hosts.iter().filter_map(SimHost::host);
    world.hosts.len() >= HOSTS_TO_SPOIL_MIN && running.filter_map(whole).any(|whole| whole)
}

/// Whether a machine is a member, and every group keeps its majority without any of the ids that it has had.
pub(super) fn may_wipe_again(world: &World<'_>, number: usize) -> bool {
    let is_expendable = |state: &Placement| {
        let member = state.host(world.hosts[number].host()?.id())?;
        let is_here = |id: HostId| state.host(id).is_some_and(|host| host.address == member.address);
        let count = |end: Option<Placed>| usize::from(end.is_some_and(|end| is_here(end.host)));
        let survives = |shard: &Shard| {
            let active = shard.active.and_then(|id| state.migration(id));
            let gained = active.map_or(0, |migration| match migration.kind {
                MigrationKind::Shift => shard.standbys().filter(|(_, host)| is_here(*host)).count(),
                kind if kind.copies() => count(migration.dst).saturating_sub(count(migration.src)),
                _ => 0,
            });
            shard.voter_count() >= VOTERS_MIN
                && shard.voters().filter(|(_, host)| is_here(*host)).count() + gained <= 1
        };
        Some(member.state == HostState::Up && state.shards().values().all(survives))
    };
    newest(world, is_expendable).flatten() == Some(true)
}

/// Flips a bit of some file that the host keeps; whether there was one. Zero bytes are skipped, since most of a
/// replica's file is unused.
pub(super) fn flip(chance: &mut Chance, disk: &SimDisk) -> bool {
    let folder = ["/data/replicas", "/data/replicas", "/data"][pick(chance, 3)];
    let files: Vec<(PathBuf, Vec<u64>)> = disk
        .list(Path::new(folder))
        .unwrap_or_default()
        .into_iter()
        .filter_map(|path| Some((path.clone(), used_offsets(&disk.image(&path).ok()?))))
        .filter(|(_, used)| !used.is_empty())
        .collect();
    if files.is_empty() {
        return false;
    }
    let (path, used) = &files[pick(chance, files.len())];
    let bit = u8::try_from(chance.below(8)).unwrap_or(0);
    disk.flip(path, used[pick(chance, used.len())], bit).is_ok()
}

fn used_offsets(image: &[u8]) -> Vec<u64> {
    let used = (0..).zip(image).filter(|(_, byte)| **byte != 0);
    used.map(|(offset, _)| offset).collect()
}
