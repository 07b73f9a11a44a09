//! Nobody starves on busy keys, and every view of them adds up.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use client::{Client, KeyRange, KeyValue, TxError};
use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::harness::{Cluster, eventually, godwit};

const ACCOUNTS: [&str; 6] = ["1", "A", "a", "2", "B", "b"];

fn sum(pairs: &[KeyValue]) -> i64 {
    pairs
        .iter()
        .map(|pair| std::str::from_utf8(&pair.value).unwrap().parse::<i64>().unwrap())
        .sum()
}

async fn transfer(client: &Client, round: usize) -> Result<(), TxError> {
    let transfer = client.run(async |tx| {
        for (offset, change) in [(0, -3), (1, 1), (2, 2)] {
            let account = ACCOUNTS[(round + offset) % ACCOUNTS.len()];
            let balance = sum(tx.get(account).await?.as_slice());
            tx.put(account, (balance + change).to_string());
        }
        Ok(())
    });
    transfer.await
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_snapshots_and_restored_backups_see_a_busy_bank_whole() {
    let (cluster, target) = tokio::join!(Cluster::start(1, 8), Cluster::start(1, 1));
    let (client, stop, mut movers) = (cluster.client().await, CancellationToken::new(), JoinSet::new());
    transfer(&client, 0).await.unwrap();
    for first in 0..6 {
        let (client, stop) = (client.clone(), stop.clone());
        movers.spawn(async move {
            let mut round = first;
            while round < first + 3 || !stop.is_cancelled() {
                transfer(&client, round).await.unwrap();
                round += 1;
            }
        });
    }
    for _ in 0..5 {
        assert_eq!(
            sum(&client
                .run(async |tx| tx.scan(KeyRange::all(), 10).await)
                .await
                .unwrap()),
            0
        );
        let snapshot = client.snapshot(KeyRange::all()).await.unwrap();
        assert_eq!(
            sum(&snapshot.scan(KeyRange::all(), 10).collect().await.unwrap()),
            0
        );
    }
    let directory = tempfile::tempdir().unwrap();
    let [full, next] = ["full", "next"].map(|name| directory.path().join(name).display().to_string());
    let backup = |cluster: &Cluster, arguments: &[&str]| {
        let (code, out, said) = godwit(
            &[
                &["--connect", &cluster.hosts[0].address, "backup", "--json"],
                arguments,
            ]
            .concat(),
        );
        assert_eq!(code, Some(0), "{said}");
        out
    };
    backup(&cluster, &["create", &full]);
    backup(&cluster, &["create", &next, "--incremental-from", &full]);
    stop.cancel();
    movers.join_all().await;
    for chain in [&[&*full][..], &[&*full, &*next]] {
        assert!(backup(&target, &[&["verify"], chain].concat()).contains(r#""consistent":true"#));
        backup(&target, &[&["restore", "--into-non-empty"], chain].concat());
        let restored = target
            .client()
            .await
            .scan(KeyRange::all(), 10)
            .collect()
            .await
            .unwrap();
        assert!(restored.len() >= 3 && sum(&restored) == 0, "{restored:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_commits_although_a_key_that_it_reads_is_always_being_written() {
    let cluster = Cluster::start(1, 8).await;
    let (client, mut writers) = (cluster.client().await, JoinSet::new());
    for _ in 0..4 {
        let client = client.clone();
        writers.spawn(async move { while client.put("hot", "value").await.is_ok() {} });
    }
    for round in 1..=3 {
        let copied = client.run(async |tx| {
            tx.put("Copy", tx.get("hot").await?.unwrap_or_default().value);
            Ok(())
        });
        copied.await.unwrap();
        assert_eq!(client.get("Copy").await.unwrap().pair.unwrap().version, round);
    }
    assert!(writers.try_join_next().is_none(), "a plain put failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn separate_clients_on_hot_keys_queue_instead_of_retrying() {
    const CLIENTS: usize = 60;
    let (cluster, attempts) = (Cluster::start(1, 8).await, AtomicUsize::new(0));
    let clients = join_all((0..CLIENTS).map(|_| cluster.client())).await;
    let increments = clients.iter().map(|client| {
        client.run(async |tx| {
            attempts.fetch_add(1, Relaxed);
            for key in ["A", "a"] {
                tx.put(key, (sum(tx.get(key).await?.as_slice()) + 1).to_string());
            }
            Ok(())
        })
    });
    join_all(increments).await.into_iter().for_each(Result::unwrap);
    let pairs = clients[0].scan(KeyRange::all(), 10).collect().await.unwrap();
    assert_eq!(sum(&pairs), 2 * CLIENTS as i64);
    // One attempt finds the conflict, and the next commits. The rest allows for places that time out.
    assert!(attempts.load(Relaxed) <= 4 * CLIENTS, "{attempts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closure_that_had_to_wait_queues_before_its_next_read() {
    let cluster = Cluster::start(1, 8).await;
    let clients = join_all((0..8).map(|_| cluster.client())).await;
    eventually("most transfers take one attempt", || async {
        let gets = || clients.iter().map(|client| client.stats().gets).sum::<u64>();
        let before = gets();
        join_all(clients.iter().map(|client| async move {
            for _ in 0..8 {
                transfer(client, 0).await.unwrap();
            }
        }))
        .await;
        let attempts = (gets() - before) / 3;
        (attempts < 96)
            .then_some(())
            .ok_or(format!("{attempts} attempts for 64"))
    })
    .await;
    let pairs = clients[0].scan(KeyRange::all(), 10).collect().await.unwrap();
    assert_eq!(sum(&pairs), 0);
}
