//! Keeps a staging keyspace up with a running etcd.
//!
//! One watch brings the changes, which are replayed at their own revisions. Leases have no events, so they are
//! listed. Those of the copy cannot expire: their keys go when etcd's do. Any step can be repeated after a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, ReadyChunks, StreamExt, TryStreamExt};
use prost::Message;
use tokio::time::Instant;
use tonic::Status;

use super::export::{LEASES_AT_ONCE, all_keys};
use super::loader::COMMAND_BYTES;
use super::read_back::ReadBack;
use super::{LoadError, Loader, Summary, summarize};
use crate::admin::Remote;
use crate::limits::Limits;
use crate::pb::watch_request::RequestUnion;
use crate::{Client, Endpoint, pb};

/// HTTP/2's flow control bounds their size.
const RESPONSES_AT_ONCE: usize = 4_096;
/// A revision must fit into one command, and these are just below a command's limits.
pub(super) const REVISION_BYTES_MAX: usize = 16_000_000;
pub(super) const REVISION_KEYS_MAX: usize = 250_000;
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
/// etcd's compactions have no events either. This is Kubernetes' interval.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(300);

type Watch = ReadyChunks<BoxStream<'static, Result<pb::WatchResponse, Status>>>;

/// Why a step failed.
#[derive(Debug, thiserror::Error)]
pub enum FollowError {
    /// At etcd. `OutOfRange`: it has compacted changes that the copy lacks.
    #[error("{}", .0.message())]
    Source(Status),
    /// At the copy.
    #[error(transparent)]
    Copy(#[from] LoadError),
}

/// A copy that follows its source.
pub struct Follower {
    copy: Remote,
    revision: i64,
    /// Continues after `revision`.
    watch: Option<Watch>,
    /// Of etcd's leases, as last listed.
    ttls: BTreeMap<i64, i64>,
    read_back: ReadBack,
    last_put: Instant,
    /// When to compact the copy next, and at which revision.
    compaction: (Instant, i64),
}

impl Follower {
    /// Fails if the cluster cannot replay changes. Fill the loader before any other call.
    pub async fn begin(loader: &Loader) -> Result<Self, LoadError> {
        loader.copy().replay(pb::Replay::default()).await?;
        Ok(Self {
            copy: loader.copy(),
            revision: loader.revision(),
            watch: None,
            ttls: BTreeMap::new(),
            read_back: ReadBack::new(Limits::of(&loader.settings).operations_max),
            last_put: Instant::now(),
            compaction: (Instant::now() + COMPACTION_INTERVAL, loader.revision()),
        })
    }

    /// The copy's revision.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The time since a put was replayed. Deletions do not count, since leases expire without any client.
    pub fn idle_time(&self) -> Duration {
        self.last_put.elapsed()
    }

    /// Replays all that etcd had acknowledged before the call, and reads the changed keys back.
    pub async fn catch_up(&mut self, etcd: &Client) -> Result<(), FollowError> {
        let mut kept = self.watch.take();
        let target = at_source(current_revision(etcd)).await?;
        if target < self.revision {
            return Err(LoadError::Differs.into());
        }
        while self.revision < target {
            let mut watch = match kept {
                Some(watch) => watch,
                None => at_source(open_watch(etcd, changes_after(self.revision))).await?,
            };
            let events = at_source(next_events(&mut watch)).await?;
            self.replay(events.into_iter().filter_map(|event| event.kv).collect())
                .await?;
            kept = Some(watch);
        }
        self.watch = kept;
        self.read_back.verify(&self.copy).await?;
        self.compact().await;
        Ok(())
    }

    /// Learns etcd's leases, catches up, and drops the leases that have ended.
    pub async fn sync_leases(&mut self, etcd: &Client) -> Result<(), FollowError> {
        let listed = at_source(lease_ids(etcd)).await?;
        self.ttls.retain(|id, _| listed.contains(id));
        let unknown = Vec::from_iter(listed.iter().copied().filter(|id| !self.ttls.contains_key(id)));
        let mut reads = stream::iter(unknown)
            .map(|id| at_source(etcd.call(pb::LeaseTimeToLiveRequest { id, keys: false })))
            .buffer_unordered(LEASES_AT_ONCE);
        while let Some(lease) = reads.try_next().await? {
            self.ttls.insert(lease.id, lease.granted_ttl);
        }
        self.catch_up(etcd).await?;
        let held = lease_ids(&self.copy).await.map_err(LoadError::from)?;
        Ok(self
            .send(Vec::new(), held.difference(&listed).copied().collect())
            .await?)
    }

    /// Compares the number of keys, and readies the loader to publish. Call it right after [`Self::sync_leases`].
    pub async fn finish(&self, etcd: &Client, loader: &mut Loader) -> Result<Summary, FollowError> {
        let count = pb::RangeRequest {
            count_only: true,
            revision: self.revision,
            ..all_keys()
        };
        let (counted, copied) = tokio::join!(at_source(etcd.call(count)), summarize(&self.copy));
        let expected = Summary {
            revision: self.revision,
            keys: counted?.count.cast_unsigned(),
        };
        if copied.map_err(LoadError::from)? != expected {
            return Err(LoadError::Differs.into());
        }
        // A lease that etcd no longer lists gets the shortest TTL.
        let held = lease_ids(&self.copy).await.map_err(LoadError::from)?;
        let mut ttls = BTreeMap::from_iter(held.into_iter().map(|id| (id, 0)));
        ttls.extend(self.ttls.clone());
        loader.advance(
            self.revision,
            ttls.into_iter()
                .map(|(id, ttl)| pb::LoadedLease { id, ttl })
                .collect(),
        );
        Ok(expected)
    }

    /// `pairs` are whole revisions.
    async fn replay(&mut self, pairs: Vec<pb::KeyValue>) -> Result<(), LoadError> {
        let (mut changes, mut bytes) = (Vec::new(), 0);
        for revision in pairs.chunk_by(|a, b| a.mod_revision == b.mod_revision) {
            let whole = pb::Replay {
                changes: last_changes(revision),
                ended_leases: Vec::new(),
            };
            let more = whole.encoded_len();
            if more > REVISION_BYTES_MAX || whole.changes.len() > REVISION_KEYS_MAX {
                return Err(LoadError::LargeRevision(revision[0].mod_revision));
            }
            if bytes + more > COMMAND_BYTES {
                self.send(std::mem::take(&mut changes), Vec::new()).await?;
                bytes = 0;
            }
            bytes += more;
            changes.extend(whole.changes);
        }
        self.send(changes, Vec::new()).await?;
        pairs.iter().for_each(|pair| self.read_back.note(pair));
        self.revision = pairs.last().map_or(self.revision, |last| last.mod_revision);
        if pairs.iter().any(|pair| pair.version > 0) {
            self.last_put = Instant::now();
        }
        Ok(())
    }

    async fn send(&self, changes: Vec<pb::ReplayedChange>, ended_leases: Vec<i64>) -> Result<(), LoadError> {
        if !changes.is_empty() || !ended_leases.is_empty() {
            self.copy
                .replay(pb::Replay {
                    changes,
                    ended_leases,
                })
                .await?;
        }
        Ok(())
    }

    async fn compact(&mut self) {
        let (due, revision) = self.compaction;
        if Instant::now() >= due {
            self.compaction = (Instant::now() + COMPACTION_INTERVAL, self.revision);
            // It is refused if nothing was written since, and the next one makes up for any other failure.
            drop(
                self.copy
                    .call(pb::CompactionRequest {
                        revision,
                        physical: false,
                    })
                    .await,
            );
        }
    }
}

/// etcd lets some transactions change a key twice. A keyspace has one version per key and revision.
fn last_changes(revision: &[pb::KeyValue]) -> Vec<pb::ReplayedChange> {
    let mut last = BTreeMap::new();
    for (pair, ordinal) in revision.iter().zip(0..) {
        last.insert(
            &pair.key[..],
            pb::ReplayedChange {
                pair: Some(pair.clone()),
                ordinal,
            },
        );
    }
    last.into_values().collect()
}

/// A store's revision, without the cost of counting its keys.
pub async fn current_revision(store: &impl Endpoint) -> Result<i64, Status> {
    let request = pb::RangeRequest {
        range_end: Bytes::new(),
        count_only: true,
        ..all_keys()
    };
    Ok(store.call(request).await?.header.unwrap_or_default().revision)
}

/// Whether clients may have changed etcd after `revision`. Deletions of keys with a lease do not count:
/// leases expire without any client, and do so in a copy too.
pub async fn was_written_after(etcd: &Client, mut revision: i64) -> bool {
    let ends_lease = |event: &pb::Event| {
        event.kv.as_ref().is_some_and(|pair| pair.version == 0)
            && event.prev_kv.as_ref().is_some_and(|pair| pair.lease != 0)
    };
    let written = at_source(async {
        let target = current_revision(etcd).await?;
        let request = pb::WatchCreateRequest {
            prev_kv: true,
            ..changes_after(revision)
        };
        let mut watch = open_watch(etcd, request).await?;
        while revision < target {
            let events = next_events(&mut watch).await?;
            if !events.iter().all(ends_lease) {
                return Ok(true);
            }
            let last = events.last().and_then(|event| event.kv.as_ref());
            revision = last.map_or(revision, |pair| pair.mod_revision);
        }
        Ok(false)
    });
    written.await.unwrap_or(true)
}

pub(super) async fn lease_ids(store: &impl Endpoint) -> Result<BTreeSet<i64>, Status> {
    Ok(store
        .call(pb::LeaseLeasesRequest {})
        .await?
        .leases
        .iter()
        .map(|lease| lease.id)
        .collect())
}

fn changes_after(revision: i64) -> pb::WatchCreateRequest {
    let pb::RangeRequest { key, range_end, .. } = all_keys();
    pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: revision + 1,
        ..Default::default()
    }
}

async fn open_watch(etcd: &Client, create: pb::WatchCreateRequest) -> Result<Watch, Status> {
    let request = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let responses = etcd
        .stream(stream::iter([request]).chain(stream::pending()))
        .await?;
    Ok(responses.ready_chunks(RESPONSES_AT_ONCE))
}

async fn next_events(watch: &mut Watch) -> Result<Vec<pb::Event>, Status> {
    let mut events = Vec::new();
    for response in watch
        .next()
        .await
        .ok_or_else(|| Status::unavailable("the watch has ended"))?
    {
        match response? {
            response if response.compact_revision > 0 => return Err(Status::out_of_range("compacted")),
            response if response.canceled => return Err(Status::unavailable(response.cancel_reason)),
            response => events.extend(response.events),
        }
    }
    Ok(events)
}

async fn at_source<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, FollowError> {
    let silent = |_| {
        Err(Status::unavailable(format!(
            "no answer within {SOURCE_TIMEOUT:?}"
        )))
    };
    wire::stall_timeout(SOURCE_TIMEOUT, call)
        .await
        .unwrap_or_else(silent)
        .map_err(FollowError::Source)
}
