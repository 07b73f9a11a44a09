//! `godwit demo`: the main job on one machine.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use client::proto::{ReadRule, Survive};
use controller::config::PolicyName;
use placement::Survival;

use crate::demo::{DemoError, Source};

const POLICIES: [PolicyName; 2] = [PolicyName::StaticMajority, PolicyName::BurnModel];
const COLD_CLOCK_SPEED: u32 = 480;

/// The failure that the demo's shards stay available through.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SurvivalGoal {
    /// The loss of one zone; writes can stay within a region
    Zone,
    /// The loss of one region; every write waits for a second region
    Region,
}

impl SurvivalGoal {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Zone => "zone",
            Self::Region => "region",
        }
    }
}

impl From<SurvivalGoal> for Survive {
    fn from(goal: SurvivalGoal) -> Self {
        match goal {
            SurvivalGoal::Zone => Self::Zone,
            SurvivalGoal::Region => Self::Region,
        }
    }
}

impl From<SurvivalGoal> for Survival {
    fn from(goal: SurvivalGoal) -> Self {
        match goal {
            SurvivalGoal::Zone => Self::Zone,
            SurvivalGoal::Region => Self::Region,
        }
    }
}

/// The read rule of the demo's clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Reads {
    /// The home asks a quorum
    Index,
    /// By lease, at the home and in the regions where that pays
    Local,
    /// By lease at every voter
    Everywhere,
}

impl Reads {
    /// A sentence for the report.
    pub(crate) fn note(self) -> String {
        let rule = match self {
            Self::Index => "index",
            Self::Local => "local",
            Self::Everywhere => "everywhere",
        };
        format!("Reads are linearizable. All policies and the fixed placement have the read rule {rule}.")
    }

    /// Hosts learn how clients read from their first window, but a fixed placement is chosen before it.
    pub(crate) fn fixed_placement_setting(self) -> Option<String> {
        (self != Self::Index).then(|| "balancer.lease_reads_ppm=1000000".to_owned())
    }
}

impl From<Reads> for ReadRule {
    fn from(reads: Reads) -> Self {
        match reads {
            Reads::Index => Self::Index,
            Reads::Local => Self::Local,
            Reads::Everywhere => Self::Everywhere,
        }
    }
}

/// Flags of `godwit demo`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Each policy gets six hosts in three regions of two zones, which run as processes of this binary, \
                  with real files and an emulated network. The trace before the measured days trains the model. \
                  Those days are then replayed on all clusters at once, each from the best fixed placement, and \
                  clients measure their latency. The demo leaves out as many shards as it must to keep the CPUs \
                  half idle. At the end a host is killed, and every acknowledged write is read back.\n\n\
                  With --cold nothing is prepared: each policy gets a cluster with one empty shard and default \
                  limits, which splits, trains and moves by itself. The last two days give its figures."
)]
pub struct DemoArgs {
    /// Measure 1 day instead of 7, on at most 64 of the shards
    #[arg(long)]
    pub quick: bool,
    /// Start from one shard, with no history and no model
    #[arg(long, conflicts_with_all = ["quick", "seed"])]
    pub cold: bool,
    /// How many times faster than the wall clock the trace runs [default: 360 to 900, as the machine affords; with
    /// --cold 480]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub clock_speed: Option<u32>,
    /// With --cold: the length of a window, in minutes of the trace
    #[arg(long, value_name = "MIN", requires = "cold", default_value_t = 30)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=60))]
    pub window_min: u64,
    /// The failure that every shard must stay available through
    #[arg(long, value_name = "GOAL", value_enum, default_value_t = SurvivalGoal::Zone)]
    pub survive: SurvivalGoal,
    /// The read rule of every policy, the fixed placement included
    #[arg(long, value_name = "RULE", value_enum, default_value_t = Reads::Index)]
    pub reads: Reads,
    /// Days of the trace to replay [default: 7; with --cold 6]
    #[arg(long, value_name = "DAYS", conflicts_with = "quick", value_parser = clap::value_parser!(u32).range(1..=366))]
    pub days: Option<u32>,
    /// Access log to replay (CSV or JSON Lines with time, key and origin) [default: built in]
    #[arg(long, value_name = "FILE", requires = "zones")]
    pub trace: Option<PathBuf>,
    /// Where each origin of the trace is (CSV: origin,lat,lon or origin,zone,region,lat,lon)
    #[arg(long, value_name = "FILE")]
    pub zones: Option<PathBuf>,
    /// How the files are read.
    #[command(flatten)]
    pub input: ml::table::InputArgs,
    /// Policies to measure side by side, each on six hosts [default: static-majority and burn-model]
    #[arg(long, value_name = "POLICY,POLICY", value_delimiter = ',', value_enum)]
    pub policies: Vec<PolicyName>,
    /// Number of shards, before any are left out; with --cold, the most that the fixed placement has
    #[arg(long, value_name = "N", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub shards: u32,
    /// Seed of the model's training, and of the choice of shards
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Directory for the hosts' data [default: a temporary one, removed at the end]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Write the results to FILE as JSON
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Write the results to FILE as one HTML page with plots
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Write each policy's mean latency and price to FILE as an SVG picture
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

impl DemoArgs {
    /// The policies to measure, each once, in order.
    pub fn policies(&self) -> Vec<PolicyName> {
        let asked: &[PolicyName] = match self.policies.as_slice() {
            [] => &POLICIES,
            named => named,
        };
        let mut policies = Vec::new();
        for policy in asked {
            if !policies.contains(policy) {
                policies.push(*policy);
            }
        }
        policies
    }

    pub(crate) fn source(&self) -> Source {
        Source {
            trace: self.trace.clone(),
            input: self.input.clone(),
            zones: self.zones.clone(),
        }
    }

    pub(crate) fn window_ms(&self) -> u64 {
        60_000 * if self.cold { self.window_min } else { 60 }
    }

    pub(crate) fn cold_clock_speed(&self) -> u32 {
        self.clock_speed.unwrap_or(COLD_CLOCK_SPEED)
    }

    /// Refuses a clock that hosts would refuse.
    pub(crate) fn check_clock(&self) -> Result<(), DemoError> {
        let (window_ms, speed) = (self.window_ms(), u64::from(self.cold_clock_speed()));
        match window_ms.is_multiple_of(speed) && window_ms >= 100 * speed {
            true => Ok(()),
            false => Err(DemoError::ClockSpeed { window_ms }),
        }
    }
}
