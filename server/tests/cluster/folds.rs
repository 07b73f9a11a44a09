//! Hosts whose key indexes are on disk.

use crate::command_line::Shell;
use crate::harness::{Cluster, until};
use crate::monitoring::samples;

pub(crate) const FOLDING: [&str; 5] = [
    "watch.progress_interval_ms=500",
    "index.bytes_max=1",
    "limits.retention_ms=1000",
    "checkpoint.row_cache_bytes=0",
    "balancer.enabled=false",
];
/// More keys than an idle shard needs to fold. `all` prints a checksum of the pairs.
const SCRIPT: &str = r#"
fill() { seq -f '{"key": "k%05g", "value": "old"}' 10000 | g kv import; }
all() { g kv scan --prefix k --limit 0 "$@" | cksum; }
"#;

/// The cluster, and the address of each host's metrics.
async fn start(hosts: usize) -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::processes(hosts);
    let monitors = Vec::from_iter(cluster.hosts.iter_mut().map(|host| {
        host.settings.extend(FOLDING.iter().map(|it| (*it).to_owned()));
        host.monitor()
    }));
    cluster.launch().await;
    (cluster, monitors)
}

pub(crate) fn metric(monitor: &str, name: &str) -> f64 {
    samples(monitor)
        .into_iter()
        .find(|(own, _)| own == name)
        .map_or(f64::NAN, |(_, value)| value)
}

async fn wait_until_folded(monitors: &[String], replicas: f64) {
    let is_folded = |monitor: &String| {
        metric(monitor, "godwit_folded_replicas") == replicas
            && metric(monitor, "godwit_index_bytes") < 500_000.0
    };
    until("all indexes are folded", || monitors.iter().all(is_folded)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folded_shard_is_restarted_split_merged_scrubbed_erased_and_backed_up() {
    let (mut cluster, monitors) = start(3).await;
    let shell = Shell::new(&cluster.addresses());
    let run = |script: &str| shell.run(&format!("{SCRIPT}{script}"));
    run("g kv put timed 1 --ttl 1h; g kv put secret-name 1; fill");
    wait_until_folded(&monitors, 1.0).await;
    run("g kv put k00007 new; g kv delete k00008; g kv delete secret-name");
    let expected = run("all");
    cluster.hosts.iter_mut().for_each(|host| host.kill());
    cluster.hosts.iter_mut().for_each(|host| host.start(""));
    assert_eq!(run("retry g kv get timed; all"), expected);
    assert_eq!(
        run("g kv count; g kv get k00007; g kv get k09999")
            .split_whitespace()
            .collect::<Vec<_>>(),
        ["10000", "new", "old"]
    );
    assert!(
        shell
            .json("g kv get timed --json")
            .to_string()
            .contains("expires_at")
    );

    run("retry g admin split 1 --at k05000 --wait");
    wait_until_folded(&monitors, 2.0).await;
    assert_eq!(run("all"), expected);
    run("retry g admin merge 1 --wait");
    wait_until_folded(&monitors, 1.0).await;
    assert_eq!(
        run("retry g admin scrub; retry g admin erase --wait; all"),
        expected
    );

    cluster.hosts.iter_mut().for_each(|host| host.kill());
    let data = cluster.hosts[0].folder.join("data/replicas");
    run(&format!("! grep -r secret-name {}", data.display()));
    let directories = Vec::from_iter(
        cluster
            .hosts
            .iter()
            .map(|host| format!("--from-data-dir {}/data", host.folder.display())),
    );
    let other = Cluster::start(1, 1).await;
    let restore = format!(
        "g backup create saved {} >&2; export GODWIT_CONNECT={}; g backup restore saved >&2; all",
        directories.join(" "),
        other.addresses()[0]
    );
    assert_eq!(run(&restore), expected);
}
