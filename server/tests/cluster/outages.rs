//! Nobody waits in silence: lost quorums, restored clusters and hanging hosts are reported or routed around.

use std::time::Duration;

use client::{KeyRange, WatchError, WatchFrom, WatchOptions};

use super::harness::{Cluster, PATIENCE, admin, eventually, godwit, until};
use super::monitoring::{get, samples};

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_cut_off_says_so_to_watchers_probes_and_operators() {
    let mut cluster = Cluster::processes(3);
    let monitors: Vec<String> = cluster.hosts.iter_mut().map(|host| host.monitor()).collect();
    cluster.launch().await;
    let client = cluster.client().await;
    let impatient = client.clone().with_deadline(Duration::from_secs(5));
    let mut watch = eventually("a watch begins within its short deadline", || async {
        let begun = impatient.watch(KeyRange::all(), WatchOptions::default()).await;
        begun.map_err(|error| error.to_string())
    })
    .await;
    let home = cluster.index_of(cluster.shards().await[0].home).await;
    let signal_others = |name| (1..3).for_each(|offset| cluster.hosts[(home + offset) % 3].signal(name));
    signal_others("STOP");

    let monitor = &monitors[home];
    until("the host is not ready", || {
        get(monitor, "/readyz")
            .1
            .contains("no quorum of the placement group and 1 shards")
    })
    .await;
    let seen = samples(monitor);
    assert_eq!(
        [
            "godwit_ready",
            "godwit_controller",
            "godwit_raft_groups_without_leader"
        ]
        .map(|name| seen[name]),
        [0.0, 0.0, 1.0]
    );
    let (code, _, warning) = godwit(&["--connect", &cluster.hosts[home].address, "admin", "hosts"]);
    assert!(code == Some(0) && warning.contains("may be stale"), "{warning}");
    let ended = tokio::time::timeout(PATIENCE, watch.next())
        .await
        .unwrap()
        .unwrap_err()
        .to_string();
    assert!(ended.contains("cannot reach a quorum"), "{ended}");

    signal_others("CONT");
    until("the host is ready", || get(monitor, "/readyz").0 == 200).await;
    client.put("k", "v").await.unwrap();
    let from = WatchFrom::Position(watch.position());
    let mut resumed = client
        .watch(
            KeyRange::all(),
            WatchOptions {
                from,
                previous: false,
            },
        )
        .await
        .unwrap();
    assert_eq!(resumed.next().await.unwrap().events.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_of_a_restored_cluster_get_errors() {
    let mut cluster = Cluster::start(1, 1).await;
    let (client, address) = (cluster.client().await, cluster.hosts[0].address.clone());
    let directory = cluster.hosts[0].folder.join("backup");
    let backup = |verb| {
        assert_eq!(
            godwit(&["--connect", &address, "backup", verb, directory.to_str().unwrap()]).0,
            Some(0)
        )
    };
    client.put("k", "saved").await.unwrap();
    backup("create");
    let kept = client.put("k", "lost").await.unwrap().revision;
    let mut running = client
        .watch(KeyRange::all(), WatchOptions::default())
        .await
        .unwrap();
    cluster.hosts[0].kill();
    std::fs::remove_dir_all(cluster.hosts[0].folder.join("data")).unwrap();
    cluster.launch().await;
    backup("restore");

    let ended = tokio::time::timeout(PATIENCE, running.next()).await.unwrap();
    assert!(matches!(ended, Err(WatchError::WrongCluster { .. })), "{ended:?}");
    let options = WatchOptions {
        from: WatchFrom::After(kept),
        previous: false,
    };
    let resumed = cluster.client().await.watch(KeyRange::all(), options).await.err();
    assert!(
        matches!(resumed, Some(WatchError::Compacted { oldest, .. }) if oldest > kept),
        "{resumed:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_endpoint_or_log_reader_holds_up_nothing() {
    let mut cluster = Cluster::processes(3);
    let host = &mut cluster.hosts[1];
    // The host holds both ends of a pipe that is full already.
    let pipe = host.folder.join("unread").display().to_string();
    host.wrap(&format!(
        "mkfifo {pipe}; exec 1<>{pipe} 2>&1; timeout 1 cat /dev/zero; exec"
    ));
    cluster.launch().await;
    cluster.hosts[0].signal("STOP");
    cluster.client().await.put("k", "v").await.unwrap();
    eventually("the host is marked down", || async {
        let hosts = cluster
            .admin_of(&[2])
            .hosts()
            .await
            .map_err(|e| e.to_string())?
            .hosts;
        (hosts[0].state == "down")
            .then_some(())
            .ok_or(format!("{hosts:?}"))
    })
    .await;
    // A change, which could not be repeated had it been sent to the first endpoint.
    admin(&cluster, &["cordon", "3"]);
    cluster.hosts[1].signal("TERM");
    assert!(cluster.hosts[1].wait_for_end().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_host_logs_nothing_and_an_election_or_a_migration_one_line() {
    // Short windows make the balancer run while the log is watched.
    let cluster = Cluster::start_with(1, 1, &["profiler.window_ms=1000"]).await;
    let log = || cluster.hosts[0].log();
    super::reshaping::split(&cluster, 1, "m").await;
    cluster.wait_until_settled(2).await;
    until("the split is logged", || {
        log().matches("migration ended").count() == 1 && log().matches("became the leader").count() == 2
    })
    .await;
    let before = log();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(log(), before);
    assert!(before.lines().count() < 12, "{before}");
}

#[tokio::test(flavor = "multi_thread")]
async fn gets_of_a_shard_without_a_quorum_fail_and_do_not_hold_up_others_at_their_host() {
    let mut cluster = Cluster::start(4, 4).await;
    let shards = cluster.shards().await;
    let hosts = |at: usize| Vec::from_iter(shards[at].replicas.iter().map(|replica| replica.host_id));
    let (lost, kept) = (0..shards.len())
        .flat_map(|a| (0..shards.len()).map(move |b| (a, b)))
        .find(|&(a, b)| {
            hosts(b).contains(&shards[a].home) && hosts(a).iter().any(|host| !hosts(b).contains(host))
        })
        .expect("the shards have different voters");
    if shards[kept].home != shards[lost].home {
        let (shard, to) = (shards[kept].shard_id.to_string(), shards[lost].home.to_string());
        admin(&cluster, &["home", &shard, "--to", &to, "--wait"]);
    }
    let key = |at: usize| [&shards[at].start[..], &b"\0"[..]].concat();
    let client = cluster.client().await;
    client.put(key(kept), "v").await.unwrap();
    client.put(key(lost), "v").await.unwrap();
    let mut stopped = Vec::new();
    for host in hosts(lost).into_iter().filter(|host| *host != shards[lost].home) {
        stopped.push(cluster.index_of(host).await);
    }
    stopped.into_iter().for_each(|at| cluster.hosts[at].kill());
    let healthy = async {
        for _ in 0..200 {
            let hasty = client.with_deadline(Duration::from_millis(10));
            let (failed, found) = tokio::join!(hasty.get(key(lost)), client.get(key(kept)));
            assert!(failed.is_err() && found.unwrap().pair.is_some());
        }
    };
    let patient = client.with_deadline(2 * PATIENCE);
    tokio::select! {
        Ok(found) = patient.get(key(lost)) => panic!("{found:?}"),
        served = tokio::time::timeout(PATIENCE, healthy) => served.unwrap(),
    }
}
