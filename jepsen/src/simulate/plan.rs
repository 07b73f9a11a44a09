//! What a seed stands for: the cluster, its clocks, its load and its faults, all drawn before anything runs.
//!
//! Swarm testing: each class of fault is on in about half of the plans, so that a bug that shows only while another
//! fault is absent is found too. Migrations are never off.

use std::time::Duration;

use client::ReadMode;

use super::script::Script;
use crate::generate::Chance;
use crate::placement_change::region_of;
use crate::swarm::{Part, Parts, PartsError};
use crate::workload::WorkloadName;

/// The least delay of a slow link, one way.
const SLOW_LINK: Duration = Duration::from_millis(40);

/// The share of the parts that a swarm schedule draws from.
const OFFERED_PERMILLE: u64 = 500;

/// A class of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultClass {
    /// A host dies, with the usual fate of what it had not synced, and comes back.
    Crash,
    /// Every host dies at one moment.
    CrashAll,
    /// The power goes off in the middle of a write.
    PowerCut,
    /// Messages between two sides are lost, in both directions. Apart from that, snapshots' connections break.
    Partition,
    /// Messages from some hosts to others are lost, and arrive the other way.
    OneWay,
    /// Messages between two sides arrive after the fault is over.
    Hold,
    /// The host that leads some shard is cut off from the other hosts, but not from the clients.
    IsolateLeader,
    /// Links are slow.
    Slow,
    /// A sync fails once.
    SyncError,
    /// The disk of a host that leads some group hangs, for long enough to be noticed.
    StalledDisk,
    /// A disk is full for a while.
    DiskFull,
    /// A host loses its disk, once, and joins with an empty one.
    Wipe,
    /// Bits flip on one host's disk while it is down, once.
    BitRot,
    /// The hosts' clocks run apart, by 10 % at most: what reads by lease bear.
    ClockRates,
    /// The hosts' clocks run apart, the fastest up to twice as fast as the slowest, and reads rely on leases: more than
    /// they bear. Only when it is asked for.
    WildClockRates,
    /// Homes move in bursts.
    TransferStorm,
    /// The power goes off at a named step of a host: a fail point. Builds with debug assertions only.
    StepCrash,
    /// A dead host's address is taken by a host of another cluster, which has shards and replicas of the same ids.
    Stranger,
    /// All hosts of a region die at one moment, and come back.
    RegionLoss,
    /// Standbys come and go, votes shift, rules change, and the planner moves shards.
    Placement,
    /// A process dies and its machine does not, so the page cache survives. Also how a sync error ends then.
    ProcessKill,
    /// One host's wall clock is a year ahead for a while.
    ClockJump,
    /// One machine loses its disk again and again, and joins under a new id each time.
    RepeatedWipe,
    /// A host is near its memory limit for a while, and raises `NOMEMORY`.
    NoMemory,
    /// The link of a host that leads some group loses full packets, for long enough that its homes must leave.
    SmallMtu,
    /// A host is restarted on a copy of its `log/` that is older than one of its checkpoints.
    OlderLog,
    /// A host is restarted on another host's `log/`.
    ForeignLog,
    /// Reads of one host's shard files fail, once or for a while.
    ReadError,
}

impl FaultClass {
    /// Those that a seed draws from: what a cluster must bear.
    pub const ALL: [Self; 16] = [
        Self::Crash,
        Self::CrashAll,
        Self::PowerCut,
        Self::Partition,
        Self::OneWay,
        Self::Hold,
        Self::IsolateLeader,
        Self::Slow,
        Self::SyncError,
        Self::DiskFull,
        Self::Wipe,
        Self::BitRot,
        Self::ClockRates,
        Self::TransferStorm,
        Self::StepCrash,
        Self::Stranger,
    ];

    /// Drawn apart from [`FaultClass::ALL`]. With either, the hosts are in three regions.
    pub const REGIONAL: [Self; 2] = [Self::RegionLoss, Self::Placement];

    /// Also drawn apart, so that a seed keeps its other classes.
    pub const LOCAL: [Self; 2] = [Self::ProcessKill, Self::ClockJump];

    /// Never drawn for a preset.
    pub const ON_REQUEST: [Self; 8] = [
        Self::OlderLog,
        Self::ForeignLog,
        Self::SmallMtu,
        Self::NoMemory,
        Self::WildClockRates,
        Self::RepeatedWipe,
        Self::StalledDisk,
        Self::ReadError,
    ];

    /// All that a cluster must bear.
    pub(super) fn of_swarm() -> impl Iterator<Item = Self> {
        let all = Self::ALL
            .into_iter()
            .chain(Self::ON_REQUEST)
            .chain(Self::REGIONAL)
            .chain(Self::LOCAL);
        all.filter(|class| *class != Self::WildClockRates)
    }

    /// The class of this name.
    ///
    /// # Errors
    /// When there is none; says which there are.
    pub fn named(name: &str) -> Result<Self, String> {
        let all = || Self::of_swarm().chain([Self::WildClockRates]);
        all().find(|class| class.name() == name).ok_or_else(|| {
            let known: Vec<&str> = all().map(Self::name).collect();
            format!("no such class of fault; there are {}", known.join(", "))
        })
    }

    /// Its name in events, tallies and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::CrashAll => "crash-all",
            Self::PowerCut => "power-cut",
            Self::Partition => "partition",
            Self::OneWay => "one-way",
            Self::Hold => "hold",
            Self::IsolateLeader => "isolate-leader",
            Self::Slow => "slow",
            Self::SyncError => "sync-error",
            Self::StalledDisk => "stalled-disk",
            Self::DiskFull => "disk-full",
            Self::NoMemory => "no-memory",
            Self::SmallMtu => "small-mtu",
            Self::OlderLog => "older-log",
            Self::ForeignLog => "foreign-log",
            Self::ReadError => "read-error",
            Self::Wipe => "wipe",
            Self::RepeatedWipe => "repeated-wipe",
            Self::BitRot => "bit-rot",
            Self::ClockRates => "clock-rates",
            Self::WildClockRates => "wild-clock-rates",
            Self::TransferStorm => "transfer-storm",
            Self::StepCrash => "step-crash",
            Self::Stranger => "stranger",
            Self::RegionLoss => "region-loss",
            Self::Placement => "placement",
            Self::ProcessKill => "process-kill",
            Self::ClockJump => "clock-jump",
        }
    }
}

/// Everything that follows from a seed.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// Hosts.
    pub hosts: usize,
    /// Shards.
    pub shards: u32,
    /// Clients.
    pub clients: usize,
    /// Operations that they begin in a second, together.
    pub operations_per_s: u64,
    /// Who serves reads, and on the strength of what.
    pub read_mode: ReadMode,
    /// Pause between heartbeats.
    pub heartbeat_ms: u64,
    /// Shortest election timeout; the longest is half as long again.
    pub election_min_ms: u64,
    /// Entries after which a group takes a snapshot: few, so that snapshots are sent.
    pub snapshot_entries: u64,
    /// Entries kept behind a snapshot.
    pub keep_entries: u64,
    /// Bytes after which a segment of the log is closed.
    pub segment_bytes: u64,
    /// Live bytes of the log above which groups are purged.
    pub live_bytes_max: u64,
    /// Longest time between checkpoints.
    pub checkpoint_ms: u64,
    /// The slowest message, without a fault.
    pub latency_max: Duration,
    /// The slowest sync.
    pub sync_max: Duration,
    /// The classes of fault that are on.
    pub faults: Vec<FaultClass>,
    /// Mean pause between two faults.
    pub fault_pause: Duration,
    /// Mean pause between two migrations asked for.
    pub move_pause: Duration,
    /// How long faults go on.
    pub faults_for: Duration,
    /// How long after its last write a shard hibernates.
    pub hibernate_after_ms: u64,
    /// Workloads, rules, settings and actions of the operator.
    pub parts: Parts,
    /// What the single-key clients do.
    pub workloads: Vec<WorkloadName>,
    pub(super) script: Option<Script>,
    /// How long clients work before the first fault; part of `faults_for`.
    pub calm_for: Duration,
}

impl Plan {
    /// Classes that can strike any cluster at any time.
    const STEADY: [FaultClass; 5] = [
        FaultClass::Crash,
        FaultClass::PowerCut,
        FaultClass::Partition,
        FaultClass::Hold,
        FaultClass::IsolateLeader,
    ];

    /// The plan of a seed.
    pub fn of(seed: u64) -> Self {
        let mut chance = Chance::new(seed ^ 0x05ee_d0fa_91a9);
        let mut faults: Vec<FaultClass> = FaultClass::ALL
            .into_iter()
            .filter(|_| chance.permille(500))
            .collect();
        // Two classes that always find something to strike, or a schedule says little.
        while faults.iter().filter(|class| Self::STEADY.contains(class)).count() < 2 {
            let class = Self::STEADY[pick(&mut chance, Self::STEADY.len())];
            if !faults.contains(&class) {
                faults.push(class);
            }
        }
        let mut regional = Chance::new(seed ^ 0x0067_656f);
        faults.extend(
            FaultClass::REGIONAL
                .into_iter()
                .chain(FaultClass::LOCAL)
                .filter(|_| regional.permille(500)),
        );
        let millis =
            |chance: &mut Chance, from: u64, to: u64| Duration::from_millis(from + chance.below(to - from));
        Self {
            seed,
            hosts: [3, 4, 5, 5, 6][pick(&mut chance, 5)],
            shards: 2 + chance.below(4) as u32,
            clients: 5 + pick(&mut chance, 6),
            operations_per_s: 40 + chance.below(80),
            read_mode: match chance.below(1_000) {
                0..300 => ReadMode::Lease,
                300..600 => ReadMode::Follower,
                _ => ReadMode::Index,
            },
            heartbeat_ms: 50 + chance.below(50),
            election_min_ms: 300 + chance.below(500),
            snapshot_entries: 20 + chance.below(200),
            keep_entries: chance.below(20),
            segment_bytes: 16 << 10 << chance.below(3),
            live_bytes_max: 64 << 10 << chance.below(3),
            checkpoint_ms: 200 + chance.below(1_500),
            latency_max: millis(&mut chance, 2, 40),
            sync_max: millis(&mut chance, 1, 12),
            faults,
            fault_pause: millis(&mut chance, 300, 2_500),
            move_pause: millis(&mut chance, 500, 3_000),
            faults_for: Duration::from_secs(20 + chance.below(6)),
            // Often between two writes, or only while nothing comes through.
            hibernate_after_ms: 10 << chance.below(8),
            parts: Parts::from_iter([Part::Keys]),
            workloads: WorkloadName::ALL.to_vec(),
            script: None,
            calm_for: Duration::ZERO,
        }
    }

    /// A swarm plan, with the parts that are `named`, or else those that the seed draws.
    ///
    /// # Errors
    /// When the named parts cannot run.
    pub fn of_swarm(seed: u64, named: &[Part]) -> Result<Self, PartsError> {
        // Schedules are many, so each can have fewer parts than a run with processes.
        let is_offered = |part: Part| {
            !named.is_empty()
                || part == Part::Keys
                || Parts::draws(seed, &format!("offer-{part}"), OFFERED_PERMILLE)
        };
        let parts = Parts::of_swarm(seed, named, |part| part.is_simulated() && is_offered(part))?;
        let (mut plan, mut chance) = (Self::of(seed), Chance::new(seed ^ 0x0073_776d));
        plan.faults.extend(
            [FaultClass::RepeatedWipe, FaultClass::StalledDisk]
                .into_iter()
                .filter(|_| chance.permille(250)),
        );
        plan.faults.sort_by_cached_key(|_| chance.draw());
        plan.calm_for = Duration::from_secs(2);
        plan.faults_for /= 2;
        if parts.has(Part::Tenants) {
            plan = plan.with_tenants();
            plan.faults_for = Duration::from_secs(20);
        }
        // The rule is to be learned before the faults, which lose samples. These take 10 s to gather, and the
        // controller polls them every 10 s.
        if parts.has(Part::EntityLearning) {
            plan.calm_for = Duration::from_secs(28);
            plan.faults_for = plan.calm_for + Duration::from_secs(14);
        }
        if parts.has(Part::LittleMemory) {
            plan.faults.insert(pick(&mut chance, 2), FaultClass::NoMemory);
        }
        if Parts::draws(seed, FaultClass::SmallMtu.name(), 150) {
            plan.faults.insert(0, FaultClass::SmallMtu);
            plan.faults_for += super::weather::HOMES_LEFT;
        }
        for class in [
            FaultClass::OlderLog,
            FaultClass::ForeignLog,
            FaultClass::ReadError,
        ] {
            if Parts::draws(seed, class.name(), 250) {
                plan.faults
                    .insert(pick(&mut chance, 3.min(plan.faults.len())), class);
            }
        }
        if parts.has(Part::SlowLinks) {
            plan.latency_max += SLOW_LINK;
            // No less than a host's default.
            plan.election_min_ms += 700;
        }
        Ok(Self {
            hosts: plan.hosts.max(parts.hosts_min()),
            shards: plan.shards.max(3),
            workloads: Parts::draw_workloads(seed),
            parts,
            ..plan
        })
    }

    /// The fastest message.
    pub(super) fn latency_min(&self) -> Duration {
        if self.parts.has(Part::SlowLinks) {
            SLOW_LINK
        } else {
            Duration::from_millis(1)
        }
    }

    /// Whether it is a preset of transactions, entities or reads at holders, which do less and must show less.
    pub(super) fn is_brief(&self) -> bool {
        !self.parts.has(Part::Health)
            && (self.parts.has(Part::Transactions)
                || self.parts.has_entities()
                || self.parts.has(Part::ReadsEverywhere))
    }

    /// Whether the operator splits a collection's slots. Short schedules keep to few shards.
    pub(super) fn splits_slots(&self) -> bool {
        self.parts.has_entities() && !self.is_brief()
    }

    /// A short plan for the transaction workloads, with frequent splits and merges.
    pub fn of_transactions(seed: u64) -> Self {
        let (mut plan, mut chance) = (Self::of(seed), Chance::new(seed ^ 0x0074_786e));
        // Classes strike in this order, and there is no time for all.
        plan.faults.sort_by_cached_key(|_| chance.draw());
        Self {
            parts: Parts::from_iter([Part::Transactions]),
            hosts: [3, 3, 3, 4][pick(&mut chance, 4)],
            shards: 3,
            clients: 4,
            operations_per_s: 40,
            latency_max: Duration::from_millis(2 + chance.below(20)),
            fault_pause: Duration::from_millis(800 + chance.below(1_200)),
            move_pause: Duration::from_millis(500 + chance.below(700)),
            faults_for: Duration::from_secs(8),
            calm_for: Duration::from_millis(1_500),
            ..plan
        }
    }

    /// A short plan for the entity workloads. One in four has reads at holders.
    pub fn of_entities(seed: u64) -> Self {
        let at_holders = Parts::draws(seed, "holders", 250).then_some(Part::ReadsEverywhere);
        Self {
            parts: Part::ENTITIES
                .into_iter()
                .chain([Part::Keys])
                .chain(at_holders)
                .collect(),
            workloads: vec![WorkloadName::Register],
            shards: 2,
            operations_per_s: 25,
            ..Self::of_transactions(seed)
        }
    }

    /// The same with tenants in three regions. A cluster that is never whole changes nothing by itself, so
    /// faults are rarer, and others are aimed at its automatic changes.
    #[must_use]
    pub fn with_tenants(mut self) -> Self {
        let mut chance = Chance::new(self.seed ^ 0x0074_656e);
        self.faults.sort_by_cached_key(|_| chance.draw());
        Self {
            parts: self.parts.with(Part::Tenants),
            fault_pause: Duration::from_secs(8),
            move_pause: Duration::from_secs(4),
            faults_for: Duration::from_secs(32),
            calm_for: Duration::from_secs(6),
            ..self
        }
    }

    /// The same with reads at holders, and clocks that run apart. It is short, with frequent migrations.
    #[must_use]
    pub fn with_local_reads(mut self) -> Self {
        let mut chance = Chance::new(self.seed ^ 0x006c_6f63);
        self.parts = self.parts.with(Part::ReadsEverywhere);
        if !self.faults.contains(&FaultClass::ClockRates) {
            self.faults.push(FaultClass::ClockRates);
        }
        if self.parts.has(Part::Transactions) || self.parts.has(Part::Tenants) {
            return self;
        }
        self.faults.sort_by_cached_key(|_| chance.draw());
        Self {
            hosts: [3, 3, 4, 4][pick(&mut chance, 4)],
            shards: 3,
            fault_pause: Duration::from_millis(800 + chance.below(1_200)),
            move_pause: Duration::from_millis(400 + chance.below(600)),
            faults_for: Duration::from_secs(8),
            calm_for: Duration::from_millis(1_500),
            ..self
        }
    }

    /// The same with tiny slices, and in a swarm with the greedy tenant.
    #[must_use]
    pub fn with_tiny_slices(mut self) -> Self {
        self.parts = self.parts.with(Part::TinySlices);
        if self.parts.has(Part::Health) {
            self.parts = self.parts.with(Part::Greedy);
        }
        self
    }

    /// The region of a host, by its number.
    pub(super) fn region_of(&self, host: usize) -> String {
        match self.parts.has(Part::Tenants)
            || self.parts.has_entities()
            || self.parts.has(Part::Confinement)
            || FaultClass::REGIONAL
                .iter()
                .any(|class| self.faults.contains(class))
        {
            true => region_of(host),
            false => "simulated".to_owned(),
        }
    }

    /// The same, but for its faults: these, if there are any.
    #[must_use]
    pub fn with_faults(self, faults: &[FaultClass]) -> Self {
        match faults {
            [] => self,
            _ => Self {
                faults: faults.to_vec(),
                read_mode: match faults.contains(&FaultClass::WildClockRates) {
                    true => ReadMode::Lease,
                    false => self.read_mode,
                },
                ..self
            },
        }
    }
}

/// An index below `len`.
pub(super) fn pick(chance: &mut Chance, len: usize) -> usize {
    usize::try_from(chance.below(len as u64)).unwrap_or(0)
}
