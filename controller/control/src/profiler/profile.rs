//! [`Profiler`]: counts accesses, a window at a time.
//!
//! Shards are spread over stripes, each behind its own lock, so that requests for different shards
//! rarely meet. Closing a window swaps each stripe's counts for empty ones, one stripe after the other:
//! an access at that very moment lands in the old window or the new, never in both and never in none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use placement::{HostId, ShardId, WindowId, Zone};

use super::key_sample::{KeySample, Reservoir, mix};
use super::origins::Origins;
use super::report::{Touch, WindowReport};
use super::shard_profile::ShardProfile;
use super::trail::{Step, TRAIL_MAX, Trail};
use super::{Access, OriginId, RuleRead, Totals};
use crate::sync::lock_unpoisoned as lock;

/// Most shards told apart on one host; accesses of others are counted as untracked.
pub const SHARDS_MAX: usize = 1_024;
/// Most shards whose keys are sampled between two polls. Each gets this part of a window's sample.
pub const HOT_SHARDS_MAX: usize = 16;

/// Takes the totals of destroyed replicas and recycled origins, so that the host's sum never falls.
const RETIRED: ShardId = ShardId(u64::MAX);
const STRIPES: usize = 16;
const SHARDS_PER_STRIPE_MAX: usize = SHARDS_MAX / STRIPES;

/// Counts every access a host serves. Shared by all its connections.
#[derive(Debug)]
pub struct Profiler {
    host: HostId,
    seed: u64,
    origins: Origins,
    stripes: Vec<Mutex<Stripe>>,
    /// Accesses since the beginning that left a touch, over all stripes.
    touches: AtomicU64,
    lease_reads: AtomicU64,
    /// Shards with an access in the open window, which share the sample of keys.
    shards_served: AtomicUsize,
    /// What was handed in last.
    handed_in: Mutex<Option<Arc<WindowReport>>>,
}

#[derive(Debug, Default)]
struct Stripe {
    shards: BTreeMap<ShardId, ShardProfile>,
    trail: Trail,
    untracked: u64,
    /// Outlives the window.
    totals: BTreeMap<(ShardId, OriginId), Totals>,
    /// Samples of hot shards since the last poll. They outlive the window too.
    hot: BTreeMap<ShardId, Reservoir>,
}

impl Profiler {
    /// A profiler of `host`. `seed` decides which keys are sampled, and nothing else.
    pub fn new(host: HostId, seed: u64) -> Self {
        let stripes = (0..STRIPES).map(|_| Mutex::default()).collect();
        Profiler {
            host,
            seed,
            origins: Origins::new(),
            stripes,
            touches: AtomicU64::new(0),
            lease_reads: AtomicU64::new(0),
            shards_served: AtomicUsize::new(0),
            handed_in: Mutex::default(),
        }
    }

    /// The number of an origin, for [`Access::origin`]. Ask once a connection.
    pub fn origin(&self, name: &str) -> OriginId {
        self.origins.number(name)
    }

    /// Sets the zones of the cluster's hosts, which are told apart however many origins clients invent.
    pub fn follow_hosts(&self, zones: BTreeSet<String>) {
        self.origins.follow_hosts(zones);
    }

    /// The number of an origin: `cached`, as long as that is known to be valid.
    pub fn current_origin(&self, cached: Option<OriginId>, name: &str) -> OriginId {
        cached
            .filter(|_| !self.origins.has_recycled())
            .unwrap_or_else(|| self.origin(name))
    }

    /// Counts one access. Windows leave out reads at holders, which would draw the home away from its writers
    /// and gain nothing.
    pub fn record(&self, access: Access<'_>) {
        let (key, prefix) = ml::key_digests(access.key);
        let user = ml::digest(access.user.as_bytes());
        let mut stripe = self.stripe(access.shard);
        let writes = u64::from(access.op.is_write());
        let total = stripe.totals.entry((access.shard, access.origin)).or_default();
        total.add(Totals {
            reads: 1 - writes,
            rule_reads: u64::from(access.rule_read.is_some()),
            quorumless_reads: u64::from(access.is_quorumless),
            writes,
            bytes: access.bytes,
        });
        if access.rule_read == Some(RuleRead::AtHolder) {
            return;
        }
        if let Some(sample) = stripe.hot.get_mut(&access.shard) {
            sample.add(&access, HOT_SHARDS_MAX);
        }
        if access.by_lease {
            self.lease_reads.fetch_add(1, Ordering::Relaxed);
        }
        if stripe.count(&access, key, user, self) {
            let step = Step {
                at_ms: access.at_ms,
                shard: access.shard,
                origin: access.origin,
                key,
                prefix,
                user,
            };
            // Under the stripe's lock, so that its numbers rise.
            let number = self.touches.fetch_add(1, Ordering::Relaxed);
            stripe.trail.add(number, step, access.key);
        }
    }

    /// Accesses since the profiler was made, by the zone that clients said they are in; windows do not reset them.
    pub fn served(&self) -> BTreeMap<Zone, u64> {
        let mut served = BTreeMap::new();
        for (_, origin, totals) in self.all_totals() {
            *served.entry(origin).or_default() += totals.accesses();
        }
        served
    }

    /// The accesses that each replica here has served, by origin.
    pub fn totals(&self) -> Vec<(ShardId, Zone, Totals)> {
        self.all_totals().filter(|row| row.0 != RETIRED).collect()
    }

    fn all_totals(&self) -> impl Iterator<Item = (ShardId, Zone, Totals)> {
        let rows = self.stripes.iter().flat_map(|stripe| lock(stripe).totals.clone());
        rows.map(|((shard, origin), totals)| (shard, self.origins.name(origin), totals))
    }

    /// Returns the samples that the last call began, and begins one for each of `shards`.
    pub fn resample(&self, shards: &[ShardId]) -> Vec<(ShardId, KeySample)> {
        let taken = self
            .stripes
            .iter()
            .flat_map(|stripe| std::mem::take(&mut lock(stripe).hot));
        let samples = taken
            .map(|(shard, kept)| (shard, kept.into_sample(&self.origins, HOT_SHARDS_MAX)))
            .collect();
        let seed = mix(self.seed ^ self.touches.load(Ordering::Relaxed));
        for shard in shards.iter().take(HOT_SHARDS_MAX) {
            self.stripe(*shard).hot.insert(*shard, Reservoir::new(seed));
        }
        samples
    }

    /// Drops the rows of a replica that was destroyed.
    pub fn retire(&self, gone: ShardId) {
        self.stripe(gone)
            .regroup(|shard, origin| (if shard == gone { RETIRED } else { shard }, origin));
    }

    /// Drops the keys of the touches so far, which are all of a report's keys that are ever stored.
    pub fn forget_keys(&self) {
        // Held throughout, so that no report takes keys from a stripe and is kept afterwards.
        let mut handed_in = lock(&self.handed_in);
        for stripe in &self.stripes {
            lock(stripe).trail.forget_keys();
        }
        if let Some(report) = handed_in.as_mut() {
            Arc::make_mut(report).keys = ml::TrailKeys::default();
        }
    }

    /// Ends the open window, which the caller names, and starts the next.
    pub fn take_window(&self, window: WindowId) -> WindowReport {
        let served = self.shards_served.swap(0, Ordering::Relaxed);
        let mut report = WindowReport::empty(window, self.host);
        let mut steps = Vec::new();
        for stripe in &self.stripes {
            let taken = lock(stripe).take_window();
            report.untracked += taken.untracked;
            report.untrailed += taken.trail.accesses;
            let shards = taken.shards.into_iter();
            report
                .shards
                .extend(shards.map(|(shard, profile)| (shard, profile.into_window(&self.origins, served))));
            steps.extend(taken.trail.into_steps());
        }
        report.lease_reads = self.lease_reads.swap(0, Ordering::Relaxed);
        steps.sort_by_key(|(step, _)| step.at_ms);
        let latest = steps.split_off(steps.len().saturating_sub(TRAIL_MAX));
        report.untrailed -= latest.len() as u64;
        report.keys = latest.iter().rev().map(|(step, key)| (step.shard, key)).collect();
        report.trail = latest.into_iter().map(|(step, _)| self.touch(step)).collect();
        report.trail.sort();
        let is_used = |name: &Zone| {
            report
                .shards
                .values()
                .any(|shard| shard.origins.contains_key(name))
        };
        let (freed, other) = (self.origins.recycle(is_used), self.origin(""));
        for stripe in self.stripes.iter().filter(|_| !freed.is_empty()) {
            lock(stripe).regroup(|shard, id| match freed.contains(&id.index()) {
                true => (RETIRED, other),
                false => (shard, id),
            });
        }
        report
    }

    /// The report of a window that is over; `now_ms` is the host's time. It is kept until the next window's, and given again
    /// if it is asked for: an answer may be lost, and what it told is counted nowhere else.
    pub fn hand_in(&self, window: WindowId, now_ms: u64) -> Arc<WindowReport> {
        let mut last = self.handed_in.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(report) = last.as_ref().filter(|report| report.window == window) {
            return report.clone();
        }
        let report = Arc::new(WindowReport {
            taken_ms: now_ms,
            ..self.take_window(window)
        });
        *last = Some(report.clone());
        report
    }

    fn touch(&self, step: Step) -> Touch {
        Touch {
            at_ms: step.at_ms,
            shard: step.shard,
            key: step.key,
            prefix: step.prefix,
            user: step.user,
            origin: self.origins.name(step.origin),
        }
    }

    fn stripe(&self, shard: ShardId) -> MutexGuard<'_, Stripe> {
        lock(&self.stripes[shard.0 as usize % STRIPES])
    }
}

impl Stripe {
    fn take_window(&mut self) -> Self {
        let mut taken = std::mem::take(self);
        std::mem::swap(&mut self.totals, &mut taken.totals);
        std::mem::swap(&mut self.hot, &mut taken.hot);
        taken
    }

    fn regroup(&mut self, row: impl Fn(ShardId, OriginId) -> (ShardId, OriginId)) {
        for ((shard, origin), totals) in std::mem::take(&mut self.totals) {
            self.totals.entry(row(shard, origin)).or_default().add(totals);
        }
    }

    /// Counts under the access's shard; false when there are too many shards to tell this one apart.
    fn count(&mut self, access: &Access<'_>, key: u64, user: u64, of: &Profiler) -> bool {
        if let Some(profile) = self.shards.get_mut(&access.shard) {
            profile.record(access, key, user, of.shards_served.load(Ordering::Relaxed));
            return true;
        }
        if self.shards.len() >= SHARDS_PER_STRIPE_MAX {
            self.untracked += 1;
            return false;
        }
        let mut profile = ShardProfile::new(mix(of.seed ^ mix(access.shard.0)));
        profile.record(
            access,
            key,
            user,
            of.shards_served.fetch_add(1, Ordering::Relaxed) + 1,
        );
        self.shards.insert(access.shard, profile);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profiler::{HOT_KEYS_MAX, HOT_USERS_MAX, KEY_SAMPLE_MAX, Op, OpUse};

    const WINDOW: WindowId = WindowId(4);

    fn access<'a>(shard: u64, origin: OriginId, op: Op, key: &'a [u8], user: &'a str) -> Access<'a> {
        Access {
            span: None,
            shard: ShardId(shard),
            origin,
            op,
            by_lease: op == Op::Scan,
            is_quorumless: op == Op::Scan,
            rule_read: None,
            key,
            user,
            bytes: 10,
            at_ms: 1_000,
        }
    }

    #[test]
    fn invented_origins_make_room_for_real_ones() {
        let profiler = Profiler::new(HostId(1), 1);
        for number in 0..crate::profiler::ORIGINS_MAX {
            profiler.origin(&format!("pod-{number}"));
        }
        let cached = profiler.origin("east");
        assert_eq!(cached, profiler.origin(""));
        profiler.take_window(WindowId(1));
        let current = profiler.current_origin(Some(cached), "east");
        assert_eq!(profiler.origins.name(current), Zone::from("east"));
    }

    #[test]
    fn accesses_are_counted_by_shard_origin_op_and_bytes() {
        let profiler = Profiler::new(HostId(1), 7);
        let (east, west) = (profiler.origin("east"), profiler.origin("west"));
        for (shard, origin, op) in [
            (1, east, Op::Get),
            (1, east, Op::Get),
            (1, east, Op::Put),
            (1, west, Op::Scan),
            (2, west, Op::Delete),
        ] {
            profiler.record(access(shard, origin, op, b"k", "u"));
        }
        let report = profiler.take_window(WINDOW);
        assert_eq!((report.window, report.host), (WINDOW, HostId(1)));
        let east = &report.shards[&ShardId(1)].origins[&Zone::from("east")];
        assert_eq!(
            (east.get, east.put),
            (OpUse { count: 2, bytes: 20 }, OpUse { count: 1, bytes: 10 })
        );
        assert_eq!((east.reads(), east.writes()), (2, 1));
        let west = &report.shards[&ShardId(2)].origins[&Zone::from("west")];
        assert_eq!((west.reads(), west.writes()), (0, 1));
        assert_eq!(report.lease_reads, 1);
        assert_eq!(report.trail.len(), 5);
        assert_eq!(
            profiler.take_window(WINDOW),
            WindowReport::empty(WINDOW, HostId(1))
        );
    }

    #[test]
    fn reads_at_a_holder_are_in_the_totals_and_in_no_window() {
        let profiler = Profiler::new(HostId(1), 7);
        let read = access(1, profiler.origin("east"), Op::Get, b"k", "u");
        for rule_read in [None, Some(RuleRead::AtHome), Some(RuleRead::AtHolder)] {
            profiler.record(Access { rule_read, ..read });
        }
        let totals = profiler.totals()[0].2;
        assert_eq!((totals.reads, totals.rule_reads), (3, 2));
        let window = profiler.take_window(WINDOW);
        assert_eq!(window.shards[&ShardId(1)].origins[&Zone::from("east")].reads(), 2);
    }

    #[test]
    fn hot_keys_and_users_are_named_with_their_origins() {
        let profiler = Profiler::new(HostId(1), 7);
        let (east, west) = (profiler.origin("east"), profiler.origin("west"));
        for i in 0..1_000_u32 {
            let cold = format!("cold/{i}");
            profiler.record(access(1, east, Op::Get, cold.as_bytes(), &cold));
            profiler.record(access(1, west, Op::Get, b"hot", "ann"));
        }
        let report = profiler.take_window(WINDOW);
        let shard = &report.shards[&ShardId(1)];
        assert_eq!(shard.hot_keys[0].key, b"hot");
        assert!(shard.hot_keys[0].count - shard.hot_keys[0].error <= 1_000);
        let ann = &shard.hot_users[0];
        assert_eq!(
            (ann.user.as_str(), ann.origins[&Zone::from("west")]),
            ("ann", 1_000)
        );
        let lengths = (
            shard.hot_keys.len(),
            shard.hot_users.len(),
            shard.keys.accesses.len(),
        );
        assert_eq!(lengths, (HOT_KEYS_MAX, HOT_USERS_MAX, 2_000));
        assert_eq!(shard.keys.seen, 2_000);
    }

    #[test]
    fn memory_is_bounded_and_what_is_left_out_is_counted() {
        let profiler = Profiler::new(HostId(1), 7);
        let origin = profiler.origin("east");
        let shards = 2 * SHARDS_MAX as u64;
        for shard in 0..shards {
            for _ in 0..20 {
                profiler.record(access(shard, origin, Op::Get, b"k", ""));
            }
        }
        let report = profiler.take_window(WINDOW);
        assert_eq!(report.shards.len(), SHARDS_MAX);
        assert_eq!(report.untracked, 20 * (shards - SHARDS_MAX as u64));
        let counted: u64 = report
            .shards
            .values()
            .map(|shard| shard.origins[&Zone::from("east")].reads())
            .sum();
        assert_eq!(counted + report.untracked, 20 * shards);
        assert_eq!(report.trail.len(), TRAIL_MAX);
        assert_eq!(report.trail.len() as u64 + report.untrailed, counted);
    }

    #[test]
    fn of_a_busy_window_the_latest_touches_are_kept() {
        let profiler = Profiler::new(HostId(1), 7);
        let origin = profiler.origin("east");
        let accesses = 5 * TRAIL_MAX as u64 / 2;
        for at_ms in 0..accesses {
            let access = access(at_ms % 40, origin, Op::Get, b"k", "u");
            profiler.record(Access { at_ms, ..access });
        }
        let report = profiler.take_window(WINDOW);
        let kept: Vec<u64> = report.trail.iter().map(|touch| touch.at_ms).collect();
        let latest = accesses - TRAIL_MAX as u64..accesses;
        assert_eq!(kept, latest.collect::<Vec<_>>());
    }

    #[test]
    fn a_report_is_given_again_until_the_next_one() {
        let profiler = Profiler::new(HostId(1), 7);
        let origin = profiler.origin("east");
        let serve = || profiler.record(access(1, origin, Op::Get, b"k", "u"));
        serve();
        let first = profiler.hand_in(WINDOW, 5_000);
        serve();
        assert_eq!(profiler.hand_in(WINDOW, 6_000), first);
        let next = profiler.hand_in(WindowId(WINDOW.0 + 1), 7_000);
        assert_eq!((first.trail.len(), next.trail.len()), (1, 1));
        assert_eq!((first.taken_ms, next.taken_ms), (5_000, 7_000));
    }

    #[test]
    fn no_access_is_lost_or_doubled_while_windows_close() {
        let profiler = Arc::new(Profiler::new(HostId(1), 7));
        let origin = profiler.origin("east");
        let count = |report: WindowReport| -> u64 {
            report
                .shards
                .values()
                .flat_map(|shard| shard.origins.values())
                .map(|used| used.reads())
                .sum()
        };
        let mut seen = 0;
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..4_u64)
                .map(|worker| {
                    let profiler = profiler.clone();
                    scope.spawn(move || {
                        for i in 0..20_000 {
                            profiler.record(access((worker + i) % 40, origin, Op::Get, b"k", "u"));
                        }
                    })
                })
                .collect();
            while !workers.iter().all(|worker| worker.is_finished()) {
                seen += count(profiler.take_window(WINDOW));
            }
        });
        seen += count(profiler.take_window(WINDOW));
        assert_eq!(seen, 80_000);
    }

    #[test]
    fn equal_seeds_give_equal_reports() {
        let run = |seed| {
            let profiler = Profiler::new(HostId(1), seed);
            let origin = profiler.origin("east");
            for i in 0..KEY_SAMPLE_MAX + 1_000 {
                profiler.record(access(1, origin, Op::Get, &i.to_be_bytes(), "u"));
            }
            profiler.take_window(WINDOW)
        };
        assert_eq!(run(3), run(3));
        assert_ne!(run(3), run(4));
    }
}
