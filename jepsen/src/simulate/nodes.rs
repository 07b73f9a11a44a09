//! Those who use the simulated cluster: its clients, and an operator who makes it, moves shards about, and says when
//! it is well again.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use client::proto::{
    ChangeRulesRequest, InitRequest, MergeShardRequest, MigrationsRequest, MoveHomeRequest,
    MoveReplicaRequest, ShardStatus, ShardsRequest, SplitShardRequest, Survive,
};
use client::{AdminClient, Client, ClientConfig};
use placement::Keyspace;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::far_reader::FarReader;
use super::machines::{MONITOR, SimMachines};
use super::plan::{FaultClass, Plan, pick};
use super::script::Request;
use super::seams::{ETCD_PORT, SimConnector};
use super::world::{CLIENTS, STRANGER, World, addresses, client_config, endpoint};
use crate::generate::Chance;
use crate::placement_change::{PlacementChange, lift_prefix_rules};
use crate::ranges::{first_bytes_within, first_gap, mergeable};
use crate::record::Recorder;
use crate::swarm::{self, Disaster, Load, Observations, Order, Part, Parts};
use crate::workload::{self, Connect, ReadAll, Used, WorkloadPlan};
use crate::{local_reads, tenants, transactions};

const PAUSE: Duration = Duration::from_millis(100);
/// Shards that splits may add.
const SPLITS_MAX: usize = 4;
/// Shards that a collection adds: three slots, and the keys after them.
const COLLECTION_SHARDS: usize = 4;
/// The numbers of clients that are no clients of a workload, so that their sessions are their own.
const READER: u64 = 1 << 32;
const OPERATOR: u64 = 1 << 33;
const TENANTS: u64 = 1 << 34;
const SWARM_OPERATOR: u64 = 1 << 35;

/// How far a schedule has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// Hosts start; there is no cluster yet.
    Forming,
    /// Clients work, shards move, faults strike.
    Faults,
    /// Clients work, faults are over.
    Healed,
    /// Clients have stopped; every key is read.
    Reading,
    /// The history is complete; health is checked, and the drills run.
    Concluding,
}

/// What the nodes tell the driver.
#[derive(Default)]
pub(super) struct Told {
    /// The cluster is made, and every shard has a home.
    pub(super) formed: bool,
    /// The id of that cluster.
    cluster_id: Option<String>,
    /// Since when every shard has had a home again.
    pub(super) homes_at: Option<Duration>,
    /// Since when no migration has been active.
    pub(super) migrations_at: Option<Duration>,
    /// Migrations that were accepted, by kind.
    pub(super) asked: BTreeMap<String, u64>,
    /// What the cluster did by itself for the tenants; empty until the balancer is stopped.
    pub(super) automatic: BTreeMap<String, u64>,
    /// What the clients used, and what was read in the end.
    pub(super) closed: Option<(Used, ReadAll)>,
    /// What a drill waits for the driver to do to machines.
    pub(super) order: Option<(Order, Vec<usize>)>,
    /// The machine whose disk has had bits flipped.
    pub(super) damaged: Option<usize>,
    pub(super) concluded: Option<Observations>,
    /// What could not be done at all.
    pub(super) failure: Option<String>,
}

/// The line between the driver and the nodes.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) stage: Arc<watch::Sender<Stage>>,
    told: Arc<Mutex<Told>>,
}

impl Line {
    pub(super) fn new() -> Self {
        Self {
            stage: Arc::new(watch::Sender::new(Stage::Forming)),
            told: Arc::default(),
        }
    }

    pub(super) fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().expect("no panic under this lock")
    }

    pub(super) fn now(&self) -> Stage {
        *self.stage.borrow()
    }

    async fn reached(&self, stage: Stage) {
        let mut stages = self.stage.subscribe();
        // The driver holds the sender until the end.
        let _ = stages.wait_for(|now| *now >= stage).await;
    }
}

/// Puts the clients and the operator into the simulation.
pub(super) fn join(world: &mut World<'_>, plan: &Plan, line: &Line, recorder: &Recorder) {
    let (clients, operator) = (line.clone(), line.clone());
    let (plan_of_clients, plan_of_operator) = (plan.clone(), plan.clone());
    let recorder = recorder.clone();
    world.sim.client(CLIENTS, async move {
        run_clients(plan_of_clients, &clients, recorder).await;
        Ok(())
    });
    if plan.parts.has(Part::Tenants) {
        world
            .sim
            .client("tenants", run_tenants(plan.clone(), line.clone()));
    }
    if plan.parts.has(Part::Health) {
        let machines = SimMachines {
            line: line.clone(),
            disks: world.hosts.iter().map(|host| host.disk.clone()).collect(),
        };
        world
            .sim
            .client(MONITOR, run_swarm_operator(plan.clone(), machines));
    }
    world.sim.client("operator", async move {
        operate(plan_of_operator, &operator).await;
        Ok(())
    });
}

async fn run_clients(plan: Plan, line: &Line, recorder: Recorder) {
    line.reached(Stage::Faults).await;
    let stop = CancellationToken::new();
    let (hosts, seed) = (plan.hosts, plan.seed);
    // Named, or a client that begins with a stranger would stay with it.
    let cluster_id = line.told().cluster_id.clone();
    let spread = (plan.parts.read_rule().is_some(), plan.parts.has(Part::Tenants));
    let config_of = move |number: u64| ClientConfig {
        cluster_id: cluster_id.clone(),
        origin: match spread {
            (true, _) => format!("zone of h{}", number % hosts as u64),
            (false, true) => tenants::NO_ZONE.to_owned(),
            (false, false) => String::new(),
        },
        ..client_config(hosts, seed, number)
    };
    let reader = config_of(READER);
    let far_readers = match Parts::draws(seed, "far-readers", 500) {
        true => transactions::readers_of_cuts(&plan.parts),
        false => Vec::new(),
    };
    let connect_one: Connect = Arc::new(move |number| {
        let mut config = config_of(number);
        if far_readers.contains(&number) {
            config.connector = Arc::new(FarReader::new(seed ^ number));
        }
        Box::pin(Client::connect(config))
    });
    let load = Load {
        parts: &plan.parts,
        plan: &workload_plan(&plan),
        recorder: &recorder,
        connect: &connect_one,
        root: reader.clone(),
        stop: &stop,
        has_true_clocks: !plan.faults.iter().any(|class| {
            matches!(
                class,
                FaultClass::ClockRates | FaultClass::WildClockRates | FaultClass::ClockJump
            )
        }),
    };
    let stopping = async {
        line.reached(Stage::Reading).await;
        stop.cancel();
    };
    let working = load.run(async |used| {
        let reader = loop {
            match Client::connect(reader.clone()).await {
                Ok(reader) => break reader.with_deadline(Duration::from_secs(10)),
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        };
        workload::read_all(used, &reader, &recorder).await
    });
    let (closed, ()) = tokio::join!(Box::pin(working), stopping);
    line.told().closed = Some(closed);
}

fn workload_plan(plan: &Plan) -> WorkloadPlan {
    WorkloadPlan {
        names: plan.workloads.clone(),
        seed: plan.seed,
        clients: plan.clients,
        watchers: 1,
        operations_per_s: plan.operations_per_s,
        keys_live: 3,
        etcd_poll_pause: Duration::from_millis(200),
        read_mode: plan.read_mode,
        etcd: (0..plan.hosts)
            .map(|host| format!("h{host}:{ETCD_PORT}"))
            .collect(),
        network: || Arc::new(SimConnector),
        ..WorkloadPlan::of(&plan.parts)
    }
}

async fn run_swarm_operator(plan: Plan, machines: SimMachines) -> turmoil::Result {
    let line = &machines.line;
    line.reached(Stage::Faults).await;
    let root = ClientConfig {
        cluster_id: line.told().cluster_id.clone(),
        ..client_config(plan.hosts, plan.seed, SWARM_OPERATOR)
    };
    let mut operator = swarm::Operator::new(&plan.parts, &workload_plan(&plan), root);
    // Healing leaves clock rates as they are.
    let is_skewed = |class: &FaultClass| matches!(class, FaultClass::ClockRates | FaultClass::WildClockRates);
    operator
        .lasting_alarms
        .extend(plan.faults.iter().any(is_skewed).then_some("CLOCK"));
    let disaster = plan
        .script
        .as_ref()
        .map_or(Disaster::of(plan.seed), |script| script.disaster);
    let work = async {
        tokio::select! {
            biased;
            () = line.reached(Stage::Healed) => {}
            _ = futures_util::future::join(operator.interfere(&machines), operator.decommission_one()) => {}
        }
        operator.reopen_drained().await;
        line.reached(Stage::Concluding).await;
        operator.damaged.set(line.told().damaged);
        operator.conclude(&machines, disaster).await;
    };
    let work = operator.searching_abroad(&machines, Box::pin(work));
    operator.monitoring(Box::pin(work)).await;
    line.told().concluded = Some(operator.found.take());
    Ok(())
}

async fn run_tenants(plan: Plan, line: Line) -> turmoil::Result {
    line.reached(Stage::Faults).await;
    let regions = [0, 1, 2].map(|host| ClientConfig {
        cluster_id: line.told().cluster_id.clone(),
        origin: format!("zone of h{host}"),
        ..client_config(plan.hosts, plan.seed, TENANTS + host)
    });
    let admin = AdminClient::new(regions[0].clone())?;
    let automatic = Box::pin(tenants::run(&admin, regions, line.reached(Stage::Healed))).await;
    line.told().automatic = automatic;
    Ok(())
}

/// The operator of a simulated cluster.
struct Operator {
    admin: AdminClient,
    chance: Chance,
    hosts: Vec<u64>,
    /// The keyspace's shard.
    keyspace: Option<u64>,
}

async fn operate(plan: Plan, line: &Line) {
    let config = ClientConfig {
        deadline: Duration::from_secs(3),
        ..client_config(plan.hosts, plan.seed, OPERATOR)
    };
    let admin = match AdminClient::new(config) {
        Ok(admin) => admin,
        Err(e) => {
            line.told().failure = Some(e.to_string());
            return;
        }
    };
    let mut operator = Operator {
        admin,
        chance: Chance::new(plan.seed ^ 0x0be7_a704),
        hosts: Vec::new(),
        keyspace: None,
    };
    let cluster_id = operator.form(&plan).await;
    while plan.parts.has_keyspace() && operator.keyspace.is_none() {
        tokio::time::sleep(PAUSE).await;
        operator.keyspace = create_keyspace().await;
    }
    // A longer schedule has time to place the slots during the faults, unless it must learn a rule first.
    if plan.parts.has_entities() && plan.is_brief() || plan.parts.has(Part::EntityLearning) {
        while !swarm::create_collection(&operator.admin)
            .await
            .is_ok_and(|it| it.ready)
        {
            tokio::time::sleep(PAUSE).await;
        }
    }
    if let Some(rule) = plan.parts.read_rule() {
        local_reads::prepare(&operator.admin, rule).await;
    }
    if plan.parts.has(Part::Tenants) {
        tenants::prepare(&operator.admin, &plan.parts).await;
    }
    {
        let mut told = line.told();
        told.cluster_id = cluster_id;
        told.formed = true;
    }
    line.reached(Stage::Faults).await;
    let changing = plan.faults.contains(&FaultClass::Placement).then(|| {
        let second = Operator {
            admin: operator.admin.clone(),
            chance: Chance::new(operator.chance.draw()),
            hosts: operator.hosts.clone(),
            keyspace: operator.keyspace,
        };
        tokio::spawn(second.change_placement(line.clone()))
    });
    let asking = async {
        if let Some(script) = &plan.script {
            return operator.follow(&script.requests, &plan, line).await;
        }
        while line.now() == Stage::Faults {
            let pause = plan.move_pause.as_millis() as u64;
            tokio::time::sleep(Duration::from_millis(pause / 2 + operator.chance.below(pause))).await;
            operator.ask(&plan, line).await;
        }
    };
    tokio::select! {
        biased;
        () = asking => {}
        // With tenants a pause lasts seconds, which must not count toward the cluster's recovery.
        () = line.reached(Stage::Healed), if plan.parts.has(Part::Tenants) => {}
    }
    changing.iter().for_each(tokio::task::JoinHandle::abort);
    operator.watch_recovery(&plan, line).await;
}

/// Returns its shard. A new cluster refuses until it has raised its version.
async fn create_keyspace() -> Option<u64> {
    let admin = godwit_etcd::admin::Admin::connect_with(&addresses(1), Arc::new(SimConnector))
        .await
        .ok()?;
    drop(admin.create(&Keyspace::named(Keyspace::DEFAULT)).await);
    Some(admin.find(Keyspace::DEFAULT).await.ok()??.shard.0)
}

/// Makes a cluster of which the host at one of `endpoints` is the first; its id.
async fn init(plan: &Plan, endpoints: Vec<String>, request: InitRequest) -> Option<String> {
    let config = ClientConfig {
        endpoints,
        ..client_config(plan.hosts, plan.seed, OPERATOR + 1)
    };
    let first = AdminClient::new(config).ok()?;
    loop {
        match first.init(request.clone()).await {
            Ok(reply) => return Some(reply.cluster_id),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

impl Operator {
    /// The id of the cluster that was made.
    async fn form(&mut self, plan: &Plan) -> Option<String> {
        let cuts_printable =
            plan.parts.has(Part::Transactions) || plan.parts.has_entities() || plan.parts.has(Part::Health);
        let (shards, split_at) = match cuts_printable && plan.shards > 1 {
            true => (
                0,
                crate::run::cuts(plan.shards)
                    .into_iter()
                    .map(Into::into)
                    .collect(),
            ),
            // No key reaches the last shard, so it hibernates with its leases.
            false if plan.is_brief() => {
                let cuts = crate::run::cuts(plan.shards - 1)
                    .into_iter()
                    .chain([vec![u8::MAX]]);
                (0, cuts.map(Into::into).collect())
            }
            false => (plan.shards, Vec::new()),
        };
        let request = InitRequest {
            shards,
            split_at,
            replication_factor: plan.parts.voters() as u32,
            hosts: plan.hosts as u32,
        };
        let cluster_id = init(plan, addresses(1), request.clone()).await;
        if plan.faults.contains(&FaultClass::Stranger) {
            let request = InitRequest {
                replication_factor: 1,
                hosts: 1,
                ..request
            };
            init(plan, vec![endpoint(STRANGER)], request).await;
        }
        while !self.homes_are_known().await {
            tokio::time::sleep(PAUSE).await;
        }
        while self.hosts.len() < plan.hosts {
            if let Ok(reply) = self.admin.hosts().await {
                self.hosts = reply.hosts.iter().map(|host| host.host_id).collect();
            }
            tokio::time::sleep(PAUSE).await;
        }
        // Without this goal the rules refuse most shifts.
        let shifts = plan.faults.contains(&FaultClass::Placement) && self.chance.permille(700);
        // And no slot is lost with its region.
        if shifts
            || plan.faults.contains(&FaultClass::RegionLoss)
                && plan.parts.has(crate::swarm::Part::EntityWatch)
        {
            let request = ChangeRulesRequest {
                survive: Survive::Zone.into(),
                ..ChangeRulesRequest::default()
            };
            drop(self.admin.change_rules(request).await);
        }
        cluster_id
    }

    async fn shards(&self) -> Option<Vec<ShardStatus>> {
        let all = ShardsRequest {
            shard_id: 0,
            placement_group: false,
        };
        self.admin.shards(all).await.ok().map(|reply| reply.shards)
    }

    async fn homes_are_known(&self) -> bool {
        let shards = self.shards().await.unwrap_or_default();
        // Splits make more of them, merges fewer.
        first_gap(&shards).is_none() && shards.iter().all(|shard| shard.home != 0)
    }

    async fn keyspace_shard(&self) -> Option<ShardStatus> {
        let request = ShardsRequest {
            shard_id: self.keyspace?,
            placement_group: false,
        };
        self.admin.shards(request).await.ok()?.shards.pop()
    }

    /// Makes a script's requests, and waits for the heal.
    async fn follow(&mut self, requests: &[(u64, Request)], plan: &Plan, line: &Line) {
        let began = tokio::time::Instant::now();
        for (at_ms, request) in requests {
            tokio::time::sleep_until(began + Duration::from_millis(*at_ms).min(plan.faults_for)).await;
            while line.now() == Stage::Faults && !self.request(*request, plan).await {
                tokio::time::sleep(PAUSE).await;
            }
        }
        line.reached(Stage::Healed).await;
    }

    /// Whether it was accepted, for the first shard, or any pair that can merge.
    async fn request(&mut self, request: Request, plan: &Plan) -> bool {
        let shards = self.shards().await.unwrap_or_default();
        let Some(first) = shards.first() else { return false };
        match request {
            Request::Split => self.split(plan, first).await,
            Request::Merge => self.merge(&shards).await,
            Request::MoveHome => self.move_home(first).await,
            Request::MoveReplica => self.move_replica(first).await,
        }
    }

    /// Asks for a migration, or for a burst of home moves.
    async fn ask(&mut self, plan: &Plan, line: &Line) {
        let Some(mut shards) = self.shards().await.filter(|shards| !shards.is_empty()) else {
            return;
        };
        let mostly_reshapes = plan.parts.has(Part::Transactions) && plan.is_brief();
        shards.extend(self.keyspace_shard().await);
        let storm = plan.faults.contains(&FaultClass::TransferStorm) && self.chance.permille(200);
        if storm {
            *line.told().asked.entry("transfer-storm".to_owned()).or_default() += 1;
        }
        for _ in 0..if storm { 6 } else { 1 } {
            let shard = &shards[pick(&mut self.chance, shards.len())];
            let added_max = SPLITS_MAX + COLLECTION_SHARDS * usize::from(plan.splits_slots());
            let may_split = !storm && shards.len() < plan.shards as usize + added_max;
            let kind = if mostly_reshapes && !storm && self.chance.permille(700) {
                match shards.len() > plan.shards as usize - pick(&mut self.chance, 2) {
                    true => self.merge(&shards).await.then_some("merge"),
                    false => self.split(plan, shard).await.then_some("split"),
                }
            } else if may_split && self.chance.permille(150) {
                self.split(plan, shard).await.then_some("split")
            } else if !storm && !mostly_reshapes && self.chance.permille(150) {
                self.merge(&shards).await.then_some("merge")
            } else if storm || self.chance.permille(400) {
                self.move_home(shard).await.then_some("move-home")
            } else {
                self.move_replica(shard).await.then_some("move-replica")
            };
            if let Some(kind) = kind {
                *line.told().asked.entry(kind.to_owned()).or_default() += 1;
            }
        }
    }

    /// Changes placement beside the other requests, for as long as faults go on.
    async fn change_placement(mut self, line: Line) {
        use PlacementChange::{Rules, Shift, Standby};
        const MIX: [PlacementChange; 6] = [Shift, Shift, Shift, Shift, Standby, Rules];
        // Turns without a change leave shards idle for the planner's own moves.
        const IDLE_TURNS: usize = 2;
        while line.now() == Stage::Faults {
            if let Some(change) = MIX.get(pick(&mut self.chance, MIX.len() + IDLE_TURNS))
                && let Some(shards) = self.shards().await
                && let Some(made) = change
                    .request(&self.admin, &shards, &self.hosts, &mut self.chance)
                    .await
            {
                for name in [made.name(), FaultClass::Placement.name()] {
                    *line.told().asked.entry(name.to_owned()).or_default() += 1;
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Whether the split was accepted. Keys that a transaction takes together begin with the same byte and stay together.
    async fn split(&mut self, plan: &Plan, shard: &ShardStatus) -> bool {
        let keys: Vec<u8> = first_bytes_within(shard)
            .filter(|byte| !(plan.is_brief() || plan.parts.has(Part::Health)) || byte.is_ascii_graphic())
            .collect();
        let at = match swarm::split_key_in_slot(&shard.start) {
            Some(key) if plan.splits_slots() => key,
            _ if keys.is_empty() => return false,
            _ => vec![keys[pick(&mut self.chance, keys.len())]],
        };
        let request = SplitShardRequest {
            shard_id: shard.shard_id,
            at: at.into(),
            reason: "the schedule".into(),
        };
        self.admin
            .split_shard(request)
            .await
            .is_ok_and(|reply| reply.refused.is_empty())
    }

    /// Whether a merge was accepted.
    async fn merge(&mut self, shards: &[ShardStatus]) -> bool {
        let fit: Vec<u64> = mergeable(shards).collect();
        if fit.is_empty() {
            return false;
        }
        let request = MergeShardRequest {
            shard_id: fit[pick(&mut self.chance, fit.len())],
            reason: "the schedule".into(),
        };
        self.admin
            .merge_shard(request)
            .await
            .is_ok_and(|reply| reply.refused.is_empty())
    }

    /// Whether the move was accepted.
    async fn move_home(&mut self, shard: &ShardStatus) -> bool {
        let others: Vec<u64> = shard
            .replicas
            .iter()
            .map(|replica| replica.host_id)
            .filter(|host| *host != shard.home)
            .collect();
        if others.is_empty() {
            return false;
        }
        let request = MoveHomeRequest {
            shard_id: shard.shard_id,
            to_host: others[pick(&mut self.chance, others.len())],
            reason: "the schedule".into(),
        };
        self.admin
            .move_home(request)
            .await
            .is_ok_and(|reply| reply.refused.is_empty())
    }

    /// Whether the move was accepted.
    async fn move_replica(&mut self, shard: &ShardStatus) -> bool {
        let holders: Vec<u64> = shard.replicas.iter().map(|replica| replica.host_id).collect();
        let free: Vec<u64> = self
            .hosts
            .iter()
            .copied()
            .filter(|host| !holders.contains(host))
            .collect();
        if free.is_empty() || holders.is_empty() {
            return false;
        }
        let request = MoveReplicaRequest {
            shard_id: shard.shard_id,
            from_host: holders[pick(&mut self.chance, holders.len())],
            to_host: free[pick(&mut self.chance, free.len())],
            reason: "the schedule".into(),
        };
        self.admin
            .move_replica(request)
            .await
            .is_ok_and(|reply| reply.refused.is_empty())
    }

    /// After the heal: since when is it well?
    async fn watch_recovery(&self, plan: &Plan, line: &Line) {
        let now = || turmoil::sim_elapsed().unwrap_or_default();
        while !self.homes_are_known().await {
            tokio::time::sleep(PAUSE).await;
        }
        line.told().homes_at = Some(now());
        // Tenants stop it themselves.
        if plan.faults.contains(&FaultClass::Placement) && !plan.parts.has(Part::Tenants) {
            tenants::stop_balancer(&self.admin).await;
        }
        while lift_prefix_rules(&self.admin).await.is_err()
            || plan.parts.has(Part::Tenants) && line.told().automatic.is_empty()
        {
            tokio::time::sleep(PAUSE).await;
        }
        let active = MigrationsRequest {
            include_ended: false,
            limit: 100,
        };
        loop {
            let migrations = self.admin.migrations(active).await;
            if migrations.is_ok_and(|reply| reply.migrations.is_empty()) {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        line.told().migrations_at = Some(now());
    }
}
