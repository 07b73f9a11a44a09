//! `godwit top`: a live view of a cluster.

use clap::Args;

/// Flags of `godwit top`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Press Ctrl-C to exit. Rates and latencies cover the interval between two samples, on the \
                  hosts that answered both. A request counts at the host that the client called, and its latency \
                  includes forwarding. The p99 is an upper bound, from the buckets of godwit_request_duration_seconds."
)]
pub struct TopArgs {
    /// Milliseconds between samples
    #[arg(long, value_name = "MS", default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(100..=600_000))]
    pub interval: u64,
    /// Maximum number of migrations shown
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub migrations: u32,
    /// Take two samples, print one frame as text and exit
    #[arg(long)]
    pub once: bool,
}
