//! Scans, counts and exports: their results, their round trips and their memory.

use std::collections::BTreeMap;
use std::io::Read;
use std::process::{Command, Stdio};

use bytes::Bytes;
use client::{Client, ClientConfig, Feature, KeyRange, KeyValue};
use futures_util::future::try_join_all;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::harness::{Cluster, PATIENCE, godwit};

type Model = BTreeMap<Bytes, Bytes>;

async fn load(cluster: &Cluster, model: &Model) -> Client {
    let client = cluster.client().await;
    try_join_all(
        model
            .iter()
            .map(|(key, value)| client.put(key.clone(), value.clone())),
    )
    .await
    .unwrap();
    assert!(client.supports(Feature::ReverseScan).await.unwrap());
    client
}

/// The result, the round trips and the pages. On one thread, requests that wait for no reply share a frame.
async fn cost<T>(client: &Client, read: impl Future<Output = T>) -> (T, u64, u64) {
    let (before, result, after) = (client.stats(), read.await, client.stats());
    let rounds = (after.frames - before.frames).saturating_sub(after.retries - before.retries);
    (result, rounds, after.scan_pages - before.scan_pages)
}

#[tokio::test]
async fn many_small_shards_take_four_round_trips_and_a_small_limit_reads_few() {
    let cluster = Cluster::start(1, 256).await;
    let model = Model::from_iter((0..=u8::MAX).map(|byte| (vec![byte, 0x80].into(), "v".into())));
    load(&cluster, &model).await;
    // Probes of the connection would count as frames.
    let mut config = ClientConfig {
        deadline: PATIENCE,
        ..ClientConfig::new(cluster.addresses())
    };
    (config.retry.attempt_timeout, config.transport.keep_alive_interval) = (PATIENCE * 8, PATIENCE);
    let (client, all) = (Client::connect(config.clone()).await.unwrap(), KeyRange::all);
    client.count(all()).await.unwrap();
    // Over shards, the last round trip is the validation.
    for (limit, rounds_max, pages_max) in [
        (usize::MAX, 2, 256),
        (1_000, 4, 256),
        (16, 3, 32),
        (3, 3, 5),
        (1, 1, 1),
    ] {
        for scan in [client.scan(all(), limit), client.scan(all(), limit).reverse()] {
            let (pairs, rounds, pages) = cost(&client, scan.collect()).await;
            assert_eq!(pairs.unwrap().len(), limit.min(256));
            assert!(
                rounds <= rounds_max && pages <= pages_max,
                "{limit}: {rounds} rounds, {pages} pages"
            );
        }
    }
    assert!(matches!(
        cost(&client, client.count(all())).await,
        (Ok(256), ..=2, 256)
    ));
    let in_snapshot = async { client.snapshot(all()).await?.count(all()).await };
    assert!(matches!(cost(&client, in_snapshot).await, (Ok(256), ..=3, 256)));
    let in_transaction = client.run(async |tx| Ok(tx.scan(all(), usize::MAX).await?.len()));
    assert!(matches!(
        cost(&client, in_transaction).await,
        (Ok(256), ..=2, 256)
    ));
    // A page of one pair needs one shard, so that all others are read ahead.
    config.limits.scan_page_pairs = 1;
    let client = Client::connect(config).await.unwrap();
    let mut bounded = client.scan(all(), usize::MAX).with_read_ahead(8 << 10);
    assert!(matches!(cost(&client, bounded.next()).await, (Ok(_), _, ..=9)));
}

#[track_caller]
fn check(
    model: &Model,
    range: &KeyRange,
    limit: usize,
    (up, down, count): (Vec<KeyValue>, Vec<KeyValue>, u64),
) {
    let expected = || model.iter().filter(|(key, _)| range.contains(key));
    assert!(
        up.iter()
            .map(|it| (&it.key, &it.value))
            .eq(expected().take(limit)),
        "{range:?} {limit}"
    );
    assert!(
        down.iter()
            .map(|it| (&it.key, &it.value))
            .eq(expected().rev().take(limit)),
        "{range:?} {limit}"
    );
    assert_eq!(count, expected().count() as u64, "{range:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn both_orders_and_counts_match_a_map_now_in_a_snapshot_and_in_transactions() {
    let cluster = Cluster::start_with(1, 8, &["limits.scan_pairs_max=3"]).await;
    let random = &mut StdRng::seed_from_u64(1);
    let key = |random: &mut StdRng| Bytes::from(vec![random.random_range(1..64_u8) * 4]);
    let mut model =
        Model::from_iter((0..50).map(|_| (key(random), vec![7; 1 << random.random_range(0..14)].into())));
    let client = load(&cluster, &model).await;
    let (past, snapshot) = (model.clone(), client.snapshot(KeyRange::all()).await.unwrap());
    for _ in 0..40 {
        let [mut start, mut end] = [(); 2].map(|()| {
            if random.random() {
                key(random)
            } else {
                Bytes::new()
            }
        });
        if !end.is_empty() && start > end {
            std::mem::swap(&mut start, &mut end);
        }
        let (range, limit) = (
            &KeyRange { start, end },
            [1, 4, 20, usize::MAX][random.random_range(0..4)],
        );
        let (deleted, added, ahead) = (&key(random), &key(random), 1 << random.random_range(9..17));
        model.remove(deleted);
        model.insert(added.clone(), "new".into());
        let read = client.run(async |tx| {
            tx.delete(deleted.clone());
            tx.put(added.clone(), "new");
            Ok((
                tx.scan(range.clone(), limit).await?,
                tx.scan_reverse(range.clone(), limit).await?,
                tx.count(range.clone()).await?,
            ))
        });
        check(&model, range, limit, read.await.unwrap());
        for (model, snapshot) in [(&model, None), (&past, Some(&snapshot))] {
            let scan = |limit| {
                let scan = snapshot.map_or(client.scan(range.clone(), limit), |it| {
                    it.scan(range.clone(), limit)
                });
                scan.with_read_ahead(ahead)
            };
            let (up, down) = (scan(limit).collect(), scan(limit).reverse().collect());
            check(
                model,
                range,
                limit,
                tokio::try_join!(up, down, scan(usize::MAX).count()).unwrap(),
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_read_without_a_quorum() {
    let mut cluster = Cluster::start(3, 1).await;
    let client = load(&cluster, &Model::from([("k".into(), "old".into())])).await;
    let snapshot = client.snapshot(KeyRange::all()).await.unwrap();
    client.put("k", "new").await.unwrap();
    let home = client.locate(b"k").home.unwrap();
    cluster
        .hosts
        .iter_mut()
        .filter(|host| host.address != home)
        .for_each(|host| host.kill());
    assert_eq!(snapshot.get("k").await.unwrap().pair.unwrap().value, "old");
    assert_eq!(
        snapshot.scan(KeyRange::all(), 9).collect().await.unwrap()[0].value,
        "old"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_shows_one_instant_or_fails() {
    let cluster = Cluster::start_with(1, 1, &["limits.scan_pairs_max=1"]).await;
    // The export blocks on its pipe within the first value.
    let client = load(&cluster, &Model::from([("a".into(), vec![b'v'; 500_000].into())])).await;
    let connect = ["--connect", cluster.hosts[0].address.as_str(), "kv"];
    for compacts in [false, true] {
        client.put("z", "old").await.unwrap();
        let mut export = Command::new(env!("CARGO_BIN_EXE_godwit"))
            .args(connect)
            .arg("export")
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        export.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let revision = client.put("z", "new").await.unwrap().revision;
        if compacts {
            client.compact("z", revision).await.unwrap();
        }
        let ended = export.wait_with_output().unwrap();
        let [lines, notices] = [ended.stdout, ended.stderr].map(|text| String::from_utf8(text).unwrap());
        assert_eq!(ended.status.success(), !compacts, "{notices}");
        assert_eq!(notices.contains("compacted"), compacts, "{notices}");
        assert!(lines.contains("old") != compacts && !lines.contains("new"));
    }

    let kv = |words: &[&str]| godwit(&[&connect, words].concat());
    let (_, keys, notice) = kv(&["scan", "--keys-only", "--reverse", "--print-snapshot"]);
    let token = notice
        .lines()
        .find_map(|line| line.strip_prefix("snapshot "))
        .unwrap();
    client.delete("z").await.unwrap();
    assert_eq!(keys, "z\na\n");
    assert_eq!(kv(&["get", "z", "--snapshot", token]).1, "new\n");
    assert_eq!(kv(&["scan", "b", "--snapshot", token]).1, "z\tnew\n");
    assert_eq!(kv(&["count", "--snapshot", token]).1, "2\n");
    assert!(kv(&["export", "--snapshot", &token[4..]]).2.contains("damaged"));
}
