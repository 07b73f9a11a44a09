//! A host that stops answering, with its connections open, is left before the attempt timeout.

use std::{io, sync::Arc, time::Duration};

use client::{BoxFuture, ByteStream, Client, Connector, TcpConnector};
use tokio::io::{copy_bidirectional, duplex};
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
