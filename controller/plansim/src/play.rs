//! One policy, played over the scored windows of a trace.

use std::collections::{BTreeMap, BTreeSet};

use ml::{Forecaster, KeyRanges, OriginCount, WindowCounts};
use placement::planner::quorum::{self, Goals, Observed, Phases, QuorumInput, REACTION_INTERVAL_MS};
use placement::planner::{
    Counted, Forecast, Mode, MoveKind, PlacementView, Plan, PlanCosts, PlanInput, PlanMemory, PlanOptions,
    PlannedMove, ReplicaView, RttMatrix,
};
use placement::{
    Bootstrap, Command, HostId, Limits, NewHost, Partition, Placement, Region, ReplicaId, Role, Rules,
    ShardId, Survival, WindowId, Zone,
};

use super::hosts::Site;
use super::score::Score;
use super::trace::{Intervals, Played};

/// Older forecasts no longer weigh in the phases, so they are not made.
const HORIZONS_FORECAST: usize = 2;
/// More than a reaction needs to make room for a whole quorum, copy it and shift to it.
const REACTION_STEPS_MAX: usize = 16;

/// What all policies are played under.
pub struct Settings<'a> {
    /// The hosts.
    pub sites: &'a [Site],
    /// Round trips between all zones.
    pub rtt: &'a RttMatrix,
    /// What replica sets must look like.
    pub rules: Rules,
    /// The survival goal, if one is chosen.
    pub survive: Option<Survival>,
    /// The goals of the shards that a prefix gives one.
    pub shard_goals: BTreeMap<ShardId, Survival>,
    /// Rounds of moves that bring a policy to its steady state before the first scored window, at most.
    pub settle_rounds: u32,
    /// How much may move, and how often.
    pub limits: Limits,
    /// What moves are taken to cost.
    pub costs: PlanCosts,
    /// The share of reads by lease, in parts per million.
    pub lease_reads_ppm: u32,
    /// Where shards lie at first. One that is not named lies where a new cluster has it.
    pub placed: BTreeMap<ShardId, Placed>,
}

impl Settings<'_> {
    fn goals(&self) -> Goals<'static> {
        Goals::surviving(self.survive).with_shard_goals(&self.shard_goals)
    }
}

/// Where a shard lies, by zones: in each of them its first host has a voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed {
    /// That of its home, which is among the voters.
    pub home: Zone,
    /// Those of its voters.
    pub voters: Vec<Zone>,
}

/// A policy: what forecasts, and how it plans; `None`: nothing ever moves.
pub struct Player {
    /// Its name.
    pub name: String,
    /// Its forecaster and the planner's options.
    pub plans: Option<(Box<dyn Forecaster + Send + Sync>, PlanOptions)>,
}

/// Plays a policy. `Err`: no cluster can be made of these hosts.
pub fn play(player: Player, played: &Played, settings: &Settings<'_>) -> Result<Score, String> {
    let mut simulation = Simulation::new(player, &played.ranges, &played.bytes, played.from, settings)?;
    played.windows.iter().for_each(|window| simulation.step(window));
    Ok(simulation.finish().1)
}

/// One policy, fed a window at a time, so that a trace need not fit in memory.
pub struct Simulation<'a> {
    player: Player,
    world: World<'a>,
    /// If the policy reacts: the name of the forecasts that it uses only for upkeep.
    fallback: Option<String>,
    next: usize,
    /// The first window in which shards move.
    moves_from: usize,
    from: usize,
}

impl<'a> Simulation<'a> {
    /// Scores all but the first `from` windows. `Err`: no cluster can be made of these hosts.
    pub fn new(
        player: Player,
        ranges: &KeyRanges,
        bytes: &BTreeMap<ShardId, u64>,
        from: usize,
        settings: &'a Settings<'a>,
    ) -> Result<Self, String> {
        let world = World::new(ranges, bytes, settings)?;
        Ok(Self {
            player,
            world,
            fallback: None,
            next: 0,
            moves_from: from,
            from,
        })
    }

    /// Adds the reactive rule, as a cluster's default policy does. Forecasts named `fallback` then only balance hosts.
    pub fn reacting(self, fallback: &str) -> Self {
        Self {
            fallback: Some(fallback.to_owned()),
            ..self
        }
    }

    /// Moves shards before the scored windows too, like a cluster that has served the whole trace.
    pub fn with_run_in(self) -> Self {
        Self {
            moves_from: 0,
            ..self
        }
    }

    /// The name of the forecaster in charge.
    pub fn serving(&self) -> &str {
        self.player
            .plans
            .as_ref()
            .map_or("", |(forecaster, _)| forecaster.name())
    }

    /// Goes on with another forecaster, which has observed the same windows.
    pub fn replace_forecaster(&mut self, phases: Phases, forecaster: Box<dyn Forecaster + Send + Sync>) {
        if let Some((former, _)) = &mut self.player.plans {
            (*former, self.world.phases) = (forecaster, phases);
        }
    }

    /// Plans for the next window, then serves it without reacting.
    pub fn step(&mut self, window: &WindowCounts) {
        if self.plan_for(window) {
            self.world.serve(window);
            self.world.count_violations(1);
        }
    }

    /// Like [`Self::step`], but a policy that reacts does so after each of the window's intervals.
    pub fn step_in_intervals(&mut self, window: &WindowCounts, intervals: &Intervals) {
        let (Some(_), Some((_, options))) = (&self.fallback, &self.player.plans) else {
            return self.step(window);
        };
        let options = options.clone();
        if self.plan_for(window) {
            let start_ms = window
                .window
                .0
                .saturating_mul(self.world.settings.costs.window_ms);
            self.world
                .react(&WindowCounts::empty(window.window), start_ms, &options);
            for (end_ms, accesses) in intervals {
                self.world.serve(accesses);
                self.world.react(accesses, *end_ms, &options);
            }
            self.world.count_violations(1);
        }
    }

    /// Makes the moves for a window before the forecaster sees it. Returns whether the window is played.
    fn plan_for(&mut self, window: &WindowCounts) -> bool {
        let (at, world) = (self.next, &mut self.world);
        self.next += 1;
        if at == self.from {
            world.score = Score::default();
        }
        if let Some((forecaster, options)) = &mut self.player.plans {
            if at + HORIZONS_FORECAST * options.horizon_windows as usize >= self.moves_from {
                let forecast = forecaster.forecast(window.window);
                world.phases.observe(&forecast, options.horizon_windows);
                if at == self.moves_from {
                    world.settle(&forecast, options);
                }
                let mode = match (self.fallback.as_ref() == Some(&forecast.model), options.mode) {
                    (false, mode) => Some(mode),
                    // Upkeep moves replicas.
                    (true, Mode::Homes) => None,
                    (true, _) => Some(Mode::Upkeep),
                };
                if let Some(mode) = mode.filter(|_| at >= self.moves_from) {
                    let planned = world.plan(
                        quorum::plan,
                        &forecast,
                        &PlanOptions {
                            mode,
                            ..options.clone()
                        },
                    );
                    world.make(&planned, window.window);
                    world.memory = planned.memory;
                }
            }
            forecaster.observe(window);
        }
        at >= self.moves_from
    }

    /// The policy's name and score.
    pub fn finish(self) -> (String, Score) {
        (self.player.name, self.world.score)
    }
}

pub(super) struct World<'a> {
    settings: &'a Settings<'a>,
    pub(super) view: PlacementView,
    pub(super) zones: BTreeMap<HostId, Zone>,
    phases: Phases,
    memory: PlanMemory,
    replicas_made: u64,
    reads_served: u64,
    pub(super) score: Score,
}

impl<'a> World<'a> {
    pub(super) fn new(
        ranges: &KeyRanges,
        bytes: &BTreeMap<ShardId, u64>,
        settings: &'a Settings<'a>,
    ) -> Result<Self, String> {
        let state = birth(ranges, settings)?;
        let mut view = PlacementView::of(state.hosts(), state.shards(), bytes);
        for shard in view.shards.values_mut() {
            // Their groups begin at once where nothing is real.
            shard.busy = false;
        }
        let replicas = view.shards.values().flat_map(|shard| shard.replicas.keys());
        let replicas_made = replicas.map(|replica| replica.0).max().unwrap_or(0);
        let mut world = Self {
            settings,
            zones: view
                .hosts
                .iter()
                .map(|(id, host)| (*id, host.zone.clone()))
                .collect(),
            view,
            phases: Phases::default(),
            memory: PlanMemory::default(),
            replicas_made,
            reads_served: 0,
            score: Score::default(),
        };
        for (shard, placed) in &settings.placed {
            world.place(*shard, placed);
        }
        Ok(world)
    }

    fn place(&mut self, shard: ShardId, placed: &Placed) {
        let first_in = |zone: &Zone| {
            self.zones
                .iter()
                .find(|(_, of_host)| *of_host == zone)
                .map(|(host, _)| *host)
        };
        let voters = Vec::from_iter(placed.voters.iter().filter_map(first_in));
        let home = first_in(&placed.home);
        self.place_on(shard, &voters, home);
    }

    pub(super) fn place_on(&mut self, shard: ShardId, voters: &[HostId], home: Option<HostId>) {
        let Some(shard) = self.view.shards.get_mut(&shard) else {
            return;
        };
        shard.replicas.clear();
        for host in voters {
            self.replicas_made += 1;
            let (replica, role) = (ReplicaId(self.replicas_made), Role::Voter);
            shard.replicas.insert(replica, ReplicaView { host: *host, role });
            if Some(*host) == home {
                shard.home = Some(replica);
            }
        }
    }

    fn settle(&mut self, forecast: &Forecast, options: &PlanOptions) {
        for _ in 0..self.settings.settle_rounds {
            let planned = self.plan(quorum::settle, forecast, options);
            if planned.proposals.is_empty() {
                break;
            }
            self.make(&planned, forecast.window);
        }
    }

    /// Shows the reactive rule an interval's accesses, and makes all steps of the moves that it asks for.
    fn react(&mut self, accesses: &WindowCounts, now_ms: u64, options: &PlanOptions) {
        let open = Forecast {
            window: accesses.window,
            ..Forecast::default()
        };
        let shards = accesses.shards.iter();
        let mut observed = Observed {
            now_ms,
            span_ms: REACTION_INTERVAL_MS,
            shards: shards.map(|(id, origins)| (*id, counted(origins))).collect(),
        };
        for _ in 0..REACTION_STEPS_MAX {
            let steps = self.with_input(&open, options, |input, memory| {
                quorum::react(input, memory, &observed)
            });
            if steps.is_empty() {
                break;
            }
            steps.iter().for_each(|step| self.apply(step, open.window));
            observed.shards.clear();
        }
    }

    fn plan(
        &mut self,
        planner: fn(&QuorumInput<'_>, &PlanMemory) -> Plan,
        forecast: &Forecast,
        options: &PlanOptions,
    ) -> Plan {
        self.with_input(forecast, options, |input, memory| planner(input, memory))
    }

    pub(super) fn with_input<T>(
        &mut self,
        forecast: &Forecast,
        options: &PlanOptions,
        planner: impl FnOnce(&QuorumInput<'_>, &mut PlanMemory) -> T,
    ) -> T {
        let plan = PlanInput {
            placement: &self.view,
            forecast,
            rtt: self.settings.rtt,
            rules: &self.settings.rules,
            limits: &self.settings.limits,
            costs: &self.settings.costs,
            options,
        };
        let (goals, phases) = (&self.settings.goals(), &self.phases);
        planner(&QuorumInput { plan, goals, phases }, &mut self.memory)
    }

    fn make(&mut self, plan: &Plan, window: WindowId) {
        for planned in &plan.proposals {
            self.apply(planned, window);
        }
    }

    fn apply(&mut self, planned: &PlannedMove, window: WindowId) {
        let Some(shard) = self.view.shards.get_mut(&planned.shard) else {
            return;
        };
        let (removed, added, takes_home) = match planned.kind {
            MoveKind::Home { .. } => (None, None, true),
            MoveKind::Replica { from, take_home } => (Some(from), Some(Role::Voter), take_home),
            MoveKind::AddStandby => (None, Some(Role::Standby), false),
            MoveKind::RemoveStandby { from } => (Some(from), None, false),
            MoveKind::Shift { voters } => {
                for (id, replica) in &mut shard.replicas {
                    let votes = voters.iter().any(|voter| voter == *id);
                    replica.role = if votes { Role::Voter } else { Role::Standby };
                }
                (None, None, true)
            }
        };
        shard.replicas.retain(|id, _| Some(*id) != removed);
        if let Some(role) = added {
            self.replicas_made += 1;
            shard.replicas.insert(
                ReplicaId(self.replicas_made),
                ReplicaView {
                    host: planned.to,
                    role,
                },
            );
            shard.moved_window = Some(window);
            self.score.replica_moves += 1;
            self.score.bytes_moved += shard.bytes;
        }
        if takes_home || shard.home_host().is_none() {
            let home = shard
                .voters()
                .find(|(_, host)| !takes_home || *host == planned.to);
            shard.home = home.map(|(replica, _)| replica);
            shard.home_window = Some(window);
            self.score.home_moves += 1;
        }
    }

    /// Serves accesses where the shards are now.
    pub(super) fn serve(&mut self, window: &WindowCounts) {
        for (id, origins) in &window.shards {
            let Some(shard) = self.view.shards.get(id) else {
                continue;
            };
            let Some(home) = shard.home_host().and_then(|host| self.zones.get(&host)) else {
                continue;
            };
            let voters: Vec<&Zone> = shard
                .voters()
                .filter_map(|(_, host)| self.zones.get(&host))
                .collect();
            for (origin, count) in origins {
                let cost = |reads: u64, writes: u64| {
                    let one = Counted {
                        reads,
                        writes,
                        origins: [(origin.clone(), reads + writes)].into(),
                    };
                    one.latency_micros(self.settings.rtt, home, &voters, 0)
                };
                // Of a running total, or single reads would all be rounded down.
                let (before, ppm) = (self.reads_served, self.settings.lease_reads_ppm);
                self.reads_served += count.reads;
                let lease = by_lease(self.reads_served, ppm) - by_lease(before, ppm);
                let near = u64::from(self.settings.rtt.micros(origin, home));
                self.score.serve(lease, near, origin == home);
                self.score.reach(count.accesses(), near);
                let rounds = count.accesses() - lease;
                self.score.serve(rounds, cost(0, 1), origin == home);
            }
        }
    }

    /// Counts the present placement's violations as lasting for `windows`.
    pub(super) fn count_violations(&mut self, windows: u64) {
        let zones: BTreeSet<&Zone> = self.zones.values().collect();
        let goals = self.settings.goals();
        for (id, shard) in &self.view.shards {
            let voters: Vec<HostId> = shard.voters().map(|(_, host)| host).collect();
            let apart: BTreeSet<&Zone> = voters.iter().filter_map(|host| self.zones.get(host)).collect();
            let per_zone = match goals.rule(*id).survive {
                Some(Survival::Zone) => (voters.len().saturating_sub(1) / 2).max(1),
                _ => 1,
            };
            let wanted = voters.len().div_ceil(per_zone).min(zones.len());
            self.score.crowded += windows * u64::from(apart.len() < wanted);
        }
        let over = self.free_bytes().into_values().filter(|free| *free < 0);
        self.score.over_capacity += windows * over.count() as u64;
    }

    /// Negative for a host above its capacity.
    pub(super) fn free_bytes(&self) -> BTreeMap<HostId, i128> {
        let hosts = self.view.hosts.iter();
        let mut free = BTreeMap::from_iter(hosts.map(|(id, host)| (*id, i128::from(host.capacity_bytes))));
        for shard in self.view.shards.values() {
            for replica in shard.replicas.values() {
                *free.entry(replica.host).or_default() -= i128::from(shard.bytes);
            }
        }
        free
    }
}

/// One shard's accesses, as the planner takes them.
pub(super) fn counted(origins: &BTreeMap<Zone, OriginCount>) -> Counted {
    Counted {
        reads: origins.values().map(|count| count.reads).sum(),
        writes: origins.values().map(|count| count.writes).sum(),
        origins: origins
            .iter()
            .map(|(zone, count)| (zone.clone(), count.accesses()))
            .collect(),
    }
}

fn by_lease(reads: u64, ppm: u32) -> u64 {
    let lease = u128::from(reads) * u128::from(ppm.min(1_000_000)) / 1_000_000;
    u64::try_from(lease).unwrap_or(reads)
}

/// A new cluster of these hosts, as the placement state machine places it.
fn birth(ranges: &KeyRanges, settings: &Settings<'_>) -> Result<Placement, String> {
    let host = |(number, site): (usize, &Site)| NewHost {
        address: format!("{}:{}", site.host, number + 1),
        zone: Zone(site.zone.clone()),
        region: Region(site.region.clone()),
        capacity_bytes: site.capacity_bytes,
        token: format!("simulated-{number}"),
    };
    let mut hosts = settings.sites.iter().enumerate().map(host);
    let first = hosts.next().ok_or("there are no hosts")?;
    let splits = ranges.splits().to_vec();
    let begin = Command::Bootstrap(Bootstrap {
        cluster_id: "simulated".to_owned(),
        host: first,
        rules: settings.rules.clone(),
        limits: settings.limits.clone(),
        partition: match splits.is_empty() {
            true => Partition::Count(1),
            false => Partition::SplitAt(splits),
        },
        hosts_before_create: u32::try_from(settings.sites.len()).unwrap_or(u32::MAX),
        shard_limits: BTreeMap::new(),
        now_ms: 1,
    });
    let joins = hosts.map(|host| Command::JoinHost {
        host_id: HostId(0),
        host,
        now_ms: 1,
    });
    let mut state = Placement::default();
    for (index, command) in (1..).zip(std::iter::once(begin).chain(joins)) {
        let made = state.apply(index, command).into_result();
        made.map_err(|refusal| refusal.to_string())?;
    }
    Ok(state)
}

#[cfg(test)]
mod tests {
    use ml::{Ewma, KeyRanges, RuleForecaster, WindowLength};
    use placement::planner::{Hysteresis, Mode};

    use super::*;

    const SHARD: ShardId = ShardId(1);

    fn sites() -> Vec<Site> {
        let site = |zone: &str| Site {
            host: format!("h-{zone}"),
            zone: zone.to_owned(),
            region: "r".to_owned(),
            lat: 0.0,
            lon: 0.0,
            capacity_bytes: 1_000,
        };
        ["a", "b", "c"].map(site).to_vec()
    }

    fn rtt() -> RttMatrix {
        let mut rtt = RttMatrix::default();
        for zone in ["a", "b", "c"] {
            rtt.insert(Zone::from(zone), Zone::from(zone), 500);
        }
        for (one, other) in [("a", "b"), ("a", "c"), ("b", "c")] {
            rtt.insert_both(Zone::from(one), Zone::from(other), 10_000);
        }
        rtt
    }

    /// Twenty windows with a hundred reads each, all from one zone.
    fn played(zone: &str, bytes: u64) -> Played {
        let window = |at| {
            let mut counts = WindowCounts::empty(WindowId(at));
            counts.count(SHARD, &Zone::from(zone), 100, 0);
            counts
        };
        Played {
            ranges: KeyRanges::default(),
            windows: (0..20).map(window).collect(),
            from: 10,
            length: WindowLength::HOUR,
            bytes: [(SHARD, bytes)].into(),
            unplaced: 0,
        }
    }

    fn settings<'a>(sites: &'a [Site], rtt: &'a RttMatrix) -> Settings<'a> {
        Settings {
            sites,
            rtt,
            rules: Rules::default(),
            survive: None,
            shard_goals: BTreeMap::new(),
            settle_rounds: 0,
            limits: Limits::default(),
            costs: PlanCosts::default(),
            lease_reads_ppm: 1_000_000,
            placed: BTreeMap::new(),
        }
    }

    fn player(zones: &[Zone]) -> Player {
        let options = PlanOptions {
            mode: Mode::Homes,
            hysteresis: Hysteresis::None,
            lease_reads_ppm: 1_000_000,
            fair_share_max_ppm: None,
            ..PlanOptions::default()
        };
        let forecaster = RuleForecaster::new("ewma", zones, Ewma::new(0.5));
        Player {
            name: "ewma".to_owned(),
            plans: Some((Box::new(forecaster), options)),
        }
    }

    #[test]
    fn a_home_follows_its_accesses_and_one_that_is_static_does_not() {
        let (sites, rtt) = (sites(), rtt());
        let zones = ["a", "b", "c"].map(Zone::from);
        for zone in &zones {
            let played = played(&zone.0, 10);
            let still = Player {
                name: "static".to_owned(),
                plans: None,
            };
            let still = play(still, &played, &settings(&sites, &rtt)).unwrap();
            let moving = play(player(&zones), &played, &settings(&sites, &rtt)).unwrap();
            assert_eq!((still.accesses, moving.accesses), (1_000, 1_000));
            assert_eq!((moving.local, moving.p99_micros()), (1_000, 500));
            let born_there = still.local == 1_000;
            assert_eq!(moving.home_moves, u64::from(!born_there));
            assert!(born_there || (still.local == 0 && still.p99_micros() == 10_000));
            assert_eq!((moving.violations(), moving.bytes_moved), (0, 0));
        }
    }

    #[test]
    fn a_play_begins_where_shards_are_said_to_lie() {
        let (sites, rtt) = (sites(), rtt());
        let zones = ["a", "b", "c"].map(Zone::from);
        for home in &zones {
            let placed = Placed {
                home: home.clone(),
                voters: zones.to_vec(),
            };
            let settings = Settings {
                placed: [(SHARD, placed)].into(),
                ..settings(&sites, &rtt)
            };
            let still = Player {
                name: "static".to_owned(),
                plans: None,
            };
            let still = play(still, &played("b", 10), &settings).unwrap();
            let moving = play(player(&zones), &played("b", 10), &settings).unwrap();
            let (local, far) = (*home == zones[1], 10_000.0);
            assert_eq!(still.local, if local { 1_000 } else { 0 });
            assert_eq!(still.mean_home_micros(), if local { 500.0 } else { far });
            assert_eq!((moving.local, moving.home_moves), (1_000, u64::from(!local)));
        }
    }

    #[test]
    fn the_quorum_follows_the_home_only_if_a_zone_is_to_be_survived() {
        let names = ["a1", "a2", "b1", "b2", "c1", "c2"];
        let sites = names.map(|zone| Site {
            zone: zone.to_owned(),
            region: zone[..1].to_owned(),
            ..sites().remove(0)
        });
        let mut rtt = RttMatrix::default();
        for from in names {
            for to in names {
                rtt.insert(
                    from.into(),
                    to.into(),
                    if from[..1] == to[..1] { 1_000 } else { 30_000 },
                );
            }
        }
        for (goal, micros) in [(Survival::Zone, 2_000), (Survival::Region, 31_000)] {
            let settings = Settings {
                survive: Some(goal),
                lease_reads_ppm: 0,
                settle_rounds: 8,
                limits: Limits {
                    move_dwell_windows: 0,
                    ..Limits::default()
                },
                ..settings(&sites, &rtt)
            };
            let mut player = player(&names.map(Zone::from));
            let (_, options) = player.plans.as_mut().unwrap();
            (options.mode, options.lease_reads_ppm) = (Mode::HomesAndReplicas, 0);
            let score = play(player, &played("c2", 10), &settings).unwrap();
            assert_eq!((score.p99_micros(), score.violations()), (micros, 0), "{goal}");
        }
    }

    #[test]
    fn a_host_that_holds_too_much_is_a_violation_in_each_window() {
        let (sites, rtt) = (sites(), rtt());
        let still = Player {
            name: "static".to_owned(),
            plans: None,
        };
        let score = play(still, &played("a", 1_001), &settings(&sites, &rtt)).unwrap();
        assert_eq!(
            (score.over_capacity, score.crowded),
            (30, 0),
            "three hosts, ten windows"
        );
    }

    #[test]
    fn what_is_not_by_lease_waits_for_a_majority() {
        let (sites, rtt) = (sites(), rtt());
        let zones = ["a", "b", "c"].map(Zone::from);
        let settings = Settings {
            lease_reads_ppm: 0,
            ..settings(&sites, &rtt)
        };
        let score = play(player(&zones), &played("b", 10), &settings).unwrap();
        assert_eq!(score.p99_micros(), 500 + 10_000);
    }
}
