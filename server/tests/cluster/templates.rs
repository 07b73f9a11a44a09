//! Hosts that are deployed from one template: equal `--join` lists, new addresses, cloned disks.

use std::net::TcpListener;
use std::process::Command;

use client::proto::InitRequest;

use super::harness::{Cluster, check_all, eventually, free_address, keys, until, write_all};

const INIT: InitRequest = InitRequest {
    shards: 1,
    split_at: Vec::new(),
    replication_factor: 3,
    hosts: 3,
};

fn give_all_the_same_list(cluster: &mut Cluster) {
    let list = cluster.addresses().join(",");
    cluster
        .hosts
        .iter_mut()
        .for_each(|host| host.join = Some(list.clone()));
}

async fn start(cluster: &mut Cluster, index: usize) {
    cluster.hosts[index].start("");
    let admin = cluster.admin_of(&[index]);
    eventually("the host answers", || async {
        admin.status().await.map_err(|e| e.to_string())
    })
    .await;
}

fn copy_data(cluster: &Cluster, from: usize, to: usize) {
    let (from, to) = (cluster.hosts[from].folder.join("data"), &cluster.hosts[to].folder);
    std::fs::create_dir_all(to).unwrap();
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(from)
            .arg(to)
            .status()
            .unwrap()
            .success()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_inits_of_one_join_list_make_one_cluster() {
    let mut cluster = Cluster::processes(3);
    give_all_the_same_list(&mut cluster);
    start(&mut cluster, 0).await;
    let admins = [0, 1, 2].map(|index| cluster.admin_of(&[index]));
    let alone = admins[0].init(INIT).await.unwrap_err().to_string();
    assert!(alone.contains("a majority of 2"), "{alone}");
    start(&mut cluster, 1).await;
    start(&mut cluster, 2).await;
    let outcomes = futures_util::future::join_all(admins.iter().map(|admin| admin.init(INIT))).await;
    assert_eq!(outcomes.iter().flatten().count(), 1, "{outcomes:?}");
    cluster.wait_until_settled(1).await;

    cluster.hosts[0].kill();
    std::fs::remove_dir_all(cluster.hosts[0].folder.join("data")).unwrap();
    start(&mut cluster, 0).await;
    let wiped = admins[0].init(INIT).await.unwrap_err().to_string();
    assert!(wiped.contains("already"), "{wiped}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_forms_again_at_new_and_at_swapped_addresses() {
    let mut cluster = Cluster::start(3, 1).await;
    let written = write_all(&cluster.client().await, &keys(4), "v").await;
    let mut addresses = [(); 3].map(|()| free_address());
    for _ in 0..2 {
        cluster.hosts.iter_mut().for_each(|host| host.kill());
        for (host, address) in cluster.hosts.iter_mut().zip(&addresses) {
            // One common seed is enough.
            (host.address, host.join) = (address.clone(), Some(addresses[0].clone()));
            host.start("");
        }
        eventually("the new addresses are recorded", || async {
            for (index, address) in addresses.iter().enumerate() {
                let admin = cluster.admin_of(&[index]);
                let id = admin.status().await.map_err(|e| e.to_string())?.host_id;
                let hosts = admin.hosts().await.map_err(|e| e.to_string())?.hosts;
                if !hosts
                    .iter()
                    .any(|host| host.host_id == id && host.address == *address)
                {
                    return Err(format!("{hosts:?}"));
                }
            }
            Ok(())
        })
        .await;
        check_all(&cluster.client().await, &written).await;
        addresses.rotate_left(1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_refused_whether_or_not_the_original_runs() {
    let mut cluster = Cluster::start(3, 1).await;
    let (client, copy) = (cluster.client().await, cluster.add_host());
    cluster.hosts[2].kill();
    copy_data(&cluster, 2, copy);
    start(&mut cluster, 2).await;
    until("the original is back", || {
        cluster.hosts[2].log().matches("member of a cluster").count() == 2
    })
    .await;
    // Long enough for the controller to poll the original.
    for _ in 0..20 {
        client.put("k", "v").await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    for reason in ["already runs at", "outdated copy"] {
        cluster.hosts[copy].start("");
        assert_eq!(cluster.hosts[copy].wait_for_end().code(), Some(1));
        assert!(cluster.hosts[copy].log().contains(reason));
        cluster.hosts[2].kill();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn machines_from_a_booted_image_join_past_a_seed_that_hangs() {
    let mut cluster = Cluster::processes(3);
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let by_name = cluster.hosts[0].address.replace("127.0.0.1", "localhost");
    for host in &mut cluster.hosts[1..] {
        host.join = Some(format!("{},{by_name}", hanging.local_addr().unwrap()));
    }
    start(&mut cluster, 1).await;
    cluster.hosts[1].kill();
    copy_data(&cluster, 1, 2);
    cluster.launch().await;
    assert_eq!(cluster.admin().hosts().await.unwrap().hosts.len(), 3);
}
