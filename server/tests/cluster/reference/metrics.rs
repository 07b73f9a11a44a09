//! `metrics.md`, from a running host's `/metrics`.
//!
//! Some metrics appear only after a move has been evaluated. So the cluster is kept under load until it
//! exports every metric that the source names.

use std::collections::BTreeSet;

use super::page;
use crate::harness::{Cluster, eventually, free_address, keys, write_all};
use crate::monitoring;

const INTRODUCTION: &str = "\
# Metrics

A host started with `--listen-metrics ADDR` exports these at `/metrics`, in the Prometheus text format. See
[monitoring](../operations/monitoring.md) for the dashboard and alerts.

Metrics about the whole cluster (hosts, shard counts, migrations, forecasts, gains and waits) are exported by every
member of the placement group. Aggregate them with `max`, not `sum`. A series with labels may be absent until
its first event.
";

#[tokio::test(flavor = "multi_thread")]
async fn the_page_is_current() {
    let exported = scrape_all().await;
    let types = exported
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let rows = types.map(|(name, kind)| {
        let help = help(&exported, name).unwrap().to_owned();
        [
            format!("`{name}`"),
            kind.to_owned(),
            labels(&exported, name),
            help,
        ]
    });
    let table = page::table(["Metric", "Type", "Labels", "Description"], rows);
    page::check("metrics.md", &format!("{INTRODUCTION}\n{table}"));
}

async fn scrape_all() -> String {
    let distances = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&distances, "z1,z2,40000\nz1,z3,40000\nz2,z3,40000\n").unwrap();
    let endpoint = free_address();
    let mut cluster = Cluster::processes(3);
    cluster.hosts[2].region = "other";
    cluster.hosts[0]
        .settings
        .push(format!("monitoring.listen={endpoint}"));
    for host in &mut cluster.hosts {
        host.settings.extend([
            format!("balancer.rtt_matrix={}", distances.path().display()),
            "balancer.policy=last-window".to_owned(),
            "balancer.trust_windows=1".to_owned(),
            "profiler.window_ms=1000".to_owned(),
        ]);
        host.start("");
    }
    cluster.init(1).await;
    cluster.wait_until_settled(1).await;
    crate::collections::create(&cluster.admin()).await;
    let created =
        crate::harness::godwit(&["keyspace", "create", "k", "--connect", &cluster.hosts[0].address]);
    assert_eq!(created.0, Some(0), "{created:?}");
    let home = cluster.index_of(cluster.shards().await[0].home).await;
    let client = cluster.client_from(&cluster.hosts[(home + 1) % 3].zone).await;

    let source = page::sources("../node/src/monitor")
        + &page::sources("../node/src/metrics")
        + &page::sources("../api/etcd/src/metrics");
    eventually("every metric is exported", || async {
        write_all(&client, &keys(8), "v").await;
        let (_, exported) = monitoring::get(&endpoint, "/metrics");
        let mut names = source
            .split('"')
            .filter(|text| text.starts_with("godwit_") || text.starts_with("etcd_"));
        match names.find(|name| help(&exported, name).is_none()) {
            Some(name) => Err(format!("{name} is missing")),
            None => Ok(exported),
        }
    })
    .await
}

fn help<'a>(exported: &'a str, name: &str) -> Option<&'a str> {
    let prefix = format!("# HELP {name} ");
    exported.lines().find_map(|line| line.strip_prefix(&prefix))
}

fn labels(exported: &str, name: &str) -> String {
    let names: BTreeSet<String> = exported
        .lines()
        .filter_map(|line| {
            line.strip_prefix(name)?
                .trim_start_matches("_count")
                .strip_prefix('{')
        })
        .flat_map(|pairs| pairs.split("\","))
        .filter_map(|pair| Some(format!("`{}`", pair.split_once('=')?.0)))
        .collect();
    Vec::from_iter(names).join(", ")
}
