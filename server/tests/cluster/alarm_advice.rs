//! An alarm clears when its advice is followed. The other alarms are tested with their causes.

use std::path::PathBuf;
use std::time::Duration;

use client::{Action, KeyRange, Transaction};

use super::harness::{Cluster, admin, check_all, eventually, godwit, keys, wait_for_no_alarms, write_all};

async fn wait_for_alarm(cluster: &Cluster, kind: &str) {
    eventually("the alarm is raised", || async {
        let (_, alarms, _) = godwit(&["--connect", &cluster.hosts[0].address, "admin", "alarms"]);
        alarms.contains(kind).then_some(()).ok_or(alarms)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn raising_the_capacity_and_the_cap_on_shards_resumes_splits() {
    let settings = [
        "shards.bytes_max=700000",
        "shards.count_max=1",
        "capacity_bytes=1MiB",
    ];
    let mut cluster = Cluster::start_with(1, 1, &settings).await;
    write_all(&cluster.client().await, &keys(16), &"v".repeat(65_536)).await;
    wait_for_alarm(&cluster, "CAPACITY").await;
    wait_for_alarm(&cluster, "SHARDCAP").await;
    cluster.hosts[0].kill();
    cluster.hosts[0].settings = [settings[0], "shards.count_max=9", "capacity_bytes=1GiB"]
        .map(String::from)
        .into();
    cluster.hosts[0].start("");
    cluster.wait_until_settled(2).await;
    wait_for_no_alarms(&cluster.hosts[0].address).await;
    assert_eq!(
        cluster.admin().hosts().await.unwrap().hosts[0].capacity_bytes,
        1 << 30
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_waits_until_there_is_room_for_its_copy() {
    let mut cluster = Cluster::start(1, 1).await;
    let acknowledged = write_all(&cluster.client().await, &keys(16), &"v".repeat(65_536)).await;
    let restart = |cluster: &mut Cluster, reserve: &str| {
        cluster.hosts[0].kill();
        cluster.hosts[0].settings = ["shards.bytes_max=700000", reserve].map(String::from).into();
        cluster.hosts[0].start("");
    };
    restart(&mut cluster, "storage.free_bytes_min=1000TiB");
    wait_for_alarm(&cluster, "POSTPONED").await;
    wait_for_alarm(&cluster, "a split needs").await;
    assert!(cluster.migrations().await.iter().all(|it| it.kind != "split"));
    restart(&mut cluster, "storage.free_bytes_min=1MiB");
    cluster.wait_until_settled(2).await;
    wait_for_no_alarms(&cluster.hosts[0].address).await;
    check_all(&cluster.client().await, &acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_waits_until_there_is_room_for_its_copy() {
    let mut cluster = Cluster::start(1, 2).await;
    cluster
        .client()
        .await
        .put(vec![0xf0], vec![7; 65_536])
        .await
        .unwrap();
    let restart = |cluster: &mut Cluster, reserve: &str| {
        cluster.hosts[0].kill();
        cluster.hosts[0].settings = vec![format!("storage.free_bytes_min={reserve}")];
        cluster.hosts[0].start("");
    };
    restart(&mut cluster, "1000TiB");
    cluster.wait_until_settled(2).await;
    wait_for_alarm(&cluster, "NOSPACE").await;
    admin(&cluster, &["merge", "1"]);
    wait_for_alarm(&cluster, "a merge needs").await;
    assert_eq!(cluster.shards().await.len(), 2);
    restart(&mut cluster, "1MiB");
    cluster.wait_until_settled(1).await;
    wait_for_no_alarms(&cluster.hosts[0].address).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_host_relieves_hosts_that_are_at_their_capacity() {
    let mut cluster = Cluster::start_with(3, 8, &["capacity_bytes=1MiB", "profiler.window_ms=1000"]).await;
    let client = cluster.client().await;
    for shard in 0..8_u8 {
        client.put(vec![shard * 32 + 1], vec![7; 128_000]).await.unwrap();
    }
    wait_for_alarm(&cluster, "CAPACITY").await;
    let new = cluster.add_host();
    cluster.hosts[new].settings = cluster.hosts[0].settings.clone();
    cluster.hosts[new].start("");
    wait_for_no_alarms(&cluster.hosts[0].address).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrected_file_of_round_trips_is_read_again() {
    const MATRIX: &str = "from,to,micros\nz1,z1,500\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, MATRIX).unwrap();
    let setting = format!("balancer.rtt_matrix={}", file.path().display());
    let cluster = Cluster::start_with(1, 1, &[&setting, "profiler.window_ms=1000"]).await;
    std::fs::write(&file, "").unwrap();
    wait_for_alarm(&cluster, "RTT").await;
    std::fs::write(&file, MATRIX).unwrap();
    wait_for_no_alarms(&cluster.hosts[0].address).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_and_compacting_makes_room_in_a_full_memory() {
    let cluster = Cluster::start_with(1, 1, &["limits.memory_bytes_max=160MiB", "shards.bytes_max=0"]).await;
    let client = cluster.client().await;
    let puts = |batch: u32| {
        let puts = (0..100).map(|key| Action::put(format!("{batch}/{key:x<4000}"), "v"));
        puts.fold(Transaction::new(), Transaction::then)
    };
    // A refusal that outlasts a checkpoint is not due to a burst.
    let (writer, mut batches) = (client.with_deadline(Duration::from_secs(4)), 0);
    while !format!("{:?}", writer.transact(puts(batches)).await.err()).contains("memory limit") {
        batches += 1;
        assert!(batches < 500, "the memory never filled");
    }
    for batch in (0..batches).step_by(2) {
        let range = KeyRange {
            start: format!("{batch}/").into(),
            end: format!("{batch}0").into(),
        };
        client
            .transact(Transaction::new().then(Action::delete_range(range)))
            .await
            .unwrap();
    }
    client
        .compact("k", client.delete("k").await.unwrap().revision)
        .await
        .unwrap();
    for batch in batches..batches + batches / 10 {
        eventually("new keys are accepted", || async {
            writer.transact(puts(batch)).await.map_err(|e| e.to_string())
        })
        .await;
    }
    wait_for_no_alarms(&cluster.hosts[0].address).await;
}

/// Ends the third host at the merge entry, and returns its files of the target and the source.
async fn crash_in_a_merge(cluster: &mut Cluster) -> [PathBuf; 2] {
    wait_for_no_alarms(&cluster.hosts[0].address).await;
    cluster.hosts[2].kill();
    cluster.hosts[2].start("shard.absorb.before_copy");
    cluster.wait_until_settled(2).await;
    let shards = cluster.shards().await;
    admin(cluster, &["merge", "1"]);
    let host = &mut cluster.hosts[2];
    host.wait_for_end();
    [&shards[0], &shards[1]].map(|shard| {
        let mut files = shard.replicas.iter().map(|replica| {
            let name = format!("data/replicas/s{}-r{}", shard.shard_id, replica.replica_id);
            host.folder.join(name)
        });
        files.find(|file| file.exists()).unwrap()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_whose_merge_source_is_damaged_is_replaced() {
    let mut cluster = Cluster::start(3, 2).await;
    let client = cluster.client().await;
    let written = write_all(&client, &keys(10), "v").await;
    let [target, source] = crash_in_a_merge(&mut cluster).await;
    // Another replica's file counts as damage.
    std::fs::copy(&target, &source).unwrap();
    cluster.hosts[2].start("");
    eventually("both files are set aside and the replica is replaced", || async {
        let are_kept = [&target, &source].map(|file| file.with_extension("damaged").exists());
        let shards = cluster.shards().await;
        let is_done = are_kept == [true; 2] && shards.len() == 1 && shards[0].replicas.len() == 3;
        is_done.then_some(()).ok_or(format!("{are_kept:?} {shards:?}"))
    })
    .await;
    wait_for_no_alarms(&cluster.hosts[0].address).await;
    check_all(&client, &written).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merge_ends_although_one_host_has_lost_the_target() {
    let mut cluster = Cluster::start(3, 2).await;
    let client = cluster.client().await;
    let written = write_all(&client, &keys(10), "v").await;
    let [target, source] = crash_in_a_merge(&mut cluster).await;
    std::fs::remove_file(target).unwrap();
    cluster.hosts[2].start("");
    crate::harness::until("the source is destroyed", || !source.exists()).await;
    cluster.wait_until_settled(1).await;
    check_all(&client, &written).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_a_host_that_is_stuck_in_a_merge_ends_the_merge() {
    let mut cluster = Cluster::start(3, 2).await;
    let client = cluster.client().await;
    let written = write_all(&client, &keys(10), "v").await;
    let [target, source] = crash_in_a_merge(&mut cluster).await;
    std::fs::remove_file(source).unwrap();
    // While its shard has no quorum without it, the stuck replica is not set aside.
    cluster.hosts[1].kill();
    cluster.hosts[2].start("");
    wait_for_alarm(&cluster, "STUCK").await;

    cluster.hosts[2].kill();
    assert!(target.exists());
    cluster.hosts[1].start("");
    let new = cluster.add_host();
    cluster.hosts[new].start("");
    eventually("the new host has joined", || async {
        let hosts = cluster
            .admin_of(&[0, 1])
            .hosts()
            .await
            .map_err(|e| e.to_string())?
            .hosts;
        (hosts.len() == 4).then_some(()).ok_or(format!("{hosts:?}"))
    })
    .await;
    let stuck = &cluster.hosts[2].address;
    // HOSTDOWN may still be the second host's. Only a host that is down is given up by its decommission.
    eventually("the stuck host is down", || async {
        let hosts = cluster.admin_of(&[0, 1]).hosts().await;
        let hosts = hosts.map_err(|e| e.to_string())?.hosts;
        let is_down = hosts.iter().any(|it| it.address == *stuck && it.state == "down");
        is_down.then_some(()).ok_or(format!("{hosts:?}"))
    })
    .await;
    wait_for_alarm(&cluster, "HOSTDOWN").await;
    admin(&cluster, &["decommission", stuck, "--wait", "--timeout", "90"]);
    wait_for_no_alarms(&cluster.hosts[0].address).await;
    assert_eq!(cluster.shards().await.len(), 1);
    check_all(&client, &written).await;
}
