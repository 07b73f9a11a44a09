//! The changes of a part of an entity: across moves, after compaction, and without other regions.

use std::time::Duration;

use bytes::Bytes;
use client::entity::{Change, Entity, EntityChanges, ResumeToken};
use client::{Client, KeyRange};
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::support::{REGIONS, fill, three_regions};
use crate::harness::{PATIENCE, eventually};
use crate::http::{fetch, open};

/// The next `count` changes, as `KEY=VALUE` or `-KEY`, and resets.
async fn take(changes: &mut EntityChanges, count: usize) -> Vec<String> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let mut taken = Vec::new();
    while taken.len() < count {
        let batch = tokio::time::timeout(PATIENCE, changes.next()).await;
        let batch = batch.unwrap_or_else(|_| panic!("only {taken:?}")).unwrap();
        taken.extend(batch.reset.then(|| "reset".to_owned()));
        taken.extend(batch.changes.iter().map(|change| match change {
            Change::Put(pair) => format!("{}={}", text(&pair.key), text(&pair.value)),
            Change::Delete(key) => format!("-{}", text(key)),
        }));
    }
    taken
}

async fn token(entity: &Entity) -> ResumeToken {
    entity.scan(KeyRange::prefix("m/"), 1).await.unwrap().resume_token
}

/// Compacts the shard of a stored key up to the present.
async fn compact(client: &Client, key: &'static str) {
    let revision = client.get(key).await.unwrap().revision;
    client.compact(key, revision).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn every_token_resumes_exactly_across_moves_and_lives() {
    let (_cluster, _sh, client) = three_regions().await;
    let ann = client.entity("users", "ann").unwrap();
    let mut live = ann.changes("m/", None).await.unwrap();
    let (mut expected, mut tokens) = (Vec::new(), vec![(token(&ann).await, 0)]);
    for (step, region) in ["b", "a", "b", "c", "a", "b"].into_iter().enumerate() {
        if step == 1 {
            fill(&client, &ann, 0..200, 1).await;
        }
        ann.put("m/1", step.to_string()).await.unwrap();
        expected.push(format!("m/1={step}"));
        for other in ["a", "z"] {
            ann.put(other, "").await.unwrap();
        }
        tokens.push((token(&ann).await, expected.len()));
        if step == 2 {
            // The prefix has no keys to show this move.
            ann.delete("m/1").await.unwrap();
            expected.push("-m/1".to_owned());
        }
        ann.move_to(region).await.unwrap();
        if step == 3 {
            ann.pin(None).await.unwrap();
            ann.destroy().await.unwrap();
            expected.push("-m/1".to_owned());
        }
        tokens.push((token(&ann).await, expected.len()));
    }
    ann.put("m/2", "last").await.unwrap();
    expected.push("m/2=last".to_owned());
    assert_eq!(take(&mut live, expected.len()).await, expected);
    for (token, seen) in tokens {
        assert!(token.to_bytes().len() <= 25);
        let mut resumed = ann.changes("m/", Some(token)).await.unwrap();
        assert_eq!(take(&mut resumed, expected.len() - seen).await, expected[seen..]);
    }

    let bob = client.entity("users", "bob").unwrap();
    let foreign = bob.changes("", Some(live.resume_token())).await.unwrap_err();
    assert!(foreign.to_string().contains("another entity"), "{foreign}");
    let bytes = live.resume_token().to_bytes();
    for at in 0..bytes.len() {
        let mut damaged = bytes.to_vec();
        damaged[at] ^= 1;
        assert!(ResumeToken::from_bytes(&damaged).is_err() && ResumeToken::from_bytes(&bytes[..at]).is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_compacted_position_is_reset() {
    let mut cluster = crate::harness::Cluster::start_with(1, 1, &["watch.progress_interval_ms=200"]).await;
    crate::collections::create(&cluster.admin()).await;
    let client = cluster.client().await.with_deadline(PATIENCE);
    let ann = client.entity("users", "ann").unwrap();
    ann.put("m/1", "1").await.unwrap();
    let old = token(&ann).await;
    let mut idle = ann.changes("m/", Some(old)).await.unwrap();
    ann.put("a", "elsewhere").await.unwrap();
    let fresh = token(&ann).await;
    while idle.resume_token() != fresh {
        assert!(idle.next().await.unwrap().changes.is_empty());
    }
    compact(&client, "users/at/000/ann").await;

    let mut late = ann.changes("m/", Some(old)).await.unwrap();
    assert_eq!(take(&mut late, 1).await, ["reset"]);
    let mut kept = ann.changes("m/", Some(fresh)).await.unwrap();
    ann.put("m/2", "2").await.unwrap();
    for changes in [&mut late, &mut kept] {
        assert_eq!(take(changes, 1).await, ["m/2=2"]);
    }

    // A restore into the same cluster is a series of changes. Another cluster has none before it.
    let sh = crate::command_line::Shell::new(&cluster.addresses());
    sh.run("g backup create full");
    ann.put("m/2", "3").await.unwrap();
    let before = token(&ann).await;
    sh.run("g backup restore full --into-non-empty");
    let mut restored = ann.changes("m/", Some(before)).await.unwrap();
    assert_eq!(take(&mut restored, 2).await, ["m/1=1", "m/2=2"]);
    cluster.hosts[0].kill();
    let other = crate::harness::Cluster::start(1, 1).await;
    sh.run(&format!(
        "g --connect {} backup restore full",
        other.addresses()[0]
    ));
    let ann = other.client().await.entity("users", "ann").unwrap();
    let mut restored = ann.changes("m/", Some(before)).await.unwrap();
    assert_eq!(take(&mut restored, 1).await, ["reset"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_is_many_moves_behind_reads_their_history_once() {
    const MOVES: usize = 24;
    let (cluster, _sh, client) = three_regions().await;
    let ann = client.entity("users", "ann").unwrap();
    ann.put("m/1", "first").await.unwrap();
    let from = token(&ann).await;
    for region in REGIONS.into_iter().cycle().skip(1).take(MOVES) {
        ann.move_to(region).await.unwrap();
    }
    ann.put("m/1", "last").await.unwrap();
    let reader = cluster.client_from("z1").await.with_deadline(PATIENCE);
    let read = reader.entity("users", "ann").unwrap();
    let mut changes = read.changes("m/", Some(from)).await.unwrap();
    assert_eq!(take(&mut changes, 1).await, ["m/1=last"]);
    let requests = reader.stats().requests;
    assert!(requests < 2 * MOVES as u64, "{requests} requests");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_and_json_list_and_then_follow() {
    let (cluster, sh, client) = three_regions().await;
    let ann = client.entity("users", "ann").unwrap();
    sh.run("g kv --entity users/ann --read stale scan --prefix m/ --print-token 2>said");
    for (region, value) in REGIONS.into_iter().rev().zip(["1", "2", "3"]) {
        ann.put("m/1", value).await.unwrap();
        ann.move_to(region).await.unwrap();
    }
    let printed = sh.run("g kv --entity users/ann changes m/ --resume $(token said) --count 3");
    assert_eq!(printed, "put\tm/1\t1\nput\tm/1\t2\nput\tm/1\t3\n");
    sh.expect(64, "needs --entity", "g kv changes");
    sh.expect(
        1,
        "another entity",
        "g kv --entity users/bob changes --resume $(token said)",
    );

    let address = &cluster.hosts[1].address;
    let scan = json!({"entity": "users/ann", "read": {"mode": "FOLLOWER"}}).to_string();
    let (_, page) = fetch(address, "POST /v1/EntityScan", &[], &scan).await;
    let page: Value = serde_json::from_str(&page).unwrap();
    ann.destroy().await.unwrap();
    let request = json!({"entity": "users/ann", "resume_token": page["resumeToken"]}).to_string();
    let mut body = open(address, "POST /v1/EntityChanges", &[], &request)
        .await
        .into_body();
    let mut lines = String::new();
    while !lines.contains("DELETE") {
        let frame = body.frame().await.expect(&lines).unwrap().into_data().unwrap();
        lines += str::from_utf8(&frame).unwrap();
    }
    assert!(
        !lines.contains("PUT") && !lines.contains(r#""reset":true"#),
        "{lines}"
    );
    for (method, request, cause) in [
        (
            "EntityChanges",
            json!({"entity": "users/ann", "resume_token": "AAAA"}),
            "damaged",
        ),
        (
            "Get",
            json!({"key": "YQ==", "read": {"max_staleness_ms": 1}}),
            "STALE",
        ),
        (
            "Scan",
            json!({"read": {"mode": "STALE"}, "unconfirmed": true}),
            "unconfirmed",
        ),
        (
            "Txn",
            json!({"success": [{"get": {"key": "YQ==", "read": {"mode": "STALE"}}}]}),
            "transaction",
        ),
    ] {
        let (status, body) = fetch(address, &format!("POST /v1/{method}"), &[], &request.to_string()).await;
        assert!(status == 400 && body.contains(cause), "{request}: {body}");
    }
}

/// Each shard has one replica, so the directory lies in one of the two regions. Each is lost in turn.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_starts_and_resumes_without_the_other() {
    let mut cluster = crate::harness::Cluster::processes(2);
    for (host, region) in cluster.hosts.iter_mut().zip(REGIONS) {
        host.region = region;
        host.start("");
    }
    let request = client::proto::InitRequest {
        shards: 1,
        split_at: Vec::new(),
        replication_factor: 1,
        hosts: 2,
    };
    cluster.init_as(request).await;
    cluster.wait_until_settled(1).await;
    crate::collections::create(&cluster.admin()).await;
    let mut readers = Vec::new();
    for (region, other) in [(0, 1), (1, 0)] {
        let client = cluster.client_from(&cluster.hosts[region].zone).await;
        let entity = client
            .with_deadline(PATIENCE)
            .entity("users", REGIONS[region])
            .unwrap();
        entity.create().await.unwrap();
        entity.pin(Some(REGIONS[other])).await.unwrap();
        let abroad = token(&entity).await;
        entity.pin(Some(REGIONS[region])).await.unwrap();
        readers.push((client, abroad, token(&entity).await));
    }
    for (region, (client, abroad, here)) in readers.into_iter().enumerate() {
        client.with_deadline(PATIENCE).refresh_map().await.unwrap();
        let entity = client.with_deadline(Duration::from_secs(5));
        let entity = entity.entity("users", REGIONS[region]).unwrap();
        let lost = &cluster.hosts[1 - region];
        lost.signal("STOP");
        let start = async |from: Option<ResumeToken>| {
            eventually("it starts", || async {
                entity.changes("m/", from).await.map_err(|it| it.to_string())
            })
            .await
        };
        let mut all = [
            start(None).await,
            start(Some(here)).await,
            start(Some(abroad)).await,
        ];
        assert_eq!(take(&mut all[2], 1).await, ["reset"]);
        let writer = client
            .with_deadline(PATIENCE)
            .entity("users", REGIONS[region])
            .unwrap();
        writer.put("m/1", "1").await.unwrap();
        for changes in &mut all {
            assert_eq!(take(changes, 1).await, ["m/1=1"]);
        }
        lost.signal("CONT");
    }
}
