//! The `jepsen` program: runs, simulations, mutants; and, as `jepsen godwit ...`, the very `godwit` that it tests.

mod cli;
mod say;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use crate::judge::{Demands, Judgement, judge_files};
use crate::mutants::Hunting;
use crate::process::{Entry, NetworkKind, enter_client_namespace};
use crate::run::{RunOptions, soak};
use crate::simulate::{Campaign, Summary};
use crate::swarm::Parts;
use crate::workload::WorkloadName;

use cli::{Cli, Command, MutantsArgs, Network, RunArgs, SimulateArgs};
use say::{all_was_said, say};

/// Runs the subcommand that the process's arguments name.
pub fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1).peekable();
    if arguments.peek().is_some_and(|first| first == "godwit") {
        return server::program::main(arguments);
    }
    let ended = match server::cli::parse_with_units::<Cli>(std::env::args_os()).command {
        Command::Run(mut args) => match enter(&mut args.network) {
            Ok(Some(code)) => return code,
            Ok(None) => run(&args),
            Err(e) => Err(e),
        },
        Command::Simulate(args) => simulate(&args),
        Command::Search { from, seeds } => Ok(search(from, seeds)),
        Command::Mutants(args) => mutants(&args),
        Command::Check { folder } => check(&folder),
        Command::Godwit { .. } => Err(anyhow::anyhow!("`godwit` must be the first argument")),
    };
    match ended.and_then(|is_ok| all_was_said().map(|()| is_ok)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(e) => {
            eprintln!("jepsen: {e:#}");
            ExitCode::FAILURE
        }
    }
}

/// Goes into namespaces of its own, where they are wanted and can be: then the run takes place in another process, and
/// this is how it ended.
fn enter(network: &mut Network) -> anyhow::Result<Option<ExitCode>> {
    if *network == Network::Proxy {
        return Ok(None);
    }
    match enter_client_namespace(std::env::args_os().skip(1))? {
        Entry::Ended(code) => Ok(Some(code)),
        Entry::Inside => Ok(None),
        Entry::Refused(reason) if *network == Network::Netns => anyhow::bail!("no namespaces: {reason}"),
        Entry::Refused(reason) => {
            say!("no namespaces ({reason}): proxies stand in");
            *network = Network::Proxy;
            Ok(None)
        }
    }
}

/// Judges what is in a folder; whether it is ok.
fn check(folder: &Path) -> anyhow::Result<bool> {
    // The error names its causes itself: as a chain they would be printed again.
    let judgement = judge_files(folder, Demands::default()).map_err(anyhow::Error::msg)?;
    say!("{}", judgement.to_string().trim_end());
    if judgement.facts.is_none() {
        say!(
            "not judged, without verdict.json: whether enough was acknowledged and every key read at the end; \
             sets and counters; faults, recovery, replicas and logs"
        );
    }
    Ok(judgement.is_ok())
}

/// Whether the invariants hold for all seeds. Stops at the first violation.
fn search(from: u64, seeds: u64) -> bool {
    let mut totals = std::collections::BTreeMap::<_, u64>::new();
    for seed in (0..seeds).map(|number| from.wrapping_add(number)) {
        match crate::search::search(seed) {
            Ok(counts) => counts
                .into_iter()
                .for_each(|(name, count)| *totals.entry(name).or_default() += count),
            Err(violation) => {
                say!("seed {seed}: {violation:#}");
                return false;
            }
        }
    }
    say!("{seeds} seeds ok: {totals:?}");
    true
}

/// Simulates one schedule here, or several in processes of their own; whether all are ok.
fn simulate(args: &SimulateArgs) -> anyhow::Result<bool> {
    if let Some(seed) = args.seed {
        // Logs go to where the trace of a run would: two runs of a seed write the same.
        tracing_subscriber::fmt()
            .with_env_filter(tracing_subscriber::EnvFilter::from_default_env())
            .with_writer(std::io::stderr)
            .with_ansi(false)
            .without_time()
            .init();
        crate::simulate::abort_if_time_stands_still();
        let plan = args.plan(seed)?;
        let report = crate::simulate::simulate(&plan, args.out.as_deref())?;
        match args.json {
            true => say!("{}", serde_json::to_string(&report)?),
            false => say!("{}", serde_json::to_string_pretty(&report)?),
        }
        return Ok(report.verdict == "ok");
    }
    let from = args.from.unwrap_or_else(random_seed);
    // Bad input is refused here, or every schedule would count it as a violation.
    args.plan(from)?;
    say!("from seed {from}");
    let mut seeds = match &args.seeds_file {
        Some(file) => Campaign::seeds_of(file)?,
        None => Vec::new(),
    };
    seeds.extend((0..args.schedules()).map(|number| from.wrapping_add(number)));
    let mut campaign = Campaign {
        program: std::env::current_exe()?,
        seeds,
        faults: args.nemesis.clone(),
        transactions: args.transactions,
        tenants: args.tenants,
        local_reads: args.local_reads,
        flags: args.flags(),
        jobs: args.jobs,
        environment: Vec::new(),
    };
    let before = match &args.totals {
        Some(file) => Summary::of_file(file)?.continued_by(&campaign.program)?,
        None => Summary::default(),
    };
    before.check_nemesis(&args.nemesis)?;
    anyhow::ensure!(
        before.schedules == 0 || before.flags == campaign.flags,
        "the totals are of schedules with the flags {:?}",
        before.flags
    );
    let write = |summary: &Summary| match &args.totals {
        Some(file) => before.clone().and(summary).write(file),
        None => Ok(()),
    };
    // A bad path must not show only at the end.
    write(&Summary::default())?;
    let has_failed_before = campaign
        .seeds
        .iter()
        .any(|seed| before.failed_on_build.contains(seed));
    campaign.seeds.retain(|seed| !before.has_seed(*seed));
    if before.schedules > 0 {
        say!(
            "{} schedules are in the totals, and {} remain",
            before.schedules,
            campaign.seeds.len()
        );
    }
    let mut written = Ok(());
    let summary = campaign.run(|report, so_far| {
        say!(
            "seed {}: {}, {} operations, {} migrations, {} ms",
            report.seed,
            report.verdict,
            report.operations,
            report.migrations_done,
            report.simulated_ms
        );
        if !report.broken.is_empty() && !report.parts.is_empty() {
            say!("    parts: {}", report.parts);
        }
        report.broken.iter().for_each(|what| say!("    {what}"));
        written = write(so_far);
    })?;
    let all = before.and(&summary);
    say!("{}", all.to_string().trim_end());
    written?;
    Ok(all.schedules > 0 && summary.failed.is_empty() && !has_failed_before)
}

/// Looks for the bugs asked for; whether all were caught.
fn mutants(args: &MutantsArgs) -> anyhow::Result<bool> {
    let hunting = Hunting::new(args.program.clone(), args.out.clone(), args.jobs)?;
    let bugs = match args.bug.as_slice() {
        [] => Hunting::bugs().map(str::to_owned).collect(),
        named => named.to_vec(),
    };
    let mut hunts = Vec::new();
    for bug in &bugs {
        let hunt = hunting.hunt(bug)?;
        say!("{hunt}");
        hunts.push(hunt);
        if let Some(file) = &args.json {
            std::fs::write(file, serde_json::to_string_pretty(&hunts)? + "\n")?;
        }
    }
    Ok(hunts.iter().all(|hunt| hunt.caught))
}

fn random_seed() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Runs as asked; whether all rounds are ok.
fn run(args: &RunArgs) -> anyhow::Result<bool> {
    let options = options(args)?;
    say!("seed {}", options.seed);
    if let Some(wan) = options.wan.filter(|_| args.wan) {
        say!("three regions: {wan}");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    if args.rounds() <= 1 {
        let judgement = runtime.block_on(crate::run::run(&options));
        report(args, options.seed, &options.folder, &judgement);
        return Ok(judgement?.is_ok());
    }
    let totals = runtime.block_on(soak(&options, args.rounds(), |seed, folder, judged| {
        report(args, seed, folder, judged);
    }))?;
    say!(
        "{} rounds, {} operations ({} to explain), {} steps of migrations",
        totals.rounds.len(),
        totals.operations,
        totals.operations_checked,
        totals.migration_steps
    );
    if let Some(reads) = totals.holder_reads {
        say!("{reads} reads served by holders");
    }
    say!(
        "faults: {:?}\n{}verdicts: {:?}",
        totals.faults,
        totals.coverage,
        totals.verdicts
    );
    Ok(totals.is_ok())
}

fn report(args: &RunArgs, seed: u64, folder: &Path, judged: &anyhow::Result<Judgement>) {
    match judged {
        Ok(judgement) => say!("seed {seed}: {}", judgement.to_string().trim_end()),
        Err(e) => say!("seed {seed}: not judged: {e:#}"),
    }
    say!("files: {}", folder.display());
    if !judged.as_ref().is_ok_and(Judgement::is_ok) {
        say!("again: {}", command_line(args, seed));
    }
}

/// The command that draws the same faults and operations again; their timing is the machine's.
fn command_line(args: &RunArgs, seed: u64) -> String {
    let mut line = format!(
        "jepsen run --seed {seed} --seconds {} --hosts {} --shards {} --clients {} --rate {}",
        args.seconds(),
        args.hosts,
        args.shards,
        args.clients,
        args.rate
    );
    let flags = [
        (args.swarm, " --swarm"),
        (args.network == Network::Proxy, " --network proxy"),
        (args.transactions, " --transactions"),
        (args.tenants, " --tenants"),
        (args.local_reads, " --local-reads"),
        (args.entities, " --entities"),
        (args.etcd, " --etcd"),
        (args.secure, " --secure"),
    ];
    line.extend(
        flags
            .into_iter()
            .filter_map(|(is_set, flag)| is_set.then_some(flag)),
    );
    if args.wan {
        let [a, b, c] = args.links.round_trips_ms;
        let (mbit, loss) = (args.links.mbit, args.links.loss_percent);
        line += &format!(" --wan --round-trips {a},{b},{c} --mbit {mbit} --loss {loss}");
    }
    let names: Vec<&str> = args.workload.iter().map(|workload| workload.name()).collect();
    for (option, value) in [
        ("--workload", names.join(",")),
        (
            "--parts",
            Parts::from_iter(args.parts.iter().copied()).to_string(),
        ),
        ("--previous", args.previous.clone().unwrap_or_default()),
        ("--nemesis", args.nemesis.join(",")),
        ("--godwit", args.godwit.clone().unwrap_or_default()),
    ] {
        if !value.is_empty() {
            line.push_str(&format!(" {option} {value}"));
        }
    }
    line
}

fn options(args: &RunArgs) -> anyhow::Result<RunOptions> {
    let seed = args.seed.unwrap_or_else(random_seed);
    let folder = args
        .out
        .clone()
        .unwrap_or_else(|| format!("jepsen-{seed}").into());
    let program = match &args.godwit {
        Some(path) => vec![path.clone()],
        None => vec![
            std::env::current_exe()?.to_string_lossy().into_owned(),
            "godwit".to_owned(),
        ],
    };
    let workloads = match args.workload.as_slice() {
        [] => WorkloadName::ALL.to_vec(),
        named => named.to_vec(),
    };
    anyhow::ensure!(
        !(args.etcd && args.workload.contains(&WorkloadName::Bank)),
        "the bank workload needs the SDK"
    );
    let nemeses = (args.nemesis != ["none"]).then(|| args.nemesis.clone());
    Ok(RunOptions {
        workloads,
        nemeses,
        torment: Duration::from_secs(args.seconds()),
        seed,
        folder,
        hosts: args.hosts,
        // Faults pick among the shards, and should often pick the keyspace.
        shards: if args.etcd { 1 } else { args.shards },
        parts: args.preset(),
        swarm: args.swarm.then(|| args.parts.clone()),
        previous: args.previous.clone(),
        clients: args.clients,
        operations_per_s: args.rate,
        program,
        environment: Vec::new(),
        network: match args.network {
            Network::Auto => None,
            Network::Netns => Some(NetworkKind::Namespaces),
            Network::Proxy => Some(NetworkKind::Proxy),
        },
        wan: (args.wan || args.swarm && args.network != Network::Proxy).then_some(args.links),
        demands: Demands::default(),
    })
}
