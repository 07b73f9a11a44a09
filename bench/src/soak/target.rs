//! The same operations on native shards and on a keyspace.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Action, Client, ClientConfig, KeyRange, Transaction};
use godwit_etcd::pb::request_op::Request;
use godwit_etcd::{Endpoint, pb};

use crate::peer::{Access, Route, Store, connect};
use crate::wan::connection::Connection;

/// Leases are never renewed.
pub(super) const LEASE_TTL: Duration = Duration::from_secs(5);
const PAGE_PAIRS: i64 = 1_000;

pub(super) struct Target {
    /// For puts, watches and lists, which are those of the other benchmarks.
    pub(super) store: Arc<dyn Store>,
    pub(super) connection: Connection,
}

impl Target {
    /// A keyspace is reached through the first endpoint, which forwards while its home is elsewhere.
    pub(super) async fn connect(route: Route, endpoints: Vec<String>) -> anyhow::Result<Arc<Self>> {
        let connection = match route {
            Route::Etcd => Connection::Etcd(godwit_etcd::Client::new(&endpoints[0])?),
            Route::Stream => Connection::Godwit(Client::connect(ClientConfig::new(&endpoints)).await?),
        };
        let access = Access {
            route,
            endpoints,
            connections: 1,
            certs_dir: None,
        };
        let store = connect(&access).await?.remove(0);
        Ok(Arc::new(Self { store, connection }))
    }

    pub(super) async fn delete(&self, key: Bytes) -> anyhow::Result<()> {
        match &self.connection {
            Connection::Godwit(client) => {
                client.delete(key).await?;
            }
            Connection::Etcd(client) => {
                client
                    .call(pb::DeleteRangeRequest {
                        key,
                        ..Default::default()
                    })
                    .await?;
            }
        }
        Ok(())
    }

    /// Sets two keys atomically.
    pub(super) async fn put_both(&self, pairs: [(Bytes, Bytes); 2]) -> anyhow::Result<()> {
        match &self.connection {
            Connection::Godwit(client) => {
                let [first, second] = pairs.map(|(key, value)| Action::put(key, value));
                client
                    .transact(Transaction::new().then(first).then(second))
                    .await?;
            }
            Connection::Etcd(client) => {
                let success = Vec::from(pairs.map(|(key, value)| pb::RequestOp {
                    request: Some(Request::RequestPut(put(key, value, 0))),
                }));
                client
                    .call(pb::TxnRequest {
                        success,
                        ..Default::default()
                    })
                    .await?;
            }
        }
        Ok(())
    }

    /// Sets a key under a new lease.
    pub(super) async fn put_leased(&self, key: Bytes, value: Bytes) -> anyhow::Result<()> {
        match &self.connection {
            Connection::Godwit(client) => {
                client.lease(LEASE_TTL).put(key, value).await?;
            }
            Connection::Etcd(client) => {
                let ttl = LEASE_TTL.as_secs().cast_signed();
                let lease = client.call(pb::LeaseGrantRequest { id: 0, ttl }).await?.id;
                client.call(put(key, value, lease)).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn read_all(&self) -> anyhow::Result<BTreeMap<Bytes, Bytes>> {
        match &self.connection {
            Connection::Godwit(client) => {
                let pairs = client.scan(KeyRange::all(), usize::MAX).collect().await?;
                Ok(pairs.into_iter().map(|pair| (pair.key, pair.value)).collect())
            }
            Connection::Etcd(client) => read_keyspace(client).await,
        }
    }
}

async fn read_keyspace(client: &godwit_etcd::Client) -> anyhow::Result<BTreeMap<Bytes, Bytes>> {
    let mut pairs = BTreeMap::<Bytes, Bytes>::new();
    loop {
        let last = pairs.keys().next_back().cloned().unwrap_or_default();
        let request = pb::RangeRequest {
            key: [&last[..], &[0]].concat().into(),
            range_end: Bytes::from_static(&[0]),
            limit: PAGE_PAIRS,
            ..Default::default()
        };
        let page = client.call(request).await?;
        pairs.extend(page.kvs.into_iter().map(|pair| (pair.key, pair.value)));
        if !page.more {
            return Ok(pairs);
        }
    }
}

fn put(key: Bytes, value: Bytes, lease: i64) -> pb::PutRequest {
    pb::PutRequest {
        key,
        value,
        lease,
        ..Default::default()
    }
}
