//! Reads a store through etcd's API: first its leases, then its keys in pages at one revision.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use godwit_etcdfile::{Database, Origin};
use prost::Message;
use tonic::{Code, Status};

use super::Saved;
use crate::admin::Remote;
use crate::{Endpoint, Rpc, pb};

pub(super) const LEASES_AT_ONCE: usize = 128;
/// A page's limit adapts towards this size.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_KEYS_MAX: i64 = 10_000;
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A store at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    /// Its revision.
    pub revision: i64,
    /// How many keys it has.
    pub keys: u64,
}

/// A store now.
pub async fn summarize(store: &impl Endpoint) -> Result<Summary, Status> {
    let response = store
        .call(pb::RangeRequest {
            count_only: true,
            ..all_keys()
        })
        .await?;
    Ok(Summary {
        revision: response.header.unwrap_or_default().revision,
        keys: response.count.cast_unsigned(),
    })
}

pub(super) fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        ..Default::default()
    }
}

/// An export in progress. Unless it is pinned, it fails with `OutOfRange` if its revision is compacted meanwhile.
pub struct Export<E> {
    source: E,
    summary: Summary,
    unread_leases: Vec<pb::LeaseStatus>,
    exported_leases: BTreeSet<i64>,
    next_page: Option<pb::RangeRequest>,
    pinned: Option<Saved>,
}

impl Export<Remote> {
    /// An export that no compaction can overtake: a host sends a pinned view of its replica. That is not in key
    /// order, so it passes through an unnamed file in `directory`.
    pub async fn pinned(source: Remote, directory: &Path) -> Result<Self, Status> {
        let mut file = tempfile::tempfile_in(directory)?;
        let mut blobs = source.image().await?;
        while let Some(response) = blobs.message().await? {
            file.write_all(&response.blob)?;
        }
        let database = Database::read(file).map_err(damaged)?;
        let saved = Saved::of_database(database, Origin::Snapshot).map_err(damaged)?;
        Ok(Self {
            source,
            summary: saved.summary,
            unread_leases: Vec::new(),
            exported_leases: BTreeSet::new(),
            next_page: None,
            pinned: Some(saved),
        })
    }
}

fn damaged(error: impl std::error::Error) -> Status {
    Status::data_loss(error.to_string())
}

impl<E: Endpoint> Export<E> {
    /// Begins at the source's current revision.
    pub async fn begin(source: E) -> Result<Self, Status> {
        let summary = summarize(&source).await?;
        Ok(Self {
            unread_leases: source.call(pb::LeaseLeasesRequest {}).await?.leases,
            exported_leases: BTreeSet::new(),
            next_page: Some(pb::RangeRequest {
                revision: summary.revision,
                limit: 16,
                ..all_keys()
            }),
            source,
            summary,
            pinned: None,
        })
    }

    /// What is being exported.
    pub fn summary(&self) -> Summary {
        self.summary
    }

    /// The next chunk. Pairs come in key order, and no earlier than their leases.
    pub async fn next(&mut self) -> Result<Option<pb::Load>, Status> {
        if let Some(saved) = &mut self.pinned {
            return saved.next_chunk().map_err(damaged);
        }
        let mut chunk = pb::Load {
            revision: self.summary.revision,
            ..Default::default()
        };
        if !self.unread_leases.is_empty() {
            chunk.leases = self.read_leases().await?;
            return Ok(Some(chunk));
        }
        let Some(request) = self.next_page.take() else {
            return Ok(None);
        };
        chunk.pairs = self.read_page(request).await?;
        for pair in &chunk.pairs {
            // It has ended since the revision. With the shortest TTL, it ends in the copy too.
            if pair.lease != 0 && self.exported_leases.insert(pair.lease) {
                chunk.leases.push(pb::LoadedLease {
                    id: pair.lease,
                    ttl: 0,
                });
            }
        }
        Ok(Some(chunk))
    }

    async fn read_leases(&mut self) -> Result<Vec<pb::LoadedLease>, Status> {
        let batch = self
            .unread_leases
            .split_off(self.unread_leases.len().saturating_sub(LEASES_AT_ONCE));
        self.exported_leases.extend(batch.iter().map(|lease| lease.id));
        let reads = batch.into_iter().map(|lease| {
            self.read(pb::LeaseTimeToLiveRequest {
                id: lease.id,
                keys: false,
            })
        });
        let leases = try_join_all(reads).await?.into_iter();
        Ok(leases
            .map(|lease| pb::LoadedLease {
                id: lease.id,
                ttl: lease.granted_ttl,
            })
            .collect())
    }

    async fn read_page(&mut self, mut request: pb::RangeRequest) -> Result<Vec<pb::KeyValue>, Status> {
        let page = loop {
            match self.read(request.clone()).await {
                Err(status) if status.code() == Code::ResourceExhausted && request.limit > 1 => {
                    request.limit = 1
                }
                page => break page?,
            }
        };
        let fitting = (page.kvs.len() * PAGE_BYTES / page.encoded_len().max(1)) as i64;
        self.next_page = page
            .kvs
            .last()
            .filter(|_| page.more)
            .map(|last| pb::RangeRequest {
                key: [&last.key[..], &[0]].concat().into(),
                limit: fitting.clamp(1, PAGE_KEYS_MAX.min(4 * request.limit)),
                ..request
            });
        Ok(page.kvs)
    }

    /// Outlasts an election at the source.
    async fn read<R: Rpc + Clone>(&self, request: R) -> Result<R::Response, Status> {
        for _ in 1..ATTEMPTS {
            match self.source.call(request.clone()).await {
                Err(status) if status.code() == Code::Unavailable => tokio::time::sleep(RETRY_PAUSE).await,
                response => return response,
            }
        }
        self.source.call(request).await
    }
}
