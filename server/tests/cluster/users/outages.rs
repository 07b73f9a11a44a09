//! A collection's watch while a region is lost for longer than the retention period.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::entity::{Change, Collection, CollectionFrom, CollectionWatch};
use client::proto::InitRequest;
use client::{Client, ReadError};
use tokio::time::timeout;

use super::support::REGIONS;
use crate::collections::create;
use crate::command_line::Shell;
use crate::harness::{Cluster, PATIENCE, eventually};

/// The values that a watch has reported, by entity.
struct Follower {
    watch: CollectionWatch,
    values: BTreeMap<String, Vec<Bytes>>,
}

impl Follower {
    async fn new(users: &Collection, from: CollectionFrom) -> Self {
        Self {
            watch: users.watch(from).await.unwrap(),
            values: BTreeMap::new(),
        }
    }

    async fn resume(&mut self, users: &Collection) {
        self.watch = users
            .watch(CollectionFrom::Token(self.watch.token()))
            .await
            .unwrap();
    }

    fn lacking(&self) -> Vec<&str> {
        self.watch
            .lacking()
            .iter()
            .map(|gap| gap.region.as_str())
            .collect()
    }

    async fn until(&mut self, id: &str, last: &str) {
        while self
            .values
            .get(id)
            .and_then(|it| it.last())
            .is_none_or(|it| it != last)
        {
            self.read().await;
        }
    }

    async fn read(&mut self) {
        let changes = timeout(PATIENCE, self.watch.next()).await;
        for (id, change) in changes.unwrap_or_else(|_| panic!("{:?}", self.values)).unwrap() {
            let Change::Put(pair) = change else {
                panic!("{id}: {change:?}")
            };
            self.values.entry(id).or_default().push(pair.value);
        }
    }
}

/// Without copies, so that each slot is lost with its host. Also returns a host that has only its slot.
async fn three_lone_regions() -> (Cluster, Client, usize) {
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(REGIONS) {
        host.region = region;
        host.settings = vec![
            "limits.retention_ms=10000".into(),
            "watch.progress_interval_ms=500".into(),
        ];
        host.start("");
    }
    let request = InitRequest {
        shards: 1,
        split_at: Vec::new(),
        replication_factor: 1,
        hosts: 3,
    };
    cluster.init_as(request).await;
    cluster.wait_until_settled(1).await;
    create(&cluster.admin()).await;
    Shell::new(&cluster.addresses()).run("g admin pause balance");
    let client = cluster.client_from("z1").await.with_deadline(PATIENCE);
    let has_directory = client.locate(b"users/where/x").home.as_ref() == Some(&cluster.hosts[1].address);
    (cluster, client, 1 + usize::from(has_directory))
}

/// Changes `stays` until what it had at first has expired.
async fn outlast_retention(client: &Client, followers: &mut [&mut Follower]) {
    let (key, stays) = ("users/at/000/stays\0k", client.entity("users", "stays").unwrap());
    let began = client.get(key).await.unwrap().revision;
    let started = Instant::now();
    for count in 0..u32::MAX {
        stays.put("k", count.to_string()).await.unwrap();
        for follower in followers.iter_mut() {
            follower.until("stays", &count.to_string()).await;
        }
        if matches!(client.get_at(key, began).await, Err(ReadError::Compacted { .. })) {
            return;
        }
        assert!(started.elapsed() < PATIENCE, "the slot's history is still kept");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_goes_on_begins_and_resumes_without_a_region_and_catches_up() {
    let (mut cluster, client, lost) = three_lone_regions().await;
    let (far, other) = (REGIONS[lost], REGIONS[3 - lost]);
    let users = client.collection("users").unwrap();
    let [stays, stuck, comes, goes] = ["stays", "stuck", "comes", "goes"].map(|id| users.entity(id).unwrap());
    for (entity, region) in [(&stays, "a"), (&stuck, far), (&comes, far), (&goes, "a")] {
        entity.put("k", "listed").await.unwrap();
        entity.pin(Some(region)).await.unwrap();
    }
    // No watch sees the lost slot's half of these.
    let snapshot = users.snapshot().await.unwrap();
    let kept = users.scan_all(Bytes::new(), 1, Some(&snapshot)).unwrap();
    for entity in [&stuck, &comes, &goes] {
        entity.put("k", "before").await.unwrap();
    }
    comes.move_to(other).await.unwrap();
    goes.move_to(far).await.unwrap();
    comes.put("k", "arrived").await.unwrap();
    client.flush().await;
    cluster.hosts[lost].kill();

    let mut old = Follower::new(&users, CollectionFrom::Snapshot(snapshot)).await;
    drop(kept);
    let mut new = Follower::new(&users, CollectionFrom::Now).await;
    comes.put("k", "during").await.unwrap();
    outlast_retention(&client, &mut [&mut old, &mut new]).await;
    for follower in [&mut old, &mut new] {
        follower.resume(&users).await;
        stays.put("k", "resumed").await.unwrap();
        follower.until("stays", "resumed").await;
        assert!(follower.lacking().contains(&far), "{:?}", follower.lacking());
    }
    assert!(!old.values.contains_key("comes"));
    assert_eq!(new.values["comes"], ["during"]);

    cluster.hosts[lost].start("");
    for entity in [&stuck, &comes, &goes] {
        entity.put("k", "after").await.unwrap();
    }
    for (follower, histories) in [
        (
            &mut old,
            ["before after", "before arrived during after", "before after"],
        ),
        (&mut new, ["after", "during after", "after"]),
    ] {
        follower.resume(&users).await;
        for (id, history) in ["stuck", "comes", "goes"].into_iter().zip(histories) {
            follower.until(id, "after").await;
            assert_eq!(follower.values[id], Vec::from_iter(history.split(' ')), "{id}");
        }
        while !follower.lacking().is_empty() {
            follower.read().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_names_the_lost_region() {
    let (mut cluster, client, lost) = three_lone_regions().await;
    let users = client.collection("users").unwrap();
    cluster.hosts[lost].kill();
    let token = eventually("a watch begins", || async {
        let watch = users.watch(CollectionFrom::Now).await;
        watch.map(|it| it.token()).map_err(|error| error.to_string())
    })
    .await;
    users.entity("ann").unwrap().put("k", "v").await.unwrap();
    let token = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, token);
    let (sh, region) = (Shell::new(&cluster.addresses()[..1]), REGIONS[lost]);
    let script = format!("g collection watch users --resume {token} --count 1 --json");
    let line = sh.expect(0, &format!("{region} (slot {lost})"), &script);
    let line: serde_json::Value = serde_json::from_str(&line).unwrap();
    let gaps = line["lacking"].as_array().unwrap();
    assert!(
        line["entity"] == "users/ann" && gaps.iter().any(|gap| gap["region"] == region),
        "{line}"
    );
}
