//! Counts and pages outside transactions, which show one instant over any shards.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use client::proto::Scan;
use client::{Action, Client, KeyRange, KeyValue, ReadMode, Transaction};
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use serde_json::Value;
use tokio::task::JoinSet;

use super::support::prepare;
use crate::harness::{Cluster, admin, godwit, until};
use crate::http::fetch;

/// With eight shards, these prefixes lie apart.
const STAGES: [&str; 3] = ["1", "A", "a"];

/// Puts a job into one stage, and takes it out of the others.
async fn move_job(client: &Client, job: usize, stage: usize) {
    let key = |stage: usize| format!("{}/{job}", STAGES[stage % STAGES.len()]);
    let moved = Transaction::new()
        .then(Action::put(key(stage), job.to_string()))
        .then(Action::delete(key(stage + 1)))
        .then(Action::delete(key(stage + 2)));
    client.transact(moved).await.unwrap();
}

fn jobs(pairs: &[KeyValue]) -> Vec<i64> {
    let mut jobs = Vec::from_iter(pairs.iter().filter_map(KeyValue::number));
    jobs.sort_unstable();
    jobs
}

/// Runs `between` after the first request of `read`, which sends no other meanwhile.
async fn interrupted<T>(client: &Client, read: impl Future<Output = T>, between: impl Future) -> T {
    let (mut read, before) = (Box::pin(read), client.stats().requests);
    assert!((&mut read).now_or_never().is_none());
    until("the request is sent", || client.stats().requests > before).await;
    between.await;
    read.await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_between_two_parts_is_seen_whole() {
    let cluster = Cluster::start(1, 8).await;
    let (reader, writer) = (cluster.client().await, cluster.client().await);
    let scan = |limit| reader.scan(KeyRange::of("1".."b"), limit).with_read_ahead(0);
    move_job(&writer, 1, 1).await;
    for (from, to) in [(0, 2), (2, 0)] {
        move_job(&writer, 0, from).await;
        let count = interrupted(&reader, scan(usize::MAX).count(), move_job(&writer, 0, to));
        assert_eq!(count.await, Ok(2), "from {from}");
        // With a limit of 2, the snapshot of the first two shards has one job too few.
        for limit in [2, 3, usize::MAX] {
            for scan in [scan(limit), scan(limit).reverse()] {
                move_job(&writer, 0, from).await;
                let pairs = interrupted(&reader, scan.collect(), move_job(&writer, 0, to)).await;
                assert_eq!(jobs(&pairs.unwrap()), [0, 1], "from {from}, up to {limit}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_that_the_reader_has_yet_to_learn_of_changes_no_count() {
    let cluster = Cluster::start(1, 1).await;
    let (reader, writer) = (cluster.client().await, cluster.client().await);
    move_job(&writer, 0, 0).await;
    admin(&cluster, &["split", "1", "--at", "A", "--wait"]);
    let count = reader
        .scan(KeyRange::all(), usize::MAX)
        .with_read_ahead(0)
        .count();
    assert_eq!(interrupted(&reader, count, move_job(&writer, 0, 2)).await, Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_reads_that_span_shards_are_validated() {
    let cluster = Cluster::start(1, 8).await;
    let client = cluster.client().await;
    try_join_all(["A/0", "A/1", "a/0"].map(|key| client.put(key, "")))
        .await
        .unwrap();
    let stale = client.with_read_mode(ReadMode::Stale(std::time::Duration::from_secs(5)));
    let both = || KeyRange::of("A".."b");
    // Beside those for pages and their retries.
    let other_requests = || {
        let stats = client.stats();
        stats.requests - stats.scan_pages - stats.retries
    };
    let before = other_requests();
    assert_eq!(client.count(KeyRange::prefix("A")).await, Ok(2));
    assert_eq!(stale.count(both()).await, Ok(3));
    assert_eq!(other_requests(), before);
    assert_eq!(client.count(both()).await, Ok(3));
    assert_eq!(other_requests(), before + 2);

    prepare(&client, "1", "a/1").await;
    let before = (other_requests(), client.stats().scan_pages + 1);
    assert_eq!(client.scan(both(), 2).collect().await.unwrap().len(), 2);
    assert_eq!((other_requests(), client.stats().scan_pages), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_api_reads_one_instant_beside_busy_writers() {
    const JOBS: usize = 4;
    static MOVES: AtomicUsize = AtomicUsize::new(0);
    let (cluster, mut writers) = (Cluster::start(1, 8).await, JoinSet::new());
    let (client, address) = (cluster.client().await, cluster.hosts[0].address.as_str());
    for job in 0..JOBS {
        let writer = cluster.client().await;
        move_job(&writer, job, job).await;
        writers.spawn(async move {
            for stage in (0..STAGES.len()).cycle().skip(job) {
                move_job(&writer, job, stage).await;
                MOVES.fetch_add(1, Relaxed);
            }
        });
    }
    let json = async |request: &str| {
        let (_, body) = fetch(address, "POST /v1/Scan", &[("grpc-timeout", "60S")], request).await;
        serde_json::from_str::<Value>(&body).unwrap()
    };
    let read = async |limit| {
        assert_eq!(client.count(KeyRange::all()).await, Ok(JOBS as u64));
        let scan = || client.scan(KeyRange::all(), limit);
        for scan in [scan(), scan().reverse()] {
            assert_eq!(jobs(&scan.collect().await.unwrap()), [0, 1, 2, 3]);
        }
        let counted = json(r#"{"countOnly": true}"#).await;
        assert_eq!(counted["count"], "4", "{counted}");
        let page = json("{}").await;
        let pairs = page["pairs"].as_array().unwrap();
        let values = BTreeSet::from_iter(pairs.iter().map(|pair| pair["value"].as_str()));
        assert_eq!((pairs.len(), values.len()), (JOBS, JOBS), "{page}");
    };
    for _ in 0..3 {
        let moves = MOVES.load(Relaxed);
        join_all([JOBS, JOBS, JOBS + 1, usize::MAX].map(&read)).await;
        let (_, count, error) = godwit(&["kv", "--connect", address, "--deadline-ms", "60000", "count"]);
        assert_eq!(count, "4\n", "{error}");
        until("the writers go on", || MOVES.load(Relaxed) > moves).await;
    }
    assert!(writers.try_join_next().is_none(), "a move has failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_a_collection_is_whole_after_its_slot_has_split() {
    let (cluster, _sh, client) = crate::users::support::three_regions().await;
    let users = client.collection("users").unwrap();
    let [ann, bob] = ["ann", "bob"].map(|id| users.entity(id).unwrap());
    for user in [&ann, &bob] {
        user.add("balance", 0).await.unwrap();
    }
    let stored = client
        .scan(KeyRange::prefix("users/at/"), 9)
        .collect()
        .await
        .unwrap();
    let marker = std::str::from_utf8(&stored[2].key).unwrap();
    let shard = client.locate(marker.as_bytes()).shard_id.to_string();
    admin(&cluster, &["split", &shard, "--at", marker, "--wait"]);
    let page = users.scan(Bytes::new(), 0, None).await.unwrap();
    assert_ne!(client.locate(&stored[0].key), client.locate(&stored[2].key));
    assert_eq!((page.pairs.len(), page.next), (2, None));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_count_of_several_requests_stays_at_one_revision_of_its_shard() {
    const BATCH: usize = 128;
    let cluster = Cluster::start(1, 1).await;
    let (reader, writer) = (cluster.client().await, cluster.client().await);
    for batch in 0..=Scan::COUNTED_KEYS_MAX / BATCH {
        let puts = (0..BATCH).map(|key| Action::put(format!("B/{batch}/{key}"), ""));
        writer
            .transact(puts.fold(Transaction::new(), Transaction::then))
            .await
            .unwrap();
    }
    move_job(&writer, 0, 0).await;
    let count = interrupted(&reader, reader.count(KeyRange::all()), move_job(&writer, 0, 2));
    assert_eq!(count.await, Ok((Scan::COUNTED_KEYS_MAX + BATCH + 1) as u64));
    let stats = reader.stats();
    assert_eq!((stats.scan_pages, stats.requests - stats.retries), (2, 2));
}
