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
pub(crate) struct Deadline {
    pub(crate) client: Client,
    until: Duration,
    keeps_read_rule: bool,
}

impl Deadline {
    /// The client's deadline, from now.
    pub(crate) fn new(client: &Client) -> Self {
        Self {
            until: client.config().clock.now().saturating_add(client.deadline()),
            client: client.clone(),
            keeps_read_rule: false,
        }
    }

    /// The same for requests that go where the client's own reads do, to the holder of a read lease too.
    pub(super) fn by_read_rule(client: &Client) -> Self {
        Self {
            keeps_read_rule: true,
            ..Self::new(client)
        }
    }

    /// The deadline after a step has succeeded. A bulk transfer's starts again.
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
            ..*self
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

    /// A client with the time that is left. Unless it keeps the read rule, its reads are neither stale nor
    /// served by a lease's holder.
    pub(crate) fn caller(&self) -> Client {
        if self.keeps_read_rule {
            return self.client.with_deadline(self.left());
        }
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
