//! The calls that may visit all keys or leases of a keyspace, beside ranges.

use bytes::Bytes;
use godwit_node::host::{Host, LocalShard};
use storage::shard::LeaseState;
use storage::shard::keyspace::Digest;

use super::responses::{Encoded, Payer};
use crate::codec::encode;
use crate::error::Error;
use crate::pb;
use crate::proto::DigestReply;

/// A replica, and who pays for reading it.
pub(crate) struct Survey<'a> {
    pub(crate) host: &'a Host,
    pub(crate) local: &'a LocalShard,
    pub(crate) payer: Payer<'a>,
}

impl Survey<'_> {
    pub(crate) async fn hash(self, request: pb::HashKvRequest) -> Result<Encoded, Error> {
        let shard = &self.local.store;
        let revisions = shard.revisions();
        let positive = |revision: i64| Some(revision).filter(|revision| *revision > 0);
        let compact_revision = positive(revisions.compacted.cast_signed()).unwrap_or(-1);
        let begin = |_| shard.begin_hash(request.revision);
        let reply = move |(at, hash): (u64, u32)| {
            let response = pb::HashKvResponse {
                header: None,
                hash,
                compact_revision,
                hash_revision: at.cast_signed(),
            };
            (revisions.current.max(at), encode(&response))
        };
        self.payer.respond(self.host, begin, reply).await
    }

    pub(super) async fn digest(self) -> Result<Encoded, Error> {
        let (shard, revision) = (&self.local.store, self.local.store.revision());
        let begin = |_| Ok(shard.begin_digest());
        let reply = move |Digest(digest): Digest| (revision, encode(&DigestReply { digest }));
        self.payer.respond(self.host, begin, reply).await
    }

    pub(super) async fn leases(self) -> Result<Encoded, Error> {
        let (host, local) = (self.host.clone(), self.local.clone());
        let reply = move |mut leases: Vec<LeaseState>| {
            leases.sort_by_cached_key(|lease| local.lease_left_ms(&host, lease));
            let leases = Vec::from_iter(leases.into_iter().map(|lease| pb::LeaseStatus {
                id: lease.id.cast_signed(),
            }));
            let response = pb::LeaseLeasesResponse { header: None, leases };
            (local.store.revision(), encode(&response))
        };
        let begin = |_| Ok(self.local.store.begin_lease_list());
        self.payer.respond(self.host, begin, reply).await
    }

    pub(super) async fn time_to_live(self, request: pb::LeaseTimeToLiveRequest) -> Result<Encoded, Error> {
        let (host, local, id) = (self.host.clone(), self.local.clone(), request.id);
        let reply = move |found: Option<(LeaseState, Vec<Bytes>)>| {
            let mut response = pb::LeaseTimeToLiveResponse {
                id,
                ttl: -1,
                ..Default::default()
            };
            if let Some((lease, keys)) = found {
                // Some time has always passed, and etcd rounds down.
                let left_ms = local.lease_left_ms(&host, &lease).saturating_sub(1);
                response.ttl = (left_ms / 1_000).cast_signed();
                response.granted_ttl = (lease.ttl_ms / 1_000).cast_signed();
                response.keys = keys;
            }
            (local.store.revision(), encode(&response))
        };
        if !request.keys {
            return Ok(reply(self.local.store.lease(id.cast_unsigned(), &[], 0).0));
        }
        let begin = |_| Ok(self.local.store.begin_lease_keys(id.cast_unsigned()));
        self.payer.respond(self.host, begin, reply).await
    }
}
