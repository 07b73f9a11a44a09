//! The reactive rule: shards follow the accesses that were observed, within seconds and without a forecast.
//!
//! Each call adds the latest accesses to the `evidence` for each of a shard's `targets`, and proposes the next step
//! towards the best one that has reached its bar. Nothing else is remembered of a move in progress: it continues while
//! its evidence stands, and stops if the clients go elsewhere meanwhile.
//!
//! Invariants: each access counts once; without accesses no evidence arises; rules and capacities hold as in a plan.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::evidence::{Evidence, Tally};
use super::hindsight::Prior;
use super::homes::{TRANSFERS_PER_SHIFT, standing};
use super::layout::Layouts;
use super::moves::Move;
use super::phases::Phases;
use super::solve::{Draft, QuorumInput};
use super::targets::{LARGE_SHARD_BYTES, Target};
use crate::ids::{MigrationId, ShardId};
use crate::migration::MigrationState;
use crate::planner::cost::Nanos;
use crate::planner::topology::{HostIx, Problem};
use crate::planner::{
    Counted, Forecast, Hysteresis, MoveKind, Objective, PlacementView, PlanCosts, PlanInput, PlanMemory,
    PlanOptions, PlannedMove, SkiRental,
};
use crate::rules::Limits;
use crate::state::Placement;

/// How often hosts call [`react`], unless their windows are very short.
pub const REACTION_INTERVAL_MS: u64 = 5_000;
/// A step is no longer made once its shard has been idle for this long, and for this many calls.
const STALE_MS: u64 = 30_000;
const STALE_ROUNDS: u64 = 6;

/// The accesses since the last call of [`react`]. Times are workload time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// When the period ended.
    pub now_ms: u64,
    /// Its length.
    pub span_ms: u64,
    /// What each shard served at its present home.
    pub shards: BTreeMap<ShardId, Counted>,
}

/// Returns at most one move per shard, to be proposed as [`crate::REACTIVE_POLICY`]. Of the input's forecast only
/// the window is read. Plans that get the same `memory` do not undo these moves.
pub fn react(input: &QuorumInput, memory: &mut PlanMemory, observed: &Observed) -> Vec<PlannedMove> {
    let accesses = observed
        .shards
        .values()
        .flat_map(|counted| [counted.reads, counted.writes]);
    memory.budget.observe(accesses.fold(0, u64::saturating_add));
    let (all, active) = (input.plan.placement, active_part(&input.plan, memory, observed));
    if active.shards.is_empty() {
        return Vec::new();
    }
    // Observed accesses are priced as a forecast that is certain.
    let shards = observed.shards.iter();
    let forecast = Forecast {
        window: input.plan.forecast.window,
        model: String::new(),
        shards: shards.map(|(id, counted)| (*id, counted.as_forecast())).collect(),
    };
    let options = PlanOptions {
        objective: Objective::ExpectedRtt,
        hysteresis: Hysteresis::SkiRental(SkiRental::default()),
        fair_share_max_ppm: None,
        ..input.plan.options.clone()
    };
    let limits = Limits {
        move_dwell_windows: 0,
        ..input.plan.limits.clone()
    };
    let input = QuorumInput {
        plan: PlanInput {
            placement: &active,
            forecast: &forecast,
            options: &options,
            limits: &limits,
            ..input.plan
        },
        goals: input.goals,
        phases: &Phases::default(),
    };
    let problem = Problem::of(input.plan);
    let mut draft = Draft::new(&problem, &input, &PlanMemory::default());
    draft.count_omitted(all);
    let mut moves = Vec::new();
    for (number, shard) in problem.shards.iter().enumerate() {
        let reaction = Reaction {
            layouts: &draft.shards[number],
            evidence: &mut memory.shard(shard.id).evidence,
            observed,
        };
        if let Some((step, text)) = reaction.next_step(&draft, input.goals.standbys_max) {
            draft.count(&step);
            moves.push(PlannedMove {
                text,
                ..step.planned(&problem)
            });
        }
    }
    moves
}

/// The copies for balance that held a reaction up in the last call of [`react`], and should be cancelled. A shard has
/// one migration at a time, and these can take minutes.
pub fn take_obstacles(placement: &Placement, memory: &mut PlanMemory) -> Vec<MigrationId> {
    let obstacle = |(shard, evidence): (ShardId, &mut Evidence)| {
        let shard = placement
            .shard(shard)
            .filter(|_| std::mem::take(&mut evidence.is_held_up))?;
        let active = placement.migration(shard.active?)?;
        let may_take_long = matches!(
            active.state,
            MigrationState::Proposed | MigrationState::CatchingUp
        );
        (may_take_long && active.is_balancing()).then_some(active.id)
    };
    memory.evidence().filter_map(obstacle).collect()
}

/// The steps that the evidence asks for and that have not been made, for operators.
pub fn pending_reactions(input: &QuorumInput, memory: &PlanMemory, now_ms: u64) -> Vec<PlannedMove> {
    let mut memory = memory.clone();
    for (_, evidence) in memory.evidence() {
        evidence.last_step = None;
    }
    let observed = Observed {
        now_ms,
        span_ms: input.plan.costs.window_ms,
        ..Observed::default()
    };
    react(input, &mut memory, &observed)
}

/// The placement without the shards that have neither new accesses nor a step to make. Idle shards age here.
fn active_part(input: &PlanInput, memory: &mut PlanMemory, observed: &Observed) -> PlacementView {
    let all = input.placement;
    let mut active = Vec::from_iter(observed.shards.keys().copied());
    for (id, evidence) in memory
        .evidence()
        .filter(|(id, _)| !observed.shards.contains_key(id))
    {
        let idle_ms = observed.now_ms.saturating_sub(evidence.accessed_ms);
        evidence.hold_ms.take_if(|hold_ms| idle_ms > *hold_ms);
        if evidence.is_pending() && idle_ms > STALE_MS.max(observed.span_ms.saturating_mul(STALE_ROUNDS)) {
            evidence.weaken();
        }
        if idle_ms > input.costs.window_ms {
            evidence.slower.clear();
            evidence.distant_home = None;
        }
        active.extend(evidence.is_pending().then_some(id));
    }
    let view = |id| Some((id, all.shards.get(&id)?.clone()));
    PlacementView {
        hosts: all.hosts.clone(),
        shards: active.into_iter().filter_map(view).collect(),
    }
}

/// One shard in one call of [`react`].
struct Reaction<'a> {
    layouts: &'a Layouts<'a>,
    evidence: &'a mut Evidence,
    observed: &'a Observed,
}

impl Reaction<'_> {
    fn next_step(mut self, draft: &Draft, standbys_max: usize) -> Option<(Move, String)> {
        let (layouts, now_ms) = (self.layouts, self.observed.now_ms);
        let is_same_range = self
            .evidence
            .follow(layouts.shard.view, layouts.id_of(layouts.shard.home));
        if self.accesses() > 0 {
            self.look_back();
            self.evidence.accessed_ms = now_ms;
            self.evidence.slower = layouts.slower_zones();
            self.evidence.distant_home = layouts
                .has_nearer_zone()
                .then(|| layouts.id_of(layouts.shard.home));
        }
        if !is_same_range {
            return None;
        }
        let mut due = self.weigh(layouts.targets(&draft.loads));
        self.evidence.is_due = !due.is_empty();
        due.retain(|(target, tally)| {
            self.has_waited(target, tally) && draft.overload(layouts, target.home).is_none()
        });
        if layouts.shard.view.busy {
            let is_far = |(target, _): &(Target, Tally)| layouts.is_far(layouts.shard.home, target.home);
            self.evidence.is_held_up =
                layouts.shard.view.bytes >= LARGE_SHARD_BYTES && due.iter().any(is_far);
            // Keeps balance from taking the shard again once it is free.
            self.evidence.is_moving |= self.evidence.is_held_up;
            return None;
        }
        due.retain(|(target, _)| layouts.degraded().is_none() || !layouts.needs_shift(target));
        // What needs no copy helps at once.
        due.sort_by_key(|(target, tally)| {
            let value = tally.regret_micros.saturating_sub(self.price_micros(target));
            (!target.missing.is_empty(), Reverse(value))
        });
        let next = due
            .iter()
            .find_map(|(target, tally)| Some((target, tally, layouts.step_towards(target, standbys_max)?)));
        self.evidence.is_moving = next.is_some();
        let (target, tally, step) = next?;
        if draft.shortage(&step).is_some()
            || !self
                .evidence
                .try_step(step.kind, layouts.id_of(step.to), now_ms, self.costs().window_ms)
        {
            return None;
        }
        if layouts.is_far(layouts.shard.home, target.home) {
            self.evidence.hold_ms = Some(self.age_ms(tally).max(self.costs().window_ms));
            if matches!(step.kind, MoveKind::Home { .. } | MoveKind::Shift { .. }) {
                let returns = self.returns_after(target);
                self.evidence
                    .leave(layouts.id_of(layouts.shard.home), returns, now_ms);
            }
        }
        let per_window = Nanos::from(tally.saved_micros) * Nanos::from(self.costs().window_ms);
        let step = Move {
            gain_micros: i64::try_from(per_window / Nanos::from(self.age_ms(tally))).unwrap_or(i64::MAX),
            cost_micros: self.price_micros(target),
            ..step
        };
        Some((step, self.text(&step, target, tally)))
    }

    /// Adds the accesses to the account of what staying in each zone would have saved.
    fn look_back(&mut self) {
        let (shard, topology) = (self.layouts.shard, &self.layouts.problem.topology);
        if self.observed.now_ms.saturating_sub(self.evidence.accessed_ms) > self.observed.span_ms {
            self.evidence.hindsight.pause();
        }
        let (here, accesses) = (shard.demand.near(topology.zone_of(shard.home)), self.accesses());
        let saved = |(number, zone)| (zone, signed_micros(here - shard.demand.near(number)));
        self.evidence
            .hindsight
            .observe(accesses, topology.zones.iter().copied().enumerate().map(saved));
        // What the first placement cost is no loss from moving.
        if !self.evidence.has_left() {
            self.evidence.hindsight.write_off();
        }
    }

    /// What hindsight says of the target, given the home that would have been best to stay at.
    fn prior(&self, target: &Target, best_fixed: HostIx) -> Prior {
        let (layouts, hindsight) = (self.layouts, &self.evidence.hindsight);
        if !hindsight.is_sparse() || !layouts.is_far(layouts.shard.home, target.home) {
            return Prior::Neutral;
        }
        let lost_micros = u64::try_from(hindsight.saved_micros(&layouts.host(best_fixed).zone)).unwrap_or(0);
        match layouts.is_far(best_fixed, target.home) {
            true => Prior::Opposes { lost_micros },
            false => Prior::Supports,
        }
    }

    /// Adds the accesses to each target's tally, and returns the targets that have reached their bar.
    fn weigh(&mut self, targets: Vec<Target>) -> Vec<(Target, Tally)> {
        let (layouts, before) = (self.layouts, std::mem::take(&mut self.evidence.tallies));
        let saved = |host: &HostIx| self.evidence.hindsight.saved_micros(&layouts.host(*host).zone);
        let best_fixed = targets.iter().map(|target| target.home).max_by_key(saved);
        let best_fixed = best_fixed.unwrap_or(layouts.shard.home);
        let mut due = Vec::new();
        for target in targets {
            let zone = &layouts.host(target.home).zone;
            let known = before.get(zone).and_then(|tallies| tallies.get(&target.reach));
            let Some(tally) = self.tally(&target, known.copied(), best_fixed) else {
                continue;
            };
            let tallies = self.evidence.tallies.entry(zone.clone()).or_default();
            tallies.insert(target.reach, tally);
            // The evidence has turned against the present home, so it no longer contradicts a forecast.
            let has_turned = tally.regret_micros >= tally.bar_micros / 2;
            if has_turned && !self.evidence.is_moving && layouts.is_far(layouts.shard.home, target.home) {
                self.evidence.hold_ms = None;
            }
            if tally.is_due() {
                due.push((target, tally));
            }
        }
        due
    }

    /// The target's tally after the latest accesses; `None` if there is no regret.
    fn tally(&self, target: &Target, known: Option<Tally>, best_fixed: HostIx) -> Option<Tally> {
        let layouts = self.layouts;
        if target.home == layouts.shard.home && !layouts.needs_shift(target) {
            return None;
        }
        if self.accesses() == 0 {
            return known;
        }
        let mut tally = known.unwrap_or(Tally {
            since_ms: self.observed.now_ms.saturating_sub(self.observed.span_ms),
            ..Tally::default()
        });
        let now = layouts.cost_now();
        let saved = now - layouts.cost(target.home, &target.voters);
        // A move that is held back must not pile up regret that outlasts its cause.
        let kept = tally.regret_micros.min(tally.bar_micros.saturating_mul(2));
        tally.regret_micros = kept.saturating_add_signed(signed_micros(saved - layouts.margin(now)));
        tally.saved_micros = tally.saved_micros.saturating_add(signed_micros(saved));
        tally.accesses = tally.accesses.saturating_add(self.accesses());
        let (returns, prior) = (self.returns_after(target), self.prior(target, best_fixed));
        let evidence = tally.evidence_micros(returns, prior, layouts.evidence_unit_micros(target));
        tally.bar_micros = self.price_micros(target).saturating_add(evidence);
        (tally.regret_micros > 0).then_some(tally)
    }

    /// Between regions the dwell limit counts intervals instead of windows. Within one, little is lost by waiting
    /// until the evidence has lasted a window.
    fn has_waited(&self, target: &Target, tally: &Tally) -> bool {
        let (layouts, window_ms) = (self.layouts, self.costs().window_ms);
        if !layouts.is_urgent(target) {
            return self.age_ms(tally) >= window_ms
                && standing(layouts.problem, layouts.shard, layouts.host(target.home), false).is_none();
        }
        let intervals = layouts.problem.input.limits.home_dwell_windows;
        let dwell_ms = intervals.saturating_mul(REACTION_INTERVAL_MS.min(window_ms));
        let has_dwelt = |arrived_ms| self.observed.now_ms.saturating_sub(arrived_ms) >= dwell_ms;
        !layouts.is_far(layouts.shard.home, target.home) || self.evidence.arrived_ms.is_none_or(has_dwelt)
    }

    /// The copies that the target lacks, and the pause at the observed rate.
    fn price_micros(&self, target: &Target) -> u64 {
        let layouts = self.layouts;
        let costs = PlanCosts {
            window_ms: self.observed.span_ms,
            ..*self.costs()
        };
        let transfers = if layouts.needs_shift(target) {
            TRANSFERS_PER_SHIFT
        } else {
            1
        };
        let pause = layouts
            .transfer_micros(&costs, target.home)
            .saturating_mul(transfers);
        pause.saturating_add(layouts.copy_micros().saturating_mul(target.missing.len() as u64))
    }

    fn returns_after(&self, target: &Target) -> u32 {
        let topology = &self.layouts.problem.topology;
        let is_there = |host| {
            topology
                .host(host)
                .is_some_and(|host| !self.layouts.is_far(host, target.home))
        };
        self.evidence.returns_after(self.observed.now_ms, is_there)
    }

    fn text(&self, step: &Move, target: &Target, tally: &Tally) -> String {
        let (from, to) = (self.layouts.id_of(step.from), self.layouts.id_of(step.to));
        let what = match step.kind {
            MoveKind::Home { .. } => format!("home {from} -> {to}"),
            MoveKind::Shift { .. } if from == to => format!("quorum of {to}"),
            MoveKind::Shift { .. } => format!("home and quorum {from} -> {to}"),
            MoveKind::Replica { .. } => format!("replica {from} -> {to}"),
            MoveKind::AddStandby => format!("copy for a standby on {to}"),
            MoveKind::RemoveStandby { .. } => format!("the standby on {from} makes room"),
        };
        format!(
            "{what} to be nearer: the last {} accesses, over {} s, would have saved {} ms with the new placement (home in {})",
            tally.accesses,
            self.age_ms(tally).div_ceil(1_000),
            tally.saved_micros / 1_000,
            self.layouts.host(target.home).zone,
        )
    }

    fn accesses(&self) -> u64 {
        self.layouts.shard.demand.accesses_milli / 1_000
    }

    fn age_ms(&self, tally: &Tally) -> u64 {
        self.observed.now_ms.saturating_sub(tally.since_ms).max(1)
    }

    fn costs(&self) -> &PlanCosts {
        self.layouts.problem.input.costs
    }
}

fn signed_micros(nanos: Nanos) -> i64 {
    i64::try_from(nanos / 1_000).unwrap_or(if nanos < 0 { i64::MIN } else { i64::MAX })
}
