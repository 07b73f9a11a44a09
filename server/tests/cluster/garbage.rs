//! Old versions and log entries go away by themselves.

use super::harness::{Cluster, until};
use super::monitoring::samples;

const MIB: f64 = (1 << 20) as f64;

/// Three hosts with one shard, and the addresses of their metrics.
async fn start(settings: &[&str]) -> (Cluster, Vec<String>) {
    let (mut cluster, mut monitors) = (Cluster::processes(3), Vec::new());
    for host in &mut cluster.hosts {
        host.settings.extend(settings.iter().map(ToString::to_string));
        monitors.push(host.monitor());
        host.start("");
    }
    cluster.init(1).await;
    cluster.wait_until_settled(1).await;
    (cluster, monitors)
}

async fn until_all(monitors: &[String], metric: &str, holds: fn(f64) -> bool) {
    until(metric, || {
        monitors.iter().all(|monitor| holds(samples(monitor)[metric]))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_shard_collects_its_garbage_and_hibernates() {
    let (cluster, monitors) = start(&[
        "limits.retention_ms=2000",
        "watch.progress_interval_ms=1000",
        "checkpoint.interval_ms=200",
        "raft.hibernate_after_ms=2000",
    ])
    .await;
    let client = cluster.client().await;
    for key in ["kept", "deleted", "kept"] {
        client.put(key, "value").await.unwrap();
    }
    client.delete("deleted").await.unwrap();
    until_all(&monitors, "godwit_storage_versions", |count| count == 1.0).await;
    until_all(&monitors, "godwit_raft_groups_hibernating", |count| count == 1.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wal_shrinks_behind_checkpoints() {
    let (cluster, monitors) = start(&[
        "log.segment_bytes=262144",
        "checkpoint.interval_ms=200",
        "raft.hibernate_after_ms=0",
    ])
    .await;
    let (client, value) = (cluster.client().await, vec![7; 64 << 10]);
    for _ in 0..64 {
        client.put("key", value.clone()).await.unwrap();
    }
    until_all(&monitors, "godwit_raft_log_bytes", |bytes| bytes < 2.0 * MIB).await;

    // These change nothing, so no checkpoint is due.
    for _ in 0..128 {
        client.put_if_absent("key", value.clone()).await.unwrap();
    }
    until_all(&monitors, "godwit_raft_log_live_bytes", |bytes| bytes < 6.0 * MIB).await;
}
