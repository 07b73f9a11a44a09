//! One reachable address is enough, and gives nobody more than their own rights.

use std::io;
use std::sync::Arc;

use client::{AdminClient, BoxFuture, ByteStream, Client, ClientConfig, Connector, TcpConnector};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::support::{Secure, refused};
use crate::harness::{Cluster, PATIENCE, eventually};

/// A name that the hosts' certificates cover. It is never resolved.
const FORWARD: &str = "forward.db.test:1";
const RELAY: u8 = 6;

/// Only [`FORWARD`] leads anywhere. Other connections fail with `error`, or hang.
struct PortForward {
    host: String,
    error: Option<io::ErrorKind>,
}

impl Connector for PortForward {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        match (address, self.error) {
            (FORWARD, _) => TcpConnector.connect(&self.host),
            (_, Some(io::ErrorKind::UnexpectedEof)) => {
                let closed: Box<dyn ByteStream> = Box::new(tokio::io::duplex(1).0);
                Box::pin(std::future::ready(Ok(closed)))
            }
            (_, Some(kind)) => Box::pin(std::future::ready(Err(kind.into()))),
            (_, None) => Box::pin(std::future::pending()),
        }
    }
}

/// [`FORWARD`] leads to `host`, and every other address to `stranger`.
struct Misdirected {
    host: String,
    stranger: String,
}

impl Connector for Misdirected {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        TcpConnector.connect(if address == FORWARD {
            &self.host
        } else {
            &self.stranger
        })
    }
}

async fn ask_relay(stream: &mut Box<dyn ByteStream>, target: &str) -> io::Result<u8> {
    let length = u8::try_from(target.len()).unwrap();
    stream
        .write_all(&[&[RELAY, 0, length], target.as_bytes()].concat())
        .await?;
    stream.flush().await?;
    stream.read_u8().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_forward_reaches_all_hosts_with_the_callers_rights() {
    let secure = Secure::describe(3).start().await;
    secure.add_user("ann", &["readwrite a/ a0"]);
    let other = &secure.cluster.hosts[2].address;
    for (index, error) in [(0, None), (1, Some(io::ErrorKind::ConnectionRefused))] {
        let config = |stem| {
            let host = secure.cluster.hosts[index].address.clone();
            let mut config = ClientConfig::new([FORWARD]);
            config.connector = Arc::new(PortForward { host, error });
            config.deadline = PATIENCE;
            config.with_tls(secure.tls(stem))
        };
        let ann = Client::connect(config("client.ann")).await.unwrap();
        for key in ["a/a", "a/z"] {
            ann.put(key, index.to_string()).await.unwrap();
            assert_eq!(ann.get(key).await.unwrap().pair.unwrap().value, index.to_string());
        }
        refused(ann.put("b", "no").await, "no write access");

        let [root, ann] = ["client.root", "client.ann"].map(|stem| AdminClient::new(config(stem)).unwrap());
        let status = eventually("a relayed status", || async {
            root.status_of(other).await.map_err(|error| error.to_string())
        })
        .await;
        assert_eq!(status.address, *other);
        refused(ann.usage_of(other).await, "needs the role");
    }

    let connect = async |stem| secure.tls(stem).connect(secure.address()).await.unwrap();
    assert!(
        ask_relay(&mut connect("").await, other).await.is_err(),
        "anonymous"
    );
    let no_member = &secure.etcd[0];
    assert!(
        ask_relay(&mut connect("client.ann").await, no_member)
            .await
            .is_err()
    );
    let mut relayed = connect("client.ann").await;
    assert_eq!(ask_relay(&mut relayed, other).await.unwrap(), RELAY);
    assert!(ask_relay(&mut relayed, secure.address()).await.is_err(), "nested");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_accepts_and_then_closes_is_relayed() {
    let cluster = Cluster::start(3, 1).await;
    let mut config = ClientConfig::new([FORWARD]);
    config.connector = Arc::new(PortForward {
        host: cluster.hosts[0].address.clone(),
        error: Some(io::ErrorKind::UnexpectedEof),
    });
    config.deadline = PATIENCE;
    let client = Client::connect(config).await.unwrap();
    client.put("key", "value").await.unwrap();
    assert_eq!(client.get("key").await.unwrap().pair.unwrap().value, "value");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_leads_to_another_server_is_relayed() {
    let (open, other) = (Cluster::start(1, 1).await, Cluster::start(1, 1).await);
    let (secure, other_secure) = (
        Secure::describe(1).start().await,
        Secure::describe(1).start().await,
    );
    let config = |cluster: &Cluster, stranger: &Cluster| {
        let mut config = ClientConfig::new([FORWARD]);
        config.connector = Arc::new(Misdirected {
            host: cluster.hosts[0].address.clone(),
            stranger: stranger.hosts[0].address.clone(),
        });
        config.deadline = PATIENCE;
        config
    };
    let with_tls = config(&secure.cluster, &other_secure.cluster).with_tls(secure.tls("client.root"));
    for config in [config(&open, &other), with_tls] {
        let client = Client::connect(config).await.unwrap();
        client.put("key", "value").await.unwrap();
        assert_eq!(client.get("key").await.unwrap().pair.unwrap().value, "value");
    }
    assert!(other.client().await.get("key").await.unwrap().pair.is_none());
}
