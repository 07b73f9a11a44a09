//! Calls in the protocol's own types, for servers that pass other clients' requests on.

use bytes::Bytes;

use crate::client::{Client, misread};
use crate::error::{MutationError, ReadError};
use crate::operation::KeyRange;
use crate::proto::{Scan, ScanResult, mutation, reply};
use crate::request::Operation;

impl Client {
    /// Applies a mutation once, and returns the shard's revision with the result. `request_id` is empty, or
    /// as described at [`Mutation::request_id`](crate::proto::Mutation::request_id).
    pub async fn execute(
        &self,
        op: mutation::Op,
        request_id: Bytes,
    ) -> Result<(u64, reply::Result), MutationError> {
        if let mutation::Op::Transaction(transaction) = op {
            let done = self.transact_anywhere(transaction, request_id).await;
            return done.map_err(|failure| self.failed(failure).into());
        }
        let call = self.call(Operation::Mutation(op)).with_request_id(request_id);
        let answer = call.run().await.map_err(|failure| self.failed(failure))?;
        Ok((answer.revision, answer.result))
    }

    /// Reads up to `limit` pairs from the first shard of a range. Unlike on the wire, `next` leads on into
    /// the following shard, and is empty only at the end of the range.
    pub async fn scan_page(&self, range: &KeyRange, limit: u32) -> Result<ScanResult, ReadError> {
        let scan = Scan {
            start: range.start.clone(),
            end: range.end.clone(),
            limit,
            ..Scan::default()
        };
        let answer = self.page(crate::request::Operation::Scan(scan)).await?;
        let reply::Result::Scan(mut page) = answer.result else {
            return Err(misread().into());
        };
        if page.next.is_empty() && range.contains(&answer.shard.end) {
            page.next = answer.shard.end.clone();
        }
        Ok(page)
    }
}
