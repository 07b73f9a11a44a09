//! A shard's counters, read without waiting for the locks of transactions.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::client::misread;
use crate::proto::{ReadSpan, Validate, reply};
use crate::request::Operation;
use crate::txn::single;
use crate::{Client, KeyRange, ReadError};

/// The counters of one shard.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShardCounters {
    /// A read at this revision passes prepared writes.
    pub revision: u64,
    /// Its later appends get higher numbers.
    pub append_floor: u64,
}

impl Client {
    /// Those of the shard that holds a key.
    #[doc(hidden)]
    pub fn shard_counters(&self, key: Bytes) -> BoxFuture<'_, Result<ShardCounters, ReadError>> {
        Box::pin(async move {
            let KeyRange { start, end } = single(&key);
            let validate = Validate {
                spans: vec![ReadSpan {
                    start,
                    end,
                    revision: 0,
                }],
                ..Validate::default()
            };
            let answer = self.perform(Operation::Validate(validate)).await?;
            match answer.result {
                reply::Result::Validate(found) => Ok(ShardCounters {
                    revision: answer.revision,
                    append_floor: found.append_floor,
                }),
                _ => Err(self.failed(misread()).into()),
            }
        })
    }
}
