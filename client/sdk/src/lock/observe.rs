//! Following a lock's holders. The key is watched only while the caller waits, so a backlog stays in the shard.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};

use super::LockError;
use crate::{Client, KeyRange, KeyValue, WatchError, WatchFrom, WatchOptions};

/// The holder of a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// Its fencing token.
    pub token: u64,
    /// What it campaigned with, or last proclaimed.
    pub value: Bytes,
    pub(super) lease: u64,
}

/// Follows the holder of a lock and its value.
#[derive(Debug)]
pub struct Observer {
    client: Client,
    key: Bytes,
    /// The revision up to which the key's versions were received; `None`: the key has to be read.
    revision: Option<u64>,
    received: VecDeque<Option<KeyValue>>,
    /// The `mod_revision` that was returned last, 0 for no holder.
    returned: Option<u64>,
}

impl Leader {
    pub(super) fn of(pair: KeyValue) -> Result<Self, LockError> {
        match pair.lease {
            0 => Err(LockError::NotALock),
            lease => Ok(Self {
                token: pair.create_revision,
                value: pair.value,
                lease,
            }),
        }
    }
}

impl Observer {
    pub(super) fn new(client: &Client, key: Bytes) -> Self {
        Self {
            client: client.clone(),
            key,
            revision: None,
            received: VecDeque::new(),
            returned: None,
        }
    }

    /// The current holder, then each change; `None`: the lock is free. After an outage, or behind the retention
    /// period, it skips to the present. Cancel safe, and may be called again after an error.
    pub async fn next(&mut self) -> Result<Option<Leader>, LockError> {
        loop {
            while let Some(pair) = self.received.pop_front() {
                let changed = pair.as_ref().map_or(0, |pair| pair.mod_revision);
                if self.returned.replace(changed) != Some(changed) {
                    return pair.map(Leader::of).transpose();
                }
            }
            self.receive().await?;
        }
    }

    /// The results of [`next`](Self::next), up to the first error.
    #[must_use]
    pub fn into_stream(self) -> BoxStream<'static, Result<Option<Leader>, LockError>> {
        stream::try_unfold(self, |mut observer| async move {
            Ok(Some((observer.next().await?, observer)))
        })
        .boxed()
    }

    /// Returns once the key has no such holder.
    pub(super) async fn wait_while(mut self, holds: impl Fn(&Leader) -> bool) -> Result<(), LockError> {
        loop {
            match self.next().await {
                Ok(Some(holder)) if holds(&holder) => {}
                Ok(_) | Err(LockError::NotALock) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }

    fn receive(&mut self) -> BoxFuture<'_, Result<(), LockError>> {
        Box::pin(async move {
            if let Some(revision) = self.revision {
                match self.watch_after(revision).await {
                    Err(WatchError::Compacted { .. } | WatchError::Deadline { .. }) => self.revision = None,
                    watched => return Ok(watched?),
                }
            }
            let found = self.client.get(self.key.clone()).await?;
            self.revision = Some(found.revision);
            self.received.push_back(found.pair);
            Ok(())
        })
    }

    async fn watch_after(&mut self, revision: u64) -> Result<(), WatchError> {
        let options = WatchOptions {
            from: WatchFrom::After(revision),
            previous: false,
        };
        let key = KeyRange::of(self.key.clone()..=self.key.clone());
        let mut watch = self.client.watch(key, options).await?;
        while self.received.is_empty() {
            let update = watch.next().await?;
            self.revision = Some(update.revision);
            for event in update.events {
                self.received
                    .push_back((!event.is_deletion()).then_some(event.pair));
            }
        }
        Ok(())
    }
}
