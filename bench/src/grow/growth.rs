//! Three hosts grow to more under load, and the new ones are decommissioned again.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use super::GrowOptions;
use super::cluster::{Cluster, View};
use super::dataset::Dataset;
use crate::report::Report;
use crate::wan::tenant::SPREAD_KEY_BYTES;

/// A pair has 1,000 bytes.
pub(super) const VALUE_BYTES: usize = 1_000 - SPREAD_KEY_BYTES;
/// Also the replication factor.
const FIRST_HOSTS: usize = 3;
const DEVIATION_PERCENT_MAX: f64 = 25.0;
const SECONDS_MAX: f64 = 600.0;
const COPIED_RATIO_MAX: f64 = 1.3;

pub(super) async fn measure(
    options: &GrowOptions,
    cluster: &mut Cluster,
    dataset: &Dataset,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (shard_bytes, hosts) = (u64::from(options.shard_mib) << 20, usize::from(options.hosts));
    // By default each host would take a quarter of the machine's memory for its cache.
    let settings = [
        &format!("shards.bytes_max={shard_bytes}"),
        "checkpoint.row_cache_bytes=128MiB",
    ];
    cluster.add_hosts(FIRST_HOSTS, &settings)?;
    cluster.init().await?;
    dataset
        .fill(cluster, 0..dataset.key_count(), 2 * shard_bytes)
        .await?;
    let is_split = |view: &View| {
        view.shards
            .iter()
            .all(|shard| dataset.bytes_in(shard) <= shard_bytes)
    };
    cluster
        .wait("splits", |view| is_split(view) && view.is_served(FIRST_HOSTS))
        .await?;
    report.add("Shards", cluster.view.shards.len() as f64);
    let data_bytes = dataset.bytes_of(FIRST_HOSTS * dataset.key_count());
    cluster.measure_files("Loaded", data_bytes, report).await?;

    let phases = async |cluster: &mut Cluster, report: &mut Report| {
        cluster.log(&format!("growing to {hosts} hosts"));
        cluster.add_hosts(hosts - FIRST_HOSTS, &settings)?;
        let grown = rebalance("Growth", hosts, cluster, dataset, report).await;
        cluster.log(&format!("shrinking to {FIRST_HOSTS} hosts"));
        for host in cluster.view.hosts.clone() {
            if cluster.processes.addresses()[FIRST_HOSTS..].contains(&host.address) {
                cluster.change_admission(host.host_id, "decommissioning").await?;
            }
        }
        grown.and(rebalance("Shrinking", FIRST_HOSTS, cluster, dataset, report).await)
    };
    dataset.under_load(options.rate, cluster, report, phases).await?;
    cluster.measure_files("At the end", data_bytes, report).await
}

/// Waits until so many hosts are balanced, and then until the moves end, so that all copies count.
pub(super) async fn rebalance(
    phase: &str,
    hosts: usize,
    cluster: &mut Cluster,
    dataset: &Dataset,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (began, mut balanced_after) = (Instant::now(), None);
    let mut copies = Copies::new(&cluster.view, dataset);
    let has_settled = |view: &View| {
        copies.observe(view, dataset);
        let is_even = deviations(view, dataset)
            .iter()
            .all(|(_, percent)| *percent <= DEVIATION_PERCENT_MAX);
        balanced_after = balanced_after
            .or(Some(began.elapsed()))
            .filter(|_| is_even && view.hosts.len() == hosts);
        balanced_after.is_some() && view.is_quiet()
    };
    let outcome = cluster.wait("balance", has_settled).await;
    if let Some(time) = balanced_after {
        report.at_most(
            &format!("{phase}: seconds until balanced"),
            time.as_secs_f64(),
            SECONDS_MAX,
        );
    }
    for (measure, percent) in deviations(&cluster.view, dataset) {
        report.at_most(
            &format!("{phase}: {measure}, % from the mean"),
            percent,
            DEVIATION_PERCENT_MAX,
        );
    }
    let (copied, needed) = (
        copies.copied_bytes(&cluster.view),
        copies.needed_bytes(&cluster.view, dataset),
    );
    report.add(&format!("{phase}: MB copied"), copied as f64 / 1e6);
    report.at_most(
        &format!("{phase}: copied / needed"),
        copied as f64 / needed.max(1) as f64,
        COPIED_RATIO_MAX,
    );
    outcome
}

/// The copies since the start of a phase.
struct Copies {
    held_before: BTreeMap<u64, u64>,
    received_before: u64,
    /// By shard, all replicas that it has had.
    replicas: BTreeMap<u64, BTreeSet<u64>>,
    new_replica_bytes: u64,
}

impl Copies {
    fn new(view: &View, dataset: &Dataset) -> Self {
        let mut copies = Self {
            held_before: held_bytes(view, dataset),
            received_before: received_bytes(view),
            replicas: BTreeMap::new(),
            new_replica_bytes: 0,
        };
        copies.observe(view, dataset);
        copies
    }

    fn observe(&mut self, view: &View, dataset: &Dataset) {
        for shard in &view.shards {
            let ids = shard.replicas.iter().map(|replica| replica.replica_id);
            let known = self
                .replicas
                .entry(shard.shard_id)
                .or_insert_with(|| ids.clone().collect());
            self.new_replica_bytes +=
                ids.filter(|id| known.insert(*id)).count() as u64 * dataset.bytes_in(shard);
        }
    }

    /// Snapshots include retries and old versions, but a shard can also be copied from its log.
    fn copied_bytes(&self, view: &View) -> u64 {
        self.new_replica_bytes
            .max(received_bytes(view) - self.received_before)
    }

    /// What the hosts have gained: no fewer bytes could have led to this layout.
    fn needed_bytes(&self, view: &View, dataset: &Dataset) -> u64 {
        let gain =
            |(host, bytes): (u64, u64)| bytes.saturating_sub(*self.held_before.get(&host).unwrap_or(&0));
        held_bytes(view, dataset).into_iter().map(gain).sum()
    }
}

fn received_bytes(view: &View) -> u64 {
    view.usage
        .values()
        .filter_map(|usage| Some(usage.snapshots.as_ref()?.received_bytes))
        .sum()
}

/// By host. A replica counts once it votes.
fn held_bytes(view: &View, dataset: &Dataset) -> BTreeMap<u64, u64> {
    let mut held = BTreeMap::from_iter(view.hosts.iter().map(|host| (host.host_id, 0)));
    for shard in &view.shards {
        for voter in shard.replicas.iter().filter(|replica| replica.role == "voter") {
            *held.entry(voter.host_id).or_default() += dataset.bytes_in(shard);
        }
    }
    held
}

fn deviations(view: &View, dataset: &Dataset) -> [(&'static str, f64); 2] {
    let homes = Vec::from_iter(view.hosts.iter().map(|host| view.homes_on(host.host_id)));
    let bytes = Vec::from_iter(held_bytes(view, dataset).into_values());
    [
        ("homes", deviation_percent(&homes)),
        ("bytes", deviation_percent(&bytes)),
    ]
}

/// The largest distance from the mean.
fn deviation_percent(values: &[u64]) -> f64 {
    let sum: u64 = values.iter().sum();
    let distances = values
        .iter()
        .map(|value| sum.abs_diff(value * values.len() as u64));
    100.0 * distances.max().unwrap_or(0) as f64 / sum as f64
}

#[cfg(test)]
mod tests {
    use client::proto::{Replica, ShardStatus};

    use super::*;

    #[test]
    fn the_emptiest_host_counts_like_the_fullest() {
        assert_eq!(
            [[4, 4, 4], [3, 3, 6], [6, 6, 0]].map(|held| deviation_percent(&held)),
            [0.0, 50.0, 100.0]
        );
    }

    #[test]
    fn a_detour_is_copied_but_not_needed() {
        let dataset = Dataset::new(11, VALUE_BYTES, 1);
        let on = |host_id| {
            let mut view = View::default();
            view.shards.push(ShardStatus {
                start: vec![0x80].into(),
                replicas: vec![Replica {
                    replica_id: host_id,
                    host_id,
                    role: "voter".to_owned(),
                }],
                ..ShardStatus::default()
            });
            view
        };
        let mut copies = Copies::new(&on(1), &dataset);
        for host in [2, 2, 3] {
            copies.observe(&on(host), &dataset);
        }
        assert_eq!(
            (copies.copied_bytes(&on(3)), copies.needed_bytes(&on(3), &dataset)),
            (10_000, 5_000)
        );
    }
}
