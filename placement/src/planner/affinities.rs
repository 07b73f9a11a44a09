//! The host affinity scores that each window logs for operators, bounded for one shard and for one entry.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::{Forecast, PPM, PlacementView};
use crate::{Command, HostAffinityScores, HostId, HostState, ShardId, WindowId, Zone};

/// In a cluster with more hosts, one host stands for its zone.
pub(super) const SCORED_HOSTS_MAX: usize = 16;
const SHARDS_PER_ENTRY: usize = 1_024;

/// The entries that record the scores of `shards`. A zone's share goes to its hosts in equal parts; that of a zone
/// without a host goes to nobody.
pub fn affinity_entries(
    view: &PlacementView,
    forecast: &Forecast,
    shards: &[ShardId],
    window: WindowId,
    now_ms: u64,
) -> Vec<Command> {
    let mut zones = BTreeMap::<&Zone, Vec<HostId>>::new();
    for (id, host) in view
        .hosts
        .iter()
        .filter(|(_, host)| host.state != HostState::Removed)
    {
        zones.entry(&host.zone).or_default().push(*id);
    }
    let is_small = zones.values().map(Vec::len).sum::<usize>() <= SCORED_HOSTS_MAX;
    let score = |id: &ShardId| {
        let (shard, shares) = (view.shards.get(id)?, &forecast.shards.get(id)?.shares);
        let mut parts = Vec::new();
        for (zone, hosts) in &zones {
            let share = u64::from(shares.of(zone));
            if is_small {
                parts.extend(hosts.iter().map(|host| (*host, share / hosts.len() as u64)));
            } else if share > 0 {
                let mut own = shard
                    .home_host()
                    .into_iter()
                    .chain(shard.voters().map(|(_, host)| host));
                parts.push((
                    own.find(|host| hosts.binary_search(host).is_ok())
                        .unwrap_or(hosts[0]),
                    share,
                ));
            }
        }
        Some((*id, largest_as_whole(parts)?))
    };
    let entries = shards.chunks(SHARDS_PER_ENTRY).filter_map(|shards| {
        let (scores, model) = (
            BTreeMap::from_iter(shards.iter().filter_map(score)),
            forecast.model.clone(),
        );
        (!scores.is_empty()).then_some(Command::RecordAffinities {
            window,
            model,
            scores,
            now_ms,
        })
    });
    entries.collect()
}

fn largest_as_whole(mut parts: Vec<(HostId, u64)>) -> Option<HostAffinityScores> {
    parts.sort_by_key(|(_, part)| Reverse(*part));
    parts.truncate(SCORED_HOSTS_MAX);
    let total: u64 = parts.iter().map(|(_, part)| part).sum();
    let mut scores = BTreeMap::new();
    for (host, part) in &parts {
        scores.insert(*host, (part * u64::from(PPM)).checked_div(total)? as u32);
    }
    let rest = PPM - scores.values().sum::<u32>();
    *scores.get_mut(&parts.first()?.0)? += rest;
    Some(HostAffinityScores(scores))
}
