//! `godwit plan simulate`: plays a trace under each policy, and prints what it came to. No cluster is asked.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use controller::config::{BalancerConfig, PolicyName};
use controller::{guarded, plan_options, slow_average};
use godwit_plansim::{
    EntityStudy, Learner, MergedEntries, Player, Regions, Score, Settings, Simulation, Site, Trace,
    TraceError, TraceFile, UnknownOrigins, best_fixed, read_hosts,
};
use godwit_training::{MergedLogs, TrainingLogError, open_log};
use ml::table::{Input, Options, Span, ZONES_MAX, utc};
use ml::{
    DistanceError, Forecaster, HostAffinityModel, HourOfDay, KeyRanges, LastWindow, ModelFileError,
    RuleForecaster, TrainedModel, WindowCounts, WindowLength, ZoneFileError, ZoneMap, read_rtt_matrix_for,
};
use placement::planner::{Mode, Objective, PlanCosts, PlanOptions, RttMatrix};
use placement::{Intent, Limits, REACTIVE_POLICY, Rules, RulesError, Survival, WindowId, Zone};
use serde_json::{Value, json};

use super::flags::{OfflinePlanArgs, OfflinePlanVerb, SimulateArgs};
use super::simulate_entities;
use crate::Exit;
use crate::commands::init::command::read_split_keys;
use crate::commands::partition::command::{PartitionError, host_files};
use crate::text::{self, numbers, words};

const BEST_FIXED: &str = "best-fixed";
const DEFAULT: &str = "default";
/// What messages call the logs of `--log`.
const HOST_LOGS: &str = "the merged logs of --log";
const MINUTE_MS: u64 = 60_000;
/// Warn if the training or scored part has this many times fewer accesses than its share of the time.
const UNEVEN_FACTOR: u64 = 5;

/// Why nothing was played.
#[derive(Debug, thiserror::Error)]
pub enum SimulateError {
    /// A file cannot be opened.
    #[error("{}: cannot be read: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A file makes no sense, or no cluster can be made of it.
    #[error("{}: {reason}", path.display())]
    Input {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The access log cannot be used.
    #[error(transparent)]
    Trace(#[from] TraceError),
    /// A directory of `--log` cannot be used.
    #[error(transparent)]
    Directory(#[from] PartitionError),
    /// A file in it cannot be used.
    #[error(transparent)]
    HostLog(#[from] TrainingLogError),
    /// The zone file cannot be used.
    #[error(transparent)]
    Zones(#[from] ZoneFileError),
    /// The round trips cannot be used.
    #[error(transparent)]
    Distance(#[from] DistanceError),
    /// The model cannot be read.
    #[error(transparent)]
    Model(#[from] ModelFileError),
    /// The goals of prefixes are beyond a limit.
    #[error("--prefix-survive: {0}")]
    Rules(#[from] RulesError),
    /// The answer cannot be printed.
    #[error("the answer cannot be printed: {0}")]
    Print(#[from] io::Error),
}

/// Runs a verb of `godwit plan`.
///
/// # Errors
/// When a file cannot be used.
pub fn plan(args: &OfflinePlanArgs, out: &mut dyn Write) -> Result<Exit, SimulateError> {
    let OfflinePlanVerb::Simulate(args) = &args.verb;
    let stage = Stage::read(args)?;
    if args.entities {
        let has_collections = stage.has_collections();
        let entity_of = match has_collections {
            true => simulate_entities::stored_entity_of,
            false => simulate_entities::entity_of,
        };
        let study = stage.study_entities(args, entity_of)?;
        match args.json {
            true => writeln!(out, "{:#}", simulate_entities::document(&study))?,
            false => writeln!(out, "{}", simulate_entities::listing(&study))?,
        }
        if !args.json && args.input.column.iter().all(|(field, _)| *field != "data_id") {
            let counted = match has_collections {
                true => "Only the entities of collections count",
                false => "Each key is an entity",
            };
            writeln!(
                out,
                "{counted}. To take the users for entities, add --column data_id=user_id."
            )?;
        }
        return Ok(Exit::Ok);
    }
    let bounds = Vec::from_iter(stage.intent.bounds());
    let trace = match &args.split_at {
        Some(path) => {
            let keys = read_split_keys(path).map_err(|error| input(path, error))?;
            let ranges = KeyRanges::new(keys.into_iter().map(Vec::from).chain(bounds).collect());
            stage.file(args).read_split(ranges, args.history)?
        }
        None => stage
            .file(args)
            .read_bounded(args.shards as usize, &bounds, args.history)?,
    };
    let Comparison { scores, choices } = stage.play(args, &trace)?;
    match args.json {
        true => writeln!(out, "{:#}", document(&trace, &scores, &choices))?,
        false => writeln!(out, "{}", listing(&trace, &scores, &choices))?,
    }
    Ok(Exit::Ok)
}

/// What the policies came to.
struct Comparison {
    scores: Vec<(String, Score)>,
    /// The forecasters of the row `default`, each with its first window.
    choices: Vec<(WindowId, String)>,
}

/// All that is played on.
struct Stage {
    /// The file of `--trace`, or a name for the hosts' logs.
    log: PathBuf,
    host_logs: Option<Box<dyn Fn() -> MergedEntries>>,
    sites: Vec<Site>,
    zones: Vec<Zone>,
    origins: ZoneMap,
    rtt: RttMatrix,
    /// Zones that the file of round trips lacks. They matter only if they have hosts or accesses.
    without_rtt: Vec<Zone>,
    length: WindowLength,
    options: Options,
    /// The goals of prefixes.
    intent: Intent,
}

impl Stage {
    fn read(args: &SimulateArgs) -> Result<Self, SimulateError> {
        let options = args.input.options();
        let (sites, own) = read_hosts(open(&args.hosts, &options)?).map_err(|e| input(&args.hosts, e))?;
        let (origins, path) = match &args.zones {
            Some(path) => (ZoneMap::open_with(path, &options)?, path),
            None => (own.clone(), &args.hosts),
        };
        if let Some(lost) = own.zones().iter().find(|zone| origins.site(zone).is_none()) {
            return Err(input(
                path,
                format!("zone {lost} has hosts, but is not in this file"),
            ));
        }
        let all = origins.zones();
        if all.len() > ZONES_MAX {
            return Err(input(
                path,
                format!("{} zones exceed the limit of {ZONES_MAX}", all.len()),
            ));
        }
        let (rtt, without_rtt) = match &args.rtt_matrix {
            Some(path) => read_rtt_matrix_for(path, &all, &options)?,
            None => (by_distance(&origins), Vec::new()),
        };
        let length = match (args.window_min, &args.model) {
            (Some(minutes), _) => WindowLength::from_ms(minutes * MINUTE_MS),
            (None, Some(model)) => WindowLength::from_ms(TrainedModel::load(model)?.span().window_ms),
            (None, None) => WindowLength::HOUR,
        };
        let (log, host_logs) = match &args.trace {
            Some(path) => (path.clone(), None),
            None => (HOST_LOGS.into(), Some(host_logs(&args.log, &origins, &options)?)),
        };
        let mut intent = Intent::default();
        for (prefix, goal) in &args.prefix_survive {
            intent = intent.with_goal(prefix.as_bytes(), Some((*goal).into()), 0)?;
        }
        let stage = Self {
            intent,
            log,
            host_logs,
            sites,
            zones: own.zones(),
            origins,
            rtt,
            without_rtt,
            length,
            options,
        };
        stage.require_rtt(args, stage.zones.iter())?;
        let goals = args
            .prefix_survive
            .iter()
            .map(|(_, goal)| *goal)
            .chain(args.survive);
        for goal in BTreeSet::from_iter(goals.map(Survival::from)) {
            stage.warn_if_unreachable(args, goal);
        }
        Ok(stage)
    }

    /// A cluster accepts such a goal for all its keys too, and raises an alarm.
    fn warn_if_unreachable(&self, args: &SimulateArgs, goal: Survival) {
        let domains = BTreeSet::from_iter(self.sites.iter().map(|site| match goal {
            Survival::Zone => &site.zone,
            Survival::Region => &site.region,
        }));
        if domains.len() < 3 || args.voters < 3 {
            let message = format!("--survive {goal} is not met: it needs voters in at least three {goal}s");
            self.options.reporter.warn(&args.hosts, message);
        }
    }

    fn require_rtt<'a>(
        &self,
        args: &SimulateArgs,
        mut zones: impl Iterator<Item = &'a Zone>,
    ) -> Result<(), SimulateError> {
        match (
            &args.rtt_matrix,
            zones.find(|zone| self.without_rtt.contains(zone)),
        ) {
            (Some(path), Some(zone)) => Err(input(path, format!("no round-trip times for the zone {zone}"))),
            _ => Ok(()),
        }
    }

    fn file<'a>(&'a self, args: &'a SimulateArgs) -> TraceFile<'a> {
        TraceFile {
            path: &self.log,
            merged: self.host_logs.as_deref(),
            options: &self.options,
            zones: &self.origins,
            length: self.length,
            unknown_origins: match args.skip_unknown_origins {
                true => UnknownOrigins::SkipAll,
                false => UnknownOrigins::SkipFew,
            },
        }
    }

    /// Whether the hosts have logged an entity. If not, the question is what their plain keys would gain as entities.
    fn has_collections(&self) -> bool {
        let mut entries = self.host_logs.iter().flat_map(|entries| entries()).flatten();
        entries.any(|entry| simulate_entities::stored_entity_of(&entry.data_id).is_some())
    }

    fn study_entities(
        &self,
        args: &SimulateArgs,
        entity_of: fn(&str) -> Option<u64>,
    ) -> Result<EntityStudy, SimulateError> {
        if args.survive.map(Survival::from) == Some(Survival::Region) {
            let message =
                "--entities assumes --survive zone; a second region would add a round trip to every row";
            self.options.reporter.warn(&args.hosts, message);
        }
        let origins = self.file(args).origins()?;
        self.require_rtt(args, origins.iter())?;
        let regions =
            Regions::of(&self.sites, &origins, &self.rtt).map_err(|error| input(&args.hosts, error))?;
        Ok(EntityStudy::of(
            &self.file(args),
            &regions,
            args.accesses_per_row,
            entity_of,
        )?)
    }

    fn play(&self, args: &SimulateArgs, trace: &Trace) -> Result<Comparison, SimulateError> {
        self.require_rtt(args, trace.origins.iter())?;
        let balancer = BalancerConfig::default();
        let settings = Settings {
            sites: &self.sites,
            rtt: &self.rtt,
            rules: Rules {
                replication_factor: args.voters,
                ..Rules::default()
            },
            survive: args.survive.map(Survival::from),
            shard_goals: (trace.ranges.splits().iter())
                .filter_map(|start| Some((trace.ranges.shard_of(start), self.intent.rule_at(start).survive?)))
                .collect(),
            settle_rounds: 0,
            limits: Limits {
                moves_in_max: balancer.host_moves_max,
                moves_out_max: balancer.host_moves_max,
                home_dwell_windows: balancer.dwell_windows.into(),
                move_dwell_windows: balancer.replica_dwell_windows.into(),
                ..Limits::default()
            },
            costs: PlanCosts::for_window(self.length.as_ms()),
            lease_reads_ppm: args.lease_reads,
            placed: BTreeMap::new(),
        };
        let (mut simulations, mut default) = (Vec::new(), None);
        for player in self.players(args)? {
            let name = player.name.clone();
            let simulation = Simulation::new(player, &trace.ranges, &trace.bytes, trace.from, &settings)
                .map_err(|reason| input(&args.hosts, reason))?;
            let average = slow_average(&self.zones);
            match name.as_str() {
                DEFAULT => default = Some(simulation.reacting(average.name()).with_run_in()),
                REACTIVE_POLICY => simulations.push(simulation.reacting(average.name()).with_run_in()),
                _ if name == PolicyName::BurnModel.as_str() => {
                    simulations.push(simulation.reacting(average.name()))
                }
                _ => simulations.push(simulation),
            }
        }
        let zones = BTreeSet::from_iter(self.zones.iter().chain(&trace.origins).cloned());
        let mut learner = Learner::new(Vec::from_iter(zones), &self.rtt, self.length);
        let (mut accesses, mut windows, mut sum) = (0, 0, WindowCounts::empty(WindowId(0)));
        self.file(args)
            .each_window_in_intervals(&trace.ranges, |window, intervals| {
                accesses += window.accesses();
                for simulation in &mut simulations {
                    simulation.step_in_intervals(&window, &intervals);
                }
                if windows >= trace.from {
                    for (shard, origins) in &window.shards {
                        origins
                            .iter()
                            .for_each(|(origin, count)| sum.add(*shard, origin, *count));
                    }
                }
                windows += 1;
                if let Some(simulation) = &mut default {
                    learner.train_if_due(window.window, simulation);
                    simulation.step_in_intervals(&window, &intervals);
                    learner.keep(window);
                }
            })?;
        let mut scores: Vec<_> = simulations
            .into_iter()
            .chain(default)
            .map(Simulation::finish)
            .collect();
        let fixed = best_fixed(trace, &sum, &settings).map_err(|reason| input(&args.hosts, reason))?;
        scores.push((BEST_FIXED.to_owned(), fixed));
        let scored = sum.accesses();
        if scored.min(accesses - scored) * 100
            < accesses * args.history.min(100 - args.history) / UNEVEN_FACTOR
        {
            let message =
                format!("the log is uneven in time: {scored} of its {accesses} accesses are scored");
            self.options.reporter.warn(&self.log, message);
        }
        let choices = learner.choices;
        Ok(Comparison { scores, choices })
    }

    fn players(&self, args: &SimulateArgs) -> Result<Vec<Player>, SimulateError> {
        let options = |policy| {
            let mode = match args.homes_only {
                true => Mode::Homes,
                false => Mode::HomesAndReplicas,
            };
            plan_options(policy, mode, args.lease_reads)
        };
        let greedy = PlanOptions {
            objective: Objective::ExpectedRtt,
            ..options(PolicyName::LastWindow)
        };
        let last = RuleForecaster::new("last-window", &self.zones, LastWindow::default());
        let plays = |name: &str, forecaster: Box<dyn Forecaster + Send + Sync>, options| Player {
            name: name.to_owned(),
            plans: Some((forecaster, options)),
        };
        let mut players = vec![
            Player {
                name: "static".to_owned(),
                plans: None,
            },
            plays("greedy", Box::new(last), greedy),
            plays(
                PolicyName::EwmaHysteresis.as_str(),
                Box::new(slow_average(&self.zones)),
                options(PolicyName::EwmaHysteresis),
            ),
        ];
        if let Some(path) = &args.model {
            let model = TrainedModel::load_for(self.length, path)?;
            let model = HostAffinityModel::new(model, &self.zones);
            let guarded = guarded(Box::new(model), &self.zones, WindowId(0));
            let policy = PolicyName::BurnModel;
            players.push(plays(policy.as_str(), guarded, options(policy)));
        }
        let average = Box::new(slow_average(&self.zones));
        players.push(plays(REACTIVE_POLICY, average, options(PolicyName::BurnModel)));
        let policy = PolicyName::HourOfDay;
        let hourly = RuleForecaster::new(policy.as_str(), &self.zones, HourOfDay::new(self.length));
        players.push(plays(policy.as_str(), Box::new(hourly), options(policy)));
        let average = Box::new(slow_average(&self.zones));
        players.push(plays(DEFAULT, average, options(PolicyName::BurnModel)));
        players.retain(|player| args.policy.is_empty() || args.policy.contains(&player.name));
        Ok(players)
    }
}

/// Checks the logs in the hosts' directories, and returns what reads them as one. Outliers are skipped: here they are
/// no mistakes to correct, but a few accesses before or after a long idle time.
fn host_logs(
    directories: &[PathBuf],
    origins: &ZoneMap,
    options: &Options,
) -> Result<Box<dyn Fn() -> MergedEntries>, SimulateError> {
    let (paths, options) = (host_files(directories)?, options.clone());
    let (mut files, mut span) = (Vec::new(), Span::default());
    for path in &paths {
        let mut first_ms = u64::MAX;
        for row in open_log(path, &options)?.numbered() {
            let (line, entry) = row.map_err(TrainingLogError::in_log(path))?;
            first_ms = first_ms.min(entry.timestamp_ms);
            if origins.zone_of(&entry.origin).is_some() {
                span.add(path, line, entry.timestamp_ms)
                    .map_err(TraceError::Span)?;
            }
        }
        files.push((path.clone(), first_ms));
    }
    let mut kept_ms = 0..=u64::MAX;
    if let (skipped @ 1.., Some([first_ms, last_ms])) = (span.drop_outliers(), span.ends_ms()) {
        kept_ms = first_ms..=last_ms;
        let message = format!(
            "skipped {} beyond a long idle time; the rest is from {} to {}",
            text::counted(skipped, "row"),
            utc(first_ms),
            utc(last_ms)
        );
        options.reporter.warn(Path::new(HOST_LOGS), message);
    }
    Ok(Box::new(move || {
        let kept_ms = kept_ms.clone();
        let entries = MergedLogs::new(&files, &options)
            .filter(move |entry| !matches!(entry, Ok(entry) if !kept_ms.contains(&entry.timestamp_ms)));
        Box::new(entries.map(|entry| entry.map_err(|error| error.to_string())))
    }))
}

fn by_distance(zones: &ZoneMap) -> RttMatrix {
    let mut rtt = RttMatrix::default();
    for from in zones.zones() {
        for to in zones.zones() {
            if let Some(micros) = zones.rtt_micros(&from, &to) {
                let micros = u32::try_from(micros).unwrap_or(u32::MAX);
                rtt.insert(from.clone(), to, micros);
            }
        }
    }
    rtt
}

fn open(path: &Path, options: &Options) -> Result<Input, SimulateError> {
    Input::open(path, options).map_err(|source| SimulateError::File {
        path: path.to_owned(),
        source,
    })
}

fn input(path: &Path, reason: impl ToString) -> SimulateError {
    SimulateError::Input {
        path: path.to_owned(),
        reason: reason.to_string(),
    }
}

/// A policy's mean latency over that of the best fixed placement; `None` if that has none.
fn ratio_to_fixed(score: &Score, scores: &[(String, Score)]) -> Option<f64> {
    let (_, fixed) = scores.iter().find(|(name, _)| name == BEST_FIXED)?;
    Some(score.mean_micros() / fixed.mean_micros()).filter(|ratio| ratio.is_finite())
}

fn listing(played: &Trace, scores: &[(String, Score)], choices: &[(WindowId, String)]) -> String {
    let columns = [
        words("policy"),
        numbers("local"),
        numbers("mean latency"),
        numbers("p99 latency"),
        numbers("homes moved"),
        numbers("replicas moved"),
        numbers("bytes moved"),
        numbers("violations"),
        numbers("moves/access"),
        numbers("mean/fixed"),
    ];
    let row = |(name, score): &(String, Score)| {
        [
            name.clone(),
            format!("{:.2} %", score.local_ratio() * 100.0),
            format!("{:.3} ms", score.mean_micros() / 1e3),
            format!("{:.3} ms", score.p99_micros() as f64 / 1e3),
            score.home_moves.to_string(),
            score.replica_moves.to_string(),
            text::bytes(score.bytes_moved),
            score.violations().to_string(),
            format!("{:.3}", score.moves_per_access()),
            ratio_to_fixed(score, scores).map_or("-".to_owned(), |ratio| format!("{ratio:.2}")),
        ]
    };
    let unplaced = match played.unplaced {
        0 => String::new(),
        count => format!("; {count} rows with an unknown origin were skipped"),
    };
    let choice = |(window, name): &(WindowId, String)| {
        format!(
            "\nFrom {}, default forecasts with {name}",
            utc(played.length.start_ms(*window))
        )
    };
    let choices = String::from_iter(choices.iter().map(choice));
    format!(
        "{}\n\n{} of {} windows scored, {} shards{unplaced}{choices}",
        text::table(columns, scores.iter().map(row)),
        played.windows - played.from,
        played.windows,
        played.ranges.shards().count(),
    )
}

/// Latencies are in microseconds.
fn document(played: &Trace, scores: &[(String, Score)], choices: &[(WindowId, String)]) -> Value {
    let choice = |(window, name): &(WindowId, String)| json!({"from_ms": played.length.start_ms(*window), "forecaster": name});
    let policy = |(name, score): &(String, Score)| {
        json!({
            "policy": name,
            "accesses": score.accesses,
            "local_access_ratio": score.local_ratio(),
            "mean_micros": score.mean_micros(),
            "p99_micros": score.p99_micros(),
            "home_moves": score.home_moves,
            "replica_moves": score.replica_moves,
            "bytes_moved": score.bytes_moved,
            "over_capacity": score.over_capacity,
            "crowded": score.crowded,
            "moves_per_access": score.moves_per_access(),
            "ratio_to_best_fixed": ratio_to_fixed(score, scores),
        })
    };
    json!({
        "windows": played.windows,
        "windows_scored": played.windows - played.from,
        "window_ms": played.length.as_ms(),
        "shards": played.ranges.shards().count(),
        "unplaced": played.unplaced,
        "default_forecasters": choices.iter().map(choice).collect::<Vec<_>>(),
        "policies": scores.iter().map(policy).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Two days of accesses: key `a` from the east, key `b` from the west, and one from nowhere.
    fn write_files(folder: &Path) -> SimulateArgs {
        let mut trace = "timestamp_ms,user_id,data_id,origin,op,size\n".to_owned();
        for hour in 0..48 {
            for (key, origin) in [("a", "east"), ("b", "west")] {
                for second in 0..5 {
                    let at_ms = hour * HOUR_MS + second * 1_000;
                    trace.push_str(&format!("{at_ms},u,{key},{origin},read,100\n"));
                }
            }
        }
        trace.push_str(&format!("{},u,a,nowhere,read,100\n", 48 * HOUR_MS - 1));
        let hosts = "host,zone,region,lat,lon,capacity_bytes\n\
                     h1,east,e,0,0,1000000\nh2,west,w,0,50,1000000\nh3,mid,m,0,25,1000000\n";
        let (trace_file, hosts_file) = (folder.join("trace.csv"), folder.join("hosts.csv"));
        std::fs::write(&trace_file, trace).unwrap();
        std::fs::write(&hosts_file, hosts).unwrap();
        SimulateArgs {
            trace: Some(trace_file),
            log: Vec::new(),
            policy: Vec::new(),
            hosts: hosts_file,
            zones: None,
            rtt_matrix: None,
            input: Default::default(),
            skip_unknown_origins: false,
            model: None,
            shards: 2,
            split_at: None,
            survive: None,
            prefix_survive: Vec::new(),
            homes_only: false,
            voters: 3,
            window_min: Some(60),
            history: 50,
            lease_reads: 1_000_000,
            replicas: false,
            entities: false,
            accesses_per_row: 1,
            json: true,
        }
    }

    fn answer(args: SimulateArgs) -> Result<String, SimulateError> {
        let mut out = Vec::new();
        let verb = OfflinePlanVerb::Simulate(args);
        plan(&OfflinePlanArgs { verb }, &mut out)?;
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn policies_that_move_serve_a_steady_trace_at_home() {
        let folder = tempfile::tempdir().unwrap();
        let args = write_files(folder.path());
        let told: Value = serde_json::from_str(&answer(args.clone()).unwrap()).unwrap();
        assert_eq!(
            (told["shards"].as_u64(), told["unplaced"].as_u64()),
            (Some(2), Some(1)),
            "{told}"
        );
        let policies = told["policies"].as_array().unwrap();
        let named = |name: &str| policies.iter().find(|policy| policy["policy"] == name).unwrap();
        assert_eq!(named("greedy")["local_access_ratio"], 1.0, "{told}");
        assert_eq!(named("greedy")["p99_micros"], 500);
        for policy in policies {
            assert_eq!(policy["accesses"], named("static")["accesses"]);
            assert_eq!(
                policy["over_capacity"].as_u64().unwrap() + policy["crowded"].as_u64().unwrap(),
                0
            );
        }
        let local = |name: &str| named(name)["local_access_ratio"].as_f64().unwrap();
        assert!(local("ewma-hysteresis") >= local("static"), "{told}");
        assert_eq!(
            answer(args.clone()).unwrap(),
            answer(args.clone()).unwrap(),
            "it is the same again"
        );
        let shown = answer(SimulateArgs { json: false, ..args }).unwrap();
        for part in ["100.00 %", "0.500 ms", "2 shards", "unknown origin"] {
            assert!(shown.contains(part), "{part}: {shown}");
        }
    }

    #[test]
    fn files_that_make_no_sense_are_named() {
        let folder = tempfile::tempdir().unwrap();
        let args = write_files(folder.path());
        let lost = SimulateArgs {
            trace: Some(folder.path().join("none.csv")),
            ..args.clone()
        };
        assert!(answer(lost).unwrap_err().to_string().contains("none.csv"));
        let zones = folder.path().join("zones.csv");
        std::fs::write(&zones, "origin,zone,region,lat,lon\neast,east,e,0,0\n").unwrap();
        let unplaced = SimulateArgs {
            zones: Some(zones),
            ..args
        };
        let error = answer(unplaced).unwrap_err().to_string();
        assert!(error.contains("has hosts, but is not in this file"), "{error}");
    }
}
