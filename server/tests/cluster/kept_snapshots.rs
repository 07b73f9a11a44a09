//! A snapshot that is being read outlasts the retention period, in all its shards.

use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use client::{Client, KeyRange, ReadError, WatchOptions};

use super::compat::query;
use super::harness::{Cluster, eventually};

const SETTINGS: [&str; 3] = [
    "limits.retention_ms=10000",
    "watch.progress_interval_ms=1000",
    "limits.scan_pairs_max=1",
];

/// Returns once the export has begun. It then blocks on its pipe, within its first value.
fn begin_export(cluster: &Cluster, flags: &[&str]) -> Child {
    let mut export = Command::new(env!("CARGO_BIN_EXE_godwit"))
        .args(["--connect", &cluster.hosts[0].address, "kv", "export"])
        .args(flags)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    export.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    export
}

/// Calls `meanwhile` until a snapshot that nobody reads has expired.
async fn outlast_retention(client: &Client, meanwhile: impl AsyncFn()) {
    let written = client.put("idle", "old").await.unwrap();
    client.put("idle", "new").await.unwrap();
    eventually("old versions expire", || async {
        meanwhile().await;
        match client.get_at("idle", written.revision).await {
            Err(ReadError::Compacted { .. }) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
    // The other shards expire theirs within a pass of their own.
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        meanwhile().await;
    }
}

async fn cluster_of_three_shards() -> Cluster {
    let cluster = Cluster::start_with(1, 1, &SETTINGS).await;
    for key in ["j", "h"] {
        query(&cluster, &format!("admin split 1 --at {key} --wait")).await;
    }
    cluster.wait_until_settled(3).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_exports_show_one_instant() {
    let cluster = cluster_of_three_shards().await;
    query(&cluster, "collection create users").await;
    let client = cluster.client().await;
    let user = client.entity("users", "ann").unwrap();
    for key in ["k1", "k2", "k3"] {
        client.put(key, vec![b'v'; 500_000]).await.unwrap();
        user.put(key, vec![b'v'; 500_000]).await.unwrap();
    }
    client.put("kz", "old").await.unwrap();
    user.put("kz", "old").await.unwrap();
    let exports = [["--prefix", "k"], ["--entity", "users/ann"]].map(|it| begin_export(&cluster, &it));
    client.put("kz", "new").await.unwrap();
    user.put("kz", "new").await.unwrap();
    outlast_retention(&client, async || ()).await;
    for export in exports {
        let ended = export.wait_with_output().unwrap();
        let lines = String::from_utf8(ended.stdout).unwrap();
        assert!(ended.status.success() && lines.lines().count() == 4);
        assert!(lines.lines().last().unwrap().contains("old"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_of_one_shard_by_token_keep_the_others_through_changing_clients() {
    let cluster = cluster_of_three_shards().await;
    let client = cluster.client().await;
    client.put("a", "old").await.unwrap();
    client.put("z", "old").await.unwrap();
    // The shard of `idle` has no revision yet, so nothing of it is kept.
    let token = client.snapshot(KeyRange::all()).await.unwrap().token();
    let read = async |key: &'static str| {
        let reader = cluster.client().await;
        let snapshot = reader.snapshot_at(&token, KeyRange::prefix(key)).unwrap();
        snapshot.get(key).await.map(|found| found.pair.unwrap().value)
    };
    client.put("z", "new").await.unwrap();
    outlast_retention(&client, async || assert_eq!(read("a").await.unwrap(), "old")).await;
    assert_eq!(read("z").await.unwrap(), "old");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_is_catching_up_keeps_its_start() {
    let cluster = Cluster::start_with(1, 2, &SETTINGS).await;
    let client = cluster.client().await;
    // `idle` lies in the other shard.
    let (key, keys) = (&b"\xf0"[..], KeyRange::prefix(&b"\xf0"[..]));
    client.put(key, "old").await.unwrap();
    let token = client.snapshot(keys.clone()).await.unwrap().token();
    for _ in 0..8 {
        client.put(key, vec![b'v'; 20_000]).await.unwrap();
    }
    let options = WatchOptions {
        from: client.after_snapshot(&token).unwrap(),
        previous: false,
    };
    let read_a_little = async || {
        let mut watch = client.watch(keys.clone(), options.clone()).await.unwrap();
        watch.next().await.unwrap();
    };
    outlast_retention(&client, read_a_little).await;
}
