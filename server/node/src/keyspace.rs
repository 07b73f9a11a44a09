//! What a host offers to the etcd front end, which is a crate above this one.

use std::sync::Arc;
use std::time::Duration;

use client::ByteStream;
use client::proto::{Code, ShardRoute};
use placement::{HostId, Keyspace, ShardId};
use prost::Message;
use storage::shard::LeaseState;
use tokio::sync::watch;
use tonic::service::Routes;

use crate::control::KeyspaceUpdate;
use crate::host::{Host, LocalShard, ShardMap};
pub use crate::monitor::RequestKind;
pub use crate::service::{Lane, Turn};
pub use crate::watch::Ranges;

/// The response to a keyspace's entry, for its proposer to take. Raft's responses must be `Clone`.
pub type Outcomes = Arc<std::sync::Mutex<Vec<storage::shard::keyspace::Applied>>>;

/// What the crates above this one serve at the host's own address.
pub struct FrontEnd {
    /// Their gRPC services.
    pub routes: Routes,
    /// Takes a connection that began with [`wire::KEYSPACE_STREAM`].
    pub accept: Box<dyn Fn(Box<dyn ByteStream>) + Send + Sync>,
}

/// No front end: the host replicates keyspaces, but does not serve them.
impl Default for FrontEnd {
    fn default() -> Self {
        Self {
            routes: Routes::default(),
            accept: Box::new(drop),
        }
    }
}

/// A keyspace in the shard map.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyspaceRoute {
    /// Its settings.
    pub settings: Keyspace,
    /// Its shard's home and voters.
    pub route: ShardRoute,
}

impl KeyspaceRoute {
    pub(crate) fn update(&self) -> KeyspaceUpdate {
        KeyspaceUpdate {
            settings: serde_json::to_vec(&self.settings)
                .expect("plain fields make a document")
                .into(),
            route: self.route.encode_to_vec().into(),
        }
    }

    pub(crate) fn from_update(update: KeyspaceUpdate) -> Option<(ShardId, Self)> {
        let route = ShardRoute::decode(update.route).ok()?;
        let settings = serde_json::from_slice(&update.settings).ok()?;
        Some((ShardId(route.shard_id), Self { settings, route }))
    }
}

impl LocalShard {
    /// Signals each new revision that this replica applies.
    pub fn revisions(&self) -> watch::Receiver<u64> {
        self.feed.revisions()
    }

    /// What remains of a lease's TTL, on the host that leads the shard.
    pub fn lease_left_ms(&self, host: &Host, lease: &LeaseState) -> u64 {
        self.lease_clock.left_ms(host, lease)
    }
}

impl Host {
    /// Signals each new shard map.
    pub fn maps(&self) -> watch::Receiver<Arc<ShardMap>> {
        self.shared.map.subscribe()
    }

    /// The host's randomness and executors.
    pub fn env(&self) -> &raft::Env {
        &self.shared.env.raft
    }

    /// Counts a request to a keyspace among the host's requests.
    pub fn count_request(&self, kind: RequestKind, outcome: Code, took: Duration) {
        self.metrics().requests.observe(kind, outcome as usize, took);
    }

    /// The hosts whose replicas of a shard failed a scrub that this host led.
    pub fn corrupt_hosts(&self, local: &LocalShard) -> Vec<HostId> {
        let hosts = local.group.status().hosts;
        let alarms = self.scrubs().alarms().into_iter();
        alarms
            .filter_map(|((_, replica), _)| hosts.get(&replica).copied())
            .collect()
    }
}
