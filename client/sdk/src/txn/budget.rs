//! Several requests under one deadline.

use std::time::Duration;

use bytes::Bytes;

use crate::client::Client;
use crate::config::{ReadMode, RequestOptions};
use crate::dispatch::{Answer, Timing};
use crate::error::Failure;
use crate::proto::EntityWrite;
use crate::request::Operation;

#[derive(Debug, Clone)]
pub(crate) struct Budget {
    pub(crate) client: Client,
    until: Duration,
}

impl Budget {
    /// The client's deadline, from now.
    pub(crate) fn new(client: &Client) -> Self {
        Self {
            until: client.config().clock.now().saturating_add(client.deadline()),
            client: client.clone(),
        }
    }

    /// The budget after a step has succeeded. A bulk transfer's deadline starts again.
    pub(super) fn after_progress(&self) -> Self {
        match self.client.timing {
            Timing::Strict => self.clone(),
            Timing::Bulk => Self::new(&self.client),
        }
    }

    /// For reads that are validated later.
    pub(super) fn unconfirmed(&self) -> Self {
        Self {
            client: self.client.with_unconfirmed_reads(),
            until: self.until,
        }
    }

    /// For writes to entities.
    pub(crate) fn marked(&self, mark: EntityWrite) -> Self {
        let mut marked = self.clone();
        marked.client.entity_write = Some(mark.into());
        marked
    }

    pub(crate) fn left(&self) -> Duration {
        self.until.saturating_sub(self.client.config().clock.now())
    }

    pub(crate) async fn sleep(&self, length: Duration) {
        self.client.config().clock.sleep(length).await;
    }

    pub(crate) async fn send(&self, operation: Operation) -> Result<Answer, Failure> {
        self.send_as(operation, Bytes::new()).await
    }

    pub(crate) async fn send_as(&self, operation: Operation, request_id: Bytes) -> Result<Answer, Failure> {
        Box::pin(self.caller().call(operation).with_request_id(request_id).run()).await
    }

    /// A client with the time that is left, whose reads are neither stale nor served by a lease's holder.
    pub(crate) fn caller(&self) -> Client {
        let mut options = RequestOptions {
            deadline: self.left(),
            ..self.client.options.clone()
        };
        if matches!(options.read_mode, ReadMode::Stale(_)) {
            options.read_mode = ReadMode::Follower;
        }
        self.client.with_options(options)
    }
}
