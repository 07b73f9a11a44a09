//! Reviews the shards' boundaries after each window: which cuts the accesses call for, and which are needless.
//!
//! A [`Reviewer`] is a copy of what it needs from the placement state, so that it runs on a blocking thread
//! without that state's lock. `splits` and `merges` act on its [`Review`].
//!
//! Must hold: a boundary is needless only if the merged shard would be far from being cut there again.

use std::collections::{BTreeMap, BTreeSet};

use client::proto::ScatteredKeys;
use godwit_control::confined::Confined;
use godwit_control::profiler::{ClusterWindow, KeySample};
use godwit_control::sync::lock_unpoisoned as lock;
use ml::partition::{
    AffinityCut, HomeCosts, KeyAccess, KeyLoad, Scatter, ShardSample, by_affinity, by_load, cluster_cuts,
    cut_pays, separator, sparing_transactions,
};
use placement::planner::RttMatrix;
use placement::{KeyRange, Placement, Region, Shard, SplitCause, Splitting, Survival, Zone};

use super::Partitioner;
use super::hot::part_min_per_s;
use super::loads::{RangeLoad, RecentAccesses};
use crate::config::ShardsConfig;

/// Sampled accesses below which a shard is not halved. They must be from two windows or more.
pub(super) const SAMPLED_MIN: usize = 96;
/// The fewest windows that a boundary is judged by. The first of them may be incomplete.
const WINDOWS_MIN: u64 = 2;
/// The share of the cluster's accesses from which scattered keys are reported.
const SCATTERED_SHARE_MIN: f64 = 0.1;
/// In a smaller sample they may be a few tenants whose cuts are not significant yet.
const SCATTERED_SAMPLE_MIN: usize = 1_000;

/// A split that is wanted.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Cut {
    pub(super) at: Vec<u8>,
    pub(super) cause: SplitCause,
    pub(super) reason: String,
}

/// What partitioning by affinity would gain in a cluster where it is off.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct AffinityGain {
    /// The splits that it would make.
    pub cuts: usize,
    /// Network time, on average over all accesses to native shards in the last window.
    pub saved_micros: f64,
}

#[derive(Debug, Default)]
struct Review {
    /// The busiest first, in case that `shards.count_max` leaves no room for all.
    cuts: Vec<Cut>,
    needless: BTreeSet<Vec<u8>>,
    gain: Option<AffinityGain>,
    /// The locality that cuts cannot reach, and a key of the shard that has most of it.
    scattered: Option<(Scatter, Vec<u8>)>,
}

struct Reviewer {
    /// The native shards in key order, each with the regions that may hold its home.
    shards: Vec<(KeyRange, Vec<Region>)>,
    zones: BTreeMap<Region, BTreeSet<Zone>>,
    rtt: RttMatrix,
    splitting: Splitting,
    by_affinity: bool,
    /// By the shards' first keys.
    goals: BTreeMap<Vec<u8>, Option<Survival>>,
    /// Whether the cap on shards allows another cut by affinity.
    has_room: bool,
    config: ShardsConfig,
    window_ms: u64,
    real_window_ms: u64,
}

impl Partitioner {
    /// Takes in a window that has ended.
    pub(crate) async fn review_boundaries(&self, window: &ClusterWindow) {
        // A file that cannot be read has its own alarm.
        let rtt = self.observer.rtt().unwrap_or_default();
        let (reviewer, samples) = {
            let state = self.term.state();
            let seen = state
                .native_shards()
                .filter_map(|shard| window.shards.get(&shard.id));
            (
                Reviewer::new(&state, self, rtt),
                seen.map(|seen| seen.keys.clone()).collect(),
            )
        };
        let (loads, confined) = (self.loads.clone(), Confined::of(&self.term.state()));
        let reviewing = move || {
            let mut loads = lock(&loads);
            let ranges = reviewer.shards.iter().map(|(range, _)| range);
            for range in ranges.filter(|range| confined.contains(&range.start)) {
                loads.forget_names(range);
            }
            reviewer.review(&mut loads, samples)
        };
        let review = self.term.env().blocking.run(reviewing).await;
        self.queue_cuts(review.cuts);
        self.note_needless(review.needless);
        *lock(&self.affinity_gain) = review.gain;
        let scattered = review.scattered.and_then(|(scatter, key)| {
            let state = self.term.state();
            let shard = state.native_shards().find(|shard| shard.range.contains(&key))?;
            Some(ScatteredKeys {
                share_ppm: (scatter.share * 1e6) as u32,
                saved_micros: scatter.saved_micros as u64,
                shard_id: shard.id.0,
            })
        });
        self.term.published().scattered_keys = scattered;
    }

    /// Shows `visit` the key and origin of the accesses to `range` that were sampled in the windows that have ended.
    /// It shows none during a review.
    pub(crate) fn visit_sampled(&self, range: &KeyRange, visit: &mut dyn FnMut(&[u8], &Zone)) {
        if let Ok(loads) = self.loads.try_lock() {
            let load = loads.of(range);
            load.sample
                .iter()
                .for_each(|access| visit(access.key, load.origins[access.origin]));
        }
    }

    /// `None` if partitioning by affinity is on, or too little is known yet.
    pub(crate) fn affinity_gain(&self) -> Option<AffinityGain> {
        let gain = *lock(&self.affinity_gain);
        gain.filter(|_| !self.term.state().partitions_by_affinity())
    }
}

impl Reviewer {
    fn new(state: &Placement, partitioner: &Partitioner, rtt: RttMatrix) -> Self {
        let config = partitioner.term.config();
        let mut zones = BTreeMap::<Region, BTreeSet<Zone>>::new();
        for host in state.hosts().values().filter(|host| host.stays()) {
            zones
                .entry(host.region.clone())
                .or_default()
                .insert(host.zone.clone());
        }
        let with_homes = |shard: &Shard| {
            let rule = state.rule_of(shard);
            let is_plain = !state.collections().covers(&shard.range);
            let may_lead = |region: &&Region| is_plain && rule.allows_home(region);
            (
                shard.range.clone(),
                zones.keys().filter(may_lead).cloned().collect(),
            )
        };
        Self {
            shards: in_key_order(state).into_iter().map(with_homes).collect(),
            zones,
            rtt,
            splitting: state.splitting().clone(),
            by_affinity: state.partitions_by_affinity(),
            goals: state
                .native_shards()
                .map(|shard| (shard.range.start.clone(), state.rule_of(shard).survive))
                .collect(),
            has_room: partitioner.has_room(state, state.native_shards().count(), SplitCause::Affinity),
            config: config.shards.clone(),
            window_ms: config.profiler.window_ms,
            real_window_ms: config.profiler.real_window_ms(),
        }
    }

    fn review(&self, loads: &mut RecentAccesses, samples: Vec<KeySample>) -> Review {
        let accesses = samples.iter().map(|sample| sample.seen).sum::<u64>().max(1) as f64;
        let ranges = Vec::from_iter(self.shards.iter().map(|(range, _)| range));
        loads.observe(samples, &ranges, self.window_ms);
        let all = self
            .shards
            .iter()
            .map(|(range, homes)| (self.load(loads, range), homes));
        let (mixed, mut uncut): (Vec<_>, Vec<_>) =
            all.filter(|(load, _)| load.last_window > 0.0)
                .partition(|(load, homes)| {
                    self.gain_min().is_some() && homes.len() > 1 && load.origins.len() > 1
                });
        let shards = Vec::from_iter(mixed.iter().map(|(load, homes)| ShardSample {
            sample: load.sample.clone(),
            recent: load.last_windows(WINDOWS_MIN),
            costs: self.costs(load, homes),
            share: load.last_window / accesses,
        }));
        let found = cluster_cuts(&shards, self.gain_min().unwrap_or_default());
        let gain = AffinityGain {
            cuts: found.iter().map(Vec::len).sum(),
            saved_micros: shards
                .iter()
                .zip(&found)
                .map(|(shard, cuts)| shard.saved_micros(cuts))
                .sum(),
        };
        let scattered = self.scattered(&shards, &found);
        let mut cuts = Vec::new();
        for ((load, homes), regional) in mixed.into_iter().zip(found) {
            match self.by_affinity && !regional.is_empty() {
                true => cuts.extend(regional.into_iter().map(|cut| regional_cut(cut, &load, homes))),
                false => uncut.push((load, homes)),
            }
        }
        cuts.extend(
            uncut
                .iter()
                .filter_map(|(load, _)| Some((load.last_window, self.halve(load, 1.0)?))),
        );
        cuts.sort_by(|a, b| b.0.total_cmp(&a.0));
        let is_known = loads.windows() >= WINDOWS_MIN;
        let pairs = self.shards.iter().zip(self.shards.iter().skip(1));
        let needless =
            pairs.filter(|((lower, homes), (upper, _))| is_known && !self.pays(loads, lower, upper, homes));
        Review {
            cuts: cuts.into_iter().map(|(_, cut)| cut).collect(),
            needless: needless.map(|(_, (upper, _))| upper.start.clone()).collect(),
            gain: is_known.then_some(gain),
            scattered,
        }
    }

    /// A prefix that is kept together counts as one key, so no cut falls within it.
    fn load<'a>(&'a self, loads: &'a RecentAccesses, range: &KeyRange) -> RangeLoad<'a> {
        let mut load = loads.of(range);
        for access in &mut load.sample {
            access.key = self.splitting.divided_at(access.key).unwrap_or(access.key);
        }
        load
    }

    /// The scatter that the cuts in `found` leave, if an operator should know of it.
    fn scattered(
        &self,
        shards: &[ShardSample<'_>],
        found: &[Vec<AffinityCut>],
    ) -> Option<(Scatter, Vec<u8>)> {
        let left = shards
            .iter()
            .zip(found)
            .map(|(shard, cuts)| shard.scatter(if self.has_room { cuts } else { &[] }));
        let left = Vec::from_iter(left);
        let total = Scatter {
            share: left.iter().map(|part| part.share).sum(),
            saved_micros: left.iter().map(|part| part.saved_micros).sum(),
        };
        let (worst, _) = shards
            .iter()
            .zip(&left)
            .max_by(|a, b| a.1.share.total_cmp(&b.1.share))?;
        let sampled: usize = shards.iter().map(|shard| shard.sample.len()).sum();
        let key = worst.sample.last()?.key;
        (sampled >= SCATTERED_SAMPLE_MIN && total.share >= SCATTERED_SHARE_MIN).then(|| (total, key.to_vec()))
    }

    /// One cut between zones where no cuts by region are made, at `scale` times the threshold.
    fn halve(&self, load: &RangeLoad<'_>, scale: f64) -> Option<Cut> {
        let mut windows = load.sample.iter().map(KeyAccess::window);
        let first = windows.next()?;
        if load.sample.len() < SAMPLED_MIN || windows.all(|window| window == first) {
            return None;
        }
        let is_regional = self.by_affinity && self.zones.len() > 1;
        let gain_min = self
            .gain_min()
            .filter(|_| !is_regional && load.origins.len() > 1)?;
        let halves = by_affinity(&by_key(load)).filter(|halves| halves.gain >= gain_min * scale)?;
        let before = load.sample.iter().rfind(|access| *access.key < *halves.at)?;
        sparing_transactions(&load.sample, vec![separator(before.key, &halves.at)]).first().map(|at| Cut {
            at: at.to_vec(),
            cause: SplitCause::Affinity,
            reason: format!(
                "its two sides are accessed from different places; separate homes make {:.0}% more accesses local",
                halves.gain * 100.0
            ),
        })
    }

    fn pays(&self, loads: &RecentAccesses, lower: &KeyRange, upper: &KeyRange, homes: &[Region]) -> bool {
        let joint = KeyRange {
            start: lower.start.clone(),
            end: upper.end.clone(),
        };
        let load = self.load(loads, &joint);
        let by_region = |gain_min| {
            let costs = self.costs(&load, homes);
            cut_pays(&load.sample, &upper.start, &costs, gain_min)
                || cut_pays(&load.last_windows(WINDOWS_MIN), &upper.start, &costs, gain_min)
        };
        let per_second = load.last_window * 1_000.0 / self.real_window_ms as f64;
        let is_hot = per_second > part_min_per_s(&self.config) as f64 && by_load(&by_key(&load)).is_some();
        is_hot || self.gain_min().is_some_and(by_region) || self.halve(&load, 0.5).is_some()
    }

    /// An origin's round trip to a region is that to its nearest zone.
    fn costs(&self, load: &RangeLoad<'_>, homes: &[Region]) -> HomeCosts {
        let micros = |origin: &Zone, home: &Region| {
            let zones = self.zones.get(home).into_iter().flatten();
            zones.map(|zone| self.rtt.micros(origin, zone)).min().unwrap_or(0)
        };
        let row = |origin: &&Zone| homes.iter().map(|home| micros(origin, home)).collect();
        let costs = HomeCosts::new(load.origins.iter().map(row).collect());
        let has_zones = |home| self.zones.get(home).is_some_and(|zones| zones.len() > 1);
        let key = load.sample.first().map(|access| access.key.to_vec());
        let goal = self.goals.range(..=key.unwrap_or_default()).next_back();
        match matches!(goal, Some((_, Some(Survival::Zone)))) && homes.iter().all(has_zones) {
            true => costs.with_local_quorums(),
            false => costs,
        }
    }

    fn gain_min(&self) -> Option<f64> {
        let ppm = self.config.affinity_gain_min_ppm;
        (ppm > 0).then(|| f64::from(ppm) / 1e6)
    }
}

pub(super) fn in_key_order(state: &Placement) -> Vec<&Shard> {
    let mut shards = Vec::from_iter(state.native_shards());
    shards.sort_by_key(|shard| &shard.range.start);
    shards
}

/// A cut with its reason, after the accesses of its quieter side.
fn regional_cut(cut: AffinityCut, load: &RangeLoad<'_>, homes: &[Region]) -> (f64, Cut) {
    let ([lower, upper], [below, above]) = (cut.homes.map(|home| &homes[home]), cut.accesses);
    let reason = format!(
        "the keys below the split are best served from {lower}, and those above from {upper} \
         ({below} and {above} sampled accesses)"
    );
    let accesses = load.last_window * below.min(above) as f64 / load.sample.len() as f64;
    (
        accesses,
        Cut {
            at: cut.at,
            cause: SplitCause::Affinity,
            reason,
        },
    )
}

fn by_key(load: &RangeLoad<'_>) -> KeyLoad {
    let keys = load.sample.chunk_by(|a, b| a.key == b.key).map(|accesses| {
        let mut counts = vec![0; load.origins.len()];
        accesses.iter().for_each(|access| counts[access.origin] += 1);
        (accesses[0].key.to_vec(), counts)
    });
    keys.collect()
}

#[cfg(test)]
mod tests {
    use godwit_control::profiler::SampledAccess;
    use storage::seed::SplitMix64;

    use super::*;

    const WINDOW_MS: u64 = 3_600_000;

    /// Two regions of two zones, with windows of an hour that pass in a second.
    struct Cluster {
        reviewer: Reviewer,
        loads: RecentAccesses,
        chance: SplitMix64,
    }

    impl Cluster {
        fn new() -> Self {
            let names = ["eu1", "eu2", "us1", "us2"];
            let micros = |a: &str, b: &str| if a[..2] == b[..2] { 1_000 } else { 91_000 };
            let rtt = names
                .iter()
                .flat_map(|a| names.map(|b| (Zone::from(*a), Zone::from(b), micros(a, b))));
            let zones = names.chunks(2).map(|pair| {
                (
                    Region(pair[0][..2].to_owned()),
                    pair.iter().copied().map(Zone::from).collect(),
                )
            });
            let reviewer = Reviewer {
                shards: Vec::new(),
                zones: zones.collect(),
                rtt: rtt.collect(),
                splitting: Splitting::default(),
                by_affinity: true,
                goals: BTreeMap::new(),
                has_room: true,
                config: ShardsConfig {
                    accesses_max_per_s: 200_000,
                    ..ShardsConfig::default()
                },
                window_ms: WINDOW_MS,
                real_window_ms: 1_000,
            };
            Self {
                reviewer,
                loads: RecentAccesses::default(),
                chance: SplitMix64::new(1),
            }
            .with_starts(&[""])
        }

        fn with_starts(mut self, starts: &[&str]) -> Self {
            let range = |index: usize| KeyRange {
                start: starts[index].into(),
                end: starts.get(index + 1).map(|end| (*end).into()),
            };
            let homes = Vec::from_iter(self.reviewer.zones.keys().cloned());
            self.reviewer.shards = (0..starts.len())
                .map(|index| (range(index), homes.clone()))
                .collect();
            self
        }

        /// The last review of some windows in which tenant `n/` is used from the `n`th zone.
        fn run(&mut self, windows: u64, accesses: usize, zones: &[&str]) -> Review {
            let mut review = Review::default();
            for _ in 0..windows {
                let sampled = zones
                    .iter()
                    .enumerate()
                    .cycle()
                    .take(accesses)
                    .map(|(tenant, zone)| SampledAccess {
                        key: format!("{tenant}/{}", self.chance.below(10)).into(),
                        origin: Zone::from(*zone),
                        at_ms: self.chance.below(WINDOW_MS),
                        span: None,
                    });
                let sample = KeySample {
                    seen: accesses as u64,
                    accesses: sampled.collect(),
                };
                review = self.reviewer.review(&mut self.loads, vec![sample]);
            }
            review
        }
    }

    fn cuts(review: Review) -> String {
        let text = |cut: &Cut| format!("{} {}", cut.cause.as_str(), cut.at.escape_ascii());
        Vec::from_iter(BTreeSet::from_iter(review.cuts.iter().map(text))).join(", ")
    }

    #[test]
    fn busy_tenants_are_cut_by_region_after_two_windows_and_quiet_ones_in_time() {
        let (mut cluster, tenants) = (Cluster::new(), ["us1", "eu1", "eu2", "us2"]);
        assert_eq!(cuts(cluster.run(1, 400, &tenants)), "");
        assert_eq!(cuts(cluster.run(1, 400, &tenants)), "affinity 1/, affinity 3/");
        assert_eq!(
            cuts(Cluster::new().run(30, 4, &tenants)),
            "affinity 1/, affinity 3/"
        );
    }

    #[test]
    fn a_tenant_that_leaves_its_neighbors_region_is_cut_off_after_two_windows() {
        let mut cluster = Cluster::new();
        cluster.run(10, 400, &["us1", "us1"]);
        assert_eq!(cuts(cluster.run(2, 400, &["us1", "eu1"])), "affinity 1/");
    }

    #[test]
    fn keys_are_reported_as_scattered_only_if_cuts_cannot_make_them_local() {
        let share = |review: Review| {
            review
                .scattered
                .map(|(scatter, _)| (scatter.share * 10.0).round() / 10.0)
        };
        let (mut cluster, tenants) = (Cluster::new(), ["us1", "eu1"]);
        assert_eq!(
            share(Cluster::new().run(2, 4_000, &tenants.repeat(1_000))),
            Some(0.5)
        );
        assert_eq!(share(Cluster::new().run(2, 200, &tenants.repeat(10))), None);
        assert_eq!(share(cluster.run(2, 1_000, &tenants)), None);
        cluster.reviewer.has_room = false;
        assert_eq!(share(cluster.run(1, 1_000, &tenants)), Some(0.5));
    }

    #[test]
    fn an_upgraded_cluster_only_halves_and_reports_the_gain() {
        let run = |tenants| {
            let mut cluster = Cluster::new();
            cluster.reviewer.by_affinity = false;
            cluster.run(2, 300, tenants)
        };
        let review = run(&["us1", "eu1", "us1"]);
        assert_eq!(
            review.gain,
            Some(AffinityGain {
                cuts: 2,
                saved_micros: 30_000.0
            })
        );
        assert_eq!(cuts(review), "");
        assert_eq!(cuts(run(&["us1", "us2"])), "affinity 1");
    }

    #[test]
    fn a_hot_range_stays_apart_down_to_half_the_load_that_splits_it() {
        let (mut cluster, tenants) = (Cluster::new().with_starts(&["", "1/0"]), ["us1", "us1"]);
        assert_eq!(cuts(cluster.run(2, 6_000, &tenants)), "");
        assert_eq!(cluster.run(1, 3_000, &tenants).needless.len(), 0);
        assert_eq!(cluster.run(1, 2_000, &tenants).needless.len(), 1);
    }

    #[test]
    fn a_cut_is_needless_once_a_tenant_has_moved_or_been_idle_for_two_days() {
        let mut cluster = Cluster::new().with_starts(&["", "1/", "2/"]);
        assert_eq!(cluster.run(1, 0, &[]).needless.len(), 0);
        assert_eq!(cluster.run(2, 900, &["us1", "eu1", "us1"]).needless.len(), 0);
        assert_eq!(
            cluster.run(3, 900, &["eu2", "eu1", "us1"]).needless,
            [b"1/".to_vec()].into()
        );
        assert_eq!(cluster.run(47, 0, &[]).needless.len(), 1);
        assert_eq!(cluster.run(1, 0, &[]).needless.len(), 2);
    }

    #[test]
    fn a_busy_shard_keeps_two_windows_worth_of_accesses() {
        let mut cluster = Cluster::new();
        cluster.run(5, 3_000, &["us1"]);
        let load = cluster.loads.of(&cluster.reviewer.shards[0].0);
        assert_eq!((load.sample.len(), load.last_window), (6_000, 3_000.0));
    }
}
