//! `godwit init` creates no second cluster, and no shard with fewer copies than it could have.

use super::command_line::Shell;
use super::harness::{Cluster, check_all, keys, write_all};
use super::membership::voters;

/// Hosts with one `--join` list, which names the hosts at these indexes.
fn with_list(hosts: usize, listed: &[usize]) -> (Cluster, Shell) {
    let mut cluster = Cluster::processes(hosts);
    let addresses = cluster.addresses();
    let list = Vec::from_iter(listed.iter().map(|index| addresses[*index].as_str())).join(",");
    for host in &mut cluster.hosts {
        host.join = Some(list.clone());
    }
    (cluster, Shell::new(&addresses[..1]))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_host_at_the_address_of_a_member_refuses_init() {
    let mut cluster = Cluster::start(3, 1).await;
    let written = write_all(&cluster.client().await, &keys(2), "v").await;
    let sh = Shell::new(&cluster.addresses()[..1]);
    cluster.hosts[0].kill();
    std::fs::remove_dir_all(cluster.hosts[0].folder.join("data")).unwrap();
    cluster.hosts[0].start("");
    sh.expect(1, "restart it with --join", "retry g admin status; g init");
    check_all(&cluster.client().await, &written).await;

    // The address is free again once that cluster is retired.
    cluster.hosts[1..].iter_mut().for_each(|host| host.kill());
    sh.run("retry g init --replication-factor 1; retry g kv put k v");
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_wait_for_the_hosts_of_the_list() {
    let (mut cluster, sh) = with_list(3, &[0, 1, 2]);
    cluster.hosts[..2].iter_mut().for_each(|host| host.start(""));
    let printed = sh.run("until g init; do sleep 0.1; done");
    assert!(printed.contains("to be created once"), "{printed}");
    sh.expect(1, "no shards yet", "g kv put k v --deadline-ms 1000");
    sh.expect(1, "no shards yet", "g admin health");
    sh.expect(1, "", "g keyspace create early");
    cluster.hosts[2].start("");
    sh.run("retry g kv put k v");
    assert_eq!(voters(&cluster.shards().await[0]), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_wait_for_no_more_hosts_than_the_list_or_the_replication_factor() {
    let (mut aliased, sh) = with_list(1, &[0]);
    let host = &mut aliased.hosts[0];
    host.join = Some(format!(
        "{0},{1}",
        host.address,
        host.address.replace("127.0.0.1", "localhost")
    ));
    host.start("");
    sh.run("retry g init; retry g kv put k v");

    let (mut partial, sh) = with_list(3, &[0, 1, 2]);
    partial.hosts[..2].iter_mut().for_each(|host| host.start(""));
    sh.run("retry g init --replication-factor 2; retry g kv put k v");
    assert_eq!(voters(&partial.shards().await[0]), 2);
}
