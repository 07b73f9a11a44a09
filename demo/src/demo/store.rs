//! The replay's view of a key-value store, and Godwit's SDK behind it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use client::{Client, ClientConfig, RequestOptions};
use futures_util::future::join_all;
use ml::AddressZones;
use placement::Zone;

use super::replayer::DEADLINE;

/// Who accesses which key.
#[derive(Debug, Clone, Copy)]
pub struct Access<'a> {
    /// The client's zone: that of one of the trace's sites.
    pub zone: &'a Zone,
    /// The user.
    pub user: &'a str,
    /// The key.
    pub key: &'a str,
    /// The trace's time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

/// A store with a client in every zone.
pub trait Store {
    /// Reads a key linearizably.
    fn get(&self, access: Access<'_>) -> impl Future<Output = Result<Option<Bytes>, impl Display>>;

    /// Writes a key durably.
    fn put(&self, access: Access<'_>, value: Bytes) -> impl Future<Output = Result<(), impl Display>>;

    /// The zone of the leader that has just served the access.
    fn leader_zone(&self, access: Access<'_>) -> Option<Zone>;
}

/// One SDK client in each zone, on the default read mode.
pub(super) struct Clients {
    pub(super) by_zone: BTreeMap<Zone, Client>,
    pub(super) configs: BTreeMap<Zone, ClientConfig>,
    pub(super) addresses: Arc<AddressZones>,
}

impl Clients {
    /// Has every client fetch the shard map. One that fails is redirected by the hosts later.
    pub(super) async fn refresh_maps(&self) {
        join_all(self.by_zone.values().map(Client::refresh_map)).await;
    }

    fn client(&self, access: Access<'_>) -> Client {
        self.by_zone[access.zone]
            .with_options(RequestOptions {
                deadline: DEADLINE,
                user_id: Some(access.user.into()),
                workload_ms: Some(access.at_ms),
                read_mode: client::ReadMode::default(),
            })
            .with_read_rule()
    }
}

impl Store for Clients {
    async fn get(&self, access: Access<'_>) -> Result<Option<Bytes>, impl Display> {
        let read = self.client(access).get(access.key.to_owned()).await;
        read.map(|read| read.pair.map(|pair| pair.value))
    }

    async fn put(&self, access: Access<'_>, value: Bytes) -> Result<(), impl Display> {
        self.client(access)
            .put(access.key.to_owned(), value)
            .await
            .map(drop)
    }

    fn leader_zone(&self, access: Access<'_>) -> Option<Zone> {
        let home = self.by_zone[access.zone].locate(access.key.as_bytes()).home?;
        self.addresses.zone_of(&home)
    }
}
