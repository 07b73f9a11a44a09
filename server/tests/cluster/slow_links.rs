//! A slow link costs a client only time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use client::{
    Action, BoxFuture, ByteStream, Client, ClientConfig, Connector, KeyRange, TcpConnector, Transaction,
    WatchFrom, WatchOptions,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};

use super::harness::{Cluster, PATIENCE, until};

const VALUE_BYTES: usize = 900_000;
/// A link that has carried this much falls silent.
const CUT_BYTES: usize = 1 << 30;

/// Carries 200 kB a second behind a buffer that takes a whole request, as a kernel's does, and counts the bytes.
struct SlowLink(Arc<AtomicUsize>);

impl Connector for SlowLink {
    fn connect(&self, address: &str) -> BoxFuture<std::io::Result<Box<dyn ByteStream>>> {
        let (connecting, carried) = (TcpConnector.connect(address), self.0.clone());
        Box::pin(async move {
            let (near, far) = duplex(4 << 20);
            let (client, host) = (split(far), split(connecting.await?));
            tokio::spawn(carry(client.0, host.1, carried.clone()));
            tokio::spawn(carry(host.0, client.1, carried));
            Ok(Box::new(near) as _)
        })
    }
}

async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, carried: Arc<AtomicUsize>) {
    let mut chunk = [0; 4_000];
    while let Ok(bytes @ 1..) = from.read(&mut chunk).await
        && to.write_all(&chunk[..bytes]).await.is_ok()
    {
        if carried.fetch_add(bytes, SeqCst) >= CUT_BYTES {
            return std::future::pending().await;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A client behind a slow link, and the bytes that the link has carried.
async fn slow_client(cluster: &Cluster) -> (Client, Arc<AtomicUsize>) {
    let carried = Arc::new(AtomicUsize::new(0));
    let config = ClientConfig {
        deadline: PATIENCE,
        connector: Arc::new(SlowLink(carried.clone())),
        ..ClientConfig::new(cluster.addresses())
    };
    (Client::connect(config).await.unwrap(), carried)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_takes_longer_than_an_attempt_crosses_once_in_each_direction() {
    let cluster = Cluster::start(1, 1).await;
    cluster.client().await.put("key", "first").await.unwrap();
    let (client, carried) = slow_client(&cluster).await;
    client.put("key", vec![7; VALUE_BYTES]).await.unwrap();
    assert_eq!(
        client.get("key").await.unwrap().pair.unwrap().value.len(),
        VALUE_BYTES
    );
    assert_eq!(carried.load(SeqCst) / VALUE_BYTES, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_writes_full_scans_and_watches_outlast_the_deadline_and_other_calls_do_not() {
    let cluster = Cluster::start(1, 1).await;
    let first = cluster.client().await.put("key", "first").await.unwrap();
    let (client, carried) = slow_client(&cluster).await;
    let client = client.with_deadline(Duration::from_secs(3));
    client.for_bulk().put("key", vec![7; VALUE_BYTES]).await.unwrap();
    let pairs = client.scan(KeyRange::all(), usize::MAX).collect().await.unwrap();
    assert_eq!(pairs[0].value.len(), VALUE_BYTES);

    let watch = |from| {
        client.watch(
            KeyRange::all(),
            WatchOptions {
                from,
                previous: false,
            },
        )
    };
    let mut replaying = watch(WatchFrom::After(first.revision)).await.unwrap();
    let _behind_the_replay = watch(WatchFrom::Now).await.unwrap();
    while replaying.next().await.unwrap().events.is_empty() {}
    assert_eq!(carried.load(SeqCst) / VALUE_BYTES, 3);
    assert!(client.get("key").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_commit_keeps_its_prepared_parts_and_an_abandoned_one_does_not() {
    let cluster = Cluster::start(1, 2).await;
    let (near, upper) = (cluster.client().await, &b"\xff"[..]);
    let both = |bytes, mark: &'static str| {
        Transaction::new()
            .then(Action::put("a", vec![7; bytes]))
            .then(Action::put(upper, mark))
    };
    near.transact(both(1, "first")).await.unwrap();
    near.flush().await;
    let (client, carried) = slow_client(&cluster).await;
    client.transact(both(VALUE_BYTES, "slow")).await.unwrap();
    assert_eq!(carried.load(SeqCst) / VALUE_BYTES, 1);
    assert_eq!(near.get(upper).await.unwrap().pair.unwrap().value, "slow");

    tokio::select! {
        _ = client.transact(both(VALUE_BYTES, "abandoned")) => panic!("the commit has not arrived"),
        () = until("the commit is arriving", || carried.load(SeqCst) > VALUE_BYTES * 5 / 4) => {}
    }
    carried.store(CUT_BYTES, SeqCst);
    assert_eq!(near.get(upper).await.unwrap().pair.unwrap().value, "slow");
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_pages_shrink_on_a_slow_link() {
    let cluster = Cluster::start(1, 1).await;
    let near = cluster.client().await;
    for key in 0..20 {
        near.put(vec![key], vec![7; 100_000]).await.unwrap();
    }
    let (client, _) = slow_client(&cluster).await;
    let mut scan = client.scan(KeyRange::all(), 20);
    assert_eq!(scan.next_page().await.unwrap().pairs.len(), 11);
    assert!((1..=5).contains(&scan.next_page().await.unwrap().pairs.len()));
}
