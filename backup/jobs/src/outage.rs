//! Finding the shards and keyspaces that a backup cannot read.
//!
//! One counts as lost once it has not answered for [`PATIENCE`], which outlasts an election. They are probed only while a
//! backup is slow, after it has failed, and while they are lost, so a healthy cluster gets no further request.

use std::time::{Duration, Instant};

use client::entity::layout;
use client::{Client, KeyRange, ReadError};
use futures_util::future::{join, join_all};
use godwit_backup::{CreateError, Ranges, Slot, Unavailable};
use godwit_etcd::admin::{Admin, KeyspaceInfo};
use godwit_etcd::{Code, Endpoint, pb};
use placement::Keyspace;
use tokio::time::{sleep, timeout};

use crate::BackupError;
use crate::capture::shards_of;
use crate::env::CALL;

pub(crate) const PATIENCE: Duration = Duration::from_secs(10);
/// For one that is known to be lost, or has just failed a backup.
pub(crate) const PATIENCE_MIN: Duration = Duration::from_secs(3);
/// A backup that ends sooner is not watched.
const FIRST_LOOK: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(crate) struct Prober {
    pub(crate) client: Client,
    pub(crate) admin: Admin,
}

/// Which shards and keyspaces are asked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Asked {
    Lost,
    Others,
}

impl Prober {
    /// Those of `known` that still do not answer.
    pub(crate) async fn still_lost(&self, known: &Unavailable, patience: Duration) -> Unavailable {
        if known.is_empty() {
            return Unavailable::default();
        }
        let found = self.probe(known, Asked::Lost, patience).await;
        found.unwrap_or_default()
    }

    /// `known` and the others that do not answer; `None` if there are no others.
    pub(crate) async fn more_lost(&self, known: &Unavailable, patience: Duration) -> Option<Unavailable> {
        let found = self.probe(known, Asked::Others, patience).await;
        let mut more = found.filter(|it| !it.is_empty())?;
        more.keyspaces.extend_from_slice(&known.keyspaces);
        let ranges = more.ranges.iter().chain(known.ranges.iter()).collect();
        Some(self.with_slots(ranges, more.keyspaces).await)
    }

    /// Returns once more than `known` is lost. The more work that would discard, the longer it waits for an answer.
    pub(crate) async fn watch(&self, known: &Unavailable) -> Unavailable {
        let mut pause = FIRST_LOOK;
        loop {
            sleep(pause).await;
            if let Some(lost) = self.more_lost(known, pause.max(PATIENCE)).await {
                return lost;
            }
            pause = CALL.min(2 * pause);
        }
    }

    /// `None` if no host answers, which says nothing about any shard.
    async fn probe(&self, known: &Unavailable, asked: Asked, patience: Duration) -> Option<Unavailable> {
        let mut keyspaces = timeout(patience, self.admin.list()).await.ok()?.ok()?;
        let client = &self.client.with_deadline(patience);
        drop(client.refresh_map().await);
        let is_asked = |is_lost: bool| is_lost == (asked == Asked::Lost);
        let mut shards = shards_of(client);
        shards.retain(|(_, range)| is_asked(known.ranges.overlaps(range)));
        keyspaces.retain(|KeyspaceInfo { settings, .. }| {
            is_asked(known.keyspaces.contains(&settings.name))
                && !settings.name.ends_with(Keyspace::STAGING_SUFFIX)
        });
        let ranges = shards
            .into_iter()
            .map(|(_, range)| silent_range(client, range, patience));
        let names = keyspaces.into_iter().map(|it| self.silent_keyspace(it, patience));
        let (ranges, names) = join(join_all(ranges), join_all(names)).await;
        let (ranges, names) = (ranges.into_iter().flatten(), names.into_iter().flatten());
        Some(self.with_slots(ranges.collect(), names.collect()).await)
    }

    async fn silent_keyspace(&self, keyspace: KeyspaceInfo, patience: Duration) -> Option<String> {
        let remote = self.admin.open(keyspace.shard);
        let request = pb::RangeRequest {
            key: vec![0_u8].into(),
            count_only: true,
            ..pb::RangeRequest::default()
        };
        let answered = async {
            while let Err(status) = remote.call(request.clone()).await
                && matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
            {
                sleep(RETRY_PAUSE).await;
            }
        };
        let is_silent = timeout(patience, Box::pin(answered)).await.is_err();
        is_silent.then_some(keyspace.settings.name)
    }

    async fn with_slots(&self, ranges: Ranges, keyspaces: Vec<String>) -> Unavailable {
        let (mut slots, mut directories) = (Vec::new(), Vec::new());
        for name in self.client.collection_names() {
            let Ok(collection) = self.client.collection(&name) else {
                continue;
            };
            for (slot, region) in (0..).zip(collection.slot_regions().await.unwrap_or_default()) {
                let keys = KeyRange::prefix(layout::slot_prefix(&name, slot));
                slots.extend(ranges.overlaps(&keys).then(|| Slot {
                    collection: name.clone(),
                    slot,
                    region,
                    is_whole: ranges.covers(&keys),
                }));
            }
            if ranges.overlaps(&KeyRange::prefix(layout::locator_prefix(&name))) {
                directories.push(name);
            }
        }
        Unavailable {
            ranges,
            slots,
            directories,
            keyspaces,
            undecided: Ranges::default(),
        }
    }
}

/// Whether a backup has failed in reading the cluster.
pub(crate) fn may_be_outage(error: &BackupError) -> bool {
    matches!(
        error,
        BackupError::Create(CreateError::Cut(_) | CreateError::Read { .. } | CreateError::Changes { .. })
            | BackupError::Keyspace(_)
            | BackupError::History { .. }
    )
}

/// A refusal is an answer, which the backup will get too.
async fn silent_range(client: &Client, range: KeyRange, patience: Duration) -> Option<KeyRange> {
    let began = Instant::now();
    while let Err(ReadError::Deadline { .. } | ReadError::Unavailable { .. }) =
        client.shard_revision(range.clone()).await
    {
        if began.elapsed() >= patience / 10 * 9 {
            return Some(range);
        }
        sleep(RETRY_PAUSE).await;
    }
    None
}
