//! Compares the keys that a follower has changed with what its source sent.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use prost::Message;
use sha2::{Digest, Sha256};

use super::LoadError;
use super::loader::COMMAND_BYTES;
use crate::admin::Remote;
use crate::pb::request_op::Request::RequestRange;
use crate::pb::response_op::Response::ResponseRange;
use crate::{Endpoint, pb};

const READS_AT_ONCE: usize = 8;
const KEYS_PER_READ: usize = 128;

/// The changed keys that are yet to be read back.
pub(super) struct ReadBack {
    keys: BTreeMap<Bytes, Expected>,
    /// Of one transaction in the copy.
    operations_max: usize,
}

struct Expected {
    /// `None` for a deletion.
    digest: Option<[u8; 32]>,
    bytes: usize,
}

impl ReadBack {
    pub(super) fn new(operations_max: usize) -> Self {
        Self {
            keys: BTreeMap::new(),
            operations_max: operations_max.min(KEYS_PER_READ),
        }
    }

    /// Notes a key's newest change.
    pub(super) fn note(&mut self, pair: &pb::KeyValue) {
        let expected = Expected {
            digest: (pair.version > 0).then(|| digest(pair)),
            bytes: pair.encoded_len(),
        };
        // A slice would keep the whole response in memory.
        self.keys.insert(Bytes::copy_from_slice(&pair.key), expected);
    }

    /// Call it when the copy has exactly the noted changes. They are kept if it fails.
    pub(super) async fn verify(&mut self, copy: &Remote) -> Result<(), LoadError> {
        let reads = Vec::from_iter(self.batches().into_iter().map(|keys| self.compare(copy, keys)));
        stream::iter(reads)
            .buffer_unordered(READS_AT_ONCE)
            .try_collect::<()>()
            .await?;
        self.keys.clear();
        Ok(())
    }

    fn batches(&self) -> Vec<Vec<Bytes>> {
        let (mut batches, mut bytes) = (Vec::<Vec<Bytes>>::new(), 0);
        for (key, expected) in &self.keys {
            bytes += expected.bytes;
            match batches.last_mut() {
                Some(batch) if batch.len() < self.operations_max && bytes <= COMMAND_BYTES => {
                    batch.push(key.clone())
                }
                _ => {
                    batches.push(vec![key.clone()]);
                    bytes = expected.bytes;
                }
            }
        }
        batches
    }

    async fn compare(&self, copy: &Remote, keys: Vec<Bytes>) -> Result<(), LoadError> {
        let success = Vec::from_iter(keys.iter().map(|key| pb::RequestOp {
            request: Some(RequestRange(pb::RangeRequest {
                key: key.clone(),
                ..Default::default()
            })),
        }));
        let read = copy
            .call(pb::TxnRequest {
                success,
                ..Default::default()
            })
            .await?;
        let found = read.responses.iter().map(|op| match &op.response {
            Some(ResponseRange(range)) => range.kvs.first().map(digest),
            _ => None,
        });
        let is_equal = found.eq(keys.iter().map(|key| self.keys[key].digest));
        is_equal.then_some(()).ok_or(LoadError::Differs)
    }
}

fn digest(pair: &pb::KeyValue) -> [u8; 32] {
    Sha256::digest(pair.encode_to_vec()).into()
}
