//! The ways to the store, behind the operations that workloads use.

use std::sync::Arc;
use std::time::Duration;

use client::{
    Client, Expect, Fetched, KeyRange, KeyValue, MutationError, Previous, ReadError, Swapped, Written,
};

use super::etcd::EtcdClient;
use super::plain::PlainClient;

#[derive(Clone)]
pub(super) enum Store {
    Sdk(Client),
    Etcd(EtcdClient),
    /// The SDK is for the shard map, the bank and watches.
    Plain(Arc<PlainClient>, Client),
}

impl Store {
    pub(super) fn sdk(&self) -> Option<&Client> {
        match self {
            Self::Sdk(client) | Self::Plain(_, client) => Some(client),
            Self::Etcd(_) => None,
        }
    }

    pub(super) async fn get(&self, key: String) -> Result<Fetched, ReadError> {
        match self {
            Self::Sdk(client) => client.get(key).await,
            Self::Etcd(client) => client.get(key, 0).await,
            Self::Plain(client, _) => client.get(key, 0).await,
        }
    }

    pub(super) async fn get_at(&self, key: String, revision: u64) -> Result<Fetched, ReadError> {
        match self {
            Self::Sdk(client) => client.get_at(key, revision).await,
            Self::Etcd(client) => client.get(key, revision).await,
            Self::Plain(client, _) => client.get(key, revision).await,
        }
    }

    pub(super) async fn scan(&self, range: KeyRange, limit: usize) -> Result<Vec<KeyValue>, ReadError> {
        match self {
            Self::Sdk(client) => client.scan(range, limit).collect().await,
            Self::Etcd(client) => client.scan(range).await,
            Self::Plain(client, _) => client.scan(range).await,
        }
    }

    pub(super) async fn put_with(
        &self,
        key: String,
        value: String,
        previous: Previous,
    ) -> Result<Written, MutationError> {
        match self {
            Self::Sdk(client) => client.put_with(key, value, previous).await,
            Self::Etcd(client) => client.put(key, value, 0).await,
            Self::Plain(client, _) => client.put(key, value, 0).await,
        }
    }

    pub(super) async fn put_leased(
        &self,
        key: String,
        value: String,
        lease: u64,
    ) -> Result<Written, MutationError> {
        match self {
            Self::Sdk(client) => client.put_leased(key, value, lease).await,
            Self::Etcd(client) => client.put(key, value, lease).await,
            Self::Plain(client, _) => client.put(key, value, lease).await,
        }
    }

    pub(super) async fn delete_with(
        &self,
        key: String,
        previous: Previous,
    ) -> Result<Written, MutationError> {
        match self {
            Self::Sdk(client) => client.delete_with(key, previous).await,
            Self::Etcd(client) => client.delete(key).await,
            Self::Plain(client, _) => client.delete(key).await,
        }
    }

    pub(super) async fn compare_and_set(
        &self,
        key: String,
        expect: Expect,
        value: String,
    ) -> Result<Swapped, MutationError> {
        match self {
            Self::Sdk(client) => client.compare_and_set(key, expect, value).await,
            Self::Etcd(client) => client.compare_and_set(key, expect, value, 0).await,
            Self::Plain(client, _) => client.compare_and_set(key, expect, value, 0).await,
        }
    }

    pub(super) async fn compare_and_set_leased(
        &self,
        key: String,
        expect: Expect,
        value: String,
        lease: u64,
    ) -> Result<Swapped, MutationError> {
        match self {
            Self::Sdk(client) => client.compare_and_set_leased(key, expect, value, lease).await,
            Self::Etcd(client) => client.compare_and_set(key, expect, value, lease).await,
            Self::Plain(client, _) => client.compare_and_set(key, expect, value, lease).await,
        }
    }

    /// A new lease that `key` can be attached to, if one was certainly granted.
    pub(super) async fn grant_lease(&self, key: String, ttl: Duration) -> Option<u64> {
        match self {
            Self::Sdk(client) => {
                let lease = client.lease(ttl).id();
                client.grant_lease(key, lease, ttl).await.ok()?.then_some(lease)
            }
            Self::Etcd(client) => client.grant(ttl).await,
            Self::Plain(client, _) => client.grant(key, ttl).await,
        }
    }

    pub(super) async fn keep_lease(&self, key: String, lease: u64) -> Result<(), MutationError> {
        match self {
            Self::Sdk(client) => client.keep_lease(key, lease).await,
            Self::Etcd(client) => client.renew(lease).await,
            Self::Plain(client, _) => client.renew(key, lease).await,
        }
    }

    pub(super) async fn revoke_lease(&self, key: String, lease: u64) -> Result<(), MutationError> {
        match self {
            Self::Sdk(client) => client.revoke_lease(key, lease).await.map(drop),
            Self::Etcd(client) => client.revoke(lease).await,
            Self::Plain(client, _) => client.revoke(key, lease).await,
        }
    }
}
