//! Hot ranges are cut and spread within the first window, and the status shows the moves that are left.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;

use super::harness::{Cluster, admin, eventually, eventually_within, godwit};

const PATIENCE: Duration = Duration::from_secs(120);

/// Default clocks, and steady reads of the keys that `key` gives for rising numbers.
async fn under_load(key: fn(u64) -> u64) -> (Cluster, tokio::task::JoinHandle<()>) {
    let cluster = Cluster::start_with(3, 1, &["shards.accesses_max_per_s=100"]).await;
    let client = cluster.client_from("z1").await;
    let load = tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_millis(250));
        for first in (0..).step_by(60) {
            ticks.tick().await;
            try_join_all((first..first + 60).map(|at| client.get(format!("k{:08}", key(at)))))
                .await
                .unwrap();
        }
    });
    (cluster, load)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hot_range_is_cut_in_several_places_and_gets_a_home_on_every_host() {
    let (cluster, load) = under_load(|at| at % 60).await;
    eventually_within(PATIENCE, "the range is spread", || async {
        let homes = Vec::from_iter(cluster.shards().await.iter().map(|shard| shard.home));
        let is_spread = homes.len() >= 4 && BTreeSet::from_iter(homes.clone()) == BTreeSet::from([1, 2, 3]);
        is_spread.then_some(()).ok_or(format!("{homes:?}"))
    })
    .await;
    assert!(!load.is_finished(), "a read failed");
    load.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn sequential_keys_are_not_split_and_admin_hot_says_so() {
    let (cluster, load) = under_load(|at| at).await;
    eventually_within(PATIENCE, "there is a verdict", || async {
        let hot = admin(&cluster, &["hot"]);
        (hot["shards"][0]["verdict"] == "sequential")
            .then_some(())
            .ok_or(hot.to_string())
    })
    .await;
    assert_eq!(cluster.shards().await.len(), 1);
    load.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_counts_the_moves_of_a_drain_that_are_not_yet_proposed() {
    let cluster = Cluster::start(4, 4).await;
    let shards = cluster.shards().await;
    let held = shards
        .iter()
        .flat_map(|shard| &shard.replicas)
        .filter(|it| it.host_id == 3)
        .count();
    admin(&cluster, &["pause", "drain"]);
    admin(&cluster, &["drain", "3"]);
    let shows = async |wanted: String| {
        let (_, text, _) = godwit(&["--connect", &cluster.hosts[0].address, "admin", "status"]);
        let is_shown = text
            .lines()
            .any(|line| line.contains("moves left") && line.contains(&wanted));
        is_shown.then_some(()).ok_or(text)
    };
    eventually("the drain is shown", || shows(format!("drain: {held} moves"))).await;
    admin(&cluster, &["resume", "drain"]);
    eventually("nothing is left", || shows("none".to_owned())).await;
}
