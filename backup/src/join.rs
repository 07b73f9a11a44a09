//! The merge join of a backup with the cluster, by which restores find differences and check their result.

use std::collections::VecDeque;

use bytes::Bytes;
use client::entity::Entity;
use client::{Client, KeyRange, KeyValue, ReadError, Scan};

use crate::merge::ReadRunError;
use crate::restore::RestoreError;

/// What a backup has under one key.
pub(crate) trait Keyed {
    fn key(&self) -> &Bytes;
}

/// Pairs the two sides by key. Both come in key order.
pub(crate) struct Join<S, T> {
    saved: S,
    live: Live,
    saved_head: Option<T>,
    live_head: Option<KeyValue>,
}

/// The cluster's side of a join.
pub(crate) enum Live {
    Keys {
        client: Client,
        scan: Box<Scan>,
        /// The keys that have not been returned yet.
        rest: KeyRange,
    },
    /// Under their keys within the entity.
    Entity {
        entity: Entity,
        page: VecDeque<KeyValue>,
        next: Option<Bytes>,
    },
}

impl Keyed for KeyValue {
    fn key(&self) -> &Bytes {
        &self.key
    }
}

impl<T: Keyed, S: Iterator<Item = Result<T, ReadRunError>>> Join<S, T> {
    pub(crate) async fn open(mut saved: S, mut live: Live) -> Result<Self, RestoreError> {
        Ok(Self {
            saved_head: saved.next().transpose()?,
            live_head: live.next().await?,
            saved,
            live,
        })
    }

    /// The next key, with what the backup and the cluster have under it. At least one of them has something.
    pub(crate) async fn next(
        &mut self,
    ) -> Result<Option<(Bytes, Option<T>, Option<KeyValue>)>, RestoreError> {
        let saved_key = self.saved_head.iter().map(Keyed::key);
        let Some(key) = saved_key
            .chain(self.live_head.iter().map(Keyed::key))
            .min()
            .cloned()
        else {
            return Ok(None);
        };
        let saved = self.saved_head.take_if(|it| *it.key() == key);
        if saved.is_some() {
            self.saved_head = self.saved.next().transpose()?;
        }
        let live = self.live_head.take_if(|it| it.key == key);
        if live.is_some() {
            self.live_head = self.live.next().await?;
        }
        Ok(Some((key, saved, live)))
    }
}

impl Live {
    pub(crate) fn of_keys(client: &Client, range: KeyRange) -> Self {
        Self::Keys {
            client: client.clone(),
            scan: Box::new(client.scan(range.clone(), usize::MAX)),
            rest: range,
        }
    }

    pub(crate) fn of_entity(entity: &Entity) -> Self {
        Self::Entity {
            entity: entity.clone(),
            page: VecDeque::new(),
            next: Some(Bytes::new()),
        }
    }

    async fn next(&mut self) -> Result<Option<KeyValue>, RestoreError> {
        match self {
            Self::Keys { client, scan, rest } => {
                let pair = match Scan::next(scan).await {
                    // A long restore outlasts the revision at which its scan began.
                    Err(ReadError::Compacted { .. }) => {
                        **scan = client.scan(rest.clone(), usize::MAX);
                        Scan::next(scan).await?
                    }
                    pair => pair?,
                };
                if let Some(pair) = &pair {
                    rest.start = [&pair.key[..], &[0]].concat().into();
                }
                Ok(pair)
            }
            Self::Entity { entity, page, next } => {
                while page.is_empty()
                    && let Some(start) = next.take()
                {
                    let end = Bytes::new();
                    let read = entity.scan(KeyRange { start, end }, 0).await?;
                    *next = read.next;
                    page.extend(read.pairs.into_iter().map(|pair| KeyValue {
                        key: pair.key,
                        value: pair.value,
                        expires_at_ms: pair.expires_at_ms,
                        ..KeyValue::default()
                    }));
                }
                Ok(page.pop_front())
            }
        }
    }
}
