//! A simulated cluster: hosts on simulated disks, in one turmoil simulation.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use client::{ClientConfig, TokioClock};
use godwit_node::config::HostConfig;
use godwit_node::host::{self, Host, HostEnv};
use godwit_node::node::Node;
use godwit_node::replicas::Replicas;
use raft::{ClockSkew, HostContext};
use server::commands::serve::{FrontEnd, PeerConnector, with_plain_service};
use storage::failpoint::Failpoints;
use storage::sim_disk::SimDisk;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use turmoil::{Builder, Sim};

use super::broken_copies::{Breaker, Breaks};
use super::plan::{FaultClass, Plan};
use super::seams::{
    ETCD_PORT, PORT, SimClientClock, SimConnector, SimExecutor, SimListener, SimTime, SimWallClock, Stall,
};
use super::small_mtu::{FilteredListener, SmallMtu};
use crate::generate::Chance;
use crate::swarm::{Part, Parts};

/// Longer than any schedule: the driver decides when it is over.
const DURATION_MAX: Duration = Duration::from_secs(3_600);

/// The real length of a window under the fault class `placement`.
const AUTO_MOVE_WINDOW: Duration = Duration::from_secs(1);

/// A host's limit, where memory runs short. It uses none of it otherwise.
pub(super) const MEMORY_BYTES: u64 = 256 << 20;
/// How far a clock jumps.
pub(super) const YEAR_MS: u64 = 365 * 24 * 3_600_000;
/// The name of the machine that the clients run on.
pub(super) const CLIENTS: &str = "clients";

/// The name of the machine that belongs to another cluster.
pub(super) const STRANGER: &str = "stranger";

/// One simulated host, seen from outside.
pub(super) struct SimHost {
    /// Its name in the simulated network.
    pub(super) name: String,
    pub(super) disk: SimDisk,
    pub(super) stall: Stall,
    pub(super) small_mtu: SmallMtu,
    pub(super) used_memory: Arc<AtomicU64>,
    pub(super) has_flipped_bits: bool,
    /// Its fail points. The power goes off where one fires.
    pub(super) points: Failpoints,
    /// The points that fired.
    fired: Arc<Mutex<Vec<&'static str>>>,
    shared: Arc<Mutex<Running>>,
}

#[derive(Default)]
struct Running {
    node: Option<Node>,
    /// Its runtime, which has its clock.
    runtime: Option<tokio::runtime::Handle>,
    /// The disk of the stranger that runs here instead.
    guest: Option<SimDisk>,
    /// Why it ended by itself.
    ended: Option<String>,
    starts: u64,
    clock_jump_ms: Arc<AtomicU64>,
}

impl SimHost {
    fn new(name: String, seed: u64) -> Self {
        let (disk, points) = (SimDisk::new(seed), Failpoints::new(seed));
        let fired: Arc<Mutex<Vec<&'static str>>> = Arc::default();
        let (power, told) = (disk.clone(), fired.clone());
        points.when_fired(move |point| {
            power.cut_power_after(0);
            told.lock().expect("no panic under this lock").push(point);
        });
        Self {
            name,
            disk,
            stall: Stall::default(),
            small_mtu: SmallMtu::default(),
            used_memory: Arc::default(),
            has_flipped_bits: false,
            points,
            fired,
            shared: Arc::default(),
        }
    }

    /// The running host, for those who check it.
    pub(super) fn host(&self) -> Option<Host> {
        self.lock().node.as_ref().map(|node| node.host.clone())
    }

    /// The replicas of the running host.
    pub(super) fn replicas(&self) -> Option<Replicas> {
        self.lock().node.as_ref().map(|node| node.replicas.clone())
    }

    /// Inspects the running host with its own clock in force; outside a step, that of the machine would be.
    pub(super) fn on_its_clock(&self, inspect: impl FnOnce(&Host)) {
        let running = self.lock();
        if let (Some(node), Some(runtime)) = (&running.node, &running.runtime) {
            let _entered = runtime.enter();
            inspect(&node.host);
        }
    }

    /// Whether a fault has given it cause to set a replica aside.
    pub(super) fn may_be_damaged(&self) -> bool {
        self.has_flipped_bits || self.has_failed_reads()
    }

    pub(super) fn has_failed_reads(&self) -> bool {
        self.disk.stats().reads_failed > 0
    }

    /// Why the host ended by itself, if it did.
    pub(super) fn ended(&self) -> Option<String> {
        self.lock().ended.clone()
    }

    /// The points that fired since this was last asked.
    pub(super) fn take_fired(&self) -> Vec<&'static str> {
        std::mem::take(&mut *self.fired.lock().expect("no panic under this lock"))
    }

    /// Who runs here from the next start on: a stranger with this disk, or the host itself.
    pub(super) fn set_guest(&self, guest: Option<SimDisk>) {
        self.lock().guest = guest;
    }

    /// Sets its wall clock ahead by this much, also across restarts.
    pub(super) fn set_clock_jump(&self, jump_ms: u64) {
        self.lock().clock_jump_ms.store(jump_ms, Ordering::Relaxed);
    }

    /// How often it was started.
    pub(super) fn starts(&self) -> u64 {
        self.lock().starts
    }

    /// Lets go of the host: before a crash, or its state would outlive it.
    pub(super) fn forget(&self) {
        let mut running = self.lock();
        running.node = None;
        running.ended = None;
    }

    fn lock(&self) -> MutexGuard<'_, Running> {
        self.shared.lock().expect("no panic under this lock")
    }
}

/// The simulation, and what stands outside of it.
pub(super) struct World<'a> {
    pub(super) sim: Sim<'a>,
    pub(super) hosts: Vec<SimHost>,
    /// A cluster of its own, of one host, if the plan wants one.
    pub(super) stranger: Option<SimHost>,
    pub(super) time: SimTime,
    pub(super) broken_copies: Arc<Breaks>,
}

impl<'a> World<'a> {
    /// Hosts that run, and belong to no cluster yet but for the first.
    pub(super) fn new(plan: &Plan) -> Self {
        let mut sim = Builder::new()
            .rng_seed(plan.seed)
            .enable_random_order()
            .epoch(SystemTime::UNIX_EPOCH)
            .tick_duration(Duration::from_millis(1))
            .simulation_duration(DURATION_MAX)
            .min_message_latency(plan.latency_min())
            .max_message_latency(plan.latency_max)
            .tcp_capacity(65_536)
            .build();
        let time = SimTime::default();
        let broken_copies = Arc::<Breaks>::default();
        let mut chance = Chance::new(plan.seed ^ 0x0057_a7e5);
        let mut place = plan.seed % 1_000;
        let mut settle = |name: String, join: Vec<String>| {
            place += 1;
            let skew = skew(plan, &mut chance);
            let host = SimHost::new(name, chance.draw());
            let start = Start {
                config: config(plan, &host.name, join),
                has_keyspace: plan.parts.has_keyspace(),
                tiny_slices: plan.parts.has(Part::TinySlices).then_some(place),
                has_json: plan.parts.has(Part::EntityRetries) || plan.parts.has(Part::EntityAppends),
                skew,
                seed: chance.draw(),
                sync_max: plan.sync_max,
                broken_copies: plan
                    .faults
                    .contains(&FaultClass::Partition)
                    .then(|| broken_copies.clone()),
                disk: host.disk.clone(),
                stall: host.stall.clone(),
                small_mtu: host.small_mtu.clone(),
                used_memory: host.used_memory.clone(),
                points: host.points.clone(),
                time: time.clone(),
                shared: host.shared.clone(),
                name: host.name.clone(),
            };
            sim.host(host.name.as_str(), move || start.clone().run());
            host
        };
        let hosts = (0..plan.hosts)
            .map(|number| settle(format!("h{number}"), addresses(number.min(1))))
            .collect();
        let wanted = plan.faults.contains(&FaultClass::Stranger);
        let stranger = wanted.then(|| settle(STRANGER.to_owned(), Vec::new()));
        Self {
            sim,
            hosts,
            stranger,
            time,
            broken_copies,
        }
    }

    /// One step of simulated time.
    pub(super) fn step(&mut self) {
        if let Err(e) = self.sim.step() {
            panic!("the simulation broke: {e}");
        }
        self.time.set(self.sim.elapsed());
        super::watchdog::note_step();
    }

    /// Kills a host; its disk loses what a power cut loses.
    pub(super) fn crash(&mut self, number: usize) {
        let host = &self.hosts[number];
        host.forget();
        self.sim.crash(host.name.as_str());
        host.disk.crash();
    }

    /// Kills a host's process. What it wrote stays readable, whether or not it is durable.
    pub(super) fn kill_process(&mut self, number: usize) {
        let host = &self.hosts[number];
        // First, so that no destructor gets to write.
        host.disk.kill_process();
        host.forget();
        self.sim.crash(host.name.as_str());
    }

    /// Kills a host and puts the stranger in its place, if there is one and it is at home; whether it did.
    pub(super) fn invite(&mut self, number: usize) -> bool {
        let Some(stranger) = self.stranger.as_ref().filter(|known| known.host().is_some()) else {
            return false;
        };
        stranger.forget();
        self.sim.crash(stranger.name.as_str());
        stranger.disk.crash();
        self.hosts[number].set_guest(Some(stranger.disk.clone()));
        self.crash(number);
        self.bounce(number);
        true
    }

    /// Sends the stranger home from the place of a host, which stays down.
    pub(super) fn dismiss(&mut self, number: usize) {
        self.crash(number);
        self.hosts[number].set_guest(None);
        if let Some(stranger) = &self.stranger {
            stranger.disk.crash();
            self.sim.bounce(stranger.name.as_str());
        }
    }

    /// Starts a host that was killed.
    pub(super) fn bounce(&mut self, number: usize) {
        self.sim.bounce(self.hosts[number].name.as_str());
    }
}

fn skew(plan: &Plan, chance: &mut Chance) -> ClockSkew {
    let rates = if plan.faults.contains(&FaultClass::WildClockRates) {
        // The fastest at most twice as fast as the slowest.
        667_000..1_333_000
    } else if plan.faults.contains(&FaultClass::ClockRates) {
        // At most 10% between any two: what lease reads allow.
        955_000..1_045_000
    } else {
        return ClockSkew::default();
    };
    ClockSkew {
        rate_ppm: rates.start + chance.below(rates.end - rates.start),
        ahead: Duration::from_millis(chance.below(60_000)),
    }
}

/// Where the host of this name listens.
pub(super) fn endpoint(name: &str) -> String {
    format!("{name}:{PORT}")
}

/// Addresses of all hosts.
pub(super) fn addresses(hosts: usize) -> Vec<String> {
    (0..hosts).map(|number| endpoint(&format!("h{number}"))).collect()
}

fn config(plan: &Plan, name: &str, join: Vec<String>) -> HostConfig {
    let mut config = HostConfig {
        data_dir: "/data".into(),
        listen: endpoint(name),
        zone: format!("zone of {name}"),
        region: plan.region_of(name.trim_start_matches('h').parse().unwrap_or(0)),
        join,
        ..HostConfig::default()
    };
    config.raft.heartbeat_ms = plan.heartbeat_ms;
    config.raft.election_min_ms = plan.election_min_ms;
    config.raft.election_max_ms = plan.election_min_ms * 3 / 2;
    config.raft.hibernate_after_ms = plan.hibernate_after_ms;
    config.raft.snapshot_entries = plan.snapshot_entries;
    config.raft.keep_entries = plan.keep_entries;
    config.log.segment_bytes = plan.segment_bytes;
    config.log.live_bytes_max = plan.live_bytes_max;
    config.checkpoint.interval_ms = plan.checkpoint_ms;
    // Small shards keep forgotten versions as large ones do.
    config.checkpoint.sweep_rows_min = 0;
    // Disks are filled to see what comes of it.
    config.storage.free_bytes_min = 0;
    // A watcher waits for it at the end.
    config.watch.progress_interval_ms = 500;
    if plan.faults.contains(&FaultClass::ClockJump) {
        // The jump would rightly compact what a lagging watcher still needs.
        config.limits.retention_ms = 2 * YEAR_MS;
    }
    if plan.faults.contains(&FaultClass::NoMemory) {
        config.limits.memory_bytes_max = MEMORY_BYTES;
    }
    // A scheduled scrub must not find a difference between sound replicas, whatever it meets.
    if plan.parts.has(Part::Health) && Parts::draws(plan.seed, "scrubs", 300) {
        config.scrub.interval_s = 5;
    }
    config.balancer.dwell_windows = 0;
    config.balancer.replica_dwell_windows = 0;
    config.balancer.dead_after_ms = 6_000;
    let mut settings = serde_json::to_value(config).expect("settings are plain data");
    let mut changes = Vec::from_iter(plan.parts.settings().map(|(name, value)| (name, value.into())));
    if !plan.parts.has(Part::Tenants) {
        let window = plan
            .faults
            .contains(&FaultClass::Placement)
            .then_some(AUTO_MOVE_WINDOW);
        changes.extend(crate::auto_move::settings(&plan.parts, window));
    }
    for (name, value) in changes {
        *name.split('.').fold(&mut settings, |table, key| &mut table[key]) = value;
    }
    let mut config = serde_json::from_value(settings).expect("parts name settings that exist");
    // Last, since it turns training off, which would start a process.
    if plan.parts.has(Part::Tenants) {
        crate::tenants::configure(&mut config);
    }
    config
}

/// All that a start of a host needs.
#[derive(Clone)]
struct Start {
    has_keyspace: bool,
    has_json: bool,
    /// With tiny slices, its place in the cycle of their sizes.
    tiny_slices: Option<u64>,
    config: HostConfig,
    skew: ClockSkew,
    seed: u64,
    sync_max: Duration,
    /// Set if snapshots' connections are to break.
    broken_copies: Option<Arc<Breaks>>,
    disk: SimDisk,
    stall: Stall,
    small_mtu: SmallMtu,
    used_memory: Arc<AtomicU64>,
    points: Failpoints,
    time: SimTime,
    shared: Arc<Mutex<Running>>,
    name: String,
}

impl Start {
    async fn run(mut self) -> turmoil::Result {
        let (starts, guest, jump_ms) = {
            let mut running = self.shared.lock().expect("no panic under this lock");
            running.starts += 1;
            running.runtime = Some(tokio::runtime::Handle::current());
            (
                running.starts,
                running.guest.clone(),
                running.clock_jump_ms.clone(),
            )
        };
        let is_guest = guest.is_some();
        if let Some(disk) = guest {
            self.disk = disk;
            self.config.join.clear();
        }
        let listener = FilteredListener(SimListener::bind(PORT).await?, self.small_mtu.clone());
        let etcd = match self.has_keyspace && !is_guest {
            true => Some(SimListener::bind(ETCD_PORT).await?),
            false => None,
        };
        let seed = self.seed.wrapping_add(starts);
        let connector: Arc<dyn client::Connector> = Arc::new(self.small_mtu.clone());
        let mut to_peers: Arc<dyn raft::Connector> = Arc::new(PeerConnector(connector.clone()));
        if let Some(breaks) = self.broken_copies {
            to_peers = Arc::new(Breaker {
                connector: to_peers,
                chance: Mutex::new(Chance::new(seed)),
                breaks,
            });
        }
        let mut executor = SimExecutor::new(seed, self.sync_max, self.stall);
        if self
            .tiny_slices
            .is_some_and(|place| super::slices::shrink(place + starts))
        {
            executor = executor.hurried();
        }
        let env = HostEnv {
            raft: raft::Env {
                context: HostContext::new(seed, self.skew),
                executor: Arc::new(executor),
                connector: to_peers,
            },
            connector,
            disk: Arc::new(self.disk.clone()),
            clock: Arc::new(SimWallClock {
                time: self.time.clone(),
                rate_ppm: self.skew.rate_ppm,
                jump_ms,
                ahead_ms: self.skew.ahead.as_millis() as u64,
            }),
            used_memory: Arc::new(move || Some(self.used_memory.load(Ordering::Relaxed))),
            failpoints: self.points.host(0),
        };
        let shared = self.shared.clone();
        let ready = move |node: &Node| {
            // A stranger is none of the cluster's hosts, and is not looked at.
            if !is_guest {
                shared.lock().expect("no panic under this lock").node = Some(node.clone());
            }
            let front_end = |routes| match etcd {
                Some(socket) => godwit_etcd::Listeners::start_on(node, socket, ETCD_PORT, routes),
                None => FrontEnd {
                    routes,
                    ..FrontEnd::default()
                },
            };
            // A JSON call cannot name its cluster.
            match self.has_json && !is_guest {
                true => with_plain_service(&node.host, Some(Chance::new(!seed).draw()), front_end),
                false => front_end(Routes::default()),
            }
        };
        let address = self.config.listen.clone();
        let outcome = host::run_with(
            self.config,
            address,
            listener,
            env,
            CancellationToken::new(),
            ready,
        )
        .await;
        let reason = match outcome {
            Ok(()) => "it ended without a reason".to_owned(),
            Err(e) => e.to_string(),
        };
        tracing::info!(host = self.name, reason, "a host ended by itself");
        let mut running = self.shared.lock().expect("no panic under this lock");
        running.node = None;
        running.ended = Some(reason);
        Ok(())
    }
}

/// How a simulated client is set up; `number` makes its choices its own.
pub(super) fn client_config(hosts: usize, seed: u64, number: u64) -> ClientConfig {
    let mut config = ClientConfig {
        seed: Some(Chance::new(seed ^ number.wrapping_mul(0x9e37_79b9)).draw()),
        deadline: Duration::from_secs(2),
        connector: Arc::new(SimConnector),
        clock: Arc::new(SimClientClock(TokioClock::start())),
        ..ClientConfig::new(addresses(hosts))
    };
    config.retry.attempt_timeout = Duration::from_millis(700);
    config.transport.connect_timeout = Duration::from_millis(500);
    config.transport.keep_alive_interval = Duration::from_millis(500);
    config.transport.keep_alive_timeout = Duration::from_millis(700);
    config
}
