//! A host that stops answering, with its connections open, is left before the attempt timeout.

use std::{io, sync::Arc, time::Duration};

use client::{BoxFuture, ByteStream, Client, Connector, TcpConnector};
use tokio::io::{AsyncReadExt, copy, copy_bidirectional, duplex, split};
use tokio::sync::watch;

use crate::fake::FakeCluster;

/// TCP on which nothing passes any more to the address that is named.
#[derive(Default)]
struct Freezing(watch::Sender<String>);

impl Connector for Freezing {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let (address, mut frozen) = (address.to_owned(), self.0.subscribe());
        Box::pin(async move {
            let mut socket = TcpConnector.connect(&address).await?;
            let (near, mut far) = duplex(1 << 16);
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    _ = frozen.wait_for(|frozen| *frozen == address) => {}
                    _ = copy_bidirectional(&mut far, &mut socket) => return,
                }
                std::future::pending().await
            });
            Ok(Box::new(near) as Box<dyn ByteStream>)
        })
    }
}

#[tokio::test]
async fn a_write_reaches_the_new_home_within_one_attempt_timeout() {
    let (cluster, _hosts) = FakeCluster::start(2, &[]).await;
    let (connector, shard) = (Arc::new(Freezing::default()), cluster.shard_ids()[0]);
    cluster.move_home(shard, 1);
    let mut config = cluster.config();
    config.connector = connector.clone();
    config.deadline = Duration::from_secs(8);
    config.retry.attempt_timeout = config.deadline;
    let client = Client::connect(config).await.unwrap();
    client.put("key", "before").await.unwrap();

    connector.0.send_replace(cluster.map().hosts[0].address.clone());
    cluster.move_home_silently(shard, 2);
    client.put("key", "after").await.unwrap();
    assert_eq!(cluster.version_of("key"), 2);
}

/// TCP on which the named address falls silent after the first 100 kB of a connection.
struct Truncating(String);

impl Connector for Truncating {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let bytes = if address == self.0 { 100_000 } else { u64::MAX };
        let connecting = TcpConnector.connect(address);
        Box::pin(async move {
            let (near, far) = duplex(1 << 16);
            let ((from_host, mut to_host), (mut from_client, mut to_client)) =
                (split(connecting.await?), split(far));
            tokio::spawn(async move { copy(&mut from_client, &mut to_host).await });
            tokio::spawn(async move { copy(&mut from_host.take(bytes), &mut to_client).await });
            Ok(Box::new(near) as Box<dyn ByteStream>)
        })
    }
}

#[tokio::test]
async fn a_host_that_hangs_within_a_reply_is_left_even_by_a_bulk_handle() {
    let (cluster, _hosts) = FakeCluster::start(2, &[]).await;
    let shard = cluster.shard_ids()[0];
    cluster.move_home(shard, 1);
    let mut config = cluster.config();
    config.connector = Arc::new(Truncating(cluster.map().hosts[0].address.clone()));
    config.retry.attempt_timeout = Duration::from_secs(2);
    config.transport.keep_alive_timeout = Duration::from_secs(3_600);
    let client = Client::connect(config).await.unwrap().for_bulk();
    client.put("key", vec![7; 500_000]).await.unwrap();

    let seen = cluster.seen().len();
    let moving = async {
        cluster.saw(seen + 1).await;
        cluster.move_home_silently(shard, 2);
    };
    let reading = tokio::time::timeout(Duration::from_secs(60), client.get("key"));
    let (read, ()) = tokio::join!(reading, moving);
    assert_eq!(read.unwrap().unwrap().pair.unwrap().value.len(), 500_000);
    assert_eq!(client.stats().redirects, 0, "the first host began to answer");
}

/// TCP behind a handshake of four steps of a second.
struct SlowHandshake;

impl Connector for SlowHandshake {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let connecting = TcpConnector.connect(address);
        Box::pin(async move {
            for _ in 0..4 {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            connecting.await
        })
    }
}

#[tokio::test]
async fn a_handshake_that_advances_is_not_taken_for_a_hanging_host() {
    let (cluster, _hosts) = FakeCluster::start(1, &[]).await;
    let mut config = cluster.config();
    config.connector = Arc::new(SlowHandshake);
    config.transport.connect_timeout = Duration::from_secs(3);
    let client = Client::connect(config).await.unwrap();
    client.put("key", "value").await.unwrap();
}
