//! A collection in three regions, and searches of the hosts' files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use client::entity::{Entity, EntityTransaction};
use client::proto::{BeginRestoreRequest, EndRestoreRequest, KeyRun};
use client::{Action, Client, KeyRange};

use crate::command_line::Shell;
use crate::harness::{Cluster, PATIENCE};

pub(super) const REGIONS: [&str; 3] = ["a", "b", "c"];

/// A host in each region, and a client in the first. Nothing moves by itself.
pub(crate) async fn three_regions() -> (Cluster, Shell, Client) {
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(REGIONS) {
        host.region = region;
    }
    cluster.launch().await;
    let sh = Shell::new(&cluster.addresses());
    sh.run("g collection create users; g admin pause balance");
    let client = cluster.client_from("z1").await.with_deadline(PATIENCE);
    (cluster, sh, client)
}

/// Adds the keys `k00000` and so on.
pub(super) async fn fill(client: &Client, entity: &Entity, keys: std::ops::Range<u32>, value_bytes: usize) {
    let keys = Vec::from_iter(keys);
    for keys in keys.chunks(1_200) {
        let transactions = keys.chunks(120).map(|keys| {
            let put = |it: EntityTransaction, key: &u32| {
                it.then_in(
                    entity,
                    Action::put(format!("k{key:05}"), vec![*key as u8; value_bytes]),
                )
            };
            client.transact_entities(keys.iter().fold(EntityTransaction::new(), put))
        });
        entity.create().await.unwrap();
        futures_util::future::try_join_all(transactions).await.unwrap();
    }
}

pub(super) async fn values(entity: &Entity) -> BTreeMap<Bytes, Bytes> {
    let (mut values, mut next) = (BTreeMap::new(), Some(Bytes::new()));
    while let Some(start) = next {
        let range = KeyRange {
            start,
            ..KeyRange::all()
        };
        let page = entity.scan(range, 0).await.unwrap();
        values.extend(page.pairs.into_iter().map(|pair| (pair.key, pair.value)));
        next = page.next;
    }
    values
}

/// Lends `write` a client that may write markers and locators, to leave what half of a transaction would.
pub(crate) async fn forge(cluster: &Cluster, client: &Client, write: impl AsyncFnOnce(&Client)) {
    let request = BeginRestoreRequest {
        ranges: vec![KeyRun::default()],
        ..BeginRestoreRequest::default()
    };
    let id = cluster.admin().begin_restore(request).await.unwrap().id;
    write(&client.of_restore(id).for_restore()).await;
    let is_abandoned = false;
    cluster
        .admin()
        .end_restore(EndRestoreRequest { id, is_abandoned })
        .await
        .unwrap();
}

/// The files of a host that contain the text.
pub(super) fn files_with(cluster: &Cluster, host: usize, text: &str) -> Vec<PathBuf> {
    let mut grep = std::process::Command::new("grep");
    let found = grep
        .args(["-rlasF", text])
        .arg(&cluster.hosts[host].folder)
        .output();
    let found = String::from_utf8(found.unwrap().stdout).unwrap();
    found.lines().map(PathBuf::from).collect()
}
