//! A client of either store, with the same deadline.

use std::time::Duration;

use bytes::Bytes;
use client::KeyRange;
use godwit_etcd::{Endpoint, pb::RangeRequest};
use tokio::time::timeout;

use crate::peer::etcd::put_request;

/// The SDK's default.
const DEADLINE: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) enum Connection {
    Godwit(client::Client),
    Etcd(godwit_etcd::Client),
}

impl Connection {
    pub(super) async fn put(&self, key: Bytes, value: Bytes) -> anyhow::Result<()> {
        match self {
            Self::Godwit(client) => drop(client.put(key, value).await?),
            Self::Etcd(client) => drop(timeout(DEADLINE, client.call(put_request(key, value))).await??),
        }
        Ok(())
    }

    pub(crate) async fn get(&self, key: Bytes) -> anyhow::Result<Option<Bytes>> {
        Ok(match self {
            Self::Godwit(client) => client.get(key).await?.pair.map(|pair| pair.value),
            // To etcd, a range without an end is one key.
            Self::Etcd(_) => self.scan(key, Bytes::new()).await?.pop().map(|(_, value)| value),
        })
    }

    pub(super) async fn scan(&self, start: Bytes, end: Bytes) -> anyhow::Result<Vec<(Bytes, Bytes)>> {
        Ok(match self {
            Self::Godwit(client) => {
                let range = KeyRange { start, end };
                let snapshot = client.snapshot(range.clone()).await?;
                let pairs = snapshot.scan(range, usize::MAX).collect().await?;
                pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
            }
            Self::Etcd(client) => {
                let request = RangeRequest {
                    key: start,
                    range_end: end,
                    ..RangeRequest::default()
                };
                let pairs = timeout(DEADLINE, client.call(request)).await??.kvs;
                pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()
            }
        })
    }
}
