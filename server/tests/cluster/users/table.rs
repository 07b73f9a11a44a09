//! Scans and watches of a collection, while its entities move.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use client::entity::{Change, Collection, CollectionFrom};
use client::{Client, ClientConfig, KeyRange, SnapshotToken};
use serde_json::{Value, json};

use super::support::{REGIONS, fill, three_regions};
use crate::harness::PATIENCE;
use crate::http::fetch;

const USERS: usize = 12;
const ROUNDS: i64 = 15;

async fn scan(users: &Collection, limit: u32, at: Option<&SnapshotToken>) -> Vec<((String, Bytes), Bytes)> {
    let (mut pairs, mut next) = (Vec::new(), Some(Bytes::new()));
    while let Some(start) = next {
        let page = users.scan(start, limit, at).await.unwrap();
        assert!(page.pairs.len() <= limit as usize);
        pairs.extend(page.pairs.into_iter().map(|(id, it)| ((id, it.key), it.value)));
        next = page.next;
    }
    pairs
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_and_a_resumed_watch_miss_nothing_while_users_move() {
    let (cluster, _sh, client) = three_regions().await;
    let users = client.collection("users").unwrap();
    // Its scans divide entities among several pages.
    let mut config = ClientConfig::new(cluster.addresses());
    (config.deadline, config.limits.scan_page_pairs) = (PATIENCE, 20);
    let paged = Client::connect(config)
        .await
        .unwrap()
        .collection("users")
        .unwrap();
    let entities = Vec::from_iter((0..USERS).map(|id| users.entity(&id.to_string()).unwrap()));
    for (number, entity) in entities.iter().enumerate() {
        fill(
            &client,
            entity,
            0..if number == 1 { 200 } else { number as u32 },
            1,
        )
        .await;
        entity.add("visits", 0).await.unwrap();
    }
    let snapshot = users.snapshot().await.unwrap();
    let before = scan(&users, 1_000, None).await;
    let is_done = Cell::new(false);
    let travelling = async {
        let travels = entities.iter().enumerate().map(async |(number, entity)| {
            for round in 0..ROUNDS as usize {
                entity.add("visits", 1).await.unwrap();
                entity.move_to(REGIONS[(number + round) % 3]).await.unwrap();
            }
        });
        futures_util::future::join_all(travels).await;
        is_done.set(true);
    };
    let scanning = async {
        for limit in [7, 50, 1_000].into_iter().cycle().take_while(|_| !is_done.get()) {
            assert_eq!(scan(&users, limit, Some(&snapshot)).await, before);
            for users in [&users, &paged] {
                let keys = scan(users, limit, None).await.into_iter().map(|(key, _)| key);
                assert!(keys.eq(before.iter().map(|(key, _)| key.clone())), "{limit}");
            }
        }
    };
    let following = async {
        let (mut visits, mut from) = (BTreeMap::new(), CollectionFrom::Snapshot(snapshot.clone()));
        while visits.values().sum::<i64>() < USERS as i64 * ROUNDS {
            let mut watch = users.watch(from).await.unwrap();
            let mut changes = Vec::new();
            while changes.is_empty() {
                changes = watch.next().await.unwrap();
            }
            for (id, change) in changes {
                let count = visits.entry(id).or_insert(0);
                *count += 1;
                let is_next =
                    matches!(&change, Change::Put(it) if it.key == "visits" && it.value == count.to_string());
                assert!(is_next, "{change:?} is not visit {count}");
            }
            from = CollectionFrom::Token(watch.token());
        }
        from
    };
    let ((), (), from) = tokio::join!(travelling, scanning, following);
    entities[2].destroy().await.unwrap();
    let (mut watch, mut changes) = (users.watch(from).await.unwrap(), Vec::new());
    while changes.is_empty() {
        changes = watch.next().await.unwrap();
    }
    let deleted = ["k00000", "k00001", "visits"].map(|key| ("2".to_owned(), Change::Delete(key.into())));
    assert_eq!(changes, deleted);
}

#[tokio::test]
async fn long_scans_read_many_pages_at_once() {
    let (cluster, _sh, client) = three_regions().await;
    let mut expected = Vec::new();
    for number in 0..30 {
        let (id, keys) = (
            format!("{number:02}"),
            if number % 10 == 4 { 400 } else { number % 3 },
        );
        let entity = client.entity("users", &id).unwrap();
        entity.create().await.unwrap();
        entity.move_to(REGIONS[number as usize % 3]).await.unwrap();
        fill(&client, &entity, 0..keys, 1).await;
        let pair = |key: u32| {
            (
                (id.clone(), Bytes::from(format!("k{key:05}"))),
                Bytes::from(vec![key as u8]),
            )
        };
        expected.extend((0..keys).map(pair));
    }
    let mut config = ClientConfig::new(cluster.addresses());
    (config.deadline, config.limits.scan_page_pairs) = (PATIENCE, 10);
    (config.retry.attempt_timeout, config.transport.keep_alive_interval) = (PATIENCE * 8, PATIENCE);
    let client = Client::connect(config).await.unwrap();
    let users = client.collection("users").unwrap();
    let snapshot = users.snapshot().await.unwrap();
    // On one thread, the requests of a round share a frame to each host.
    let frames = || client.stats().frames;
    for at in [None, Some(&snapshot)] {
        for limit in [25, 170] {
            assert_eq!(scan(&users, limit, at).await, expected);
        }
        let (before, mut count) = (frames(), 0);
        let mut pages = users.scan_all(Bytes::new(), u64::MAX, at).unwrap();
        while let Some(pairs) = pages.next().await.unwrap() {
            count += pairs.len();
        }
        assert!(
            count == expected.len() && frames() - before < 40,
            "{count} in {}",
            frames() - before
        );
    }
    let (before, slots) = (frames(), KeyRange::prefix("users/at/"));
    let stored = client
        .snapshot_at(&snapshot, slots.clone())
        .unwrap()
        .scan(slots.clone(), usize::MAX);
    let stored = stored.collect().await.unwrap();
    assert!(frames() - before < 40, "{}", frames() - before);
    assert_eq!(stored, client.scan(slots, usize::MAX).collect().await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_and_json_list_and_then_watch() {
    let (cluster, sh, _client) = three_regions().await;
    sh.run("g kv --entity users/ann put cart 1; g kv --entity users/bob --passive put cart 2");
    let listed = sh.run("g collection scan users --print-snapshot 2>said");
    assert_eq!(listed, "users/ann\tcart\t1\nusers/bob\tcart\t2\n");
    for from in ["bob", "users/bob"] {
        assert_eq!(
            sh.run(&format!("g collection scan users --from {from}")),
            "users/bob\tcart\t2\n"
        );
    }
    sh.run("g collection move users/ann b; g collection move users/ann c; g collection pin users/bob a");
    let slots = &sh.json("g collection list --count --json")["collections"][0]["slots"];
    assert_eq!([0, 1, 2].map(|slot| &slots[slot]["entities"]), [1, 0, 1]);
    sh.run(r#"g kv --entity users/ann put cart 3; echo '{"then": [{"destroy": "users/ann"}]}' | g kv txn -"#);
    let watched = sh.run("g collection watch users --snapshot $(token said) --count 2");
    assert_eq!(watched, "put\tusers/ann\tcart\t3\ndelete\tusers/ann\tcart\n");

    let post = async |method: &str, request: Value| {
        let line = format!("POST /v1/{method}");
        let (status, body) = fetch(&cluster.hosts[0].address, &line, &[], &request.to_string()).await;
        (status, serde_json::from_str::<Value>(&body).unwrap())
    };
    let (_, page) = post(
        "CollectionScan",
        json!({"collection": "users", "return_snapshot": true}),
    )
    .await;
    assert_eq!(
        [&page["pairs"][0]["id"], &page["pairs"][0]["pair"]["value"]],
        ["bob", "Mg=="]
    );
    for request in [
        json!({"collection": "users", "resume_token": page["snapshot"]}),
        json!({"collection": "users", "snapshot": "AAAA"}),
        json!({"collection": "orders"}),
    ] {
        assert_eq!(post("CollectionWatch", request.clone()).await.0, 400, "{request}");
    }
}
