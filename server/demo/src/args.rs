//! `godwit demo`: the main job on one machine.

use std::path::PathBuf;

use clap::Args;

use godwit_node::config::PolicyName;

/// Flags of `godwit demo`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Six hosts in six zones and three regions run as processes of this binary, with real \
                        files and an emulated network between zones. The part of the trace before the \
                        measured slice trains the model; the slice is then replayed under each policy, each \
                        from the same placement. One host is killed on the way. At the end every \
                        acknowledged write is read back."
)]
pub struct DemoArgs {
    /// Measure 2 days of the trace instead of 7; ends within 3 minutes on two cores
    #[arg(long)]
    pub quick: bool,
    /// Measure so many days of the trace; each takes up to a quarter of a minute for each policy
    #[arg(long, value_name = "N", conflicts_with = "quick", value_parser = clap::value_parser!(u32).range(1..=366))]
    pub days: Option<u32>,
    /// Trace to replay (CSV or CSV.zst: timestamp_ms,user_id,data_id,origin,op,size)
    #[arg(long, value_name = "FILE", requires = "zones")]
    pub trace: Option<PathBuf>,
    /// Zone and region of each origin of the trace (CSV: origin,zone,region,lat,lon)
    #[arg(long, value_name = "FILE")]
    pub zones: Option<PathBuf>,
    /// Policies to measure, in this order [default: all six]
    #[arg(long, value_name = "POLICY,POLICY", value_delimiter = ',', value_enum)]
    pub policies: Vec<PolicyName>,
    /// Key ranges to cut the trace's keys into
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1_024))]
    pub shards: u32,
    /// Seed of everything drawn by chance
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Folder for the hosts' data [default: a temporary one, removed at the end]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Write the results to FILE as JSON
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Write the results to FILE as one HTML page with plots
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

impl DemoArgs {
    /// The policies to measure, each once, in order.
    pub fn policies(&self) -> Vec<PolicyName> {
        let asked = if self.policies.is_empty() {
            &PolicyName::ALL[..]
        } else {
            &self.policies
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
