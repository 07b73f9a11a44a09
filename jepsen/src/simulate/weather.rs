//! The faults of a schedule: drawn one after another from the plan's classes, each for a while, then undone.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use placement::ShardId;
use raft::Role;
use storage::failpoint::{Action, Firing};

use super::invariants::Invariants;
use super::links::{self, Link, name};
use super::plan::{FaultClass, Plan, pick};
use super::read_errors::ReadErrors;
use super::script::Strike;
use super::spoil;
use super::world::{MEMORY_BYTES, World, YEAR_MS};
use super::wrong_log::{Ageing, LogCopy};
use crate::events::Happening;
use crate::generate::Chance;
use crate::placement_change::region_of;
use crate::record::Recorder;
use crate::swarm::Parts;

/// Faults in force at one time.
const ACTIVE_MAX: usize = 2;
/// The share of automatic migrations that a fault is aimed at, and its longest delay in message latencies.
const AIMED_PERMILLE: u64 = 300;
const AIMED_HOPS_MAX: u64 = 12;

/// How long a host may take to notice that its disk hangs.
const STALL_NOTICED: Duration = Duration::from_secs(7);

/// How long a degraded host may keep its homes.
pub(super) const HOMES_LEFT: Duration = Duration::from_secs(20);

/// How often one machine is wiped at most, and for how long it is off each time.
const WIPES_MAX: u64 = 4;
const WIPE_LENGTH: Duration = Duration::from_millis(200);

/// How long a host keeps an older `log/`.
const OLDER_LOG_LENGTH: Duration = Duration::from_millis(500);

/// Fail points that are armed together.
const POINTS_ARMED: usize = 4;

/// How long after a host was cut off its replicas may still act on what they had heard before.
const HEARD_BEFORE: Duration = Duration::from_millis(1_000);

/// What strikes, and what is in force.
pub(super) struct Weather {
    chance: Chance,
    classes: Vec<FaultClass>,
    pause: Duration,
    latency_max: Duration,
    parts: Parts,
    next: Duration,
    active: Vec<Active>,
    /// How often each class struck.
    pub(super) tally: BTreeMap<String, u64>,
    turn: usize,
    /// A script's remaining faults, which replace the draws. Their times count from `next`.
    scripted: Option<VecDeque<Strike>>,
    /// The host whose disk was spoilt.
    spoilt: Option<usize>,
    /// The host that may find bits flipped on its disk.
    rotten: Option<usize>,
    ageing: Option<Ageing>,
    read_errors: Option<ReadErrors>,
}

/// A host and a fail point of its.
type Armed = (usize, &'static str);

struct Active {
    class: FaultClass,
    since: Duration,
    until: Duration,
    /// Hosts that are down or will be, until it is undone.
    hosts: Vec<usize>,
    links: Vec<Link>,
    /// When a host that this isolates has acted on all that it had heard.
    alone_from: Duration,
    /// Fail points that wait for their step.
    armed: Vec<Armed>,
    /// The host whose wall clock is ahead.
    ahead: Option<usize>,
    /// The host whose disk hangs.
    stalled: Option<usize>,
    /// The host that is short of memory.
    starved: Option<usize>,
    /// The host whose link loses full packets.
    degraded: Option<usize>,
    /// The host whose reads fail.
    unreadable: Option<usize>,
    /// The host that has a wrong `log/`, and its own.
    own_log: Option<(usize, LogCopy)>,
}

impl Active {
    fn new(class: FaultClass, since: Duration, until: Duration) -> Self {
        Self {
            class,
            since,
            until,
            hosts: Vec::new(),
            links: Vec::new(),
            alone_from: since + HEARD_BEFORE,
            armed: Vec::new(),
            ahead: None,
            stalled: None,
            starved: None,
            degraded: None,
            unreadable: None,
            own_log: None,
        }
    }

    /// The name of the host that this cuts off from all others.
    fn isolated(&self) -> Option<&String> {
        let (host, _) = self.links.first()?;
        (self.class == FaultClass::IsolateLeader).then_some(host)
    }

    fn targets(&self) -> Vec<String> {
        let points = self
            .armed
            .iter()
            .map(|(host, point)| format!("{}:{point}", name(*host)));
        let hosts = self
            .hosts
            .iter()
            .chain(&self.ahead)
            .chain(&self.stalled)
            .chain(&self.starved)
            .chain(&self.degraded)
            .chain(&self.unreadable)
            .map(|host| name(*host));
        let links = self.links.iter().map(|(a, b)| format!("{a}-{b}"));
        hosts.chain(links).chain(points).collect()
    }
}

impl Weather {
    pub(super) fn new(plan: &Plan, start: Duration) -> Self {
        let driven = |class: &FaultClass| {
            !matches!(
                class,
                FaultClass::ClockRates
                    | FaultClass::WildClockRates
                    | FaultClass::TransferStorm
                    | FaultClass::Placement
            )
        };
        Self {
            chance: Chance::new(plan.seed ^ 0x0f00_1bad),
            classes: plan.faults.iter().copied().filter(driven).collect(),
            pause: plan.fault_pause,
            latency_max: plan.latency_max,
            parts: plan.parts.clone(),
            next: start + plan.calm_for,
            active: Vec::new(),
            tally: BTreeMap::new(),
            turn: 0,
            scripted: plan.script.as_ref().map(|script| script.faults.clone().into()),
            spoilt: None,
            rotten: None,
            ageing: None,
            read_errors: None,
        }
    }

    /// Undoes what is over, and strikes when it is time.
    pub(super) fn step(
        &mut self,
        now: Duration,
        world: &mut World<'_>,
        checks: &mut Invariants,
        recorder: &Recorder,
    ) {
        self.check_refusals(world, checks);
        self.check_read_errors(now, world, checks);
        for fault in self.expire(now) {
            self.undo(fault, world, checks, recorder);
        }
        self.count_fired(world);
        self.revive(now, world);
        if let Some(ageing) = &mut self.ageing {
            ageing.observe(&world.hosts);
            if ageing.is_outdated() && self.active.len() < ACTIVE_MAX {
                let (fault, victim) = (
                    Active::new(FaultClass::OlderLog, now, now + OLDER_LOG_LENGTH),
                    ageing.host,
                );
                self.strike(fault, victim, world, checks, recorder);
            }
        }
        if let Some(strikes) = &mut self.scripted {
            if let Some(&strike) = strikes
                .front()
                .filter(|it| now >= self.next + Duration::from_millis(it.at_ms))
            {
                strikes.pop_front();
                let fault = Active::new(strike.fault, now, now + Duration::from_millis(strike.for_ms));
                self.strike(fault, strike.host, world, checks, recorder);
            }
        } else if now >= self.next && !self.classes.is_empty() {
            let pause = self.pause.as_millis() as u64;
            self.next = now + Duration::from_millis(pause / 2 + self.chance.below(pause));
            if self.active.len() < ACTIVE_MAX {
                // Each class in turn, so that each happens.
                let class = self.classes[self.turn % self.classes.len()];
                self.turn += 1;
                let lasts = Duration::from_millis(200 + self.chance.below(4_000));
                let victim = pick(&mut self.chance, world.hosts.len());
                self.strike(
                    Active::new(class, now, now + lasts),
                    victim,
                    world,
                    checks,
                    recorder,
                );
            }
        }
        checks.alone = self.cut_off(now);
    }

    /// Now and then brings the next fault forward, into a migration that is proposed at `now`.
    pub(super) fn aim(&mut self, now: Duration) {
        if self.active.is_empty() && self.chance.permille(AIMED_PERMILLE) {
            let delay = self.latency_max * self.chance.below(AIMED_HOPS_MAX) as u32;
            self.next = self.next.min(now + delay);
        }
    }

    /// Takes out the faults that are over.
    ///
    /// A replica that waits for its disk neither reads its queue nor reports a new term. So an isolated host whose disk
    /// hung before it had acted on what it heard gets [`HEARD_BEFORE`] from the end of the stall.
    fn expire(&mut self, now: Duration) -> Vec<Active> {
        let (over, active): (Vec<_>, _) = std::mem::take(&mut self.active)
            .into_iter()
            .partition(|fault| fault.until <= now);
        self.active = active;
        for stall in &over {
            let Some(host) = stall.stalled else { continue };
            for fault in &mut self.active {
                if fault.isolated() == Some(&name(host)) && stall.since < fault.alone_from {
                    fault.alone_from = now + HEARD_BEFORE;
                }
            }
        }
        over
    }

    /// Hosts that have heard from no other host for a while.
    fn cut_off(&self, now: Duration) -> BTreeSet<String> {
        let settled = self.active.iter().filter(|fault| fault.alone_from <= now);
        settled.filter_map(Active::isolated).cloned().collect()
    }

    /// Ends every fault.
    pub(super) fn clear(&mut self, world: &mut World<'_>, checks: &mut Invariants, recorder: &Recorder) {
        for fault in std::mem::take(&mut self.active) {
            self.undo(fault, world, checks, recorder);
        }
        checks.alone.clear();
        self.read_errors.iter().for_each(|errors| errors.lift(world));
        for number in 0..world.hosts.len() {
            // One without power may not have noticed yet, and nobody would start it when it has.
            if world.hosts[number].ended().is_some() || world.hosts[number].disk.is_doomed() {
                self.restart(number, world, checks);
            }
        }
    }

    /// A host that ended by itself, as it must after a disk error, is started again after a while.
    fn revive(&mut self, now: Duration, world: &World<'_>) {
        for number in 0..world.hosts.len() {
            if world.hosts[number].ended().is_some() && !self.is_down(number) {
                let until = now + Duration::from_millis(200 + self.chance.below(1_500));
                let mut death = Active::new(FaultClass::Crash, now, until);
                death.hosts.push(number);
                self.active.push(death);
            }
        }
    }

    fn strike(
        &mut self,
        mut fault: Active,
        victim: usize,
        world: &mut World<'_>,
        checks: &mut Invariants,
        recorder: &Recorder,
    ) {
        let (class, now, lasts) = (fault.class, fault.since, fault.until - fault.since);
        let count = world.hosts.len();
        let down = self.is_down(victim);
        match class {
            FaultClass::PowerCut | FaultClass::SyncError | FaultClass::DiskFull | FaultClass::ProcessKill
                if down =>
            {
                return;
            }
            // A schedule has at most one disk that costs replicas.
            FaultClass::Wipe | FaultClass::BitRot | FaultClass::RepeatedWipe
                if self.read_errors.is_some() =>
            {
                return;
            }
            FaultClass::ReadError if self.spoilt.is_some() => return,
            FaultClass::ReadError => {
                self.read_errors = self
                    .read_errors
                    .take()
                    .or_else(|| ReadErrors::aimed(victim, world));
                let is_down = self.is_unreadable_host_down();
                let Some(errors) = self.read_errors.as_mut().filter(|_| !is_down) else {
                    return;
                };
                errors.begin(lasts, world);
                fault.unreadable = Some(errors.host);
            }
            FaultClass::ProcessKill => {
                world.kill_process(victim);
                checks.host_died(victim);
                fault.hosts.push(victim);
            }
            FaultClass::StalledDisk if self.active.iter().any(|fault| fault.class == class) => return,
            FaultClass::StalledDisk => {
                let leader = leader(&mut self.chance, world).unwrap_or(victim);
                world.hosts[leader].stall.begin();
                (fault.stalled, fault.until) = (Some(leader), now + STALL_NOTICED + lasts / 2);
            }
            // Once, since it is long.
            FaultClass::SmallMtu if self.tally.contains_key(class.name()) => return,
            FaultClass::SmallMtu => {
                let leader = leader(&mut self.chance, world).unwrap_or(victim);
                world.hosts[leader].small_mtu.begin();
                (fault.degraded, fault.until) = (Some(leader), now + HOMES_LEFT);
            }
            FaultClass::NoMemory => {
                world.hosts[victim]
                    .used_memory
                    .store(MEMORY_BYTES, Ordering::Relaxed);
                fault.starved = Some(victim);
            }
            FaultClass::ClockJump => {
                world.hosts[victim].set_clock_jump(YEAR_MS);
                fault.ahead = Some(victim);
            }
            FaultClass::Crash => self.kill(vec![victim], &mut fault, world, checks),
            FaultClass::CrashAll => self.kill((0..count).collect(), &mut fault, world, checks),
            FaultClass::RegionLoss => {
                let region = (0..count).filter(|host| region_of(*host) == region_of(victim));
                self.kill(region.collect(), &mut fault, world, checks);
            }
            FaultClass::PowerCut => {
                world.hosts[victim].disk.cut_power_after(self.chance.below(60));
                fault.hosts.push(victim);
            }
            FaultClass::SyncError => {
                world.hosts[victim].disk.fail_sync(1 + self.chance.below(20));
                fault.hosts.push(victim);
            }
            FaultClass::DiskFull => {
                world.hosts[victim]
                    .disk
                    .limit_writes(Some(self.chance.below(64 << 10)));
                fault.hosts.push(victim);
            }
            FaultClass::Partition | FaultClass::OneWay | FaultClass::Hold | FaultClass::Slow => {
                fault.links = links::sides(&mut self.chance, count);
            }
            FaultClass::IsolateLeader => {
                let leader = leader(&mut self.chance, world).unwrap_or(victim);
                fault.links = links::around(leader, count);
            }
            FaultClass::Wipe | FaultClass::BitRot => {
                let Some(victim) = self.spoil(class, world, checks) else {
                    return;
                };
                fault.hosts.push(victim);
            }
            FaultClass::RepeatedWipe => {
                // The first host has nobody to join.
                let victim = self.spoilt.unwrap_or(victim.max(1));
                let is_spent = self.tally.get(class.name()) >= Some(&WIPES_MAX);
                if is_spent || self.is_down(victim) || !spoil::may_wipe_again(world, victim) {
                    return;
                }
                self.kill(vec![victim], &mut fault, world, checks);
                world.hosts[victim].disk.wipe();
                checks.disk_lost(victim);
                (self.spoilt, self.rotten, fault.until) = (Some(victim), None, now + WIPE_LENGTH);
            }
            FaultClass::OlderLog | FaultClass::ForeignLog => {
                let Some(wrong) = self.wrong_log(class, victim, world) else {
                    return;
                };
                self.kill(vec![victim], &mut fault, world, checks);
                fault.own_log = Some((victim, wrong.swap_into(&world.hosts[victim].disk)));
                world.bounce(victim);
            }
            FaultClass::StepCrash => fault.armed = self.arm(victim, world),
            FaultClass::Stranger => {
                // Not at the first host's address: a host on an empty disk asks there whom to join.
                let victim = victim.max(1);
                if self.is_down(victim) || !world.invite(victim) {
                    return;
                }
                checks.host_died(victim);
                fault.hosts.push(victim);
            }
            FaultClass::ClockRates
            | FaultClass::WildClockRates
            | FaultClass::TransferStorm
            | FaultClass::Placement => return,
        }
        links::impose(class, &fault.links, world);
        let targets = fault.targets();
        if targets.is_empty() {
            return;
        }
        // A step at which the power is to go off, or a read, may never come. A lack of memory counts by its
        // alarm.
        if fault.armed.is_empty() && fault.starved.is_none() && fault.unreadable.is_none() {
            *self.tally.entry(class.name().to_owned()).or_default() += 1;
        }
        recorder.event(Happening::FaultStart {
            fault: class.name().to_owned(),
            targets,
        });
        self.active.push(fault);
    }

    /// A host with a wrong `log/` must not run even for a step, in which it could vote.
    fn check_refusals(&self, world: &mut World<'_>, checks: &mut Invariants) {
        for fault in &self.active {
            if let Some((host, _)) = fault.own_log
                && world.hosts[host].host().is_some()
            {
                // Or an assertion of openraft would end the run without a verdict.
                world.crash(host);
                let (host, class) = (name(host), fault.class.name());
                checks
                    .broken
                    .push(format!("{host} has started in spite of {class}"));
            }
        }
    }

    fn is_unreadable_host_down(&self) -> bool {
        self.read_errors
            .as_ref()
            .is_some_and(|errors| self.is_down(errors.host))
    }

    fn check_read_errors(&mut self, now: Duration, world: &World<'_>, checks: &mut Invariants) {
        let is_down = self.is_unreadable_host_down();
        let Some(errors) = &mut self.read_errors else {
            return;
        };
        checks
            .broken
            .extend(errors.observe(&world.hosts[errors.host], is_down));
        if self.scripted.is_some() && self.classes.iter().all(|it| *it == FaultClass::ReadError) {
            checks.broken.extend(errors.observe_outage(now, world));
        }
        if errors.has_struck() {
            *self
                .tally
                .entry(FaultClass::ReadError.name().to_owned())
                .or_default() += 1;
        }
    }

    /// A `log/` that the victim must refuse. An older one is copied at the first call, and strikes once it is outdated.
    fn wrong_log(&mut self, class: FaultClass, victim: usize, world: &World<'_>) -> Option<LogCopy> {
        // A host that refuses a spoilt disk gets an empty one.
        if self.is_down(victim) || self.spoilt == Some(victim) {
            return None;
        }
        // The fault itself would bring confined values there.
        if !self.parts.may_hold_any_key(victim) {
            return None;
        }
        let host = &world.hosts[victim];
        LogCopy::of_bound(&host.disk)?;
        if class == FaultClass::ForeignLog {
            return LogCopy::of_bound(&world.hosts[(victim + 1) % world.hosts.len()].disk);
        }
        let outdated = self.ageing.take_if(|it| it.host == victim && it.is_outdated());
        if outdated.is_none() {
            self.ageing = Ageing::begin(victim, host);
        }
        outdated.map(|it| it.copy)
    }

    /// Whether some fault has taken the host down, or will.
    fn is_down(&self, number: usize) -> bool {
        self.active.iter().any(|fault| fault.hosts.contains(&number))
    }

    /// Arms fail points that some host has passed before: on one host or on all, each for the first, second or third
    /// time. Several at once, so that steps which are rare are met too.
    fn arm(&mut self, victim: usize, world: &World<'_>) -> Vec<Armed> {
        let passed = world.hosts.iter().flat_map(|host| host.points.passed());
        let known: BTreeSet<&'static str> = passed.map(|((_, point), _)| point).collect();
        let known: Vec<&'static str> = known.into_iter().collect();
        if known.is_empty() {
            return Vec::new();
        }
        let mut armed = Vec::new();
        for _ in 0..POINTS_ARMED {
            let point = known[pick(&mut self.chance, known.len())];
            let hosts = match self.chance.permille(500) {
                true => victim..victim + 1,
                false => 0..world.hosts.len(),
            };
            for host in hosts {
                let nth = Firing::Nth(1 + self.chance.below(3));
                world.hosts[host].points.arm(0, point, Action::Continue, nth);
                armed.push((host, point));
            }
        }
        armed
    }

    fn count_fired(&mut self, world: &World<'_>) {
        let fired: usize = world.hosts.iter().map(|host| host.take_fired().len()).sum();
        if fired > 0 {
            *self
                .tally
                .entry(FaultClass::StepCrash.name().to_owned())
                .or_default() += fired as u64;
        }
    }

    /// Kills what may still run, and starts the host anew; on an empty disk, if it found its own spoilt, as an operator
    /// would.
    fn restart(&mut self, number: usize, world: &mut World<'_>, checks: &mut Invariants) {
        let refused = world.hosts[number].ended().is_some() && self.rotten == Some(number);
        world.crash(number);
        checks.host_died(number);
        if refused {
            world.hosts[number].disk.wipe();
            checks.disk_lost(number);
            // Once: what is on it from now on is sound.
            self.rotten = None;
        }
        world.bounce(number);
    }

    fn kill(
        &mut self,
        victims: Vec<usize>,
        fault: &mut Active,
        world: &mut World<'_>,
        checks: &mut Invariants,
    ) {
        for victim in victims {
            // One that is down already stays with whoever took it down.
            if self.is_down(victim) {
                continue;
            }
            world.crash(victim);
            checks.host_died(victim);
            fault.hosts.push(victim);
        }
    }

    /// Spoils one disk. At most one a schedule, and only where a majority of every shard's replicas keeps theirs.
    fn spoil(&mut self, class: FaultClass, world: &mut World<'_>, checks: &mut Invariants) -> Option<usize> {
        let hosts = world.hosts.len();
        // The first host has nobody to join.
        let victim = 1 + pick(&mut self.chance, hosts - 1);
        if self.spoilt.is_some() || self.is_down(victim) || !spoil::may_spoil(world) {
            return None;
        }
        world.crash(victim);
        checks.host_died(victim);
        if class == FaultClass::Wipe {
            world.hosts[victim].disk.wipe();
            checks.disk_lost(victim);
            self.spoilt = Some(victim);
            return Some(victim);
        }
        if spoil::flip(&mut self.chance, &world.hosts[victim].disk) {
            self.spoilt = Some(victim);
            self.rotten = Some(victim);
            world.hosts[victim].has_flipped_bits = true;
            checks.disk_lost(victim);
        }
        Some(victim)
    }

    fn undo(&mut self, fault: Active, world: &mut World<'_>, checks: &mut Invariants, recorder: &Recorder) {
        for (host, point) in &fault.armed {
            world.hosts[*host].points.disarm(0, point);
        }
        if let Some((host, own)) = fault.own_log {
            world.crash(host);
            own.swap_into(&world.hosts[host].disk);
        }
        if let Some(errors) = self.read_errors.as_mut().filter(|_| fault.unreadable.is_some()) {
            errors.end(fault.until - fault.since, world);
        }
        if let Some(host) = fault.stalled {
            world.hosts[host].stall.end();
        }
        if let Some(host) = fault.starved.map(|host| &world.hosts[host]) {
            if host
                .host()
                .is_some_and(|host| host.short_of_memory(ShardId::PLACEMENT) == Some(host.id()))
            {
                *self.tally.entry(fault.class.name().to_owned()).or_default() += 1;
            }
            host.used_memory.store(0, Ordering::Relaxed);
        }
        if let Some(host) = fault.degraded.map(|host| &world.hosts[host]) {
            host.small_mtu.end();
            host.on_its_clock(|host| {
                let is_relieved = |raft: &raft::RaftHost| {
                    raft.degradation().is_some() && !raft.groups().iter().any(raft::Group::is_leader)
                };
                if host.raft().is_some_and(is_relieved) {
                    self.tally.insert(format!("{}/homes-left", fault.class.name()), 1);
                }
            });
        }
        if let Some(host) = fault.ahead {
            world.hosts[host].set_clock_jump(0);
        }
        let keeps_cache = matches!(fault.class, FaultClass::ProcessKill | FaultClass::SyncError)
            && self.classes.contains(&FaultClass::ProcessKill);
        for host in fault.hosts {
            let keeps_cache = keeps_cache && !world.hosts[host].disk.is_doomed() && self.rotten != Some(host);
            if fault.class == FaultClass::Stranger {
                world.dismiss(host);
            }
            world.hosts[host].disk.mend();
            let sound = matches!(fault.class, FaultClass::DiskFull) && world.hosts[host].ended().is_none();
            if keeps_cache {
                world.kill_process(host);
                checks.host_died(host);
                world.bounce(host);
            } else if !sound {
                self.restart(host, world, checks);
            }
        }
        links::lift(fault.class, &fault.links, self.latency_max, world);
        for other in &self.active {
            let both = other.links.iter().filter(|(a, b)| {
                let between = |(x, y): &Link| (x == a && y == b) || (x == b && y == a);
                fault.links.iter().any(between)
            });
            links::impose(other.class, &both.cloned().collect::<Vec<_>>(), world);
        }
        recorder.event(Happening::FaultStop {
            fault: fault.class.name().to_owned(),
        });
    }
}

/// A host that leads some group.
fn leader(chance: &mut Chance, world: &World<'_>) -> Option<usize> {
    let leads = |number: &usize| {
        let Some(host) = world.hosts[*number].host() else {
            return false;
        };
        let Some(raft) = host.raft() else { return false };
        raft.groups()
            .iter()
            .any(|group| group.vitals().role == Role::Leader)
    };
    let leaders: Vec<usize> = (0..world.hosts.len()).filter(leads).collect();
    (!leaders.is_empty()).then(|| leaders[pick(chance, leaders.len())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_disk_delays_only_what_its_host_heard_before_isolation() {
        let ms = Duration::from_millis;
        // h1 is isolated from 2 s on, and the stall ends at 10 s.
        for (stalled, since_ms, is_delayed) in [
            (1, 1_000, true),
            (1, 2_999, true),
            (1, 3_000, false),
            (2, 1_000, false),
        ] {
            let mut isolation = Active::new(FaultClass::IsolateLeader, ms(2_000), ms(20_000));
            isolation.links = links::around(1, 3);
            let mut stall = Active::new(FaultClass::StalledDisk, ms(since_ms), ms(10_000));
            stall.stalled = Some(stalled);
            let mut weather = Weather::new(&Plan::of(0), Duration::ZERO);
            weather.active = vec![isolation, stall];

            let alone = [2_999, 3_000, 9_999, 10_000, 10_999, 11_000].map(|now_ms| {
                weather.expire(ms(now_ms));
                weather.cut_off(ms(now_ms)).contains("h1")
            });
            let expected = [false, true, true, !is_delayed, !is_delayed, true];
            assert_eq!(alone, expected, "h{stalled} stalls from {since_ms} ms");
        }
    }
}
