//! Proof that the suite bites: every seeded bug is turned on, and something must find it.
//!
//! A bug is looked for by recipes, one after another: simulated schedules of consecutive seeds, then runs against real
//! processes. The first that is no longer ok has caught it. The same recipe with the bug off must be ok, or what was
//! caught is not the bug. The list of bugs, and where they are seeded, is `jepsen/BUGS.md`.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};

use crate::simulate::{Campaign, FaultClass};

/// The variable that turns a bug on.
const VARIABLE: &str = "GODWIT_BUG";
/// The profile of the build with bugs: release, with debug assertions except openraft's.
const PROFILE: &str = "mutant";

/// Short schedules, of transactions, entities or reads at holders, in which a bug must show.
const SHORT_SCHEDULES: u64 = 100;
const SCRIPT_SCHEDULES: u64 = 10;
const STORAGE_TESTS: &str = "--package storage --features seeded-bugs --test guarantees";
const RAFT_TESTS: &str = "--package raft --features seeded-bugs --lib";

/// A way to look for a bug.
#[derive(Clone, Copy, Debug)]
enum Recipe {
    /// Simulated schedules of seed 1 and the following ones.
    Simulate {
        schedules: u64,
        /// The classes of fault; empty: those that the seeds draw.
        faults: &'static [FaultClass],
    },
    /// Simulated schedules of the transaction workloads, likewise, under these classes of fault.
    Transactions(&'static [FaultClass]),
    /// Simulated schedules of the entity workloads.
    Entities,
    /// Simulated schedules with reads at holders, under these classes of fault.
    LocalReads(&'static [FaultClass]),
    /// A script of `jepsen/schedules`, with several seeds.
    Script(&'static str),
    /// The search of the commit protocol.
    Search,
    /// The storage crate's tests whose names contain this.
    StorageTests(&'static str),
    /// The raft crate's tests whose names contain this.
    RaftTests(&'static str),
    /// The cluster tests whose names contain this.
    ClusterTests(&'static str),
    /// A run against real processes.
    Run {
        /// Further flags of `jepsen run`.
        flags: &'static [&'static str],
        workload: &'static str,
        nemesis: &'static str,
        seconds: u64,
        seed: u64,
    },
}

/// A bug and where it is looked for.
struct Mutant {
    bug: &'static str,
    recipes: &'static [Recipe],
}

const SIMULATED: Recipe = Recipe::Simulate {
    schedules: 60,
    faults: &[],
};

const FOLDS: Recipe = Recipe::StorageTests("shard::folds");

const GREEDY: Recipe = Recipe::Script("a-greedy-tenant-is-sliced");

/// For bugs that need rare company: only these faults, and more schedules.
const fn only(faults: &'static [FaultClass]) -> Recipe {
    Recipe::Simulate {
        schedules: 300,
        faults,
    }
}

const fn run(nemesis: &'static str, seconds: u64) -> Recipe {
    Recipe::Run {
        flags: &[],
        workload: "register,append,set,counter",
        nemesis,
        seconds,
        seed: 7,
    }
}

/// On three hosts all neighbors can merge.
const fn reshaping(workload: &'static str, nemesis: &'static str) -> Recipe {
    Recipe::Run {
        flags: &["--hosts=3"],
        workload,
        nemesis,
        seconds: 30,
        seed: 7,
    }
}

const fn through_etcd(nemesis: &'static str, seconds: u64) -> Recipe {
    Recipe::Run {
        flags: &["--etcd", "--network=proxy", "--hosts=3"],
        workload: "register,append,lease",
        nemesis,
        seconds,
        seed: 7,
    }
}

const fn secure(nemesis: &'static str) -> Recipe {
    Recipe::Run {
        flags: &["--secure", "--network=proxy", "--hosts=3"],
        workload: "register",
        nemesis,
        seconds: 40,
        seed: 7,
    }
}

/// Every bug, cheapest recipe first.
const MUTANTS: [Mutant; 125] = [
    of(
        "B1",
        &[
            Recipe::Script("leaders-are-isolated"),
            SIMULATED,
            run("isolate-leader,pause-leader", 60),
        ],
    ),
    of("B2", &[SIMULATED, only(&[FaultClass::Hold, FaultClass::Slow])]),
    of(
        "B3",
        &[only(&[
            FaultClass::IsolateLeader,
            FaultClass::TransferStorm,
            FaultClass::ClockRates,
        ])],
    ),
    of("B4", &[SIMULATED]),
    of("B5", &[SIMULATED, run("power-cut-all,kill-all", 60)]),
    of("B6", &[SIMULATED]),
    of(
        "B7",
        &[
            SIMULATED,
            only(&[
                FaultClass::StepCrash,
                FaultClass::IsolateLeader,
                FaultClass::OneWay,
            ]),
        ],
    ),
    of("B8", &[SIMULATED, run("kill-leader,reset", 60)]),
    of("B9", &[SIMULATED]),
    of("B10", &[Recipe::Script("leaders-are-isolated"), SIMULATED]),
    of("B11", &[SIMULATED]),
    of("B12", &[SIMULATED]),
    of("B13", &[SIMULATED]),
    of("B14", &[only(&[FaultClass::Partition])]),
    of(
        "B15",
        &[only(&[FaultClass::StepCrash, FaultClass::Crash]), SIMULATED],
    ),
    of("B16", &[only(&[FaultClass::IsolateLeader, FaultClass::OneWay])]),
    of("B17", &[SIMULATED]),
    of("B18", &[only(&[FaultClass::DiskFull])]),
    of(
        "B19",
        &[
            Recipe::Script("a-damaged-replica-is-replaced"),
            // Classes strike in this order, and bits flip once: the files must hold rows by then.
            only(&[
                FaultClass::Crash,
                FaultClass::Slow,
                FaultClass::Hold,
                FaultClass::BitRot,
            ]),
            SIMULATED,
            run("bit-rot,kill-all", 90),
        ],
    ),
    of(
        "B20",
        &[only(&[FaultClass::Wipe]), run("wipe,isolate-leader", 90)],
    ),
    of("B21", &[SIMULATED]),
    of("B23", &[SIMULATED]),
    of(
        "B24",
        &[
            SIMULATED,
            only(&[FaultClass::Stranger, FaultClass::IsolateLeader]),
        ],
    ),
    of("B25", &[SIMULATED, only(&[FaultClass::IsolateLeader])]),
    of("B26", &[SIMULATED]),
    of(
        "B27",
        &[
            only(&[FaultClass::Hold, FaultClass::Partition, FaultClass::TransferStorm]),
            SIMULATED,
        ],
    ),
    of("B28", &[SIMULATED]),
    of("B29", &[SIMULATED]),
    of(
        "B30",
        &[
            Recipe::Script("votes-shift"),
            only(&[FaultClass::Placement, FaultClass::Crash]),
        ],
    ),
    of("B31", &[only(&[FaultClass::Placement, FaultClass::Crash])]),
    of("B32", &[only(&[FaultClass::Placement, FaultClass::Crash])]),
    of("B33", &[reshaping("lease", "split"), SIMULATED]),
    of("B34", &[reshaping("register", "merge"), SIMULATED]),
    of(
        "B35",
        &[only(&[
            FaultClass::SyncError,
            FaultClass::ProcessKill,
            FaultClass::CrashAll,
        ])],
    ),
    of("B36", &[SIMULATED]),
    of("B40", &[through_etcd("none", 3), through_etcd("move-home", 30)]),
    of(
        "B41",
        &[
            Recipe::Run {
                flags: &["--etcd", "--network=proxy", "--hosts=3"],
                workload: "append",
                nemesis: "kill-leader",
                seconds: 35,
                seed: 7,
            },
            through_etcd("reset,kill-leader", 180),
        ],
    ),
    of("B42", &[through_etcd("kill-all", 30)]),
    of("B50", &[Recipe::Search]),
    of("B51", &[Recipe::Search]),
    of("B52", &[Recipe::Search]),
    of("B53", &[Recipe::Search]),
    of("B54", &[Recipe::Transactions(&[])]),
    of("B55", &[Recipe::Transactions(&[])]),
    of("B56", &[Recipe::Search]),
    of("B57", &[Recipe::Search]),
    of("B58", &[Recipe::Search]),
    of("B59", &[Recipe::Search]),
    of("B60", &[Recipe::Transactions(&[])]),
    of("B61", &[Recipe::Search]),
    of("B62", &[Recipe::Transactions(&[])]),
    of(
        "B63",
        &[
            Recipe::Transactions(&[FaultClass::TransferStorm, FaultClass::Hold]),
            Recipe::Transactions(&[]),
        ],
    ),
    of("B64", &[Recipe::Transactions(&[])]),
    of("B65", &[Recipe::Transactions(&[])]),
    of("B66", &[Recipe::ClusterTests("continuous::chains::a_merge")]),
    of("B70", &[Recipe::LocalReads(&[FaultClass::Crash])]),
    of("B71", &[Recipe::LocalReads(&[FaultClass::Slow])]),
    of("B72", &[Recipe::LocalReads(&[FaultClass::Slow])]),
    of(
        "B73",
        &[Recipe::LocalReads(&[FaultClass::TransferStorm, FaultClass::Slow])],
    ),
    of("B74", &[Recipe::LocalReads(&[FaultClass::Slow])]),
    of(
        "B75",
        &[Recipe::LocalReads(&[FaultClass::Slow, FaultClass::Hold])],
    ),
    of("B80", &[only(&[FaultClass::RepeatedWipe])]),
    of("B81", &[only(&[FaultClass::Partition])]),
    of("B82", &[Recipe::Script("decommissioned-hosts-wake")]),
    of("B83", &[Recipe::Script("backup-after-a-missed-split")]),
    of("B84", &[Recipe::Script("intact-shards-are-adopted")]),
    of("B85", &[Recipe::Script("intact-shards-are-adopted")]),
    of("B86", &[Recipe::Entities]),
    of("B87", &[Recipe::Entities]),
    of("B88", &[Recipe::Entities]),
    of("B89", &[Recipe::Entities]),
    of("B90", &[Recipe::Script("applications")]),
    of(
        "B91",
        &[Recipe::Script("adds-are-retried"), Recipe::Script("applications")],
    ),
    of("B92", &[Recipe::Script("applications")]),
    of("B93", &[Recipe::Script("applications")]),
    of("B94", &[Recipe::Script("a-damaged-replica-is-replaced")]),
    of("B95", &[Recipe::Entities]),
    of("B96", &[Recipe::Entities]),
    of("B97", &[Recipe::Entities]),
    of("B100", &[FOLDS]),
    of("B101", &[FOLDS]),
    of("B102", &[FOLDS]),
    // With this bug, the differential test would never end.
    of("B103", &[Recipe::StorageTests("shard::folds::damage")]),
    of("B104", &[FOLDS]),
    of("B105", &[FOLDS]),
    of("B106", &[FOLDS]),
    of("B110", &[secure("kill-minority")]),
    of("B111", &[secure("pause-random")]),
    of("B112", &[secure("kill-minority")]),
    of("B113", &[secure("kill-minority")]),
    of("B114", &[secure("kill-minority")]),
    of("B120", &[Recipe::ClusterTests("confinement")]),
    of("B121", &[Recipe::Script("confined-keys-stay")]),
    of("B130", &[Recipe::Script("wrong-logs-are-refused")]),
    of("B131", &[Recipe::Script("wrong-logs-are-refused")]),
    of("B132", &[Recipe::Script("lost-hosts-are-kept")]),
    of("B133", &[Recipe::Script("backup-after-a-missed-split")]),
    of(
        "B134",
        &[Recipe::ClusterTests("disasters::copies::missed_splits")],
    ),
    of("B140", &[Recipe::Script("deleted-values-are-erased")]),
    of("B141", &[Recipe::Script("deleted-values-are-erased")]),
    of("B142", &[Recipe::Script("deleted-values-are-erased")]),
    of("B143", &[Recipe::Script("deleted-values-are-erased")]),
    of("B144", &[Recipe::Script("deleted-values-are-erased")]),
    of("B150", &[Recipe::Script("a-restore-is-interrupted")]),
    of("B160", &[GREEDY]),
    of("B161", &[Recipe::StorageTests("shard::sliced_entries")]),
    of("B162", &[GREEDY]),
    of("B163", &[GREEDY]),
    of("B170", &[Recipe::Script("lowered-limits-spare-stored-keys")]),
    of("B171", &[Recipe::ClusterTests("outages::a_watch_goes_on")]),
    of("B172", &[Recipe::Script("a-feed-outlasts-lost-regions")]),
    of(
        "B173",
        &[Recipe::ClusterTests("continuous::outages::a_lost_region")],
    ),
    of("B174", &[Recipe::Entities]),
    of("B175", &[Recipe::Entities]),
    of("B176", &[Recipe::Script("appends-keep-their-order")]),
    of("B177", &[Recipe::Script("appends-keep-their-order")]),
    of("B178", &[Recipe::Script("entities-take-their-shards")]),
    of("B179", &[Recipe::ClusterTests("own_shards::an_idle_entity")]),
    of("B180", &[Recipe::Entities]),
    of("B185", &[Recipe::RaftTests("a_takeover_installs")]),
    of("B186", &[Recipe::RaftTests("only_applied_entries_are_relayed")]),
    of("B190", &[Recipe::Script("counts-span-splits")]),
    of("B191", &[Recipe::Script("counts-span-splits")]),
    of("B192", &[Recipe::Script("feeds-follow-a-restore")]),
    of("B193", &[Recipe::Script("reads-fail")]),
];

const fn of(bug: &'static str, recipes: &'static [Recipe]) -> Mutant {
    Mutant { bug, recipes }
}

/// What came of looking for one bug.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Hunt {
    /// The bug.
    pub bug: String,
    /// Whether something found it, and the same without the bug was ok.
    pub caught: bool,
    /// "storage", "search", "simulation" or "processes".
    pub layer: String,
    /// The workloads that ran.
    pub workload: String,
    /// The faults that happened.
    pub nemesis: String,
    /// The seed.
    pub seed: u64,
    /// From the first recipe to the catch.
    pub seconds: f64,
    /// The check that found it, with its first words.
    pub check: String,
    /// The verdict of the same recipe without the bug.
    pub without: String,
}

/// What a recipe came to.
struct Found {
    verdict: String,
    check: String,
    nemesis: String,
}

/// The hunts of one command.
#[derive(Clone, Debug)]
pub struct Hunting {
    program: PathBuf,
    folder: PathBuf,
    jobs: usize,
}

impl Hunting {
    /// With `program`, which must hold the bugs; or, without one, with this workspace's, which is built first.
    /// `folder` takes what runs leave behind.
    ///
    /// # Errors
    /// When the program cannot be built.
    pub fn new(program: Option<PathBuf>, folder: PathBuf, jobs: usize) -> anyhow::Result<Self> {
        let program = match program {
            Some(program) => program,
            None => build()?,
        };
        Ok(Self {
            program,
            folder,
            jobs,
        })
    }

    /// The names of all bugs.
    pub fn bugs() -> impl Iterator<Item = &'static str> {
        MUTANTS.iter().map(|mutant| mutant.bug)
    }

    /// Looks for `bug`.
    ///
    /// # Errors
    /// When there is no such bug, or a process cannot be started.
    pub fn hunt(&self, bug: &str) -> anyhow::Result<Hunt> {
        let mutant = MUTANTS.iter().find(|mutant| mutant.bug == bug);
        let Some(mutant) = mutant else {
            bail!(
                "there is no bug {bug}; known are {:?}",
                Self::bugs().collect::<Vec<_>>()
            );
        };
        let started = Instant::now();
        let mut hunt = Hunt {
            bug: bug.to_owned(),
            ..Hunt::default()
        };
        for recipe in mutant.recipes {
            match recipe {
                Recipe::Simulate { schedules, faults } => {
                    self.simulate(&mut hunt, *schedules, self.campaign(faults))?
                }
                Recipe::Transactions(faults) => {
                    let campaign = Campaign {
                        transactions: true,
                        ..self.campaign(faults)
                    };
                    self.simulate(&mut hunt, SHORT_SCHEDULES, campaign)?;
                }
                Recipe::Entities => {
                    let campaign = Campaign {
                        flags: vec!["--entities".to_owned()],
                        ..self.campaign(&[])
                    };
                    self.simulate(&mut hunt, SHORT_SCHEDULES, campaign)?;
                }
                Recipe::LocalReads(faults) => {
                    let campaign = Campaign {
                        local_reads: true,
                        ..self.campaign(faults)
                    };
                    self.simulate(&mut hunt, SHORT_SCHEDULES, campaign)?;
                }
                Recipe::Script(name) => {
                    let flags = vec![format!(
                        "--script={}/schedules/{name}.json",
                        env!("CARGO_MANIFEST_DIR")
                    )];
                    self.simulate(
                        &mut hunt,
                        SCRIPT_SCHEDULES,
                        Campaign {
                            flags,
                            ..self.campaign(&[])
                        },
                    )?;
                }
                Recipe::StorageTests(tests) => {
                    run_tests(&mut hunt, STORAGE_TESTS, tests, ["storage", tests])?
                }
                Recipe::RaftTests(tests) => run_tests(&mut hunt, RAFT_TESTS, tests, ["raft", tests])?,
                Recipe::ClusterTests(tests) => {
                    run_tests(
                        &mut hunt,
                        "--workspace --test cluster",
                        tests,
                        ["processes", tests],
                    )?;
                }
                Recipe::Search => self.search(&mut hunt)?,
                Recipe::Run { .. } => self.run(&mut hunt, *recipe)?,
            }
            if hunt.caught {
                break;
            }
        }
        hunt.seconds = (started.elapsed().as_secs_f64() * 10.0).round() / 10.0;
        Ok(hunt)
    }

    /// Schedules with the bug, some at a time, until one is not ok that is ok without it.
    fn simulate(&self, hunt: &mut Hunt, schedules: u64, without: Campaign) -> anyhow::Result<()> {
        let with = Campaign {
            environment: environment(Some(&hunt.bug)),
            ..without.clone()
        };
        let seeds: Vec<u64> = (1..=schedules).collect();
        for seeds in seeds.chunks(self.jobs.max(1)) {
            let mut suspects = Vec::new();
            let some = Campaign {
                seeds: seeds.to_vec(),
                ..with.clone()
            };
            some.run(|report, _| {
                if report.verdict == "violation"
                    && !report.broken.first().is_some_and(|it| is_of_openraft(it))
                {
                    suspects.push(report.clone());
                }
            })?;
            for report in suspects {
                let sound = without.one(report.seed)?;
                hunt.layer = "simulation".to_owned();
                hunt.workload = if with.transactions { "transactions" } else { "all" }.to_owned();
                hunt.nemesis = report.faults.keys().cloned().collect::<Vec<_>>().join(",");
                hunt.seed = report.seed;
                // A drill that fails also goes uncounted, which says less.
                let cause = report.broken.iter().min_by_key(|it| it.starts_with("coverage"));
                hunt.check = first_words(cause.map_or("", String::as_str));
                hunt.without.clone_from(&sound.verdict);
                hunt.caught = sound.verdict == "ok";
                if hunt.caught {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn search(&self, hunt: &mut Hunt) -> anyhow::Result<()> {
        let search = |bug: Option<&str>, flags: &[&str]| {
            let output = Command::new(&self.program)
                .arg("search")
                .args(flags)
                .envs(environment(bug))
                .output();
            output.with_context(|| format!("cannot start {}", self.program.display()))
        };
        let printed = String::from_utf8(search(Some(&hunt.bug), &[])?.stdout)?;
        let Some((seed, violation)) = printed
            .strip_prefix("seed ")
            .and_then(|rest| rest.split_once(": "))
        else {
            return Ok(());
        };
        hunt.layer = "search".to_owned();
        hunt.workload = "transactions".to_owned();
        hunt.seed = seed.parse()?;
        hunt.check = first_words(violation);
        hunt.caught = search(None, &["--seeds=1", "--from", seed])?.status.success();
        hunt.without = if hunt.caught { "ok" } else { "violation" }.to_owned();
        Ok(())
    }

    fn campaign(&self, faults: &[FaultClass]) -> Campaign {
        Campaign {
            program: self.program.clone(),
            seeds: Vec::new(),
            faults: faults.to_vec(),
            jobs: self.jobs,
            transactions: false,
            tenants: false,
            local_reads: false,
            flags: Vec::new(),
            environment: Vec::new(),
        }
    }

    fn run(&self, hunt: &mut Hunt, recipe: Recipe) -> anyhow::Result<()> {
        let with = self.run_once(Some(&hunt.bug), recipe)?;
        if with.verdict != "violation" {
            return Ok(());
        }
        let Recipe::Run { workload, seed, .. } = recipe else {
            return Ok(());
        };
        let sound = self.run_once(None, recipe)?;
        hunt.layer = "processes".to_owned();
        hunt.workload = workload.to_owned();
        hunt.nemesis = with.nemesis;
        hunt.seed = seed;
        hunt.check = with.check;
        hunt.caught = sound.verdict == "ok";
        hunt.without = sound.verdict;
        Ok(())
    }

    fn run_once(&self, bug: Option<&str>, recipe: Recipe) -> anyhow::Result<Found> {
        let Recipe::Run {
            flags,
            workload,
            nemesis,
            seconds,
            seed,
        } = recipe
        else {
            bail!("this recipe is no run");
        };
        let folder = self.folder.join(format!("{}-{seed}", bug.unwrap_or("sound")));
        if folder.exists() {
            std::fs::remove_dir_all(&folder)?;
        }
        let status = Command::new(&self.program)
            .args(["run", "--workload", workload, "--nemesis", nemesis])
            .args(["--seconds", &seconds.to_string(), "--seed", &seed.to_string()])
            .args(flags)
            .arg("--out")
            .arg(&folder)
            .envs(environment(bug))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status()
            .with_context(|| format!("cannot start {}", self.program.display()))?;
        let verdict = folder.join("verdict.json");
        let Ok(text) = std::fs::read_to_string(&verdict) else {
            // A cluster that does not even start is found, too.
            return Ok(Found {
                verdict: "violation".to_owned(),
                check: format!("the run ended with {status} and left no verdict"),
                nemesis: String::new(),
            });
        };
        let judged: serde_json::Value = serde_json::from_str(&text)?;
        Ok(found_in(&judged))
    }
}

/// Whether a finding is one of openraft's assertions. Releases lack them, so they do not count as a catch.
fn is_of_openraft(finding: &str) -> bool {
    ["panicked at openraft-", "panicked at validit-"]
        .iter()
        .any(|words| finding.contains(words))
}

/// What a verdict file says.
fn found_in(judged: &serde_json::Value) -> Found {
    let checks = judged["checks"].as_array().map(Vec::as_slice).unwrap_or_default();
    let broken = checks.iter().find(|check| check["verdict"] == "violation");
    let tally = judged["facts"]["tally"].as_object();
    Found {
        verdict: judged["verdict"].as_str().unwrap_or("unknown").to_owned(),
        check: broken
            .map(|check| {
                let name = check["name"].as_str().unwrap_or_default();
                first_words(&format!(
                    "{name}: {}",
                    check["details"][0].as_str().unwrap_or_default()
                ))
            })
            .unwrap_or_default(),
        nemesis: tally
            .map(|tally| tally.keys().cloned().collect::<Vec<_>>().join(","))
            .unwrap_or_default(),
    }
}

fn first_words(what: &str) -> String {
    const CHARACTERS_MAX: usize = 160;
    let line = what.lines().next().unwrap_or_default();
    line.chars().take(CHARACTERS_MAX).collect()
}

fn environment(bug: Option<&str>) -> Vec<(String, String)> {
    bug.map(|bug| (VARIABLE.to_owned(), bug.to_owned()))
        .into_iter()
        .collect()
}

/// Runs `cargo test` with the bug, and without it if a test fails.
fn run_tests(hunt: &mut Hunt, flags: &str, tests: &str, [layer, workload]: [&str; 2]) -> anyhow::Result<()> {
    let test = |bug: Option<&str>| {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .arg("test")
            .args(flags.split(' '))
            .arg(tests);
        cargo
            .envs(environment(bug))
            .output()
            .context("cargo cannot be started")
    };
    let printed = String::from_utf8(test(Some(&hunt.bug))?.stdout)?;
    let mut failed = printed
        .lines()
        .filter_map(|line| line.strip_prefix("test ")?.strip_suffix(" ... FAILED"));
    if let Some(failed) = failed.next() {
        (hunt.layer, hunt.workload, hunt.check) = (layer.into(), workload.into(), failed.into());
        hunt.caught = test(None)?.status.success();
        hunt.without = if hunt.caught { "ok" } else { "violation" }.to_owned();
    }
    Ok(())
}

/// Builds this program once more, with the bugs in it.
fn build() -> anyhow::Result<PathBuf> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .context("jepsen lies in a workspace")?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let built = Command::new(cargo)
        .current_dir(workspace)
        .args([
            "build",
            "--package",
            "jepsen",
            "--features",
            "seeded-bugs",
            "--profile",
            PROFILE,
        ])
        .args(["--message-format", "json-render-diagnostics"])
        .stderr(Stdio::inherit())
        .output()
        .context("cargo cannot be started")?;
    anyhow::ensure!(built.status.success(), "the build with bugs failed");
    let messages = String::from_utf8_lossy(&built.stdout);
    let mut executables = messages.lines().filter_map(|line| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        let named = message["target"]["name"] == "jepsen";
        named.then(|| message["executable"].as_str().map(PathBuf::from))?
    });
    executables.next_back().context("the build named no program")
}

impl fmt::Display for Hunt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            bug,
            layer,
            seed,
            seconds,
            check,
            without,
            ..
        } = self;
        match self.caught {
            true => write!(f, "{bug}: caught by {layer}, seed {seed}, {seconds} s: {check}"),
            false if check.is_empty() => write!(f, "{bug}: NOT caught in {seconds} s"),
            false => write!(
                f,
                "{bug}: NOT proven in {seconds} s: without the bug seed {seed} is {without}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_file_tells_what_found_the_bug() {
        let judged = serde_json::json!({
            "verdict": "violation",
            "checks": [
                {"name": "set", "verdict": "ok", "details": []},
                {"name": "replicas", "verdict": "violation", "details": ["shard 1 differs\nmore"]},
            ],
            "facts": {"tally": {"kill-all": 2, "move-home": 3}},
        });
        let found = found_in(&judged);
        assert_eq!(found.verdict, "violation");
        assert_eq!(found.check, "replicas: shard 1 differs");
        assert_eq!(found.nemesis, "kill-all,move-home");
    }

    #[test]
    fn every_bug_has_a_recipe_and_a_name_of_its_own() {
        // A host ends of a name that it does not know, and that would pass for a catch.
        assert!(Hunting::bugs().eq(storage::seeded_bug::ALL.iter().copied()));
        assert!(MUTANTS.iter().all(|mutant| !mutant.recipes.is_empty()));
    }
}
