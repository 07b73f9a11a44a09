//! Every reader of the alarms names an outage, with or without a placement quorum, and the survivors stay ready.

use std::collections::BTreeSet;

use client::proto::InitRequest;
use serde_json::Value;

use super::harness::{Cluster, admin, eventually, godwit, until, wait_for_no_alarms};
use super::monitoring::{get, samples};

fn listed(cluster: &Cluster, kind: &str) -> Vec<Value> {
    let mut alarms = admin(cluster, &["alarms"])["alarms"].as_array().unwrap().clone();
    alarms.retain(|alarm| alarm["kind"] == kind);
    alarms
}

/// The exit code and the standard output.
fn run(cluster: &Cluster, line: &str) -> (Option<i32>, String) {
    let mut arguments = vec!["--connect", &cluster.hosts[0].address];
    arguments.extend(line.split(' '));
    let (code, out, err) = godwit(&arguments);
    eprint!("{err}");
    (code, out)
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_shards_are_named_and_the_last_host_stays_ready() {
    let mut cluster = Cluster::processes(3);
    let monitor = cluster.hosts[0].monitor();
    cluster.hosts.iter_mut().for_each(|host| host.start(""));
    cluster
        .init_as(InitRequest {
            shards: 3,
            split_at: vec!["g".into(), "p".into()],
            replication_factor: 1,
            hosts: 3,
        })
        .await;
    cluster.wait_until_settled(3).await;
    let (mut held, mut lost) = ([0; 3], BTreeSet::new());
    for shard in cluster.shards().await {
        held[cluster.index_of(shard.home).await] = shard.shard_id;
    }
    // The second loss also ends the placement quorum.
    for index in [2, 1] {
        cluster.hosts[index].kill();
        lost.insert(held[index]);
        eventually("exactly the lost shards are listed", || async {
            let alarms = listed(&cluster, "UNAVAILABLE");
            let ids = alarms.iter().filter_map(|alarm| alarm["shard_id"].as_u64());
            ids.eq(lost.iter().copied())
                .then_some(())
                .ok_or(format!("{alarms:?}"))
        })
        .await;
    }
    until("the strict check fails", || {
        get(&monitor, "/readyz?strict").0 == 503
    })
    .await;
    assert_eq!(get(&monitor, "/readyz").0, 200);
    let (_, top) = run(&cluster, "top --once --interval 100");
    for part in ["2 without a home", "NOCONTROLLER", "\"p\"", "admin recover"] {
        assert!(top.contains(part), "{part}: {top}");
    }
    let (seen, rules) = (samples(&monitor), include_str!("../../monitoring/alerts.yml"));
    assert_eq!(seen["godwit_alarms{kind=\"unavailable\"}"], 2.0);
    for series in seen.keys().filter(|series| series.starts_with("godwit_alarms")) {
        assert!(rules.contains(series.as_str()), "no alert watches {series}");
    }
    cluster.hosts[1..].iter_mut().for_each(|host| host.start(""));
    wait_for_no_alarms(&cluster.hosts[0].address).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_host_can_stop_only_once_the_first_is_back() {
    let mut cluster = Cluster::start(3, 1).await;
    cluster.hosts[2].kill();
    let (code, refusal) = run(&cluster, "admin can-stop");
    assert!(
        code == Some(1) && refusal.contains("the placement group, shard 1"),
        "{refusal}"
    );
    until("both groups lack a voter", || {
        listed(&cluster, "UNDERREPLICATED").len() == 2
    })
    .await;
    cluster.hosts[2].start("");
    assert_eq!(run(&cluster, "admin can-stop --timeout 60").0, Some(0));
    until("the alarms clear", || run(&cluster, "admin health").0 == Some(0)).await;

    let sh = crate::command_line::Shell::new(&cluster.addresses());
    sh.expect(1, "cannot be met", "g admin rules prefix '' --regions mars");
    until("an unmet rule fails the cluster, and no host", || {
        let (code, health) = run(&cluster, "admin health");
        code == Some(1) && health.contains("RULE") && !health.contains("unhealthy")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_keeps_failing_is_listed_until_it_arrives() {
    const LARGE_BYTES: usize = 256 << 10;
    let (mut cluster, mut monitors) = (Cluster::processes(3), Vec::new());
    for host in &mut cluster.hosts {
        host.settings = vec!["raft.snapshot_entries=10".into(), "raft.keep_entries=0".into()];
        monitors.push(host.monitor());
    }
    cluster.launch().await;
    let shard = cluster.shards().await.remove(0);
    let follower = shard
        .replicas
        .iter()
        .rfind(|replica| replica.host_id != shard.home)
        .unwrap();
    let index = cluster.index_of(follower.host_id).await;
    let host = &cluster.hosts[index];
    // A directory in place of the file that a snapshot is received into.
    let obstacle = host
        .folder
        .join(format!("data/replicas/s1-r{}.import", follower.replica_id));
    std::fs::create_dir(&obstacle).unwrap();
    host.signal("STOP");
    until("the host is down", || !listed(&cluster, "HOSTDOWN").is_empty()).await;
    let client = cluster.client().await;
    client.put("k", "v".repeat(LARGE_BYTES)).await.unwrap();
    for _ in 0..200 {
        client.put("k", "v").await.unwrap();
    }
    // Logs are purged in the background. Until then, the follower would need no snapshot.
    monitors.remove(index);
    for monitor in &monitors {
        until("the large entry is purged", || {
            samples(monitor)["godwit_raft_log_live_bytes"] < LARGE_BYTES as f64
        })
        .await;
    }
    host.signal("CONT");
    let is_listed = || {
        listed(&cluster, "SNAPSHOT")
            .iter()
            .any(|alarm| alarm["host_id"] == follower.host_id)
    };
    until("the alarm is raised", is_listed).await;
    std::fs::remove_dir(obstacle).unwrap();
    until("the alarm is cleared", || !is_listed()).await;
}
