//! Checking that a point continues the history of the one before, by the [`Mark`]s of its shards and keyspaces.
//!
//! A shard is checked when it has changed. An unchanged one is checked only after a new connection, since a host cannot
//! return to a disk image and keep the old one.

use std::collections::BTreeMap;

use client::{Client, KeyRange};
use futures_util::{StreamExt, TryStreamExt, stream};
use godwit_backup::{Content, History, Manifest, Mark};
use godwit_etcd::admin::Admin;
use godwit_etcd::copy::changes;
use godwit_etcd::{Status, pb};
use placement::ShardId;

use crate::BackupError;
use crate::env::CALL;
use crate::keyspace::backup::shard_of;

const READS_AT_ONCE: usize = 32;

pub(crate) struct Historian {
    client: Client,
    admin: Admin,
    /// How many connections the client had begun before all shards were last checked.
    connections: Option<u64>,
}

/// A shard or a keyspace at a revision.
struct Subject {
    what: String,
    store: Store,
    revision: u64,
    /// It was unavailable, in whole or in part.
    is_lost: bool,
}

enum Store {
    Range(KeyRange),
    Keyspace(ShardId),
}

impl Historian {
    pub(crate) fn new(client: Client, admin: Admin) -> Self {
        Self {
            client,
            admin,
            connections: None,
        }
    }

    /// The marks of `next`. Both manifests must list all shards.
    ///
    /// # Errors
    /// [`BackupError::Diverged`] if the cluster's history does not lead through the base.
    pub(crate) async fn advance(
        &mut self,
        base: Option<(&Manifest, &History)>,
        next: &Manifest,
    ) -> Result<History, BackupError> {
        let (connections, now) = (Some(self.client.stats().connections), subjects(next));
        let (was, known) = base
            .map(|(manifest, marks)| (subjects(manifest), marks.clone()))
            .unwrap_or_default();
        let mark_of =
            |name: &String, at: &Subject| known.get(name).filter(|mark| mark.revision() == at.revision);
        let mut checks = Vec::new();
        for (name, subject) in &was {
            let revision = now.get(name).map(|it| it.revision);
            let is_connected = connections == self.connections && !subject.is_lost;
            let is_behind = match &subject.store {
                Store::Range(_) if revision == Some(subject.revision) && is_connected => continue,
                Store::Range(range) if is_lost(next, range) => continue,
                Store::Keyspace(_) if now.get(name).is_some_and(|it| it.is_lost) => continue,
                Store::Keyspace(_) if revision.is_none() => continue,
                Store::Range(range) if revision.is_none() => next
                    .overlapping(range)
                    .any(|shard| shard.revision < subject.revision),
                _ => revision < Some(subject.revision),
            };
            if is_behind {
                return Err(BackupError::Diverged(subject.what.clone()));
            }
            checks.extend(mark_of(name, subject).map(|mark| (subject, mark)));
        }
        let marks = now
            .iter()
            .filter(|(name, subject)| !subject.is_lost || mark_of(name, subject).is_some())
            .map(async |(name, subject)| match mark_of(name, subject) {
                Some(mark) => Ok((name.clone(), mark.clone())),
                None => self.read(subject).await.map(|mark| (name.clone(), mark)),
            });
        let history = stream::iter(marks)
            .buffer_unordered(READS_AT_ONCE)
            .try_collect()
            .await?;
        // After the new marks, so that those are of the same history too.
        let checks = checks.into_iter().map(async |(subject, saved)| {
            let found = self.read(subject).await?;
            // A history never regains what it has compacted.
            let has_regained = saved.is_empty() && !found.is_empty() && self.retains(subject).await;
            let agrees = saved.agrees_with(&found) && !has_regained;
            agrees
                .then_some(())
                .ok_or_else(|| BackupError::Diverged(subject.what.clone()))
        });
        stream::iter(checks)
            .buffer_unordered(READS_AT_ONCE)
            .try_collect::<()>()
            .await?;
        self.connections = connections;
        Ok(history)
    }

    /// Whether changes that could be read are retained. A shard's replica also tells those that it has not swept yet.
    async fn retains(&self, subject: &Subject) -> bool {
        let Store::Range(range) = &subject.store else {
            return true;
        };
        let first = range.start.clone().max(vec![0_u8].into());
        let before = subject.revision.saturating_sub(1);
        self.client.get_at(first, before).await.is_ok()
    }

    async fn read(&self, subject: &Subject) -> Result<Mark, BackupError> {
        let read = async {
            match &subject.store {
                Store::Range(range) => {
                    let mark = Mark::read(&self.client, range.clone(), subject.revision).await;
                    mark.map_err(|error| error.to_string())
                }
                Store::Keyspace(shard) => {
                    let mark = self.read_keyspace(*shard, subject.revision).await;
                    mark.map_err(|status| status.message().to_owned())
                }
            }
        };
        let mark = tokio::time::timeout(CALL, read).await;
        let what = subject.what.clone();
        mark.unwrap_or_else(|elapsed| Err(elapsed.to_string()))
            .map_err(|cause| BackupError::History { what, cause })
    }

    async fn read_keyspace(&self, shard: ShardId, revision: u64) -> Result<Mark, Status> {
        let (source, mut mark) = (self.admin.open(shard), Mark::new(revision, 0));
        loop {
            let after = mark.after();
            let mut add = |pair: pb::KeyValue| {
                let (revision, version) = (pair.mod_revision.cast_unsigned(), pair.version.cast_unsigned());
                mark.add(revision, &pair.key, &pair.value, version);
            };
            let compacted = changes::visit(&source, after, revision, &mut add).await?;
            match compacted {
                Some(oldest) => mark = Mark::new(revision, oldest.max(after + 1)),
                None => return Ok(mark),
            }
        }
    }
}

fn is_lost(manifest: &Manifest, range: &KeyRange) -> bool {
    (manifest.unavailable.as_ref()).is_some_and(|it| it.ranges.overlaps(range))
}

/// By the names of their marks. A shard keeps its first key, so its id and its end tell its range.
fn subjects(manifest: &Manifest) -> BTreeMap<String, Subject> {
    let shards = manifest.shards.iter();
    let shards = shards.filter(|it| it.content != Content::Missing).map(|shard| {
        let subject = Subject {
            what: format!("shard {}", shard.shard_id),
            store: Store::Range(shard.range()),
            revision: shard.revision,
            is_lost: is_lost(manifest, &shard.range()),
        };
        (
            format!("{}-{}", shard.shard_id, shard.end.escape_ascii()),
            subject,
        )
    });
    let keyspaces = manifest.keyspaces.iter().filter_map(|keyspace| {
        let shard = shard_of(keyspace)?;
        let subject = Subject {
            what: format!("keyspace {}", keyspace.name.escape_debug()),
            store: Store::Keyspace(shard),
            revision: keyspace.revision.cast_unsigned(),
            is_lost: (manifest.unavailable.as_ref()).is_some_and(|it| it.keyspaces.contains(&keyspace.name)),
        };
        Some((shard.0.to_string(), subject))
    });
    shards.chain(keyspaces).collect()
}
