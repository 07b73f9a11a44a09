//! `godwit demo`: the main job on one machine.

use std::path::PathBuf;

use clap::Args;

use godwit_node::config::PolicyName;

const QUICK_POLICIES: [PolicyName; 3] = [
    PolicyName::StaticMajority,
    PolicyName::EwmaHysteresis,
    PolicyName::BurnModel,
];

/// Flags of `godwit demo`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Six hosts in three regions of two zones run as processes of this binary, with real files \
                  and an emulated network. The trace before the measured days trains the model. Those days \
                  are then replayed under each policy, each from the best fixed placement, and clients \
                  measure their latency. At the end a host is killed, and every acknowledged write is read \
                  back."
)]
pub struct DemoArgs {
    /// Measure 2 days instead of 7, and three policies; takes about 5 minutes on two cores
    #[arg(long)]
    pub quick: bool,
    /// Days of the trace to measure; each takes up to a minute for each policy
    #[arg(long, value_name = "N", conflicts_with = "quick", value_parser = clap::value_parser!(u32).range(1..=366))]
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
    /// Policies to measure, in this order [default: all six; with --quick static-majority, ewma-hysteresis
    /// and burn-model]
    #[arg(long, value_name = "POLICY,POLICY", value_delimiter = ',', value_enum)]
    pub policies: Vec<PolicyName>,
    /// Number of shards
    #[arg(long, value_name = "N", default_value_t = 256)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub shards: u32,
    /// Seed of the model's training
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
            [] if self.quick => &QUICK_POLICIES,
            [] => &PolicyName::ALL,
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
}
