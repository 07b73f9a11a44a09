//! Splits by load: finds the hot shards in each poll, has their keys sampled, and queues all of their cuts at once.
//!
//! A shard is cut if it exceeds `shards.accesses_max_per_s`, or if its host is busy, another in its region is not, and
//! it is too hot to move as a whole. [`placement::planner::quorum::relieve`] then spreads the parts.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use client::proto::HotShard;
use godwit_control::profiler::HOT_SHARDS_MAX;
use godwit_control::sync::lock_unpoisoned as lock;
use placement::planner::quorum::Traffic;
use placement::{HostId, KeyRange, Origin, Placement, Shard, ShardId, SplitCause};

use super::Partitioner;
use super::cut_search::{CutOrder, CutOrders, CutSearch, Found, HotReplies};
use super::cuts::Cut;
use super::hot_cuts::Verdict;
use crate::config::ShardsConfig;

const BUSY_PER_S: u64 = 2_500;
const PARTS_MAX: u64 = 16;
/// Verdicts go to every host with each poll.
const LISTED_MAX: usize = 16;

/// The rate above which a host is busy. It follows a limit for shards that is very low or was raised.
pub(crate) fn busy_per_s(config: &ShardsConfig) -> u64 {
    match config.accesses_max_per_s {
        0 => u64::MAX,
        max => BUSY_PER_S.clamp(max / 20, max),
    }
}

/// The least load that is worth a shard of its own.
pub(super) fn part_min_per_s(config: &ShardsConfig) -> u64 {
    busy_per_s(config).div_ceil(4)
}

/// The shards that should be cut, with their samples so far.
#[derive(Default)]
pub(super) struct HotShards(BTreeMap<ShardId, Candidate>);

struct Candidate {
    home: HostId,
    order: CutOrder,
    search: CutSearch,
    verdict: Verdict,
}

/// A hot shard with the reason for its cuts, or why it gets none.
type Judged = Result<(Candidate, String), Verdict>;

/// Why a shard should be cut, and into how many parts.
struct Need {
    parts: usize,
    exceeds_limit: bool,
    reason: String,
}

impl Candidate {
    fn new(home: HostId, range: KeyRange, need: &Need) -> Self {
        Self {
            home,
            order: CutOrder {
                range,
                parts: need.parts,
                exceeds_limit: need.exceeds_limit,
            },
            search: CutSearch::default(),
            verdict: Verdict::Sampling,
        }
    }

    /// Takes the result of a search, and returns its cuts.
    fn conclude(&mut self, found: Found, reason: &str) -> Vec<Cut> {
        self.verdict = found.as_ref().err().copied().unwrap_or(Verdict::Splitting);
        let mut keys = found.unwrap_or_default();
        // The median first, in case that `shards.count_max` leaves no room for all.
        let middle = keys.len() / 2;
        keys.rotate_left(middle);
        let cut = |at| Cut {
            at,
            cause: SplitCause::Load,
            reason: reason.to_owned(),
        };
        keys.into_iter().map(cut).collect()
    }
}

impl Partitioner {
    /// The shards whose keys `host` should sample, and the encoded orders for those that it cuts itself.
    pub(crate) fn shards_to_sample(&self, host: HostId) -> (Vec<u64>, Vec<u8>) {
        let hot = lock(&self.hot);
        let own = hot.0.iter().filter(|(_, candidate)| candidate.home == host);
        let shards = BTreeMap::from_iter(own.map(|(id, it)| (*id, it.order.clone())).take(HOT_SHARDS_MAX));
        if shards.is_empty() {
            return Default::default();
        }
        let (ids, splitting) = (
            shards.keys().map(|id| id.0).collect(),
            self.term.state().splitting().clone(),
        );
        (
            ids,
            serde_json::to_vec(&CutOrders { splitting, shards }).unwrap_or_default(),
        )
    }

    /// Takes in one poll's replies, queues the cuts that are due, and publishes the verdicts.
    pub(crate) fn split_hot(&self, mut replies: HotReplies) {
        let mut hot = lock(&self.hot);
        let splitting = self.term.state().splitting().clone();
        let (mut before, mut cuts, mut listed) = (std::mem::take(&mut hot.0), Vec::new(), Vec::new());
        for (id, judged) in self.hot_shards() {
            let verdict = judged.map(|(fresh, reason)| {
                let candidate = hot.0.entry(id).or_insert(fresh);
                if let Some(known) = before.remove(&id)
                    && (known.home, &known.order.range) == (candidate.home, &candidate.order.range)
                {
                    (candidate.search, candidate.verdict) = (known.search, known.verdict);
                    let sample = replies.samples.remove(&id).unwrap_or_default();
                    let here = candidate.search.advance(sample, &candidate.order, &splitting);
                    if let Some(found) = replies.found.remove(&id).or(here) {
                        cuts.extend(candidate.conclude(found, &reason));
                    }
                }
                candidate.verdict
            });
            let (Ok(verdict) | Err(verdict)) = verdict;
            let (verdict, reason) = verdict.describe();
            listed.push(HotShard {
                shard_id: id.0,
                verdict: verdict.to_owned(),
                reason: reason.to_owned(),
            });
        }
        listed.truncate(LISTED_MAX);
        self.term.published().hot_shards = listed;
        if !cuts.is_empty() {
            self.queue_cuts(cuts);
        }
    }

    /// The shards of busy hosts that have load for two parts, the hottest first.
    fn hot_shards(&self) -> Vec<(ShardId, Judged)> {
        let (config, traffic) = (&self.term.config().shards, self.observer.traffic());
        let (may_split, may_spread) = (self.term.may_propose(Origin::Balance), self.term.may_spread());
        let state = self.term.state();
        let has_room = self.has_room(&state, state.native_shards().count(), SplitCause::Load);
        let (mut served, mut hot) = (BTreeMap::<HostId, u64>::new(), Vec::new());
        for (shard, home) in state
            .data_shards()
            .filter_map(|shard| Some((shard, shard.home_host()?)))
        {
            *served.entry(home).or_default() += traffic.per_s(shard.id);
            hot.extend((traffic.per_s(shard.id) >= 2 * part_min_per_s(config)).then_some((shard, home)));
        }
        hot.retain(|(_, home)| served[home] > busy_per_s(config));
        hot.sort_by_key(|(shard, _)| Reverse(traffic.per_s(shard.id)));
        let judged = hot.into_iter().map(|(shard, home)| {
            let need = match need(
                shard,
                served[&home],
                &region_loads(&state, &served, home),
                &traffic,
                config,
            ) {
                Ok(need) if !(may_spread || may_split && need.exceeds_limit) => Err(Verdict::Paused),
                Ok(_) if !has_room => Err(Verdict::ShardCap),
                need => need,
            };
            (
                shard.id,
                need.map(|need| (Candidate::new(home, shard.range.clone(), &need), need.reason)),
            )
        });
        judged.collect()
    }
}

/// What each accepting host in the region of `home` serves.
fn region_loads(state: &Placement, served: &BTreeMap<HostId, u64>, home: HostId) -> Vec<u64> {
    let region = state.host(home).map(|host| &host.region);
    let near = state
        .hosts()
        .values()
        .filter(|host| host.accepts() && Some(&host.region) == region);
    near.map(|host| served.get(&host.id).copied().unwrap_or(0))
        .collect()
}

fn need(
    shard: &Shard,
    host_per_s: u64,
    region: &[u64],
    traffic: &Traffic,
    config: &ShardsConfig,
) -> Result<Need, Verdict> {
    let (per_s, max) = (traffic.per_s(shard.id), config.accesses_max_per_s);
    let fair = region.iter().sum::<u64>() / region.len().max(1) as u64;
    let quietest = region
        .iter()
        .min()
        .filter(|other| traffic.is_lopsided(host_per_s, **other));
    let reason = match quietest {
        _ if shard.keyspace.is_some() => return Err(Verdict::Keyspace),
        _ if per_s > max => format!("and should be {max} times at most"),
        None => return Err(Verdict::NoQuietHost),
        Some(_) if per_s <= fair => return Err(Verdict::Small),
        Some(other) => format!("while another host serves {other}"),
    };
    // Two parts for each host let moves even out what the sample got wrong.
    let part = (fair.min(max) / 2).max(part_min_per_s(config));
    Ok(Need {
        parts: (per_s / part).clamp(2, PARTS_MAX) as usize,
        exceeds_limit: per_s > max,
        reason: format!("it is accessed {per_s} times a second, {reason}"),
    })
}
