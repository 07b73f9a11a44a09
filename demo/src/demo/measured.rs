//! The latencies that clients measured.

use hdrhistogram::Histogram;

use super::usage::Usage;

const LATENCY_MAX_US: u64 = 60_000_000;

/// Successful operations.
#[derive(Debug, Clone)]
pub struct Measured {
    /// Latencies of reads, in microseconds.
    pub reads: Histogram<u64>,
    /// Latencies of writes, in microseconds.
    pub writes: Histogram<u64>,
    /// Operations whose leader is known.
    pub(super) accesses: u64,
    /// Those whose leader was in the client's zone.
    pub(super) local: u64,
    pub(super) rtt_sum_us: u64,
    /// What the cluster and the machine used meanwhile.
    pub(super) usage: Usage,
}

impl Default for Measured {
    fn default() -> Self {
        let histogram = || Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("bounds are constant");
        Self {
            reads: histogram(),
            writes: histogram(),
            accesses: 0,
            local: 0,
            rtt_sum_us: 0,
            usage: Usage::default(),
        }
    }
}

impl Measured {
    /// Adds another measurement's operations.
    pub fn add(&mut self, other: &Self) {
        self.accesses += other.accesses;
        self.local += other.local;
        self.rtt_sum_us += other.rtt_sum_us;
        self.usage.add(&other.usage);
        self.reads += &other.reads;
        self.writes += &other.writes;
    }

    /// Reads and writes.
    pub fn operations(&self) -> u64 {
        self.reads.len() + self.writes.len()
    }

    /// The share of operations whose leader was in the client's zone.
    pub fn local_access_ratio(&self) -> f64 {
        self.local as f64 / self.accesses.max(1) as f64
    }

    /// The mean latency of reads and writes together.
    pub fn latency_mean_us(&self) -> f64 {
        let sum = self.reads.mean() * self.reads.len() as f64 + self.writes.mean() * self.writes.len() as f64;
        sum / self.operations().max(1) as f64
    }

    /// The mean emulated round trip between client and leader.
    pub fn rtt_mean_us(&self) -> f64 {
        self.rtt_sum_us as f64 / self.accesses.max(1) as f64
    }
}
