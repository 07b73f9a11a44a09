//! A shard and a keyspace through a stalled disk, a lost quorum and a forced recovery.

use std::process::Command;
use std::time::{Duration, Instant};

use client::proto::ShardsRequest;
use godwit_etcd::{Endpoint, pb};

use super::support::{Served, contents, grant, put, wait_until_served, write};
use crate::harness::{eventually, godwit, until};
use crate::quickstart::{shell, steps};

/// Holds every sync while the file `$STALL` exists.
const STALLING_LIBRARY: &str = r#"
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int fd) {
    while (access(getenv("STALL"), F_OK) == 0) usleep(20000);
    return syscall(SYS_fsync, fd);
}
int fdatasync(int fd) { return fsync(fd); }
"#;

impl Served {
    /// Repeats a command at one host until it succeeds and prints `expected`.
    async fn wait_for_output(&self, host: usize, line: &str, expected: &str) {
        let line = format!("{line} --connect {}", self.cluster.hosts[host].address);
        eventually(&line, || async {
            match godwit(&Vec::from_iter(line.split(' '))) {
                (Some(0), output, _) if output.contains(expected) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }

    /// Makes the first host the home of both, so that it has every acknowledged write.
    async fn lead_from_first_host(&self) {
        for shard in [1, 2] {
            until("the home moves", || {
                drop(self.run(&format!("admin home {shard} --to 1 --wait")));
                self.homes()[shard - 1] == 1
            })
            .await;
        }
    }

    fn homes(&self) -> [serde_json::Value; 2] {
        let listed = |line, list: &str| self.run(line).unwrap_or_default()[list][0]["home"].clone();
        [
            listed("admin shards", "shards"),
            listed("keyspace list", "keyspaces"),
        ]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_recovery_page_brings_back_a_cluster_from_one_host_of_three() {
    let failures = std::fs::read_to_string("../docs/operations/recovery.md").unwrap();
    let page = std::fs::read_to_string("../docs/operations/lost-quorum.md").unwrap();
    let (recovery, replacement) = page.split_once("## 4. Replace the lost hosts").unwrap();
    let mut served = Served::start(3, &[]).await;
    let (directory, survivor) = (
        tempfile::tempdir().unwrap(),
        served.cluster.hosts[0].address.clone(),
    );
    let run = |part| String::from_iter(steps(part).map(|(line, _)| shell(directory.path(), &survivor, line)));
    served.lead_from_first_host().await;
    served.run("kv put greeting hello").unwrap();
    let revision = write(&served.client(0), "key", "kept").await;
    let returning = served.cluster.index_of(2).await;
    assert!(!run(&failures).is_empty());
    served.assert_refuses("admin recover 0 --unsafe", "needs no recovery");

    served.cluster.hosts[1..].iter_mut().for_each(|host| host.kill());
    served
        .wait_for_output(0, "admin recover --all --unsafe --dry-run", "would be rebuilt")
        .await;
    let printed = run(recovery);
    for words in [
        "lost hosts: 2, 3",
        "was rebuilt from host 1",
        "keyspace default",
        "recovered",
    ] {
        assert!(printed.contains(words), "{words} is not in {printed}");
    }
    served.wait_for_output(0, "kv get greeting", "hello").await;
    wait_until_served(&served.client(0)).await;
    let (jumped, pairs) = contents(&served.client(0)).await;
    assert!(
        jumped >= revision + 1_000_000_000 && pairs[0].value == "kept",
        "{jumped} {pairs:?}"
    );

    let fresh = served.cluster.add_host();
    for host in [returning, fresh] {
        served.cluster.hosts[host].start("");
    }
    assert!(!run(replacement).is_empty());
    served.cluster.wait_until_settled(1).await;
    assert_eq!(served.cluster.index_of(1_004).await, fresh);
    served
        .wait_for_output(returning, "kv get greeting", "hello")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_majority_that_went_on_alone_is_fenced_when_it_meets_the_recovered_host() {
    let mut served = Served::start(3, &[]).await;
    served.lead_from_first_host().await;
    served.cluster.hosts[0].kill();
    served.wait_for_output(1, "kv put side lost", "").await;
    served.cluster.hosts[1..]
        .iter()
        .for_each(|host| host.signal("STOP"));
    served.cluster.hosts[0].start("");
    served
        .wait_for_output(0, "admin recover --all --unsafe", "recovered")
        .await;
    served.wait_for_output(0, "kv put side recovered", "").await;
    served.cluster.hosts[1..]
        .iter()
        .for_each(|host| host.signal("CONT"));
    for host in [1, 2] {
        until("it is fenced", || {
            served.cluster.hosts[host].log().contains("fenced the replicas")
        })
        .await;
        served.wait_for_output(host, "kv get side", "recovered").await;
    }
    served.cluster.wait_until_settled(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_controller_whose_disk_hangs_gives_up_its_homes_and_comes_back() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name).display().to_string();
    std::fs::write(path("stall.c"), STALLING_LIBRARY).unwrap();
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", &path("stall.so"), &path("stall.c")])
        .status();
    assert!(compiled.unwrap().success());
    let mut cluster = crate::harness::Cluster::processes(3);
    cluster.hosts[0].environment = vec![
        ("LD_PRELOAD".into(), path("stall.so")),
        ("STALL".into(), path("on")),
    ];
    let served = Served::start_on(cluster, &[]).await;
    served.lead_from_first_host().await;
    let has_alarm = || {
        served
            .run("admin alarms")
            .ok()
            .map(|list| list.to_string().contains("SLOWDISK"))
    };

    std::fs::write(path("on"), "").unwrap();
    until("the alarm is raised", || has_alarm() == Some(true)).await;
    until("the homes move", || {
        served.homes().iter().all(|home| home.as_u64() > Some(1))
    })
    .await;
    served.wait_for_output(0, "kv put key value", "").await;
    wait_until_served(&served.client(0)).await;
    write(&served.client(0), "key", "value").await;

    std::fs::remove_file(path("on")).unwrap();
    until("the alarm ends", || has_alarm() == Some(false)).await;
    served.wait_for_output(0, "admin scrub", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_with_short_deadlines_find_the_leader_while_the_map_names_a_hung_home() {
    const DEADLINE: Duration = Duration::from_secs(1);
    let served = Served::start(5, &[]).await;
    served.cluster.wait_until_settled(1).await;
    let request = ShardsRequest {
        shard_id: 2,
        placement_group: false,
    };
    let shards = served.cluster.admin().shards(request).await.unwrap().shards;
    // The second voter is also where retries begin.
    let [first, home, last] = [0, 1, 2].map(|at| shards[0].replicas[at].host_id);
    until("the home moves", || {
        drop(served.run(&format!("admin home 2 --to {home} --wait")));
        served.homes()[1] == home
    })
    .await;
    let mut survivors = Vec::new();
    for id in [first, last] {
        let host = served.cluster.index_of(id).await;
        wait_until_served(&served.client(host)).await;
        survivors.push(host);
    }

    // The keyspace keeps its quorum. The placement group does not, so the map stays as it is.
    for host in (0..5).filter(|host| !survivors.contains(host)) {
        served.cluster.hosts[host].signal("STOP");
    }
    for host in survivors {
        let client = served.client(host);
        eventually("a write succeeds in time", || async {
            match tokio::time::timeout(DEADLINE, client.call(put("key", "value"))).await {
                Ok(Ok(_)) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn time_without_a_quorum_is_not_charged_to_leases() {
    const OUTAGE_S: u64 = 5;
    let served = Served::start(3, &[]).await;
    let (hosts, began) = (&served.cluster.hosts, Instant::now());
    let id = grant(&served.client(0), 0, 600).await;
    let (_, native, _) = godwit(&[
        "--connect",
        &hosts[0].address,
        "kv",
        "lease",
        "grant",
        "key",
        "--ttl-ms",
        "600000",
    ]);
    let losses = || hosts[0].log().matches("lost contact with a quorum").count();
    let before = losses();
    hosts[1..].iter().for_each(|host| host.signal("STOP"));
    until("the quorum is lost", || losses() > before).await;
    tokio::time::sleep(Duration::from_secs(OUTAGE_S)).await;
    hosts[1..].iter().for_each(|host| host.signal("CONT"));
    wait_until_served(&served.client(0)).await;
    let status = served
        .run(&format!("kv lease status key {}", native.trim()))
        .unwrap();
    let left = served
        .client(0)
        .call(pb::LeaseTimeToLiveRequest { id, keys: false })
        .await
        .unwrap();
    for left_s in [status["left_ms"].as_u64().unwrap() / 1_000, left.ttl as u64] {
        assert!(
            left_s + began.elapsed().as_secs() > 600 + OUTAGE_S / 2,
            "{left_s} s are left"
        );
    }
}
