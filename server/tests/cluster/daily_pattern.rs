//! On default settings a cluster learns a daily pattern, and moves a home and its quorum ahead of the load.
//!
//! Two regions work in alternating shifts with an idle hour between them. A policy that follows past accesses
//! has no reason to move a shard to the next region during that hour.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use client::Client;
use futures_util::future::join_all;
use serde_json::Value;

use super::harness::{Cluster, admin, eventually, godwit};

/// A day takes 29 seconds, and a window of five minutes 100 ms.
const CLOCK_SPEED: u64 = 3_000;
const REGIONS: [&str; 2] = ["east", "west"];
const SHIFT_MINUTES: u64 = 180;
/// The minutes of a shift that have load.
const BUSY: Range<u64> = 45..165;
/// One key in each shard.
const KEYS: [&[u8]; 4] = [b"\x10", b"\x50", b"\x90", b"\xd0"];
/// A busy machine skips windows and delays training, which has the lowest priority.
const PATIENCE: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(10);

/// Workload time.
fn minute() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_millis() as u64 * CLOCK_SPEED / 60_000
}

async fn wait_until(wanted: u64) {
    while minute() < wanted {
        tokio::time::sleep(PAUSE).await;
    }
}

async fn start() -> Cluster {
    let mut cluster = Cluster::processes(4);
    for (index, host) in cluster.hosts.iter_mut().enumerate() {
        let region = REGIONS[index / 2];
        host.zone = format!("{region}-{}", index % 2 + 1);
        host.settings = vec![
            format!("region={region}"),
            format!("profiler.clock_speed={CLOCK_SPEED}"),
        ];
        host.start("");
    }
    let first = cluster.admin_of(&[0]);
    eventually("the first host listens", || async {
        first.status().await.map_err(|e| e.to_string())
    })
    .await;
    let address = &cluster.hosts[0].address;
    let (code, _, err) = godwit(&[
        "--connect",
        address,
        "init",
        "--hosts=4",
        "--shards=4",
        "--survive=zone",
    ]);
    assert_eq!(code, Some(0), "{err}");
    cluster.wait_until_settled(KEYS.len()).await;
    cluster
}

/// The shards that have their home and two of three voters on `hosts`.
fn shards_on(cluster: &Cluster, hosts: &[u64]) -> BTreeSet<u64> {
    let is_near = |host: &Value| host.as_u64().is_some_and(|host| hosts.contains(&host));
    let shards = admin(cluster, &["shards"]);
    let placed = shards["shards"].as_array().unwrap().iter().filter(|shard| {
        let replicas = shard["replicas"].as_array().unwrap().iter();
        let voters: Vec<_> = replicas.filter(|replica| replica["role"] == "voter").collect();
        let near = voters.iter().filter(|voter| is_near(&voter["host_id"])).count();
        is_near(&shard["home"]) && (near, voters.len()) == (2, 3)
    });
    placed.map(|shard| shard["shard_id"].as_u64().unwrap()).collect()
}

/// Increments the counter in `key` and reads it back until minute `end`.
async fn work(client: &Client, key: &'static [u8], counter: &mut u64, end: u64) {
    while minute() < end {
        *counter += 1;
        client.put(key, counter.to_string()).await.unwrap();
        for _ in 0..4 {
            let pair = client.get(key).await.unwrap().pair.unwrap();
            assert_eq!((pair.version, pair.value), (*counter, counter.to_string().into()));
        }
        tokio::time::sleep(3 * PAUSE).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_default_cluster_trains_a_model_and_moves_home_and_quorum_before_the_load() {
    let cluster = start().await;
    let known = cluster.admin().hosts().await.unwrap().hosts;
    let hosts = REGIONS.map(|region| {
        let of_region = known.iter().filter(|host| host.region == region);
        of_region.map(|host| host.host_id).collect::<Vec<_>>()
    });
    let clients = [
        cluster.client_from("east-1").await,
        cluster.client_from("west-1").await,
    ];
    let balancer = || admin(&cluster, &["status"])["balancer"].take();
    eventually("the moving average is in charge at first", || async {
        let status = balancer();
        let collects = status["reason"].to_string().contains("of 576 windows");
        let is_average = status["policy"] == "burn-model" && status["forecaster"] == "ewma-0.02";
        (collects && is_average).then_some(()).ok_or(status.to_string())
    })
    .await;

    let started = Instant::now();
    let mut counters = [0; KEYS.len()];
    // The regions to which the model has moved a shard ahead of their load.
    let mut anticipated = BTreeSet::new();
    let mut shift = minute() / SHIFT_MINUTES;
    while anticipated.len() < REGIONS.len() {
        let (region, next) = (shift as usize % 2, (shift as usize + 1) % 2);
        let end = shift * SHIFT_MINUTES + BUSY.end;
        wait_until(shift * SHIFT_MINUTES + BUSY.start).await;
        let workers = KEYS.into_iter().zip(&mut counters);
        join_all(workers.map(|(key, counter)| work(&clients[region], key, counter, end))).await;
        let served = shards_on(&cluster, &hosts[region]);
        let status = balancer();
        shift += 1;
        // The next region's load starts only after this observation, however long it takes.
        wait_until(shift * SHIFT_MINUTES + BUSY.start - 1).await;
        let ready = shards_on(&cluster, &hosts[next]);
        println!(
            "{:.0?}: {served:?} in {}, then {ready:?} in {}; {} {}",
            started.elapsed(),
            REGIONS[region],
            REGIONS[next],
            status["forecaster"],
            status["reason"]
        );
        if status["reason"] == "it is the active model" && !served.is_disjoint(&ready) {
            anticipated.insert(next);
        }
        assert!(
            started.elapsed() < PATIENCE,
            "no move ahead of the load: {status}"
        );
    }
    let (_, text, _) = godwit(&["--connect", &cluster.hosts[3].address, "admin", "status"]);
    assert!(text.contains("burn-model, forecasting with burn-"), "{text}");
}
