//! Reads after a transaction's own writes: their results, their round trips and what they conflict with.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use client::entity::detached::{Commit, Proven, Selection, Verdict, Write};
use client::proto::action::Act;
use client::proto::{Delete, DeleteRange, Put};
use client::{Client, ClientConfig, KeyRange, KeyValue, Tx, TxError};
use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::harness::{Cluster, PATIENCE};

const KEYS: usize = 300;
/// For the first shard, for the other two, and one to spare.
const ROUND_TRIPS_MAX: u64 = 3;

type Model = BTreeMap<Bytes, Bytes>;
/// The pairs of a scan, or a count.
type Found = (Vec<(Bytes, Bytes)>, u64);

/// In key order, a hundred in each of three shards.
fn key(number: usize) -> Bytes {
    let shard = ["0", "A", "a", "b"][number / 100];
    format!("{shard}{:02}", number % 100).into()
}

fn put(key: Bytes, value: impl Into<Bytes>) -> Act {
    Act::Put(Put {
        key,
        value: value.into(),
        ..Put::default()
    })
}

fn delete(key: Bytes) -> Act {
    Act::Delete(Delete {
        key,
        return_previous: false,
    })
}

/// A client that sends no probes, which would count as frames.
async fn quiet_client(cluster: &Cluster) -> Client {
    let mut config = ClientConfig {
        deadline: PATIENCE,
        ..ClientConfig::new(cluster.addresses())
    };
    (config.retry.attempt_timeout, config.transport.keep_alive_interval) = (PATIENCE * 8, PATIENCE);
    let client = Client::connect(config).await.unwrap();
    client.scan(KeyRange::all(), 1).reverse().collect().await.unwrap();
    client.count(KeyRange::all()).await.unwrap();
    client
}

/// On one thread, requests that wait for no reply share a frame.
async fn round_trips<T>(client: &Client, read: impl Future<Output = T>) -> (T, u64) {
    let (before, result, after) = (client.stats(), read.await, client.stats());
    let frames = after.frames - before.frames;
    (result, frames.saturating_sub(after.retries - before.retries))
}

fn random_writes(random: &mut StdRng) -> Vec<Act> {
    let mut writes = Vec::new();
    for _ in 0..random.random_range(1..5) {
        let first = random.random_range(0..KEYS);
        let numbers = first..KEYS.min(first + random.random_range(1..150));
        let deleted = |start: usize, end: usize| {
            let (start, end) = (key(start), key(end));
            Act::DeleteRange(DeleteRange { start, end })
        };
        let add = |key| {
            Act::Put(Put {
                key,
                add: Some(1),
                ..Put::default()
            })
        };
        match random.random_range(0..6) {
            0 | 1 => writes.extend(numbers.map(|at| delete(key(at)))),
            2 => writes.push(deleted(numbers.start, numbers.end)),
            3 => writes.extend(numbers.step_by(3).map(|at| deleted(at, KEYS.min(at + 2)))),
            4 => writes.extend(numbers.step_by(7).map(|at| put(key(at), "7"))),
            _ => writes.extend(numbers.step_by(40).map(|at| add(key(at)))),
        }
    }
    writes
}

fn random_selection(random: &mut StdRng) -> Selection {
    let first = random.random_range(0..KEYS);
    let range = KeyRange::of(key(first)..key(random.random_range(first + 1..=KEYS)));
    match random.random_range(0..8) {
        0 => Selection::Key(range.start),
        1 | 2 => Selection::Count(range),
        _ => Selection::Page {
            range,
            limit: [1, 1, 2, 10, 1_000][random.random_range(0..5)],
            reverse: random.random(),
        },
    }
}

fn expected(stored: &Model, writes: &[Act], selection: &Selection) -> Found {
    let mut model = stored.clone();
    for write in writes {
        match write {
            Act::Put(put) => {
                let number = |value: &Bytes| str::from_utf8(value).unwrap().parse::<i64>().unwrap();
                let sum = put.add.map(|delta| model.get(&put.key).map_or(0, number) + delta);
                let value = sum.map_or_else(|| put.value.clone(), |sum| sum.to_string().into());
                model.insert(put.key.clone(), value);
            }
            Act::Delete(delete) => drop(model.remove(&delete.key)),
            Act::DeleteRange(keys) => model.retain(|key, _| *key < keys.start || *key >= keys.end),
            Act::Get(_) | Act::Scan(_) => unreachable!(),
        }
    }
    match selection {
        Selection::Key(key) => (Vec::from_iter(model.remove_entry(key)), 0),
        Selection::Count(range) => (
            Vec::new(),
            model.keys().filter(|key| range.contains(key)).count() as u64,
        ),
        Selection::Page {
            range,
            limit,
            reverse,
        } => {
            let mut pairs = Vec::from_iter(model.into_iter().filter(|(key, _)| range.contains(key)));
            if *reverse {
                pairs.reverse();
            }
            pairs.truncate(*limit);
            (pairs, 0)
        }
    }
}

fn found(pairs: Vec<KeyValue>, count: u64) -> Found {
    (
        pairs.into_iter().map(|pair| (pair.key, pair.value)).collect(),
        count,
    )
}

async fn buffer(tx: &Tx, writes: &[Act]) -> Result<(), TxError> {
    for write in writes.iter().cloned() {
        match write {
            Act::Put(Put {
                key,
                add: Some(delta),
                ..
            }) => drop(tx.add(key, delta).await?),
            Act::Put(put) => tx.put(put.key, put.value),
            Act::Delete(delete) => tx.delete(delete.key),
            Act::DeleteRange(DeleteRange { start, end }) => tx.delete_range(KeyRange { start, end }),
            Act::Get(_) | Act::Scan(_) => unreachable!(),
        }
    }
    Ok(())
}

async fn read_in_function(tx: &Tx, selection: Selection) -> Result<Found, TxError> {
    Ok(match selection {
        Selection::Key(key) => found(Vec::from_iter(tx.get(key).await?), 0),
        Selection::Count(range) => found(Vec::new(), tx.count(range).await?),
        Selection::Page {
            range,
            limit,
            reverse,
        } => match reverse {
            true => found(tx.scan_reverse(range, limit).await?, 0),
            false => found(tx.scan(range, limit).await?, 0),
        },
    })
}

/// With its proof.
async fn read_detached(client: &Client, writes: &[Act], selection: Selection) -> (Found, Bytes) {
    let writes = Vec::from_iter(writes.iter().map(|act| Write {
        entity: String::new(),
        act: Some(act.clone()),
    }));
    let call = client.detached(&Bytes::new(), &[]).await.unwrap();
    let planned = call.plan(vec![("", selection)], writes).await.unwrap();
    let Proven { page, proof } = call.read(&planned[0]).await.unwrap();
    (found(page.pairs, page.count), proof)
}

async fn holds(client: &Client, proof: &Bytes) -> bool {
    let commit = Commit {
        proofs: vec![proof.clone()],
        ..Commit::default()
    };
    let call = client.detached(&Bytes::new(), &[]).await.unwrap();
    matches!(call.commit(&commit).await.unwrap(), Verdict::Committed { .. })
}

#[tokio::test]
async fn reads_match_a_model_in_few_round_trips_and_conflict_with_whatever_changes_their_results() {
    let cluster = Cluster::start(1, 8).await;
    let (other, client) = (cluster.client().await, &quiet_client(&cluster).await);
    let mut stored = Model::from_iter(
        (0..KEYS)
            .filter(|at| !at.is_multiple_of(5))
            .map(|at| (key(at), "1".into())),
    );
    let puts = stored
        .iter()
        .map(|(key, value)| other.put(key.clone(), value.clone()));
    try_join_all(puts).await.unwrap();
    let mut changes = 0;
    for seed in 0..150 {
        let mut random = StdRng::seed_from_u64(seed);
        let (writes, selection) = (&random_writes(&mut random), &random_selection(&mut random));
        let wanted = &expected(&stored, writes, selection);
        let aborted = client.run(async |tx| {
            buffer(&tx, writes).await?;
            let (read, trips) = round_trips(client, read_in_function(&tx, selection.clone())).await;
            assert_eq!(&read?, wanted, "seed {seed}");
            assert!(trips <= ROUND_TRIPS_MAX, "seed {seed}: {trips} round trips");
            Err::<(), _>(TxError::abort("only the reads count"))
        });
        assert!(matches!(aborted.await, Err(TxError::Aborted(_))), "seed {seed}");
        let ((read, proof), trips) =
            round_trips(client, read_detached(client, writes, selection.clone())).await;
        assert_eq!(&read, wanted, "seed {seed}, detached");
        assert!(
            trips <= ROUND_TRIPS_MAX,
            "seed {seed}, detached: {trips} round trips"
        );
        assert!(holds(client, &proof).await, "seed {seed}");

        let mut toggled = (0..10).map(|_| {
            let (mut changed, key) = (stored.clone(), key(random.random_range(0..KEYS)));
            if changed.remove(&key).is_none() {
                changed.insert(key.clone(), "1".into());
            }
            (changed, key)
        });
        if let Some((changed, key)) = toggled.find(|(it, _)| expected(it, writes, selection) != *wanted) {
            match changed.get(&key) {
                Some(value) => drop(other.put(key, value.clone()).await.unwrap()),
                None => drop(other.delete(key).await.unwrap()),
            }
            assert!(!holds(client, &proof).await, "seed {seed}");
            (stored, changes) = (changed, changes + 1);
        }
    }
    assert!(changes >= 20, "{changes}");
}

#[tokio::test]
async fn a_scan_does_not_page_through_large_values_that_its_writes_replace() {
    let cluster = Cluster::start(1, 1).await;
    let client = &quiet_client(&cluster).await;
    for at in 0..24 {
        client.put(key(at), vec![0; 256 << 10]).await.unwrap();
    }
    client.put(key(24), "1").await.unwrap();
    let all = Selection::Page {
        range: KeyRange::all(),
        limit: 1_000,
        reverse: false,
    };
    let overwrite = |key| put(key, "7");
    for write in [delete as fn(Bytes) -> Act, overwrite] {
        let writes = Vec::from_iter((0..24).map(key).map(write));
        let ((read, _), trips) = round_trips(client, read_detached(client, &writes, all.clone())).await;
        assert_eq!(
            read,
            expected(&Model::from([(key(24), "1".into())]), &writes, &all)
        );
        assert!(trips <= ROUND_TRIPS_MAX, "{trips} round trips");
    }
}

#[tokio::test]
async fn a_key_that_appears_between_two_deleted_ranges_restarts_the_function() {
    let cluster = Cluster::start(1, 1).await;
    let (client, other, runs) = (
        cluster.client().await,
        &cluster.client().await,
        &AtomicU32::new(0),
    );
    for key in ["b", "d", "f"] {
        client.put(key, "").await.unwrap();
    }
    let first = client.run(async |tx| {
        tx.delete_range(KeyRange::prefix("b"));
        tx.delete_range(KeyRange::prefix("d"));
        let first = tx.scan(KeyRange::of("a".."z"), 1).await?.remove(0).key;
        if runs.fetch_add(1, Ordering::Relaxed) == 0 {
            other.put("c", "").await.unwrap();
        }
        Ok(first)
    });
    assert_eq!(first.await.unwrap(), "c");
}

#[tokio::test]
async fn an_abort_that_rests_on_one_scan_around_a_deleted_range_is_validated() {
    let cluster = Cluster::start(1, 1).await;
    let (client, other, runs) = (
        cluster.client().await,
        &cluster.client().await,
        &AtomicU32::new(0),
    );
    client.put("f", "").await.unwrap();
    let aborted = client.run(async |tx| {
        let run = runs.fetch_add(1, Ordering::Relaxed);
        // After a reader's conflict, the next attempt's reads ask the quorum.
        if run == 0 {
            tx.get("0").await?;
            other.put("0", "").await.unwrap();
            return Ok(());
        }
        tx.delete_range(KeyRange::prefix("b"));
        tx.scan(KeyRange::of("a".."z"), 1).await?;
        if run == 1 {
            other.put("a", "").await.unwrap();
        }
        Err::<(), _>(TxError::abort("only the reads count"))
    });
    assert!(matches!(aborted.await, Err(TxError::Aborted(_))));
    assert_eq!(runs.load(Ordering::Relaxed), 3);
}
