//! Following a lock's holders. The key is watched only up to its next change, so a backlog stays in the shard.

use std::collections::VecDeque;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::task::JoinSet;

use super::LockError;
use crate::seam::within;
use crate::watch::OUTAGE_MIN;
use crate::{Client, KeyRange, KeyValue, WatchError, WatchFrom, WatchOptions};

/// Versions of the key, and the revision up to which they reach.
type Received = (u64, VecDeque<Option<KeyValue>>);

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
    /// A task, so that a caller who stops waiting restarts neither the request nor its deadline.
    receiving: JoinSet<Result<Received, LockError>>,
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
            receiving: JoinSet::new(),
            returned: None,
        }
    }

    /// The current holder, then each change; `None`: the lock is free. After an outage, or behind the retention
    /// period, it skips to the present. It fails once no host has answered for the client's deadline, and may then be called
    /// again. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Leader>, LockError> {
        loop {
            while let Some(pair) = self.received.pop_front() {
                let changed = pair.as_ref().map_or(0, |pair| pair.mod_revision);
                if self.returned.replace(changed) != Some(changed) {
                    return pair.map(Leader::of).transpose();
                }
            }
            if self.receiving.is_empty() {
                self.receiving
                    .spawn(receive(self.client.clone(), self.key.clone(), self.revision));
            }
            if let Some(Ok(received)) = self.receiving.join_next().await {
                self.revision = None;
                let (revision, versions) = received?;
                (self.revision, self.received) = (Some(revision), versions);
            }
        }
    }

    /// The results of [`next`](Self::next), up to the first error.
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
}

async fn receive(client: Client, key: Bytes, after: Option<u64>) -> Result<Received, LockError> {
    if let Some(revision) = after {
        match watch_after(&client, &key, revision).await {
            Err(WatchError::Compacted { .. } | WatchError::Deadline { .. }) => {}
            watched => return Ok(watched?),
        }
    }
    let found = client.get(key).await?;
    Ok((found.revision, [found.pair].into()))
}

async fn watch_after(client: &Client, key: &Bytes, revision: u64) -> Result<Received, WatchError> {
    let options = WatchOptions {
        from: WatchFrom::After(revision),
        previous: false,
    };
    let mut watch = client.watch(KeyRange::of(&key[..]..=&key[..]), options).await?;
    let patience = client.deadline().max(OUTAGE_MIN);
    loop {
        if let Ok(update) = within(&client.config().clock, patience, watch.next()).await {
            let update = update?;
            if update.events.is_empty() {
                continue;
            }
            let versions = update
                .events
                .into_iter()
                .map(|it| (!it.is_deletion()).then_some(it.pair));
            return Ok((update.revision, versions.collect()));
        }
        // A watch retries for ever while no host answers, which would look like a holder that stays.
        if let Some(cause) = watch.interruption() {
            return Err(WatchError::Deadline {
                cause: cause.to_owned(),
            });
        }
    }
}
