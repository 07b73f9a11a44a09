//! One schedule from its beginning to its verdict.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft::{Group, Role};
use serde::{Deserialize, Serialize};
use storage::shard::OpenShardError;

use super::chronicle::{Chronicle, Telling};
use super::invariants::Invariants;
use super::leases::LeaseObserver;
use super::machines::carry_out;
use super::nodes::{Line, Stage, join};
use super::plan::{FaultClass, Plan};
use super::survival;
use super::weather::Weather;
use super::world::World;
use crate::events::Happening;
use crate::judge::{Demands, Evidence, Facts, Finding, Judgement, Recovery, judge};
use crate::placement::PlacementLine;
use crate::record::{Recorded, Recorder};
use crate::swarm::{Observations, Order, Part, load_shortfalls, mechanisms};
use crate::workload::{ReadAll, Used};
use placement::{MigrationKind, Survival};

/// How long hosts may take to make a cluster.
const FORMING_MAX: Duration = Duration::from_secs(60);
/// After the heal: until every shard has a home.
pub(super) const HOMES_MAX: Duration = Duration::from_secs(10);
/// After the heal: until every migration has ended.
pub(super) const MIGRATIONS_MAX: Duration = Duration::from_secs(60);
const OVERTIME_MAX: Duration = Duration::from_secs(20);
/// After recovery: how long clients go on.
const WORK_ON: Duration = Duration::from_secs(2);
/// How long clients may take to stop and to read every key.
const CLOSING_MAX: Duration = Duration::from_secs(120);
/// How long replicas may take to be equal once nobody writes.
const AGREE_MAX: Duration = Duration::from_secs(20);
/// Beyond the timeouts of the health check and the drills together.
const CONCLUDING_MAX: Duration = Duration::from_secs(1_800);
/// The kinds of migration that a swarm counts when they complete.
const COMPLETED: [(MigrationKind, &str); 5] = [
    (MigrationKind::Move, "move-done"),
    (MigrationKind::Home, "home-done"),
    (MigrationKind::Split, "split-done"),
    (MigrationKind::Merge, "merge-done"),
    (MigrationKind::Shift, "shift-done"),
];

/// Acknowledged operations that a schedule must have.
const ACKNOWLEDGED_MIN: u64 = 200;
/// The same in the shorter schedules of transactions, whose history has only the lists.
const ACKNOWLEDGED_OF_LISTS_MIN: u64 = 10;
/// The same in the shorter schedules of reads at holders.
const ACKNOWLEDGED_WITH_HOLDERS_MIN: u64 = 30;
/// Classes of fault that must have struck, or all, if the plan has fewer.
const CLASSES_MIN: usize = 2;

/// What a schedule came to, before it is judged.
pub(super) struct Ended {
    plan: Plan,
    operator: Observations,
    pub(super) recorded: Recorded,
    pub(super) placement: Vec<PlacementLine>,
    pub(super) closed: Option<(Used, ReadAll)>,
    pub(super) recovery: Recovery,
    pub(super) differences: Vec<String>,
    pub(super) report: Report,
}

/// The figures of a schedule.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// "ok", "violation", "unknown" or "invalid".
    pub verdict: String,
    /// What is wrong, in words; empty when all is well.
    pub broken: Vec<String>,
    /// The parts, as `--parts` takes them.
    #[serde(default)]
    pub parts: String,
    /// How often each mechanism ran, with `--swarm`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub mechanisms: BTreeMap<String, u64>,
    /// Hosts and shards.
    pub hosts: usize,
    /// Shards.
    pub shards: u32,
    /// Simulated time, in milliseconds.
    pub simulated_ms: u64,
    /// Operations recorded.
    pub operations: u64,
    /// Those that the linearizability checker had to explain.
    pub checked: u64,
    /// Those that were acknowledged.
    pub acknowledged: u64,
    /// Those of unknown outcome.
    pub unknown: u64,
    /// Migrations that ended as wanted.
    pub migrations_done: u64,
    /// How often each fault struck, and each kind of migration was accepted.
    pub faults: BTreeMap<String, u64>,
    /// What the transaction workloads did.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub transactions: BTreeMap<String, u64>,
    /// Splits, merges and moves that the cluster made by itself for tenants.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub automatic: BTreeMap<String, u64>,
    /// Reads that holders of read leases served; `None` without `--local-reads`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder_reads: Option<u64>,
    /// States of replicas that were checked.
    pub states_checked: u64,
    /// Different ones among them.
    pub states_distinct: u64,
    /// A hash over every state in order: equal for equal runs.
    pub print: String,
}

/// Runs the schedule of a plan.
pub(super) fn run(plan: &Plan) -> Ended {
    let mut world = World::new(plan);
    let recorder = Recorder::new(std::sync::Arc::new(world.time.clone()));
    let line = Line::new();
    join(&mut world, plan, &line, &recorder);
    let mut course = Course {
        world,
        recorder,
        line,
        checks: Invariants::default(),
        leases: plan.parts.read_rule().map(|_| LeaseObserver::default()),
        chronicle: Chronicle::default(),
        broken: Vec::new(),
        is_drilling: false,
        is_swarm: plan.parts.has(Part::Health),
    };
    let mut weather = None;
    if course.form(plan.shards as usize + usize::from(plan.parts.has_keyspace())) {
        course.storm(plan, &mut weather);
        course.recover(if plan.is_brief() { WORK_ON / 2 } else { WORK_ON });
        course.end_drains(plan);
        course.close();
    }
    course.end(plan, weather)
}

struct Course<'a> {
    world: World<'a>,
    recorder: Recorder,
    line: Line,
    checks: Invariants,
    leases: Option<LeaseObserver>,
    chronicle: Chronicle,
    /// A forced recovery breaks Raft's invariants on purpose, so the observers stop at a drill's first order.
    is_drilling: bool,
    is_swarm: bool,
    broken: Vec<String>,
}

impl Course<'_> {
    fn now(&self) -> Duration {
        self.world.sim.elapsed()
    }

    fn step(&mut self) {
        self.world.step();
        if let Some((order, machines)) = self.line.told().order.take() {
            self.is_drilling = true;
            for machine in machines {
                carry_out(order, machine, &mut self.world);
            }
        }
        if self.is_drilling {
            return;
        }
        let now_ms = self.now().as_millis() as u64;
        let active = self.checks.step(now_ms, &self.world.hosts);
        if let Some(leases) = &mut self.leases {
            leases.step(now_ms, &self.world.hosts);
        }
        self.chronicle.step(&self.world.hosts, &active, &self.recorder);
        if self.is_swarm {
            (0..self.world.hosts.len()).for_each(|machine| self.replace_if_ended(machine));
        }
    }

    /// Gives an empty disk to a host that was decommissioned, or that cannot start on its damaged one.
    fn replace_if_ended(&mut self, machine: usize) {
        let host = &self.world.hosts[machine];
        let Some(reason) = host.ended() else { return };
        if reason.contains("decommissioned") {
            *self
                .line
                .told()
                .asked
                .entry(Part::Decommission.to_string())
                .or_default() += 1;
        } else if reason.contains(&OpenShardError::Corrupt(String::new()).to_string()) {
            self.broken.push(format!(
                "h{machine} has stopped for one damaged replica: {reason}"
            ));
        } else if !host.has_flipped_bits || self.line.now() == Stage::Faults {
            return;
        }
        carry_out(Order::Replace, machine, &mut self.world);
        self.checks.host_died(machine);
        self.checks.disk_lost(machine);
    }

    fn conclude(&mut self) {
        if self.is_swarm && self.broken.is_empty() {
            self.line.told().damaged = self.world.hosts.iter().position(|host| host.has_flipped_bits);
            self.enter(Stage::Concluding);
            self.until("the health check and the drills end", CONCLUDING_MAX, |course| {
                course.line.told().concluded.is_some()
            });
        }
    }

    /// Steps until `done`, or says that it took too long.
    fn until(&mut self, what: &str, limit: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now() + limit;
        while !done(self) {
            if self.now() >= end {
                self.broken
                    .push(format!("{what}: not within {} s", limit.as_secs()));
                return false;
            }
            self.step();
        }
        true
    }

    fn enter(&self, stage: Stage) {
        self.line.stage.send_replace(stage);
    }

    fn form(&mut self, shards: usize) -> bool {
        self.until("the cluster forms", FORMING_MAX, |course| {
            let failed = course.line.told().failure.is_some();
            failed || (course.line.told().formed && course.groups_led() >= shards)
        }) && self.line.told().failure.is_none()
    }

    /// How many shards' groups have a leader, and members that have all applied something. A group that loses a member
    /// for good before has nobody to replace that member, so faults wait for all of them.
    fn groups_led(&self) -> usize {
        let mut groups: BTreeMap<u64, (bool, bool)> = BTreeMap::new();
        for host in self.world.hosts.iter().filter_map(|host| host.host()) {
            for local in host.shards() {
                let vitals = local.group.vitals();
                let (led, applied) = groups.entry(local.group.id().0).or_insert((false, true));
                *led |= vitals.role == Role::Leader;
                *applied &= vitals.applied.is_some();
            }
        }
        groups.values().filter(|(led, applied)| *led && *applied).count()
    }

    fn storm(&mut self, plan: &Plan, weather: &mut Option<Weather>) {
        self.enter(Stage::Faults);
        let weather = weather.insert(Weather::new(plan, self.now()));
        let end = self.now() + plan.faults_for;
        // A drawn swarm schedule is short, and goes on if it would prove too little.
        let overtime = OVERTIME_MAX * u32::from(self.is_swarm && plan.script.is_none());
        while self.now() < end
            || heals_in_a_drain(plan)
                && self.now() < end + OVERTIME_MAX
                && !survival::is_draining(&self.world)
            || self.now() < end + overtime
                && (weather.tally.len() < CLASSES_MIN.min(plan.faults.len())
                    || self.chronicle.done.is_empty())
        {
            let now = self.now();
            if std::mem::take(&mut self.chronicle.has_new_automatic) && plan.parts.has(Part::Tenants) {
                weather.aim(now);
            }
            weather.step(now, &mut self.world, &mut self.checks, &self.recorder);
            self.step();
        }
        weather.clear(&mut self.world, &mut self.checks, &self.recorder);
        // A preset's copies are small enough to get through, and its seeds rest on these breaks.
        self.world
            .broken_copies
            .are_over
            .store(plan.parts.has(Part::Health), Ordering::Relaxed);
        self.recorder.event(Happening::Healed);
    }

    fn recover(&mut self, work_on: Duration) {
        self.enter(Stage::Healed);
        let homes = self.until("every shard has a home after the heal", HOMES_MAX, |course| {
            course.line.told().homes_at.is_some()
        });
        if homes {
            self.until("every migration ends after the heal", MIGRATIONS_MAX, |course| {
                // The operator may have asked a host that lags behind.
                course.line.told().migrations_at.is_some() && !course.chronicle.is_open()
            });
        }
        self.chronicle.settle();
        let end = self.now() + work_on;
        while self.now() < end {
            self.step();
        }
    }

    /// Repairs need the hosts that the operator has drained.
    fn end_drains(&mut self, plan: &Plan) {
        if heals_in_a_drain(plan) {
            self.until("the operator's drains end", HOMES_MAX, |course| {
                !survival::is_draining(&course.world)
            });
        }
    }

    fn close(&mut self) {
        self.enter(Stage::Reading);
        self.chronicle.told = Telling::PlacementOnly;
        self.until("clients stop and every key is read", CLOSING_MAX, |course| {
            course.line.told().closed.is_some()
        });
        self.until("no prepared part or commit record remains", AGREE_MAX, |course| {
            let hosts = course.world.hosts.iter().filter_map(|host| host.host());
            !hosts
                .flat_map(|host| host.shards())
                .any(|local| local.store.has_intents())
        });
        self.until("replicas agree", AGREE_MAX, |course| {
            course.differences().is_empty()
        });
    }

    /// Kills a whole zone or region, as the survival goal allows. Every group must stay available.
    fn lose_domain(&mut self, plan: &Plan) {
        let is_due =
            plan.faults.contains(&FaultClass::Placement) && !plan.is_brief() && self.broken.is_empty();
        if !is_due
            || !self.until("placement comes to rest", MIGRATIONS_MAX, |course| {
                survival::is_at_rest(&course.world)
            })
        {
            return;
        }
        let Some((goal, groups)) = survival::promise(&self.world) else {
            return;
        };
        let victim = (plan.seed % plan.hosts as u64) as usize;
        let is_lost = |host: &usize| {
            *host == victim || goal == Survival::Region && plan.region_of(*host) == plan.region_of(victim)
        };
        for host in (0..plan.hosts).filter(is_lost) {
            self.world.crash(host);
            self.checks.host_died(host);
        }
        self.line.told().asked.insert(format!("survive-{goal}"), 1);
        self.until(
            &format!("every group survives the loss of a {goal}"),
            HOMES_MAX,
            |course| survival::available(&course.world).is_superset(&groups),
        );
    }

    /// Replicas that have not applied the same, or are not the same.
    fn differences(&self) -> Vec<String> {
        let mut states: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        for host in self.world.hosts.iter().filter_map(|host| host.host()) {
            for local in host.shards() {
                let group: &Group = &local.group;
                let state = format!("{:?} {:016x}", group.vitals().applied, local.store.state_hash());
                states.entry(group.id().0).or_default().push(state);
            }
        }
        let differ = |states: &[String]| states.iter().any(|state| *state != states[0]);
        states
            .into_iter()
            .filter(|(_, states)| differ(states))
            .map(|(shard, states)| format!("shard {shard}: {states:?}"))
            .collect()
    }

    fn end(mut self, plan: &Plan, weather: Option<Weather>) -> Ended {
        let healed_at = self.recorder.recorded().events.iter().find_map(|event| {
            matches!(event.what, Happening::Healed).then(|| Duration::from_nanos(event.at_ns))
        });
        let since = |at: Option<Duration>| Some(at?.saturating_sub(healed_at?).as_millis() as u64);
        let differences = self.differences();
        self.conclude();
        self.lose_domain(plan);
        let simulated_ms = self.now().as_millis() as u64;
        let mut told = self.line.told();
        self.broken.extend(told.failure.take());
        let mut faults = weather.map(|weather| weather.tally).unwrap_or_default();
        for rates in [FaultClass::ClockRates, FaultClass::WildClockRates] {
            if plan.faults.contains(&rates) {
                faults.insert(rates.name().to_owned(), 1);
            }
        }
        if let breaks @ 1.. = self.world.broken_copies.count.load(Ordering::Relaxed) {
            faults.insert(super::broken_copies::NAME.to_owned(), breaks);
        }
        if plan.faults.contains(&FaultClass::Placement) && self.chronicle.auto_moves > 0 {
            faults.insert(crate::auto_move::NAME.to_owned(), self.chronicle.auto_moves);
        }
        for (kind, count) in &told.asked {
            faults.insert(kind.clone(), *count);
        }
        for (kind, name) in COMPLETED.into_iter().filter(|_| plan.parts.has(Part::Health)) {
            let count = self.chronicle.done.values().filter(|done| **done == kind).count() as u64;
            faults.extend((count > 0).then(|| (name.to_owned(), count)));
        }
        let mut broken = std::mem::take(&mut self.checks.broken);
        broken.extend(self.leases.as_mut().and_then(|leases| leases.broken.take()));
        broken.append(&mut self.chronicle.broken);
        broken.append(&mut self.broken);
        let report = Report {
            seed: plan.seed,
            verdict: String::new(),
            parts: plan.parts.to_string(),
            mechanisms: BTreeMap::new(),
            broken,
            hosts: plan.hosts,
            shards: plan.shards,
            simulated_ms,
            operations: 0,
            checked: 0,
            acknowledged: 0,
            unknown: 0,
            migrations_done: self.chronicle.done.len() as u64,
            faults,
            transactions: BTreeMap::new(),
            automatic: std::mem::take(&mut told.automatic),
            holder_reads: self.leases.as_ref().map(|leases| leases.reads.total),
            states_checked: self.checks.checked,
            states_distinct: self.checks.distinct.len() as u64,
            print: format!("{:016x}", self.checks.print),
        };
        Ended {
            plan: plan.clone(),
            operator: told.concluded.take().unwrap_or_default(),
            recorded: self.recorder.recorded(),
            placement: std::mem::take(&mut self.chronicle.lines),
            closed: told.closed.take(),
            recovery: Recovery {
                homes_ms: since(told.homes_at),
                migrations_ms: since(told.migrations_at),
                failure: None,
            },
            differences,
            report,
        }
    }
}

impl Ended {
    /// Judges the schedule like a run against real processes, and by what the observer saw.
    pub(super) fn judge(mut self) -> (Report, Evidence, Judgement) {
        let (used, read) = self.closed.take().unwrap_or_default();
        let (plan, parts) = (&self.plan, &self.plan.parts);
        let (ok_min, mut shortfalls) = if !parts.has(Part::Keys) && !parts.has(Part::Keyspace) {
            (ACKNOWLEDGED_OF_LISTS_MIN, Vec::new())
        } else if plan.is_brief() || plan.script.is_some() {
            (ACKNOWLEDGED_WITH_HOLDERS_MIN, Vec::new())
        } else if parts.has(Part::Health) {
            (ACKNOWLEDGED_MIN / 2, shortfalls(&self.report, &plan.faults))
        } else {
            (ACKNOWLEDGED_MIN, shortfalls(&self.report, &plan.faults))
        };
        shortfalls.extend(load_shortfalls(parts, &used, self.report.holder_reads));
        self.report.transactions.clone_from(&used.transactions.counts);
        let mut facts = Facts {
            parts: parts.clone(),
            operator: self.operator,
            faults_wanted: plan.script.is_none(),
            tally: self.report.faults.clone(),
            automatic: self.report.automatic.clone(),
            holder_reads: self.report.holder_reads,
            recovery: Some(self.recovery),
            replica_differences: self.differences,
            invariants: std::mem::take(&mut self.report.broken),
            shortfalls,
            ..Facts::new(
                self.report.seed,
                &parts.recorded_workloads(&plan.workloads),
                &used,
                &read,
            )
        };
        let counted = FaultClass::of_swarm()
            .map(FaultClass::name)
            .chain(COMPLETED.map(|(_, name)| name))
            .chain([super::broken_copies::NAME, "decommission"]);
        facts.mechanisms = mechanisms(
            &facts,
            &used,
            &self.recorded.operations,
            Part::is_simulated,
            counted,
        );
        facts.shortfalls.extend(
            plan.script
                .iter()
                .flat_map(|script| script.shortfalls([&facts.mechanisms, &self.report.transactions])),
        );
        self.report.mechanisms.clone_from(&facts.mechanisms);
        if used.keys.is_empty() && facts.invariants.is_empty() {
            facts.invariants.push("the clients never stopped".to_owned());
        }
        let evidence = Evidence {
            recorded: self.recorded,
            placement: self.placement,
            facts: Some(facts),
            demands: Demands {
                ok_min,
                homes_max: HOMES_MAX,
                migrations_max: MIGRATIONS_MAX,
                ..Demands::default()
            },
        };
        let judgement = judge(&evidence);
        let mut report = self.report;
        report.verdict = judgement.verdict.to_string();
        report.operations = judgement.counts.operations;
        report.checked = judgement.counts.operations_checked;
        report.acknowledged = judgement.counts.outcomes.ok;
        report.unknown = judgement.counts.outcomes.info;
        let wrong = judgement
            .checks
            .iter()
            .filter(|check| check.verdict != Finding::Ok);
        report.broken = wrong
            .map(|check| format!("{}: {}", check.name, check.details.join("; ")))
            .collect();
        (report, evidence, judgement)
    }
}

/// Whether the faults end during a drain, which must then end too. Only scripts demand that, since under other faults a
/// request for a drain can arrive after the heal.
fn heals_in_a_drain(plan: &Plan) -> bool {
    plan.script.is_some() && plan.parts.has(Part::Drain)
}

/// What a schedule must show and did not.
fn shortfalls(report: &Report, planned: &[FaultClass]) -> Vec<String> {
    let mut shortfalls = Vec::new();
    let struck = FaultClass::ALL
        .iter()
        .chain(&FaultClass::ON_REQUEST)
        .chain(&FaultClass::REGIONAL)
        .chain(&FaultClass::LOCAL)
        .filter(|class| report.faults.contains_key(class.name()))
        .count();
    if struck < CLASSES_MIN.min(planned.len()) {
        shortfalls.push(format!("{struck} classes of fault"));
    }
    if report.migrations_done == 0 {
        shortfalls.push("no migration was done".to_owned());
    }
    shortfalls
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_needs_two_classes_of_fault_or_the_one_that_it_has() {
        let is_enough = |planned: &[FaultClass], struck: &[FaultClass]| {
            let report = Report {
                migrations_done: 1,
                faults: struck.iter().map(|class| (class.name().to_owned(), 1)).collect(),
                ..Report::default()
            };
            shortfalls(&report, planned).is_empty()
        };
        let (one, two) = (FaultClass::IsolateLeader, FaultClass::Crash);
        assert!(is_enough(&[one], &[one]));
        assert!(!is_enough(&[one], &[]));
        assert!(is_enough(&[one, two], &[one, two]));
        assert!(!is_enough(&[one, two], &[one]));
    }
}
