//! The Snapshot call: finds a voter to stream its replica, this host's own if it has one.
//!
//! With a quorum, the snapshot has every write that was acknowledged before the call. Without one it has what that
//! replica has applied, as in etcd, so that the last survivor can still be saved.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use placement::HostId;
use placement::auth::Realm;
use tokio::time::timeout;
use tonic::Status;

use super::{Caller, Messages};
use crate::codec::encode;
use crate::endpoint::channel;
use crate::error::Error;
use crate::home::{self, Blobs};
use crate::proto::keyspaces_client::KeyspacesClient;
use crate::proto::{Empty, ReplicaSnapshotRequest, forwarded::Call};
use crate::store::REQUEST_TIMEOUT;

/// Longer than an election takes.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

impl Caller {
    pub(super) async fn snapshot(&self) -> Result<Messages, Error> {
        let (store, host) = (&self.store, &self.store.front.host);
        let revision_min = match timeout(QUORUM_TIMEOUT, store.call(&Call::Bounds(Empty {}))).await {
            Ok(Ok(answer)) => answer.revision,
            // A restarted replica is at its last checkpoint, which may be long before what it had served.
            _ if !store.has_floor() => return Err(Error::NoQuorumSinceStart),
            _ => {
                tracing::warn!(shard = %store.shard, "a snapshot without a quorum may lack the latest writes");
                0
            }
        };
        let realm = host
            .security()
            .rights()
            .auth
            .keyspaces
            .get(&self.access.keyspace)
            .cloned();
        self.snapshot_of_voter(revision_min, realm.unwrap_or_default())
            .await
    }

    /// The snapshot for a backup. It needs a quorum, and holds no users.
    pub(crate) async fn image(&self) -> Result<Messages, Error> {
        let revision_min = self.store.call(&Call::Bounds(Empty {})).await?.revision;
        self.snapshot_of_voter(revision_min, Realm::default()).await
    }

    async fn snapshot_of_voter(&self, revision_min: u64, realm: Realm) -> Result<Messages, Error> {
        let (store, host) = (&self.store, &self.store.front.host);
        let request = ReplicaSnapshotRequest {
            shard: store.shard.0,
            revision_min,
            realm: serde_json::to_string(&realm)?,
        };
        let (mut voters, home) =
            store.in_map(|keyspace| (keyspace.route.hosts.clone(), keyspace.route.home))?;
        voters.sort_by_key(|voter| (*voter != host.id().0, *voter != home));
        let mut failure = Error::NoLeader;
        for voter in voters {
            let mut request = request.clone();
            // Another voter may have restarted too, and be back at its checkpoint.
            if voter != host.id().0 {
                request.revision_min = revision_min.max(store.seen_revision());
            }
            match self.snapshot_at(HostId(voter), request).await {
                Ok(blobs) => return Ok(blobs.map_ok(|blob| encode(&blob)).err_into().boxed()),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn snapshot_at(&self, voter: HostId, request: ReplicaSnapshotRequest) -> Result<Blobs, Error> {
        let host = &self.store.front.host;
        if voter == host.id() {
            return home::snapshot(self.store.clone(), request).await;
        }
        // On a shared connection, a slow client would hold up the hosts' other calls.
        let address = host.map().address(voter).ok_or(Error::NoLeader)?.address;
        let channel = channel(&address, host.connector_as(raft::Usage::Forwarded))
            .map_err(|error| Status::internal(error.to_string()))?;
        let mut client = KeyspacesClient::new(channel);
        let opened = timeout(REQUEST_TIMEOUT, client.snapshot(request)).await;
        Ok(opened.map_err(|_| Error::TimedOut)??.into_inner().boxed())
    }
}
