//! The drill in which an exact restore undoes moves and writes of entities, while feeds keep copies of them.
//!
//! After a backup, one entity is moved, one is pinned elsewhere, one is destroyed and one is created, and
//! those that exist are overwritten. The copies that `changes`, the entities' watches and the collection's
//! watch keep must equal the store before and after the restore, and after a later write. A feed that is told
//! to start again does so.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use client::entity::{Change, Collection, CollectionFrom, Entity, EntityUpdate, Moved, Pair};
use client::proto::BeginRestoreRequest;
use client::{Client, KeyRange};
use futures_util::future::{join, join_all, join3};
use godwit_backup::{self as backup, Chain, Fence, NewerKeys, Selection};
use tokio::time::sleep;

use super::applications::entities::COLLECTION;
use super::drills::Drill;
use super::operator::retry;
use super::{Machines, Part};
use crate::transactions;

const IDS: [&str; 4] = ["fed-moved", "fed-pinned", "fed-destroyed", "fed-newer"];
const RESTART_PAUSE: Duration = Duration::from_millis(200);

/// By id and key.
type Contents = BTreeMap<(String, Bytes), Bytes>;

/// What one kind of feed has delivered of the entities.
#[derive(Default)]
struct KeptCopy(RefCell<Contents>);

struct Feeds {
    collection: Collection,
    entities: [Entity; 4],
    by_changes: KeptCopy,
    by_watches: KeptCopy,
    by_collection: KeptCopy,
}

impl<M: Machines> Drill<'_, M> {
    pub(super) async fn restore_beside_feeds(&self) -> anyhow::Result<()> {
        let feeds = Feeds::new(&self.client)?;
        tokio::select! {
            biased;
            done = Box::pin(self.spoil_and_restore(&feeds)) => done,
            () = Box::pin(feeds.keep_following()) => unreachable!("feeds do not end"),
        }
    }

    async fn spoil_and_restore(&self, feeds: &Feeds) -> anyhow::Result<()> {
        let [moved, pinned, destroyed, newer] = &feeds.entities;
        put_in(&[moved, pinned, destroyed], "k", "saved").await?;
        let scratch = tempfile::tempdir()?;
        let chain = retry(async || {
            let id = self.operator.below(u64::MAX).to_string();
            let folder = scratch.path().join(&id);
            transactions::back_up(&self.client, folder.clone(), None, id).await?;
            Ok(backup::verify(&[folder])?.chain)
        })
        .await?;
        let saved = retry(async || feeds.stored().await).await?;

        let has_moved = retry(async || feeds.move_away(moved).await).await?;
        retry(async || feeds.move_away(pinned).await).await?;
        retry(async || Ok(pinned.pin(None).await?)).await?;
        retry(async || Ok(destroyed.destroy().await?)).await?;
        for key in ["k", "extra"] {
            put_in(&[moved, pinned, newer], key, "spoiled").await?;
        }
        retry(async || feeds.compare().await)
            .await
            .context("before the restore")?;

        let machines = self.operator.all_machines();
        let (restored, crashed) = join(self.restore_collection(&chain), self.crash_one_of(&machines)).await;
        crashed.and(restored)?;
        let found = retry(async || feeds.stored().await).await?;
        ensure!(found == saved, "{found:?} was restored instead of {saved:?}");
        retry(async || feeds.compare().await)
            .await
            .context("after the restore")?;
        put_in(&[moved, pinned, destroyed, newer], "later", "").await?;
        retry(async || feeds.compare().await)
            .await
            .context("after a later write")?;
        if has_moved {
            self.operator.count(Part::Restore);
        }
        Ok(())
    }

    async fn restore_collection(&self, chain: &Chain) -> anyhow::Result<()> {
        let selection = Selection {
            part: backup::Part::Prefix(format!("{COLLECTION}/").into()),
            newer: NewerKeys::Delete,
            skip_leased: false,
        };
        let request = BeginRestoreRequest {
            backup_id: chain.latest().manifest.id.clone(),
            ranges: backup::written_ranges(chain, &selection)?,
            is_exact: true,
            ..BeginRestoreRequest::default()
        };
        let fence = retry(async || {
            let fence = Fence::begin(&self.operator.admin, &self.client, request.clone()).await?;
            backup::restore_part(&fence, chain, &selection, &drop).await?;
            Ok(fence)
        })
        .await?;
        retry(async || Ok(fence.finish().await?)).await
    }
}

impl Feeds {
    fn new(client: &Client) -> anyhow::Result<Self> {
        let collection = client.collection(COLLECTION)?;
        Ok(Self {
            entities: IDS.map(|id| collection.entity(id).expect("the ids are valid").passive()),
            collection,
            by_changes: KeptCopy::default(),
            by_watches: KeptCopy::default(),
            by_collection: KeptCopy::default(),
        })
    }

    /// False if the collection has no other region.
    async fn move_away(&self, entity: &Entity) -> anyhow::Result<bool> {
        let here = entity.locate().await?.context("the entity is missing")?.region;
        let regions = self.collection.regions().await?;
        match regions.iter().find(|region| **region != here) {
            Some(region) => Ok(entity.move_to(region).await? == Moved::Done),
            None => Ok(false),
        }
    }

    async fn stored(&self) -> anyhow::Result<Contents> {
        let stored = KeptCopy::default();
        for entity in &self.entities {
            stored.replace(entity.id(), entity.scan(KeyRange::all(), 0).await?.pairs);
        }
        Ok(stored.0.into_inner())
    }

    async fn compare(&self) -> anyhow::Result<()> {
        let stored = self.stored().await?;
        for (feed, kept) in [
            ("changes", &self.by_changes),
            ("the entities' watches", &self.by_watches),
            ("the collection's watch", &self.by_collection),
        ] {
            let copy = kept.0.borrow();
            ensure!(
                *copy == stored,
                "the copy that follows {feed} has {copy:?}, and the store {stored:?}"
            );
        }
        Ok(())
    }

    /// Never returns.
    async fn keep_following(&self) {
        let each = || self.entities.iter();
        let changes = each().map(|it| repeat(async move || self.follow_changes(it).await));
        let watches = each().map(|it| repeat(async move || self.follow_watch(it).await));
        join3(
            join_all(changes),
            join_all(watches),
            repeat(async || self.follow_collection().await),
        )
        .await;
    }

    /// Only a reset makes it list again, since that would also mend a copy that the feed has left behind.
    async fn follow_changes(&self, entity: &Entity) -> anyhow::Result<()> {
        let page = entity.scan(KeyRange::all(), 0).await?;
        let mut changes = entity.changes("", Some(page.resume_token)).await?;
        self.by_changes.replace(entity.id(), page.pairs);
        loop {
            match changes.next().await {
                Ok(batch) if batch.reset => return Ok(()),
                Ok(batch) => batch
                    .changes
                    .into_iter()
                    .for_each(|it| self.by_changes.apply(entity.id(), it)),
                Err(_) => sleep(RESTART_PAUSE).await,
            }
        }
    }

    async fn follow_watch(&self, entity: &Entity) -> anyhow::Result<()> {
        let mut watch = entity.watch().await?;
        loop {
            match watch.next().await? {
                EntityUpdate::State(pairs) => self.by_watches.replace(entity.id(), pairs),
                EntityUpdate::Changes(changes) => {
                    changes
                        .into_iter()
                        .for_each(|it| self.by_watches.apply(entity.id(), it));
                }
            }
        }
    }

    async fn follow_collection(&self) -> anyhow::Result<()> {
        let snapshot = self.collection.snapshot().await?;
        let (mut scan, mut listed) = (
            self.collection
                .scan_all(Bytes::new(), u64::MAX, Some(&snapshot))?,
            Vec::new(),
        );
        while let Some(pairs) = scan.next().await? {
            listed.extend(pairs.into_iter().filter(|(id, _)| IDS.contains(&id.as_str())));
        }
        drop(scan);
        let mut watch = self.collection.watch(CollectionFrom::Snapshot(snapshot)).await?;
        let listed = listed.into_iter().map(|(id, pair)| ((id, pair.key), pair.value));
        self.by_collection.0.replace(listed.collect());
        loop {
            let changes = watch.next().await?.into_iter();
            for (id, change) in changes.filter(|(id, _)| IDS.contains(&id.as_str())) {
                self.by_collection.apply(&id, change);
            }
        }
    }
}

impl KeptCopy {
    fn replace(&self, id: &str, pairs: Vec<Pair>) {
        self.0.borrow_mut().retain(|(own, _), _| own != id);
        pairs
            .into_iter()
            .for_each(|pair| self.apply(id, Change::Put(pair)));
    }

    fn apply(&self, id: &str, change: Change) {
        match change {
            Change::Put(pair) => self.0.borrow_mut().insert((id.to_owned(), pair.key), pair.value),
            Change::Delete(key) => self.0.borrow_mut().remove(&(id.to_owned(), key)),
        };
    }
}

async fn put_in(entities: &[&Entity], key: &'static str, value: &'static str) -> anyhow::Result<()> {
    for entity in entities {
        retry(async || Ok(entity.put(key, value).await?)).await?;
    }
    Ok(())
}

/// Starts a feed again whenever it ends.
async fn repeat(follow: impl AsyncFn() -> anyhow::Result<()>) {
    loop {
        let ended = Box::pin(follow()).await;
        tracing::debug!(?ended, "a drill's feed starts again");
        sleep(RESTART_PAUSE).await;
    }
}
