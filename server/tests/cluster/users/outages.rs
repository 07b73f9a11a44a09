//! A collection's watch while a region is lost for longer than the retention period.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::entity::{Change, Collection, CollectionFrom, CollectionWatch, EntityError};
use client::proto::InitRequest;
use client::{Client, ReadError, WatchError};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::support::REGIONS;
use crate::collections::create;
use crate::command_line::Shell;
use crate::half_broken::clocks::Shifter;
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

/// Reads the watches while `work` runs. One that is not read keeps nothing, and its token ages past the retention period.
async fn while_reading<T>(followers: &mut [Follower], work: impl Future<Output = T>) -> T {
    let reading = followers.iter_mut().map(async |follower| {
        loop {
            follower.read().await;
        }
    });
    tokio::select! {
        output = work => output,
        _ = join_all(reading) => unreachable!("reading does not end"),
    }
}

/// Takes the tokens now, and resumes from them after `work`. What the earlier watches read meanwhile is discarded.
async fn resume_after(followers: &mut Vec<Follower>, users: &Collection, work: impl Future<Output = ()>) {
    let saved = Vec::from_iter(followers.iter().map(|it| (it.watch.token(), it.values.clone())));
    let resume = async |(token, values)| Follower {
        values,
        ..Follower::new(users, CollectionFrom::Token(token)).await
    };
    let resuming = async {
        work.await;
        join_all(saved.into_iter().map(&resume)).await
    };
    *followers = while_reading(followers, resuming).await;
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

async fn token_of_new_watch(users: &Collection) -> Bytes {
    eventually("a watch begins", || async {
        let watch = users.watch(CollectionFrom::Now).await;
        watch.map(|it| it.token()).map_err(|error| error.to_string())
    })
    .await
}

/// Changes `stays` until what it had at first has expired, and returns its last value.
async fn outlast_retention(client: &Client) -> String {
    let (key, stays) = ("users/at/000/stays\0k", client.entity("users", "stays").unwrap());
    let began = client.get(key).await.unwrap().revision;
    let started = Instant::now();
    let mut count = 0;
    loop {
        count += 1;
        stays.put("k", count.to_string()).await.unwrap();
        if matches!(client.get_at(key, began).await, Err(ReadError::Compacted { .. })) {
            return count.to_string();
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

    let mut followers = vec![Follower::new(&users, CollectionFrom::Snapshot(snapshot)).await];
    drop(kept);
    let new = while_reading(&mut followers, Follower::new(&users, CollectionFrom::Now)).await;
    followers.push(new);
    let outlasting = async {
        comes.put("k", "during").await.unwrap();
        outlast_retention(&client).await
    };
    let last = while_reading(&mut followers, outlasting).await;
    join_all(followers.iter_mut().map(|it| it.until("stays", &last))).await;

    resume_after(&mut followers, &users, async {}).await;
    while_reading(&mut followers, stays.put("k", "resumed"))
        .await
        .unwrap();
    join_all(followers.iter_mut().map(|it| it.until("stays", "resumed"))).await;
    for follower in &followers {
        assert!(follower.lacking().contains(&far), "{:?}", follower.lacking());
    }
    assert!(!followers[0].values.contains_key("comes"));
    assert_eq!(followers[1].values["comes"], ["during"]);

    // The other one has no position in the lost slot, so it ends when that returns.
    followers.truncate(1);
    let returning = async {
        cluster.hosts[lost].start("");
        for entity in [&stuck, &comes, &goes] {
            entity.put("k", "after").await.unwrap();
        }
    };
    resume_after(&mut followers, &users, returning).await;
    let follower = &mut followers[0];
    for (id, history) in [
        ("stuck", "before after"),
        ("comes", "before arrived during after"),
        ("goes", "before after"),
    ] {
        follower.until(id, "after").await;
        assert_eq!(follower.values[id], Vec::from_iter(history.split(' ')), "{id}");
    }
    while !follower.lacking().is_empty() {
        follower.read().await;
    }
}

/// The returning host dates the change before the watch's start.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_that_began_in_an_outage_is_told_to_start_again_whatever_the_clocks_show() {
    let (mut cluster, client, lost) = three_lone_regions().await;
    let users = client.collection("users").unwrap();
    let ann = users.entity("ann").unwrap();
    ann.put("k", "before").await.unwrap();
    ann.pin(Some(REGIONS[lost])).await.unwrap();
    client.flush().await;
    cluster.hosts[lost].kill();
    let token = token_of_new_watch(&users).await;

    let shifter = Shifter::compile();
    cluster.hosts[lost].wrap(&format!("exec {}", shifter.by(-3_600)));
    cluster.hosts[lost].start("");
    ann.put("k", "after").await.unwrap();
    let ending = async {
        let mut watch = users.watch(CollectionFrom::Token(token)).await?;
        while watch.next().await?.is_empty() {}
        Ok::<(), EntityError>(())
    };
    let ended = timeout(PATIENCE, ending).await;
    let ended = ended.expect("the watch has missed the change in silence");
    let is_told = matches!(&ended, Err(EntityError::Watch(WatchError::Compacted { .. })));
    assert!(is_told, "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_names_the_lost_region() {
    let (mut cluster, client, lost) = three_lone_regions().await;
    let users = client.collection("users").unwrap();
    cluster.hosts[lost].kill();
    let token = token_of_new_watch(&users).await;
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
