//! What is counted as it happens.

use prometheus::{HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry};

use super::disk::DiskMetrics;
use super::regions::RegionTraffic;
use super::requests::RequestMetrics;
use super::traffic::Traffic;
use super::transactions::TransactionMetrics;

/// From a read in memory to a write that waited for an election, in seconds.
const DURATION_BUCKETS: [f64; 16] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
];

/// The counters of one host. Hosts of one process have their own.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) registry: Registry,
    pub(crate) requests: std::sync::Arc<RequestMetrics>,
    pub(crate) proxied_requests: std::sync::Arc<RequestMetrics>,
    /// Entries that the replicas of data shards have applied.
    pub(crate) applied_entries: IntCounter,
    /// Terms in which this host has begun to lead a data shard.
    pub(crate) leaderships: IntCounter,
    pub(crate) refused_watches: IntCounter,
    /// In the order of `LocalRead`.
    pub(crate) local_reads: [IntCounter; 3],
    pub(crate) transactions: TransactionMetrics,
    pub(crate) peer_traffic: Traffic,
    pub(crate) region_traffic: RegionTraffic,
    pub(super) disk: DiskMetrics,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let registry = Registry::new();
        let counter = |name: &str, help: &str| {
            let counter = IntCounter::new(name, help).expect("the name is one of a metric");
            let registered = registry.register(Box::new(counter.clone()));
            registered.expect("each name is registered once");
            counter
        };
        let local_reads = counters(
            &registry,
            "godwit_local_reads_total",
            "Reads that may use leases: at the home (with or without one), at a holder, or refused.",
            &["served"],
        );
        let [requests, proxied_requests] = RequestMetrics::direct_and_proxied(&registry).map(Into::into);
        Self {
            local_reads: ["home", "holder", "refused"].map(|served| local_reads.with_label_values(&[served])),
            applied_entries: counter(
                "godwit_raft_applied_entries_total",
                "Entries applied by the replicas of this host's shards.",
            ),
            leaderships: counter(
                "godwit_raft_leaderships_total",
                "Shard elections won by this host.",
            ),
            refused_watches: counter(
                "godwit_watches_refused_total",
                "Watches refused because of watch.host_watches_max.",
            ),
            requests,
            proxied_requests,
            transactions: TransactionMetrics::new(&registry),
            peer_traffic: Traffic::default(),
            region_traffic: RegionTraffic::default(),
            disk: DiskMetrics::new(&registry),
            registry,
        }
    }
}

/// Registers counters with labels.
pub(super) fn counters(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    let counters = IntCounterVec::new(Opts::new(name, help), labels).expect("the names are valid");
    let registered = registry.register(Box::new(counters.clone()));
    registered.expect("each name is registered once");
    counters
}

/// Registers histograms of durations with labels.
pub(super) fn durations(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> HistogramVec {
    let options = HistogramOpts::new(name, help).buckets(DURATION_BUCKETS.to_vec());
    let durations = HistogramVec::new(options, labels).expect("the names are valid");
    let registered = registry.register(Box::new(durations.clone()));
    registered.expect("each name is registered once");
    durations
}
