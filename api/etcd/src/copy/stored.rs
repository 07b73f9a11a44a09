//! A stopped host's replica of a keyspace, as the source of an [`Export`](super::Export).

use bytes::Bytes;
use storage::shard::ShardStore;
use tonic::Status;

use crate::codec::encode;
use crate::error::Error;
use crate::rpc::Request;
use crate::{Endpoint, Method, pb};

/// Answers the calls that an export makes.
pub struct StoredKeyspace(pub ShardStore);

impl StoredKeyspace {
    fn answer(&self, method: Method, request: Bytes) -> Result<Bytes, Error> {
        match method.decode(request)? {
            Request::Range(range) => {
                let request = Some(pb::request_op::Request::RequestRange(range));
                match self.0.respond(self.0.select(&pb::RequestOp { request })?.1)? {
                    pb::response_op::Response::ResponseRange(page) => Ok(encode(&page)),
                    _ => Err(Error::NoMessage),
                }
            }
            Request::LeaseLeases(_) => {
                let leases = self.0.leases().into_iter();
                let leases = leases
                    .map(|lease| pb::LeaseStatus {
                        id: lease.id.cast_signed(),
                    })
                    .collect();
                Ok(encode(&pb::LeaseLeasesResponse { header: None, leases }))
            }
            Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, .. }) => {
                let (found, _) = self.0.lease(id.cast_unsigned(), &[], 0);
                let granted_ttl = found.map_or(0, |(lease, _)| (lease.ttl_ms / 1_000).cast_signed());
                Ok(encode(&pb::LeaseTimeToLiveResponse {
                    id,
                    granted_ttl,
                    ..Default::default()
                }))
            }
            _ => Err(Error::Unsupported(method.path().to_owned())),
        }
    }
}

impl Endpoint for StoredKeyspace {
    async fn unary(&self, method: Method, request: Bytes) -> Result<Bytes, Status> {
        Ok(self.answer(method, request)?)
    }
}
