//! One plan: the three levels in order, within the hosts' space and the limits on copies.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::balance::Balance;
use super::goals::Goals;
use super::layout::Layouts;
use super::phases::Phases;
use crate::planner::cost::micros;
use crate::planner::loads::Loads;
use crate::planner::memory::Regret;
use crate::planner::solve::{Move, keep_one_each};
use crate::planner::topology::{HostIx, Problem};
use crate::planner::{Constraint, Hysteresis, Mode, MoveKind, Plan, PlanInput, PlanMemory, PlanOptions};
use crate::rules::{Limits, Origin};

/// Copies that may queue for each of a host's slots. The placement log starts them as slots become free.
const QUEUED_PER_SLOT: u32 = 16;
/// The first window is partial, and an idle shard cannot be told from a busy one before a whole one has passed.
const WINDOWS_BEFORE_BALANCE: u64 = 2;

/// All that a plan depends on beside the planner's memory.
#[derive(Clone, Copy, Debug)]
pub struct QuorumInput<'a> {
    /// The placement, the coming window's forecast, distances, costs and options.
    pub plan: PlanInput<'a>,
    /// The placement rules.
    pub goals: &'a Goals<'a>,
    /// The demand over the horizon.
    pub phases: &'a Phases,
}

/// Plans one window. Pure: the same input and memory give the same plan.
pub fn plan(input: &QuorumInput, previous: &PlanMemory) -> Plan {
    let problem = Problem::of(input.plan);
    let mut draft = Draft::new(&problem, input, previous);
    draft.move_homes(previous.regret_in(input.plan.forecast.window, input.plan.options.hysteresis));
    if input.plan.options.mode == Mode::HomesAndReplicas {
        draft.expand();
        if input.phases.windows() >= WINDOWS_BEFORE_BALANCE {
            draft.shrink();
            draft.balance();
        }
    }
    draft.finish()
}

/// One round towards the steady state of a forecast, without hysteresis. A shard gets all of its replicas before
/// its home moves, so the home moves once.
pub fn settle(input: &QuorumInput, previous: &PlanMemory) -> Plan {
    let options = PlanOptions {
        hysteresis: Hysteresis::None,
        ..input.plan.options.clone()
    };
    let input = QuorumInput {
        plan: PlanInput {
            options: &options,
            ..input.plan
        },
        ..*input
    };
    let problem = Problem::of(input.plan);
    let mut draft = Draft::new(&problem, &input, previous);
    draft.expand();
    draft.move_homes(Regret::Stays);
    draft.shrink();
    draft.finish()
}

struct Draft<'a> {
    problem: &'a Problem<'a>,
    goals: &'a Goals<'a>,
    shards: Vec<Layouts<'a>>,
    /// Shards that have no move yet, and wait for none.
    open: BTreeSet<usize>,
    loads: Loads,
    inbound: BTreeMap<HostIx, u32>,
    balance: Balance,
    plan: Plan,
}

impl<'a> Draft<'a> {
    fn new(problem: &'a Problem<'a>, input: &QuorumInput<'a>, previous: &PlanMemory) -> Self {
        let shards =
            Vec::from_iter((0..problem.shards.len()).map(|number| Layouts::of(problem, input, number)));
        let (window, cost) = (
            input.plan.forecast.window,
            micros(shards.iter().map(Layouts::cost_now).sum()),
        );
        let mut draft = Self {
            problem,
            goals: input.goals,
            open: (0..shards.len()).collect(),
            loads: Loads::of(problem),
            inbound: BTreeMap::new(),
            balance: Balance::of(problem, &shards),
            shards,
            plan: Plan {
                window,
                memory: previous.observed(input.plan.placement, window),
                expected_cost_before_micros: cost,
                expected_cost_after_micros: cost,
                ..Plan::default()
            },
        };
        for (shard, host) in &input.goals.copies {
            if let (Some(shard), Some(host)) = (
                input.plan.placement.shards.get(shard),
                problem.topology.host(*host),
            ) {
                draft.reserve(host, shard.bytes);
            }
        }
        draft
    }

    fn move_homes(&mut self, regret: Regret) {
        for number in self.open.clone() {
            let layouts = &self.shards[number];
            let choices = layouts.choices(self.plan.memory.shard(layouts.shard.id), regret);
            let Some((planned, cost)) = layouts.home_move(&choices) else {
                self.plan
                    .blocked
                    .extend(choices.first().and_then(|best| layouts.blocked(&best.place)));
                continue;
            };
            let total = &mut self.plan.expected_cost_after_micros;
            *total = total.saturating_sub(micros(layouts.cost_now() - cost));
            self.add(planned);
        }
    }

    fn expand(&mut self) {
        let best = |number: &usize| {
            Some((
                *number,
                self.shards[*number].best_expansion(&self.loads, self.goals.standbys_max)?,
            ))
        };
        let mut wanted = Vec::from_iter(self.open.iter().filter_map(best));
        wanted.sort_by_key(|(_, expansion)| Reverse(expansion.value));
        for (number, mut expansion) in wanted {
            if let Some(step) = expansion.step.filter(|_| expansion.place.constraint.is_none()) {
                // Even if it must wait: the first replica of a group saves nothing, and would be removed again.
                self.open.remove(&number);
                expansion.place.constraint = self.shortage(&step);
                if expansion.place.constraint.is_none() {
                    self.add(step);
                }
            }
            self.plan
                .blocked
                .extend(self.shards[number].blocked(&expansion.place));
        }
    }

    fn shrink(&mut self) {
        for number in self.open.clone() {
            if let Some(planned) = self.shards[number].drop_idle_standby() {
                self.add(planned);
            }
        }
    }

    fn balance(&mut self) {
        // The hosts' weights are known only once the copies of the last plan have ended.
        if !self.goals.copies.is_empty() {
            return;
        }
        for number in self.open.clone() {
            let layouts = &self.shards[number];
            let replica = self
                .balance
                .move_replica(layouts, &self.loads, |host| self.has_slot(host));
            if let Some(planned) = replica.or_else(|| self.balance.move_home(layouts)) {
                self.add(planned);
            }
        }
    }

    fn shortage(&self, step: &Move) -> Option<Constraint> {
        let full = self.shards[step.shard].exclusion(&self.loads, step.to);
        full.or((!self.has_slot(step.to)).then_some(Constraint::MovesLimit))
            .filter(|_| is_copy(step))
    }

    fn has_slot(&self, host: HostIx) -> bool {
        let slots = Limits::slots_for(Origin::Model, self.problem.input.limits.moves_in_max);
        self.inbound.get(&host).copied().unwrap_or(0) < slots.saturating_mul(QUEUED_PER_SLOT)
    }

    fn reserve(&mut self, host: HostIx, bytes: u64) {
        *self.inbound.entry(host).or_default() += 1;
        self.loads.add_bytes(host, bytes);
    }

    fn add(&mut self, planned: Move) {
        if is_copy(&planned) {
            self.reserve(planned.to, self.problem.shards[planned.shard].view.bytes);
        }
        self.open.remove(&planned.shard);
        self.balance.count(&self.shards[planned.shard], &planned);
        self.plan.proposals.push(planned.planned(self.problem));
    }

    fn finish(mut self) -> Plan {
        self.plan
            .proposals
            .sort_by_key(|planned| (Reverse(planned.gain_micros), planned.shard));
        keep_one_each(&mut self.plan, Vec::new());
        self.plan
    }
}

fn is_copy(planned: &Move) -> bool {
    matches!(planned.kind, MoveKind::Replica { .. } | MoveKind::AddStandby)
}
