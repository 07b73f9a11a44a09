//! Splits: reads, writes, scans, watches and leases go on over them, and they end whoever dies.

use std::collections::BTreeMap;

use super::harness::{Cluster, admin, check_all, eventually, godwit, keys, write_all};
use super::reshaping::{Change, dies_at, everything_goes_on_during, move_replica, ranges, split};

/// Keys that hang on a lease, one on each side of the first split.
const LEASED: [&str; 2] = ["$leased", "leased"];

#[tokio::test(flavor = "multi_thread")]
async fn everything_goes_on_while_a_shard_is_split() {
    let cluster = Cluster::start(4, 1).await;
    let client = cluster.client().await;
    let shard = cluster.shards().await.remove(0).shard_id;
    let splits = async {
        assert_eq!(split(&cluster, shard, "4key19").await, "");
        let upper = cluster
            .shards()
            .await
            .into_iter()
            .find(|known| known.shard_id != shard);
        let upper = upper.unwrap().shard_id;
        assert_eq!(split(&cluster, upper, "=key28").await, "");
        assert_eq!(split(&cluster, shard, "").await, "", "where it has two halves");
        let ranges = ranges(&cluster).await;
        assert_eq!(ranges.len(), 4);
        assert!(ranges.windows(2).all(|pair| pair[0].1 == pair[1].0), "{ranges:?}");
        assert_ne!(split(&cluster, shard, "zzz").await, "", "a key of another shard");
    };
    everything_goes_on_during(splits, &client, LEASED).await;
}

/// The new shard is a shard like any other: its replicas move, and a host that was away gets its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_shard_moves_and_survives_a_power_cut() {
    let mut cluster = Cluster::start(4, 1).await;
    let client = cluster.client().await;
    let acknowledged = write_all(&client, &keys(60), "kept").await;
    let parent = cluster.shards().await.remove(0);
    assert_eq!(split(&cluster, parent.shard_id, "?key30").await, "");
    let shards = cluster.shards().await;
    let made = shards
        .iter()
        .find(|known| known.shard_id != parent.shard_id)
        .unwrap();
    move_replica(&cluster, made, made.home).await;
    check_all(&client, &acknowledged).await;
    // So do the old shard's: a new replica reads the log from before the split.
    move_replica(&cluster, &parent, parent.home).await;
    // It leads afterwards, as the one did that it took over from.
    cluster.wait_until_settled(2).await;
    check_all(&client, &acknowledged).await;
    for host in &mut cluster.hosts {
        host.kill();
    }
    for host in &mut cluster.hosts {
        host.start("");
    }
    cluster.wait_until_settled(2).await;
    check_all(&cluster.client().await, &acknowledged).await;
    let endpoint = cluster.hosts[0].address.as_str();
    let (code, _, error) = godwit(&["--connect", endpoint, "admin", "split", "77", "--at", "x"]);
    assert!(code != Some(0) && error.contains("no shard 77"), "{error}");
}

/// A shard that grows is parted by itself, until its parts are small enough.
#[tokio::test(flavor = "multi_thread")]
async fn a_shard_that_becomes_too_large_is_split() {
    let settings = ["shards.bytes_max=65536", "shards.count_max=4"];
    let cluster = Cluster::start_with(3, 1, &settings).await;
    let client = cluster.client().await;
    let mut acknowledged = BTreeMap::new();
    for round in 0..4 {
        let some: Vec<String> = (0..16).map(|number| format!("{round}{number:02}")).collect();
        acknowledged.extend(write_all(&client, &some, &"v".repeat(4_096)).await);
    }
    eventually("there are as many shards as there may be", || async {
        match cluster.shards().await.len() {
            4 => Ok(()),
            count => Err(format!("{count}")),
        }
    })
    .await;
    cluster.wait_until_settled(4).await;
    check_all(&client, &acknowledged).await;
    let reasons: Vec<String> = cluster
        .migrations()
        .await
        .into_iter()
        .filter(|known| known.kind == "split")
        .map(|known| known.reason)
        .collect();
    assert!(
        reasons.iter().all(|reason| reason.contains("65536 at most")),
        "{reasons:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_size_limit_rises_with_the_32nd_replica_of_a_host() {
    let cluster = Cluster::start_with(1, 31, &["capacity_bytes=32GiB"]).await;
    let limit = || admin(&cluster, &["limits"])["shard_bytes_max"].as_u64();
    assert_eq!(limit(), Some(512 << 20));
    let shards = cluster.shards().await;
    let first = shards.iter().find(|shard| shard.start.is_empty()).unwrap();
    assert_eq!(split(&cluster, first.shard_id, "\x01").await, "");
    assert_eq!(limit(), Some(1 << 30));
    let (_, shown, _) = godwit(&["--connect", &cluster.hosts[0].address, "admin", "limits"]);
    assert!(shown.contains("shards are split above"), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reaching_the_capacity_or_the_cap_on_shards_raises_an_alarm() {
    let settings = [
        "shards.bytes_max=65536",
        "shards.count_max=2",
        "capacity_bytes=1MiB",
    ];
    let cluster = Cluster::start_with(3, 1, &settings).await;
    let address = &cluster.hosts[0].address;
    super::harness::wait_for_no_alarms(address).await;
    write_all(
        &cluster.client().await,
        &super::harness::keys(16),
        &"v".repeat(65_536),
    )
    .await;
    eventually("both alarms are raised", || async {
        let (_, alarms, _) = godwit(&["--connect", address, "admin", "alarms"]);
        (alarms.contains("CAPACITY") && alarms.contains("SHARDCAP"))
            .then_some(())
            .ok_or(alarms)
    })
    .await;
}

macro_rules! dies {
    ($($name:ident: $point:literal;)*) => { $(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            dies_at($point, Change::Split).await;
        }
    )* };
}

dies! {
    controller_dies_before_the_range_is_parted: "controller.leave_proposed.after";
    controller_dies_when_the_range_is_parted: "controller.leave_splitting.before";
    controller_dies_when_the_split_is_taken_over: "controller.leave_splitting.after";
    controller_dies_when_the_replicas_are_made: "controller.leave_settling.before";
    all_hosts_die_before_they_copy_ahead: "shard.split.stage";
    all_hosts_die_before_they_make_their_replicas: "shard.split.before_write";
    all_hosts_die_before_their_replicas_have_a_name: "shard.split.before_rename";
    all_hosts_die_when_their_replicas_are_made: "shard.split.after_rename";
}
