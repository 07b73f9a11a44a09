//! The shards under the goal `zone` that several regions use, and that the loss of one region would stop.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::proto::ExposedShard;
use placement::planner::ServedMix;
use placement::{KeyRange, Placement, Region, Shard, ShardId, Survival, Zone};

use crate::partitioner::Partitioner;

/// The mean life of an access.
const LIFE: Duration = Duration::from_secs(600);
/// A region with a smaller share of a shard's accesses does not count as a user.
const SHARE_MIN: f64 = 0.01;
/// In a collection, travelers make a few remote accesses before they are moved, and passive ones move nobody. Neither
/// is a reason to slow every user's writes, so the other regions together need this share and this many accesses.
const COLLECTION_SHARE_MIN: f64 = 0.2;
const COLLECTION_ACCESSES_MIN: f64 = 100.0;
/// Below this, a region's accesses are forgotten.
const ACCESSES_MIN: f64 = 0.1;
/// The status goes to every host with each poll.
const LISTED_MAX: usize = 16;
const PREFIX_BYTES_MAX: usize = 64;
/// Fewer regions cannot outlast the loss of one.
const REGIONS_MIN: usize = 3;

/// Decaying counts of accesses, by shard, version of its range, and the clients' region.
#[derive(Default)]
pub(super) struct Users(BTreeMap<(ShardId, u64), BTreeMap<Region, f64>>);

impl Users {
    /// Takes in the accesses of the last `span`. A shard starts afresh when its range changes.
    pub(super) fn observe(&mut self, state: &Placement, served: &[ServedMix<'_>], span: Duration) {
        let kept = (-span.div_duration_f64(LIFE)).exp();
        self.0.retain(|(id, generation), counts| {
            counts.values_mut().for_each(|count| *count *= kept);
            counts.retain(|_, count| *count >= ACCESSES_MIN);
            !counts.is_empty()
                && state
                    .shard(*id)
                    .is_some_and(|it| it.epoch.generation == *generation)
        });
        let regions = regions_of_zones(state);
        for row in served {
            let Some((shard, region)) = state.shard(row.shard).zip(regions.get(row.origin)) else {
                continue;
            };
            if state.rule_of(shard).survive == Some(Survival::Zone) {
                let counts = self.0.entry((shard.id, shard.epoch.generation)).or_default();
                *counts.entry((*region).clone()).or_default() += row.mix.accesses() as f64;
            }
        }
    }

    /// Those with the most accesses from the regions that would be left, and the number of all.
    pub(super) fn exposed(&self, state: &Placement, partitioner: &Partitioner) -> (Vec<ExposedShard>, u64) {
        let mut found = Vec::from_iter(self.0.iter().filter_map(|((id, _), counts)| {
            let shard = state.shard(*id)?;
            let (region, total) = (needed_region(state, shard)?, counts.values().sum::<f64>());
            let users = counts.iter().filter(|(_, count)| **count >= total * SHARE_MIN);
            let users = Vec::from_iter(users.map(|(region, _)| region.0.clone()));
            let is_shared = !state.collections().covers(&shard.range) || is_collection_shared(counts, region);
            (users.len() > 1 && is_shared).then_some((remote(counts, region) as u64, shard, region, users))
        }));
        found.sort_by_key(|(harmed, ..)| Reverse(*harmed));
        let count = found.len() as u64;
        let listed = found.into_iter().take(LISTED_MAX);
        let listed = listed.map(|(_, shard, region, used_from)| ExposedShard {
            shard_id: shard.id.0,
            region: region.0.clone(),
            used_from,
            remedy: remedy(state, shard, || shared_prefix(state, shard, region, partitioner)),
        });
        (listed.collect(), count)
    }
}

/// The accesses from other regions than `needed`.
fn remote(counts: &BTreeMap<Region, f64>, needed: &Region) -> f64 {
    let others = counts.iter().filter(|(region, _)| *region != needed);
    others.map(|(_, count)| count).sum()
}

fn is_collection_shared(counts: &BTreeMap<Region, f64>, needed: &Region) -> bool {
    let total = counts.values().sum::<f64>();
    remote(counts, needed) >= (total * COLLECTION_SHARE_MIN).max(COLLECTION_ACCESSES_MIN)
}

/// The region without which a shard under `zone` has no quorum.
fn needed_region<'a>(state: &'a Placement, shard: &Shard) -> Option<&'a Region> {
    if state.rule_of(shard).survive != Some(Survival::Zone) || state.survives(shard, Survival::Region) {
        return None;
    }
    let hosts = shard.voter_hosts().into_iter().filter_map(|id| state.host(id));
    let regions = Vec::from_iter(hosts.map(|host| &host.region));
    let votes = |region: &&Region| regions.iter().filter(|other| **other == *region).count();
    regions.iter().copied().max_by_key(votes)
}

fn remedy(state: &Placement, shard: &Shard, shared_prefix: impl FnOnce() -> Option<String>) -> String {
    let hosts = state.hosts().values().filter(|host| host.stays());
    let mut regions = BTreeSet::from_iter(hosts.map(|host| &host.region));
    if regions.len() < REGIONS_MIN {
        return "add hosts in a third region".to_owned();
    }
    regions.retain(|region| state.rule_of(shard).allows(region));
    if regions.len() < REGIONS_MIN {
        return "none within its jurisdiction".to_owned();
    }
    if let Some(keyspace) = &shard.keyspace {
        return format!("godwit keyspace update {} --survive region", keyspace.name);
    }
    let collections = state.collections();
    let owner = collections
        .owner_of(&shard.range.start)
        .filter(|_| collections.covers(&shard.range));
    let prefix = owner
        .map(|name| format!("{name}/"))
        .or_else(|| covering_prefix(&shard.range))
        .or_else(shared_prefix);
    format!(
        "godwit admin rules prefix {} --survive region",
        prefix.as_deref().unwrap_or("PREFIX")
    )
}

/// Like the SDK, it takes a zone's region from its first host.
fn regions_of_zones(state: &Placement) -> BTreeMap<&Zone, &Region> {
    let hosts = state.hosts().values().rev();
    hosts.map(|host| (&host.zone, &host.region)).collect()
}

/// The longest prefix of all keys in `range`.
fn covering_prefix(range: &KeyRange) -> Option<String> {
    let end = range.end.as_ref()?;
    let covers = |prefix: &&str| end.starts_with(prefix.as_bytes()) || is_end_of(prefix.as_bytes(), end);
    prefixes(&range.start).filter(covers).last().map(str::to_owned)
}

fn is_end_of(prefix: &[u8], key: &[u8]) -> bool {
    let parts = prefix.split_last().zip(key.split_last());
    parts.is_some_and(|((last, stem), (next, other))| stem == other && last + 1 == *next)
}

/// Of the first parts of keys that several regions use, the one with the most accesses from outside `needed`.
fn shared_prefix(
    state: &Placement,
    shard: &Shard,
    needed: &Region,
    partitioner: &Partitioner,
) -> Option<String> {
    let (regions, mut uses) = (
        regions_of_zones(state),
        BTreeMap::<String, (u64, BTreeSet<&Region>)>::new(),
    );
    partitioner.visit_sampled(&shard.range, &mut |key, origin| {
        if let Some((prefix, region)) = prefixes(key).next().zip(regions.get(origin).copied()) {
            let (harmed, users) = uses.entry(prefix.to_owned()).or_default();
            *harmed += u64::from(region != needed);
            users.insert(region);
        }
    });
    let shared = uses.into_iter().filter(|(_, (_, users))| users.len() > 1);
    shared
        .max_by_key(|(_, (harmed, _))| *harmed)
        .map(|(prefix, _)| prefix)
}

/// Those that end with a separator, and that a shell takes as they are. The shortest comes first.
fn prefixes(key: &[u8]) -> impl Iterator<Item = &str> {
    let is_plain = |byte: &&u8| byte.is_ascii_alphanumeric() || b"/:._".contains(*byte);
    let length = key.iter().take(PREFIX_BYTES_MAX).take_while(is_plain).count();
    let plain = str::from_utf8(&key[..length]).unwrap_or_default();
    plain.match_indices(['/', ':']).map(move |(at, _)| &plain[..=at])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn travelers_do_not_make_a_collection_shared() {
        // The first region is the needed one.
        let is_shared = |counts: &[f64]| {
            let regions = (0..).map(|number: u32| Region(number.to_string()));
            let counts = BTreeMap::from_iter(regions.zip(counts.iter().copied()));
            is_collection_shared(&counts, &Region("0".to_owned()))
        };
        assert!(!is_shared(&[5.0, 5.0]));
        assert!(!is_shared(&[98_000.0, 2_000.0]));
        assert!(is_shared(&[700.0, 300.0]));
        assert!(is_shared(&[140.0; 7]));
    }

    #[test]
    fn the_advised_prefix_covers_the_whole_shard() {
        let of = |start: &str, end: &str| {
            covering_prefix(&KeyRange {
                start: start.into(),
                end: (!end.is_empty()).then(|| end.into()),
            })
        };
        assert_eq!(of("email/", "email0").as_deref(), Some("email/"));
        assert_eq!(of("app/email/a", "app/email/k").as_deref(), Some("app/email/"));
        assert_eq!(of("app/email/a", "app/name/").as_deref(), Some("app/"));
        assert_eq!(
            [
                of("email/", ""),
                of("email/", "f"),
                of("", "b"),
                of("a b/", "a b0")
            ],
            [const { None }; 4]
        );
    }
}
