//! Clients and requests.

use client::proto::SplitShardRequest;
use godwit_plain::proto::store_client::StoreClient;
use godwit_plain::proto::{GetRequest, KeyValue, Operation, PutRequest, ScanRequest, TxnRequest, operation};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use crate::harness::{Cluster, PATIENCE, eventually};

pub(super) type Store = StoreClient<Channel>;

pub(super) async fn channel(cluster: &Cluster, host: usize) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{}", cluster.hosts[host].address)).unwrap();
    eventually("the host listens", || async {
        endpoint.connect().await.map_err(|e| e.to_string())
    })
    .await
}

/// A client of one host, once that serves all shards.
pub(super) async fn store(cluster: &Cluster, host: usize) -> Store {
    let store = Store::new(channel(cluster, host).await);
    let all = || ScanRequest {
        keys_only: true,
        ..Default::default()
    };
    eventually("the host serves", || async {
        store.clone().scan(all()).await.map_err(|e| e.to_string())
    })
    .await;
    store
}

pub(super) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..Default::default()
    }
}

pub(super) fn get(key: &str) -> GetRequest {
    GetRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}

pub(super) fn txn(success: impl IntoIterator<Item = operation::Kind>) -> TxnRequest {
    let success = success
        .into_iter()
        .map(|kind| Operation { kind: Some(kind) })
        .collect();
    TxnRequest {
        success,
        ..Default::default()
    }
}

pub(super) async fn read(store: &mut Store, key: &str) -> Option<KeyValue> {
    store.get(get(key)).await.unwrap().into_inner().pair
}

/// The keys of all pages.
pub(super) async fn scan_keys(store: &mut Store, mut request: ScanRequest) -> Vec<bytes::Bytes> {
    let mut keys = Vec::new();
    loop {
        let page = store.scan(request.clone()).await.unwrap().into_inner();
        assert!(request.limit == 0 || page.pairs.len() <= request.limit as usize);
        keys.extend(page.pairs.into_iter().map(|pair| pair.key));
        if page.next.is_empty() {
            return keys;
        }
        match request.reverse {
            true => request.end = page.next,
            false => request.start = page.next,
        }
    }
}

pub(super) async fn next<T>(stream: &mut Streaming<T>) -> T {
    tokio::time::timeout(PATIENCE, stream.message())
        .await
        .unwrap()
        .unwrap()
        .expect("the stream is open")
}

/// Splits the shard that holds `at` there, and returns its id.
pub(super) async fn split(cluster: &Cluster, at: &'static str) -> u64 {
    let below = cluster
        .shards()
        .await
        .into_iter()
        .filter(|shard| shard.start < at);
    let shard_id = below.max_by_key(|shard| shard.start.clone()).unwrap().shard_id;
    let request = SplitShardRequest {
        shard_id,
        at: at.into(),
        ..Default::default()
    };
    let started = cluster.admin().split_shard(request).await.unwrap();
    assert_eq!(started.refused, "");
    assert_eq!(cluster.wait_for(started.migration_id).await.state, "Done");
    shard_id
}

pub(super) async fn merge(cluster: &Cluster, shard_id: u64) {
    assert_eq!(crate::reshaping::merge(cluster, shard_id).await, "");
}

#[track_caller]
pub(super) fn assert_fails<T>(result: Result<T, Status>, code: Code, cause: &str) {
    let status = result.map(drop).unwrap_err();
    assert!(
        status.code() == code && status.message().contains(cause),
        "{status}"
    );
}
