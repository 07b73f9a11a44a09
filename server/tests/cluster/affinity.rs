//! A cluster finds its tenants' borders, says why it split, and merges again what no longer pays.

use std::time::Duration;

use client::{Action, Client, Compare, Transaction};
use futures_util::future::join_all;
use serde_json::Value;
use tokio::task::JoinSet;

use super::harness::{Cluster, check_all, eventually, godwit, write_all};

/// Three regions, with a window in each second and a day in four.
async fn start() -> Cluster {
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(["us", "eu", "ap"]) {
        host.region = region;
        host.settings = ["profiler.window_ms=21600000", "profiler.clock_speed=21600"]
            .map(str::to_owned)
            .into();
    }
    cluster.launch().await;
    cluster
}

async fn admin(cluster: &Cluster, verb: &[&str]) -> Value {
    let line = [&["--connect", &cluster.hosts[0].address, "admin", "--json"], verb].concat();
    eventually("the command succeeds", || async {
        match godwit(&line) {
            (Some(0), out, _) => Ok(serde_json::from_str(&out).unwrap()),
            (_, _, err) => Err(err),
        }
    })
    .await
}

/// Keeps up the requests of tenants until it is dropped: gets of one key, or transactions over two.
async fn load(cluster: &Cluster, tenants: &[(&str, &'static [&'static str])]) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for (zone, keys) in tenants {
        let client = cluster.client_from(zone).await;
        for _ in 0..2 {
            tasks.spawn(keep_using(client.clone(), keys));
        }
    }
    tasks
}

async fn keep_using(client: Client, keys: &'static [&'static str]) {
    loop {
        match *keys {
            [compared, written] => {
                let transaction = Transaction::new().when(Compare::absent(compared));
                drop(client.transact(transaction.then(Action::put(written, ""))).await);
            }
            _ => drop(client.get(keys[0]).await),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The ids of the shards, once they begin at `starts`.
async fn wait_for_starts(cluster: &Cluster, starts: &[&str]) -> Vec<String> {
    eventually("the shards have the expected ranges", || async {
        let mut shards = cluster.shards().await;
        shards.sort_by_key(|shard| shard.start.clone());
        let found = Vec::from_iter(shards.iter().map(|shard| shard.start.clone()));
        let ids = shards.iter().map(|shard| shard.shard_id.to_string());
        (found == starts)
            .then(|| ids.collect())
            .ok_or(format!("{found:?}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_are_split_and_merged_again_and_an_operators_split_stays() {
    let cluster = start().await;
    let client = cluster.client_from("z1").await;
    let acknowledged = write_all(&client, &["a/1", "b/1", "c/1", "z"].map(str::to_owned), "kept").await;
    admin(&cluster, &["split", "1", "--at", "x", "--reason", "archive"]).await;
    let tenants = load(&cluster, &[("z1", &["a/1"]), ("z2", &["b/1"]), ("z1", &["c/1"])]).await;
    let ids = wait_for_starts(&cluster, &["", "b/", "c/", "x"]).await;
    let explained = admin(&cluster, &["explain", &ids[2]]).await;
    assert_eq!(explained["start_split"]["cause"], "affinity", "{explained}");
    assert_eq!(explained["end_split"]["cause"], "operator", "{explained}");
    assert_eq!(explained["end_split"]["reason"], "archive", "{explained}");
    drop(tenants);
    let _moved = load(&cluster, &[("z1", &["b/1"]), ("z1", &["b/2"])]).await;
    wait_for_starts(&cluster, &["", "x"]).await;
    check_all(&client, &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_points_to_entities_when_keys_are_local_and_ranges_are_not() {
    let cluster = start().await;
    let clients = [cluster.client_from("z1").await, cluster.client_from("z2").await];
    eventually("the status has the advice", || async {
        join_all((0..1_000).map(|user| clients[user % 2].get(format!("user/{user:03}")))).await;
        let (_, out, _) = godwit(&["--connect", &cluster.hosts[0].address, "admin", "status"]);
        (out.contains("in shard 1.") && out.contains("docs/guide/entities.md"))
            .then_some(())
            .ok_or(out)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn splits_wait_for_the_operator_and_spare_transactions_and_kept_prefixes() {
    let cluster = start().await;
    admin(&cluster, &["pause", "balance"]).await;
    admin(&cluster, &["rules", "affinity", "off"]).await;
    admin(&cluster, &["rules", "together", "t/c/"]).await;
    let tenants: [(_, &[_]); 5] = [
        ("z1", &["t/a/1"]),
        ("z2", &["t/a/1", "t/b/1"]),
        ("z3", &["t/c/1"]),
        ("z3", &["t/c/2"]),
        ("z2", &["t/c/3"]),
    ];
    let _tenants = load(&cluster, &tenants).await;
    eventually("the gain is reported", || async {
        let gain = admin(&cluster, &["rules"]).await["affinity_gain"].take();
        (gain["splits"] == 1 && gain["saved_micros"] != 0)
            .then_some(())
            .ok_or(gain.to_string())
    })
    .await;
    admin(&cluster, &["rules", "affinity", "on"]).await;
    admin(&cluster, &["resume", "balance"]).await;
    wait_for_starts(&cluster, &["", "t/c/"]).await;
    admin(&cluster, &["rules", "together", "t/"]).await;
    wait_for_starts(&cluster, &[""]).await;
}
