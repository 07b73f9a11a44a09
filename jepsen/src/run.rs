//! A run against real processes: start, load, torment, heal, recover, look at everything, judge.
//!
//! What order it goes in, and why: clients work before the first fault and for a while after the last, so that there
//! is something to lose and something to find; the last look comes when they have stopped, so that it has the last
//! word on every key; replicas are compared after that, when nothing changes any more. Whatever fails on the way, the
//! cluster is stopped and what was recorded is judged and written.
//!
//! An interrupt ends the faults; the rest takes its course, but the run is no evidence any more. Who insists gets no
//! judgement, since a history without its last look would seem to have lost what nobody read. The cluster is stopped
//! all the same.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use client::{Client, ClientConfig};
use futures_util::FutureExt;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::events::Happening;
use crate::judge::{Demands, Evidence, Facts, Finding, Judgement, Recovery, judge, write_files};
use crate::local_reads::{self, HolderReads};
use crate::native;
use crate::nemesis;
use crate::process::{Cluster, ClusterOptions, Interruption, NetworkKind};
use crate::record::{MonotonicClock, Recorder};
use crate::swarm::{
    Coverage, Disaster, ERASURE_TIMEOUT, FollowDrill, FormerUsers, Load, Observations, Operator, Part, Parts,
    PartsError, load_shortfalls, mechanisms,
};
use crate::workload::{self, Connect, ReadAll, Used, WorkloadName, WorkloadPlan};
use crate::{auto_move, tenants, totals_file};

/// How long clients work before the first fault, and after the last.
const CALM: Duration = Duration::from_secs(3);
/// How long an operation may take, retries included.
const DEADLINE: Duration = Duration::from_secs(3);
/// The same between regions, where a large value alone takes seconds.
const WAN_DEADLINE: Duration = Duration::from_secs(10);
/// How long replicas may take to be equally far once nobody writes. The last entries reach a follower a heartbeat after
/// the leader has answered; a machine that is busy takes longer, and a host that was behind has a state to fetch.
const LEVEL_LIMIT: Duration = Duration::from_secs(60);
/// What is said when the library cannot be compiled or loaded.
const WITHOUT_LIBRARY: &str = "disks that fail, power cuts and clocks that run wrong";
/// How this process ends when it is told to while it judges, as a shell says of an interrupt.
const INTERRUPTED: i32 = 130;
/// Small, so that scans go through many pages.
const SCAN_PAGE_PAIRS: u32 = 7;
/// The nemeses that parts add.
const FAULTS_OF_PARTS: [(Part, &str); 2] = [
    (Part::Decommission, "decommission"),
    (Part::LittleMemory, "no-memory"),
];

/// What to run.
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// What clients do.
    pub workloads: Vec<WorkloadName>,
    /// The nemeses; `None`: no faults; empty: the default mix.
    pub nemeses: Option<Vec<String>>,
    /// How long faults go on.
    pub torment: Duration,
    /// Where every choice comes from.
    pub seed: u64,
    /// Where files go.
    pub folder: PathBuf,
    /// How many hosts.
    pub hosts: usize,
    /// How many shards.
    pub shards: u32,
    /// The parts of a preset.
    pub parts: Parts,
    /// Makes it a swarm run, with these parts; empty: those that the seed draws.
    pub swarm: Option<Vec<Part>>,
    /// The previous release's `godwit`, for the part that runs it.
    pub previous: Option<String>,
    /// Logical clients.
    pub clients: usize,
    /// Operations a second of all clients together.
    pub operations_per_s: u64,
    /// The program that runs a host, with the arguments that come before `serve`.
    pub program: Vec<String>,
    /// More environment for every host.
    pub environment: Vec<(String, String)>,
    /// What lies between the hosts; `None`: what this process finds itself in.
    pub network: Option<NetworkKind>,
    /// The links between the hosts' regions. A swarm run has them only with their part.
    pub wan: Option<godwit_testnet::Wan>,
    /// What is asked of the run.
    pub demands: Demands,
}

impl RunOptions {
    /// With what the seed draws, in a swarm run.
    fn drawn(&self) -> Result<Self, PartsError> {
        let Some(named) = &self.swarm else {
            return Ok(self.clone());
        };
        let parts = Parts::of_swarm(self.seed, named, |part| match part {
            Part::SlowLinks | Part::EntityLearning => self.wan.is_some(),
            Part::PreviousRelease => self.previous.is_some(),
            Part::Languages => !crate::swarm::built_languages().is_empty(),
            _ => part.runs_with_processes(),
        })?;
        Ok(Self {
            workloads: Parts::draw_workloads(self.seed),
            hosts: self.hosts.max(parts.hosts_min()),
            wan: self.wan.filter(|_| parts.has(Part::SlowLinks)),
            parts,
            ..self.clone()
        })
    }

    fn workload_plan(&self, cluster: &Cluster) -> WorkloadPlan {
        WorkloadPlan {
            names: self.workloads.clone(),
            seed: self.seed,
            clients: self.clients,
            etcd: cluster.etcd_addresses(),
            etcd_tls: cluster.root_tls(),
            operations_per_s: self.operations_per_s,
            ..WorkloadPlan::of(&self.parts)
        }
    }

    /// Whether a swarm run draws this fault of the default mix. Other runs have all of them.
    fn draws_fault(&self, name: &str) -> bool {
        !self.parts.has(Part::Health) || Parts::draws(self.seed, name, 400)
    }

    fn has_auto_moves(&self) -> bool {
        self.nemeses.as_deref().is_some_and(|named| match named {
            [] => self.draws_fault(auto_move::NAME),
            named => nemesis::includes(named, auto_move::NAME),
        })
    }

    fn deadline(&self) -> Duration {
        self.wan.map_or(DEADLINE, |_| WAN_DEADLINE)
    }
}

/// Runs once, writes the files and answers with the verdict.
///
/// # Errors
/// When there is no such nemesis, the cluster does not start, this process is told to end at once, or files cannot be
/// written. What goes wrong with a cluster that did start is part of the verdict.
pub async fn run(options: &RunOptions) -> anyhow::Result<Judgement> {
    let interruption = begin(options)?;
    run_once(options, &interruption).await
}

/// Refuses what no cluster could do before there is one, and listens for signals from then on.
fn begin(options: &RunOptions) -> anyhow::Result<Interruption> {
    nemesis::check_names(options.nemeses.as_deref().unwrap_or_default())?;
    options.drawn()?;
    Interruption::listen().context("signals cannot be listened for")
}

async fn run_once(options: &RunOptions, interruption: &Interruption) -> anyhow::Result<Judgement> {
    let options = &options.drawn()?;
    let recorder = Recorder::new(Arc::new(MonotonicClock::new()));
    let mut facts = gather(options, &recorder, interruption).await?;
    if interruption.asked.is_cancelled() {
        facts.shortfalls.push("the run was interrupted".to_owned());
    }
    let evidence = Evidence {
        recorded: recorder.recorded(),
        facts: Some(facts),
        demands: options.demands,
        ..Evidence::default()
    };
    // Nothing is left to be stopped, and checking takes all cores for minutes.
    let at_once = interruption.at_once.clone();
    let leaving = tokio::spawn(async move {
        at_once.cancelled().await;
        std::process::exit(INTERRUPTED);
    });
    let judgement = judge(&evidence);
    leaving.abort();
    write_files(&options.folder, &evidence, &judgement)?;
    Ok(judgement)
}

/// The cluster from its start to its end, and what is known of it then.
async fn gather(
    options: &RunOptions,
    recorder: &Recorder,
    interruption: &Interruption,
) -> anyhow::Result<Facts> {
    let library = native::library_for(&options.program, &options.folder.join("native"));
    let without_library = library
        .as_ref()
        .err()
        .map(|e| format!("{WITHOUT_LIBRARY}: {e:#}"));
    let cluster = tokio::select! {
        started = Cluster::start(cluster_options(options, library.ok())) => {
            started.context("the cluster does not start")?
        }
        // Hosts that were started already end with what is dropped here.
        () = interruption.asked.cancelled() => bail!("interrupted before the cluster had started"),
    };
    let attended = tokio::select! {
        facts = Box::pin(attend(options, &cluster, recorder, interruption)) => Some(facts),
        () = interruption.at_once.cancelled() => None,
    };
    let (complaints, untouched) = (cluster.complaints(), cluster.untouched());
    let leaks = cluster.stop().await;
    let Some(mut facts) = attended else {
        bail!("interrupted before the last look; left behind: {leaks:?}");
    };
    facts.left_out.extend(without_library);
    if options.swarm.is_some() {
        facts.left_out.extend(crate::swarm::missing_languages());
    }
    facts.complaints.extend(complaints);
    facts.shortfalls.extend(untouched);
    facts.leaks.extend(leaks);
    Ok(facts)
}

fn cluster_options(options: &RunOptions, preload: Option<PathBuf>) -> ClusterOptions {
    ClusterOptions {
        hosts: options.hosts,
        shards: options.shards,
        parts: options.parts.clone(),
        has_auto_moves: options.has_auto_moves(),
        previous: options.previous.clone(),
        split_at: cuts(options.shards),
        seed: options.seed,
        environment: options.environment.clone(),
        network: options.network,
        wan: options.wan,
        preload,
        ..ClusterOptions::new(options.program.clone(), options.folder.join("cluster"))
    }
}

/// Cuts between shards that spread the keys of the workloads: these begin with a printable byte.
pub(crate) fn cuts(shards: u32) -> Vec<Vec<u8>> {
    let (first, count) = (u32::from(b'!'), u32::from(b'~' - b'!') + 1);
    let cut = |shard: u32| u8::try_from(first + shard * count / shards).ok();
    (1..shards).filter_map(|shard| Some(vec![cut(shard)?])).collect()
}

/// Everything between the cluster's start and its end.
async fn attend(
    options: &RunOptions,
    cluster: &Cluster,
    recorder: &Recorder,
    interruption: &Interruption,
) -> Facts {
    let (parts, plan) = (&options.parts, options.workload_plan(cluster));
    let origins = match (
        options.parts.read_rule().is_some(),
        options.parts.has(Part::Tenants),
    ) {
        (true, _) => (1..=options.hosts).map(|host| format!("z{host}")).collect(),
        (false, true) => vec![tenants::NO_ZONE.to_owned()],
        (false, false) => vec![String::new()],
    };
    let connect = connect_to(
        cluster.addresses(),
        cluster.workload_tls(),
        origins,
        options.deadline(),
    );
    if options.parts.has(Part::Tenants)
        && let Ok(admin) = cluster.admin()
    {
        interruption
            .asked
            .run_until_cancelled(tenants::prepare(&admin, parts))
            .await;
    }
    let stop = CancellationToken::new();
    let load = Load {
        parts,
        plan: &plan,
        recorder,
        connect: &connect,
        root: cluster.client_config(),
        stop: &stop,
        has_true_clocks: false,
    };
    let clients = Box::pin(load.run(async |used| look(used, &connect, recorder, options.deadline()).await));
    let operator = Operator::new(parts, &plan, cluster.client_config());
    let drill = FollowDrill::new(&operator, cluster, recorder);
    let follower = drill.start().await;
    let former = FormerUsers::new(&operator, cluster);
    Box::pin(former.prepare()).await;
    let faults = async {
        let healed = CancellationToken::new();
        let tormenting = async {
            let _healed = healed.drop_guard_ref();
            tokio::time::sleep(CALM).await;
            torment(options, cluster, recorder, interruption).await
        };
        let operating = healed.run_until_cancelled(Box::pin(operator.interfere(cluster)));
        let trying = healed.run_until_cancelled(Box::pin(former.keep_trying()));
        let (tormented, automatic, ..) =
            tokio::join!(tormenting, run_tenants(cluster, &healed), operating, trying);
        let (recovery, ()) = tokio::join!(recover(options, cluster, recorder), stop_auto_moves(cluster));
        Box::pin(operator.reopen_drained()).await;
        tokio::time::sleep(CALM).await;
        stop.cancel();
        (tormented, recovery, automatic)
    };
    let counting = Box::pin(run_holders(options, cluster, &stop));
    let ((used, read_all), ((tally, refusal), recovery, automatic), holder_reads, ()) = tokio::join!(
        clients,
        operator.monitoring(Box::pin(faults)),
        counting,
        drill.follow(follower, &stop)
    );
    let mut shortfalls = Vec::from_iter(refusal);
    shortfalls.extend(load_shortfalls(parts, &used, holder_reads));
    let history = recorder.recorded().operations;
    let workloads = parts.recorded_workloads(&plan.names);
    if plan.large_values
        && workloads.contains(&WorkloadName::Register)
        && !history.iter().any(workload::is_large_put)
    {
        shortfalls.push("no put of a large value was acknowledged".to_owned());
    }
    let level_limit = match parts.has(Part::Erasure) {
        // An erasure that waits for request ids keeps adding entries.
        true => ERASURE_TIMEOUT + LEVEL_LIMIT,
        false => LEVEL_LIMIT,
    };
    let replica_differences = match cluster.compare_replicas(level_limit).await {
        Ok(differences) => differences,
        Err(e) => vec![format!("replicas cannot be compared: {e:#}")],
    };
    shortfalls.extend(Box::pin(former.try_all()).await);
    drill.restore(&history).await;
    let mut facts = Facts {
        parts: parts.clone(),
        operator: conclude(options, cluster, operator.found.take()).await,
        nemeses: options.nemeses.clone().unwrap_or_default(),
        faults_wanted: options.nemeses.is_some(),
        tally,
        holder_reads,
        automatic,
        recovery: Some(recovery),
        replica_differences,
        // The machine or the request is to blame, not a host.
        shortfalls,
        ..Facts::new(options.seed, &workloads, &used, &read_all)
    };
    facts.mechanisms = mechanisms(&facts, &used, &history, Part::runs_with_processes, swarm_mix());
    facts
}

/// The health check and the drills, which include the hosts that have joined since the start.
async fn conclude(options: &RunOptions, cluster: &Cluster, so_far: Observations) -> Observations {
    let operator = Operator::new(
        &options.parts,
        &options.workload_plan(cluster),
        cluster.client_config(),
    );
    operator.found.replace(so_far);
    if options.parts.has(Part::Health) {
        operator
            .monitoring(Box::pin(operator.conclude(cluster, Disaster::of(options.seed))))
            .await;
    }
    operator.found.take()
}

/// Sets the read rule, if the run has one, and counts the reads that holders serve.
async fn run_holders(options: &RunOptions, cluster: &Cluster, stop: &CancellationToken) -> Option<u64> {
    let (admin, rule) = (cluster.admin().ok()?, options.parts.read_rule()?);
    let mut reads = HolderReads::default();
    let counting = async {
        local_reads::prepare(&admin, rule).await;
        reads.poll(&admin, &cluster.addresses()).await;
    };
    stop.run_until_cancelled(counting).await;
    Some(reads.total)
}

async fn stop_auto_moves(cluster: &Cluster) {
    if let (true, Ok(admin)) = (cluster.options().has_auto_moves, cluster.admin()) {
        tenants::stop_balancer(&admin).await;
    }
}

/// What the cluster did by itself, if it is to have tenants.
async fn run_tenants(cluster: &Cluster, healed: &CancellationToken) -> BTreeMap<String, u64> {
    let Some(admin) = cluster
        .admin()
        .ok()
        .filter(|_| cluster.options().parts.has(Part::Tenants))
    else {
        return BTreeMap::new();
    };
    let regions = [1, 2, 3].map(|host| ClientConfig {
        origin: format!("z{host}"),
        deadline: DEADLINE,
        ..cluster.client_config()
    });
    Box::pin(tenants::run(&admin, regions, healed.cancelled())).await
}

fn connect_to(
    addresses: Vec<String>,
    tls: Option<client::tls::TlsConnector>,
    origins: Vec<String>,
    deadline: Duration,
) -> Connect {
    Arc::new(move |number| {
        let mut addresses = addresses.clone();
        let first = usize::try_from(number).unwrap_or(0) % addresses.len().max(1);
        addresses.rotate_left(first);
        let mut config = ClientConfig {
            deadline,
            origin: origins[first % origins.len()].clone(),
            ..ClientConfig::new(addresses)
        };
        config.limits.scan_page_pairs = SCAN_PAGE_PAIRS;
        Box::pin(Client::connect(
            tls.iter().cloned().fold(config, ClientConfig::with_tls),
        ))
    })
}

/// Faults for as long as asked, or until interrupted: how often each happened, and why they ended early if they did.
async fn torment(
    options: &RunOptions,
    cluster: &Cluster,
    recorder: &Recorder,
    interruption: &Interruption,
) -> (BTreeMap<String, u64>, Option<String>) {
    let stop = CancellationToken::new();
    let limit = async {
        tokio::select! {
            () = tokio::time::sleep(options.torment) => {}
            () = interruption.asked.cancelled() => {}
        }
    };
    let mut names = match &options.nemeses {
        None => {
            limit.await;
            return (BTreeMap::new(), None);
        }
        Some(named) if named.is_empty() => default_mix(options, cluster),
        Some(named) => named.clone(),
    };
    let of_parts = FAULTS_OF_PARTS
        .iter()
        .filter(|(part, _)| options.parts.has(*part));
    names.extend(of_parts.map(|(_, name)| (*name).to_owned()));
    let names = &names;
    let faults = nemesis::torment(cluster, recorder, names, options.seed, stop.clone());
    tokio::pin!(faults);
    let ended = tokio::select! {
        ended = &mut faults => ended,
        () = limit => {
            stop.cancel();
            faults.await
        }
    };
    match ended {
        Ok(tally) => (tally.0, None),
        Err(e) => (BTreeMap::new(), Some(format!("the nemeses failed: {e:#}"))),
    }
}

fn swarm_mix() -> impl Iterator<Item = &'static str> {
    nemesis::default_mix().chain(FAULTS_OF_PARTS.map(|(_, name)| name))
}

/// The default mix, or a swarm run's share of it, as far as this machine and build can do it.
fn default_mix(options: &RunOptions, cluster: &Cluster) -> Vec<String> {
    nemesis::default_mix()
        .filter(|name| options.draws_fault(name))
        .filter(|name| nemesis::available(cluster, name).is_none())
        .map(str::to_owned)
        .collect()
}

async fn recover(options: &RunOptions, cluster: &Cluster, recorder: &Recorder) -> Recovery {
    let healed = cluster.heal().await;
    if recorder.since_heal().is_none() {
        recorder.event(Happening::Healed);
    }
    if let Err(e) = healed {
        return Recovery {
            failure: Some(format!("the cluster cannot be healed: {e:#}")),
            ..Recovery::default()
        };
    }
    let Demands {
        homes_max,
        migrations_max,
        ..
    } = options.demands;
    let milliseconds = |took: Duration| u64::try_from(took.as_millis()).ok();
    match cluster.recover(homes_max, migrations_max).await {
        Ok((homes, migrations)) => Recovery {
            homes_ms: milliseconds(homes),
            migrations_ms: milliseconds(migrations),
            failure: None,
        },
        Err(e) => Recovery {
            failure: Some(format!("the cluster did not recover: {e:#}")),
            ..Recovery::default()
        },
    }
}

async fn look(used: &Used, connect: &Connect, recorder: &Recorder, deadline: Duration) -> ReadAll {
    match connect(0).await {
        Ok(client) => {
            let patient = client.with_deadline(deadline * 2);
            workload::read_all(used, &patient, recorder).await
        }
        Err(e) => ReadAll {
            unread: vec![format!("(any: no client can connect: {e})")],
            ..ReadAll::default()
        },
    }
}

/// What several rounds came to.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Totals {
    /// Checksums of this executable, and of the hosts' if that is another file.
    #[serde(default)]
    pub build: Vec<String>,
    /// Seeds, in order, with their verdicts; `error` for a round that could not be run.
    pub rounds: Vec<(u64, String)>,
    /// Operations recorded.
    pub operations: u64,
    /// Operations that the linearizability checker had to explain.
    pub operations_checked: u64,
    /// Steps of migrations.
    pub migration_steps: u64,
    /// How often each fault happened, by what the nemeses counted.
    pub faults: BTreeMap<String, u64>,
    /// Splits, merges and moves that the cluster made by itself for tenants.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub automatic: BTreeMap<String, u64>,
    /// Reads that holders of read leases served; `None` without `--local-reads`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder_reads: Option<u64>,
    /// What ran with `--swarm`.
    #[serde(default, skip_serializing_if = "Coverage::is_empty")]
    pub coverage: Coverage,
    /// How many rounds had each verdict.
    pub verdicts: BTreeMap<String, u64>,
    /// Whether somebody interrupted them: some may be missing.
    pub interrupted: bool,
}

impl Totals {
    /// Whether every round was ok, there was one, and none is missing.
    pub fn is_ok(&self) -> bool {
        !self.interrupted
            && !self.rounds.is_empty()
            && self
                .rounds
                .iter()
                .all(|(_, verdict)| *verdict == Finding::Ok.to_string())
    }

    fn add(&mut self, seed: u64, judged: &anyhow::Result<Judgement>) {
        let verdict = match judged {
            Ok(judgement) => {
                self.operations += judgement.counts.operations;
                self.operations_checked += judgement.counts.operations_checked;
                self.migration_steps += judgement.counts.migration_steps;
                for (fault, times) in judgement.facts.iter().flat_map(|facts| &facts.tally) {
                    *self.faults.entry(fault.clone()).or_default() += times;
                }
                for (change, times) in judgement.facts.iter().flat_map(|facts| &facts.automatic) {
                    *self.automatic.entry(change.clone()).or_default() += times;
                }
                if let Some(reads) = judgement.facts.as_ref().and_then(|facts| facts.holder_reads) {
                    *self.holder_reads.get_or_insert(0) += reads;
                }
                if let Some(facts) = &judgement.facts {
                    self.coverage.add(&Coverage::of(&facts.mechanisms));
                }
                judgement.verdict.to_string()
            }
            Err(_) => "error".to_owned(),
        };
        *self.verdicts.entry(verdict.clone()).or_default() += 1;
        self.rounds.push((seed, verdict));
    }
}

/// Runs `rounds` times with consecutive seeds, each in a folder of its own below `options.folder`, and keeps
/// `totals.json` there up to date. `report` is told of every round. An interrupt makes the one under way the last.
/// Totals of the same build are continued, and their seeds skipped. Those of another are replaced.
///
/// # Errors
/// When there is no such nemesis, or the totals cannot be read or written.
pub async fn soak(
    options: &RunOptions,
    rounds: u64,
    mut report: impl FnMut(u64, &Path, &anyhow::Result<Judgement>),
) -> anyhow::Result<Totals> {
    let interruption = begin(options)?;
    let file = options.folder.join("totals.json");
    let mut totals: Totals = totals_file::read(&file)?;
    let harness = std::env::current_exe()?;
    let mut build = vec![totals_file::build_of(&harness)?];
    let host = options.program.first().map(PathBuf::from);
    if let Some(host) = host.filter(|host| *host != harness && host.is_file()) {
        build.push(totals_file::build_of(&host)?);
    }
    if totals.build != build {
        totals = Totals {
            build,
            ..Totals::default()
        };
    }
    for round in 0..rounds {
        let seed = options.seed.wrapping_add(round);
        if totals.rounds.iter().any(|(counted, _)| *counted == seed) {
            continue;
        }
        let one = RunOptions {
            seed,
            folder: options.folder.join(format!("seed-{seed}")),
            ..options.clone()
        };
        // Rounds share no state, and unwinding ends the hosts.
        let judged = AssertUnwindSafe(Box::pin(run_once(&one, &interruption)))
            .catch_unwind()
            .await
            .unwrap_or_else(|_| Err(anyhow!("the harness or the SDK panicked; see standard error")));
        report(seed, &one.folder, &judged);
        totals.add(seed, &judged);
        totals.interrupted = interruption.asked.is_cancelled();
        std::fs::create_dir_all(&options.folder)?;
        totals_file::write(&file, &totals)?;
        if totals.interrupted {
            break;
        }
    }
    Ok(totals)
}
