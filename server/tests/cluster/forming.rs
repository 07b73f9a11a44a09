//! Failures in the first seconds of a cluster.

use std::path::PathBuf;

use super::harness::{Cluster, Host, check_all, eventually, keys, write_all};
use super::membership::voters;

fn growth_timed_out(cluster: &Cluster) -> bool {
    let mut logs = cluster.hosts.iter().map(Host::log);
    logs.any(|log| log.contains("before the placement group is complete"))
}

/// A cluster in three regions that has just acknowledged its first write.
async fn after_first_write(hosts: usize) -> Cluster {
    // A stall of the machine can exhaust the wait for the placement group, which is another test's subject.
    for _ in 0..5 {
        let mut cluster = Cluster::processes(hosts);
        for (number, host) in cluster.hosts.iter_mut().enumerate() {
            host.region = ["west", "east", "north"][number % 3];
            host.start("");
        }
        cluster.init(1).await;
        write_all(&cluster.client().await, &keys(1), "first").await;
        if !growth_timed_out(&cluster) {
            return cluster;
        }
    }
    panic!("the placement group never grew in time");
}

/// Three hosts. The second cannot create a replica of `shard`, because the returned directories have its file's name.
async fn with_blocked_replica(shard: u64) -> (Cluster, Vec<PathBuf>) {
    let mut cluster = Cluster::processes(3);
    cluster.hosts[..2].iter_mut().for_each(|host| host.start(""));
    cluster.init(1).await;
    eventually("the second host joins", || async {
        let log = cluster.hosts[1].log();
        log.contains("member of a cluster").then_some(()).ok_or(log)
    })
    .await;
    let replicas = cluster.hosts[1].folder.join("data/replicas");
    let paths = Vec::from_iter((1..100).map(|replica| replicas.join(format!("s{shard}-r{replica}"))));
    paths.iter().try_for_each(std::fs::create_dir_all).unwrap();
    cluster.hosts[2].start("");
    (cluster, paths)
}

/// On its way to five voters, the placement group has one, two and four, and then depends on a single region.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_survives_the_loss_of_a_region_from_its_first_write() {
    for hosts in [3, 6] {
        let mut cluster = after_first_write(hosts).await;
        assert_eq!(voters(&cluster.placement_group().await), hosts.min(5));
        cluster.hosts.iter_mut().step_by(3).for_each(Host::kill);
        // Only a placement group with a quorum can admit a host.
        let added = cluster.add_host();
        cluster.hosts[added].join = Some(cluster.hosts[1].address.clone());
        cluster.hosts[added].start("");
        let admin = cluster.admin_of(&[1]);
        eventually("the new host joins", || async {
            let reply = admin.hosts().await.map_err(|error| error.to_string())?;
            (reply.hosts.len() > hosts)
                .then_some(())
                .ok_or(format!("{reply:?}"))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_serves_even_if_its_placement_group_cannot_grow() {
    let (cluster, _) = with_blocked_replica(0).await;
    write_all(&cluster.client().await, &keys(1), "first").await;
    assert!(voters(&cluster.placement_group().await) < 3);
    assert!(growth_timed_out(&cluster));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shard_starts_without_a_host_that_is_down_and_the_host_votes_when_it_returns() {
    let (mut cluster, paths) = with_blocked_replica(1).await;
    eventually("the placement group grows", || async {
        let group = cluster.placement_group().await;
        (voters(&group) == 3).then_some(()).ok_or(format!("{group:?}"))
    })
    .await;
    cluster.hosts[1].kill();
    assert!(paths.iter().all(|path| path.is_dir()), "the host has a replica");
    let client = cluster.client().await;
    let acknowledged = write_all(&client, &keys(10), "first").await;

    paths.iter().try_for_each(std::fs::remove_dir).unwrap();
    cluster.hosts[1].start("");
    cluster.hosts[2].kill();
    client.put("another key", "second").await.unwrap();
    check_all(&client, &acknowledged).await;
}
