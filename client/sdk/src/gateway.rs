//! Calls in the protocol's own types, for servers that pass other clients' requests on.

use bytes::Bytes;

use crate::client::Client;
use crate::error::{End, Failure, MutationError, ReadError};
use crate::operation::KeyRange;
use crate::proto::{ScanResult, Transaction, mutation, reply};
use crate::request::Operation;
use crate::setback::Refusal;
use crate::txn::{Executed, Wait};

impl Client {
    /// Connects for a host that times its callers' requests itself. The homes then leave them out of that latency.
    pub async fn connect_as_proxy(config: crate::ClientConfig) -> Result<Self, crate::ConnectError> {
        let client = Self::connect(config).await?;
        client.shared().become_proxy();
        Ok(client)
    }

    /// Applies a mutation once, and returns the shard's revision with the result. `request_id` is empty, or
    /// as described at [`Mutation::request_id`](crate::proto::Mutation::request_id).
    pub async fn execute(
        &self,
        op: mutation::Op,
        request_id: Bytes,
    ) -> Result<(u64, reply::Result), MutationError> {
        if let mutation::Op::Transaction(transaction) = op {
            let done = self
                .transact_anywhere(transaction, request_id, Wait::Commit)
                .await;
            let done = done.map_err(|failure| self.failed(failure))?;
            return Ok((
                done.first_revision.unwrap_or(0),
                reply::Result::Transaction(done.result),
            ));
        }
        let call = self.call(Operation::Mutation(op)).with_request_id(request_id);
        let answer = call.run().await.map_err(|failure| self.failed(failure))?;
        Ok((answer.revision, answer.result))
    }

    /// The same for a transaction, with revisions as from [`Client::transact_with_revisions`].
    pub async fn execute_transaction(
        &self,
        transaction: Transaction,
        request_id: Bytes,
    ) -> Result<Executed, MutationError> {
        let done = self
            .transact_anywhere(transaction, request_id, Wait::Revisions)
            .await;
        done.map_err(|failure| self.mutation_failed(failure))
    }

    /// A proxy has its own status for results that are too large. Applications are promised `TooLarge`.
    pub(crate) fn mutation_failed(&self, failure: Failure) -> MutationError {
        let failure = self.failed(failure);
        match failure.end == End::Refused(Refusal::ResultsTooLarge) && self.shared().is_proxy() {
            true => MutationError::ResultsTooLarge {
                message: failure.cause,
            },
            false => failure.into(),
        }
    }

    /// Reads the first page of a range, with up to `limit` pairs. Unlike on the wire, it may span shards, and
    /// `next` is empty only at the end of the range.
    pub async fn scan_page(&self, range: &KeyRange, limit: u32) -> Result<ScanResult, ReadError> {
        let limit = if limit == 0 { u32::MAX } else { limit };
        self.scan(range.clone(), limit as usize).next_page().await
    }
}
