//! What others see of a transaction whose client has died.

use std::time::Duration;

use client::{Expect, KeyRange, ReadMode};
use futures_util::future::join_all;

use super::support::{commit, prepare, value};
use crate::harness::{Cluster, admin, until};

#[tokio::test(flavor = "multi_thread")]
async fn nothing_passes_the_lock_of_a_committed_transaction() {
    let cluster = Cluster::start_with(3, 8, &["raft.hibernate_after_ms=100"]).await;
    let client = cluster.client().await;
    for key in ["A", "a", "ab"] {
        client.put(key, "old").await.unwrap();
    }
    tokio::join!(prepare(&client, "A", "a"), prepare(&client, "A", "ab"));
    assert!(commit(&client, "A", "a").await);
    let modes = [
        ReadMode::Index,
        ReadMode::Lease,
        ReadMode::Follower,
        ReadMode::Stale(Duration::ZERO),
    ];
    let reads = modes
        .map(|mode| client.with_read_mode(mode))
        .map(|client| async move {
            let (got, scanned, history) = tokio::join!(
                value(&client, "a"),
                client.scan(KeyRange::prefix("a"), 1).collect(),
                client.history("a", 1, None)
            );
            [
                got.unwrap(),
                scanned.unwrap().remove(0).value,
                history.unwrap().versions.remove(0).value,
            ]
        });
    let swap = client.compare_and_set("ab", Expect::Value("new".into()), "newer");
    let (read, swapped, snapshot) = tokio::join!(join_all(reads), swap, client.snapshot(KeyRange::all()));
    assert_eq!(read, [["new"; 3]; 4]);
    assert!(swapped.unwrap().applied);
    assert_eq!(
        snapshot.unwrap().get("a").await.unwrap().pair.unwrap().value,
        "new"
    );

    // Recovery needs no request to wake the shards.
    prepare(&client, "B", "b").await;
    until("nothing is open", || {
        admin(&cluster, &["transactions"])["transactions"][0].is_null()
    })
    .await;
    assert!(!commit(&client, "B", "b").await, "a late commit");
    assert_eq!(
        (value(&client, "B").await, value(&client, "b").await),
        (None, None)
    );
    let same_keys = client.run(async |tx| {
        tx.put("B", "again");
        tx.put("b", "again");
        Ok(())
    });
    same_keys.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_listed_survives_a_restart_and_is_cleared() {
    let mut cluster = Cluster::start(1, 8).await;
    let client = cluster.client().await;
    prepare(&client, "A", "a").await;
    let listed = cluster
        .admin()
        .transactions_of(&cluster.hosts[0].address)
        .await
        .unwrap()
        .open;
    let shards = Vec::from_iter(
        listed
            .iter()
            .map(|open| (open.shard_id, open.anchor_shard_id, open.locks)),
    );
    assert_eq!(
        shards,
        [(client.locate(b"a").shard_id, client.locate(b"A").shard_id, 1)]
    );
    cluster.hosts[0].kill();
    cluster.hosts[0].start("");
    assert!(!client.put("a", "plain").await.unwrap().existed);
    until("the recovery is counted", || {
        admin(&cluster, &["transactions"])["hosts"][0]["recoveries"] != 0
    })
    .await;
}
