//! Restoring a part of a backup into a live cluster, by a merge join of the saved pairs with a scan.
//!
//! Only differences are written. So watchers see no event for an unchanged key, a dry run is the same join without
//! writes, and an interrupted restore continues when it is repeated. A [`Fence`] hides the steps.
//!
//! A single entity is read and written through its API, wherever it is now. The entities of a whole
//! collection are first [brought to their saved slots](crate::directory), and their stored keys are then
//! joined like any other range.

use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use client::entity::{Entity, EntityError, layout};
use client::{Client, Expiry, KeyRange, KeyValue};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::directory::Directories;
use crate::entities::{self, SavedEntity};
use crate::join::{Join, Live};
use crate::manifest::intersection;
use crate::merge::{Merged, ReadRunError};
use crate::restore::{Restore, RestoreError, RestoreOptions, warn_of_leases};
use crate::{Chain, Fence, Progress, SHARDS_AT_ONCE};

/// The differences of one range are written when they reach either size.
const PENDING_BYTES_MAX: usize = 8 << 20;
const PENDING_PAIRS_MAX: usize = 8_192;
const ENTITY_WRITES_AT_ONCE: usize = 16;

/// Which native keys to restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Part {
    /// The keys that begin with these bytes; all if there are none. It must not divide a collection.
    Prefix(Bytes),
    /// One entity, named as in `users/4f1c`.
    Entity(String),
}

/// What becomes of the keys that a part has, and its backup lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NewerKeys {
    /// If there are any, nothing is written: beside the restored keys, they make a state that never existed.
    Refuse,
    /// They stay.
    Keep,
    /// They are deleted.
    Delete,
}

/// What to restore, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    /// Which keys.
    pub part: Part,
    /// What becomes of the part's keys that the backup lacks.
    pub newer: NewerKeys,
    /// Leave alone the keys that have a lease, in the backup or in the cluster.
    pub skip_leased: bool,
}

impl Selection {
    /// Whether it deletes the keys that the backup lacks.
    #[must_use]
    pub fn is_exact(&self) -> bool {
        self.newer == NewerKeys::Delete
    }
}

/// How a cluster differed from a backup, in keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Differences {
    /// Only in the backup.
    pub added: u64,
    /// With another value or expiry time, or with a lease on one side only.
    pub changed: u64,
    /// The same in both.
    pub unchanged: u64,
    /// Only in the cluster, and deleted by an exact restore.
    pub deleted: u64,
    /// Only in the cluster, and kept.
    pub others: u64,
    /// Saved, and left out for a lease or an expired TTL.
    pub skipped: u64,
    /// Those of the added and changed keys that had a lease, and expire soon.
    pub leased: u64,
    /// Bytes of the saved keys and values, without the skipped ones.
    pub data_bytes: u64,
}

impl Differences {
    /// The number of keys that a restore writes or deletes.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.added + self.changed + self.deleted
    }

    fn plus(self, more: Self) -> Self {
        Self {
            added: self.added + more.added,
            changed: self.changed + more.changed,
            unchanged: self.unchanged + more.unchanged,
            deleted: self.deleted + more.deleted,
            others: self.others + more.others,
            skipped: self.skipped + more.skipped,
            leased: self.leased + more.leased,
            data_bytes: self.data_bytes + more.data_bytes,
        }
    }
}

/// Counts what [`restore_part`] would change.
pub fn compare_part<'a>(
    client: &'a Client,
    chain: &'a Chain,
    selection: &'a Selection,
) -> LocalBoxFuture<'a, Result<Differences, RestoreError>> {
    Box::pin(async move {
        let client = client.with_user(Client::RESTORE_USER);
        Ok(Pass::new(&client, chain, selection).run().await?.total())
    })
}

/// Makes the refusal of [`NewerKeys::Refuse`] without closing the part. [`restore_part`] makes it in any
/// case.
pub fn check_newer_keys<'a>(
    client: &'a Client,
    chain: &'a Chain,
    selection: &'a Selection,
) -> LocalBoxFuture<'a, Result<(), RestoreError>> {
    Box::pin(async move {
        let client = client.with_user(Client::RESTORE_USER);
        if let Part::Entity(name) = &selection.part
            && entities::is_keyless(&client, &client.entity_named(name)?).await?
        {
            return Ok(());
        }
        refuse_newer(&client, chain, selection).await
    })
}

/// The newer keys are those that an exact restore would delete. A restore writes none, so it can be repeated.
async fn refuse_newer(client: &Client, chain: &Chain, selection: &Selection) -> Result<(), RestoreError> {
    if selection.newer != NewerKeys::Refuse {
        return Ok(());
    }
    let exact = Selection {
        newer: NewerKeys::Delete,
        ..selection.clone()
    };
    match Pass::new(client, chain, &exact).run().await?.total().deleted {
        0 => Ok(()),
        count => Err(RestoreError::NewerKeys { count }),
    }
}

/// Writes the keys in which the cluster differs from the newest backup of a chain, and then compares the two again.
pub fn restore_part<'a>(
    fence: &'a Fence,
    chain: &'a Chain,
    selection: &'a Selection,
    progress: Progress<'a>,
) -> LocalBoxFuture<'a, Result<Differences, RestoreError>> {
    Box::pin(async move {
        let client = &fence.client;
        if let Part::Entity(name) = &selection.part {
            let entity = client.entity_named(name)?;
            // Before the first write, so that a refusal opens the entity again.
            let is_saved = SavedEntity::find(chain, &entity)?.is_some();
            // A repair reads every slot, and may find keys there.
            if is_saved && entities::is_keyless(client, &entity).await? {
                fence.note_writes();
                client
                    .collection(entity.collection())?
                    .repair(entity.id())
                    .await?;
            }
        }
        // The part is closed, so no newer key arrives after this.
        Box::pin(refuse_newer(client, chain, selection)).await?;
        let options = RestoreOptions {
            into_non_empty: true,
            skip_leased: selection.skip_leased,
        };
        let mut directories = Directories::default();
        if let Part::Prefix(prefix) = &selection.part {
            if prefix.is_empty() {
                crate::revisions::skip_ahead(client, chain, options, progress).await?;
            }
            directories = Directories::within(client, prefix).await?;
        }
        let prefix = match &selection.part {
            Part::Prefix(prefix) => prefix.clone(),
            Part::Entity(name) => format!("{}/at/", client.entity_named(name)?.collection()).into(),
        };
        crate::revisions::carry_append_floor(client, chain, &KeyRange::prefix(prefix)).await?;
        // Counted beforehand, since the restore of a directory removes some of them.
        let (counting, mut in_collections) = (Pass::new(client, chain, selection), Differences::default());
        for range in directories.ranges() {
            in_collections = in_collections.plus(counting.run_range(chain, range).await?.total());
        }
        Box::pin(directories.restore(fence, chain, selection.newer, progress)).await?;
        fence.note_writes();
        let writer = Restore {
            client: &client.for_restore(),
            chain,
            options,
            progress,
            directories: &directories,
            written: AtomicU64::new(0),
        };
        let pass = Pass {
            writer: Some(&writer),
            directories: Some(&directories),
            ..counting
        };
        let written = pass.run().await?;
        progress("comparing the cluster with the backup".to_owned());
        let after = Pass { writer: None, ..pass }.run().await?.total();
        // The keys that have moved back are no others.
        in_collections.others = written.in_collections.others;
        let differences = written.elsewhere.plus(in_collections);
        warn_of_leases(differences.leased, progress);
        if let differing @ 1.. = after.writes() - after.leased {
            progress(format!(
                "warning: keys that have expired or changed since they were restored: {differing}"
            ));
        }
        Ok(differences)
    })
}

#[derive(Default)]
struct Tally {
    /// In those whose directories were restored.
    in_collections: Differences,
    elsewhere: Differences,
}

impl Tally {
    fn plus(self, more: Self) -> Self {
        Self {
            in_collections: self.in_collections.plus(more.in_collections),
            elsewhere: self.elsewhere.plus(more.elsewhere),
        }
    }

    fn total(self) -> Differences {
        self.elsewhere.plus(self.in_collections)
    }
}

/// One join of a part, which counts its differences and may write them.
struct Pass<'a> {
    client: &'a Client,
    chain: &'a Chain,
    selection: &'a Selection,
    /// `None` only counts.
    writer: Option<&'a Restore<'a>>,
    /// `None` until they are restored.
    directories: Option<&'a Directories>,
}

impl<'a> Pass<'a> {
    fn new(client: &'a Client, chain: &'a Chain, selection: &'a Selection) -> Self {
        Self {
            client,
            chain,
            selection,
            writer: None,
            directories: None,
        }
    }

    async fn run(&self) -> Result<Tally, RestoreError> {
        let chain = self.chain;
        match &self.selection.part {
            Part::Prefix(prefix) => self.run_range(chain, KeyRange::prefix(prefix.clone())).await,
            Part::Entity(name) => self.run_entity(chain, self.client.entity_named(name)?).await,
        }
    }

    async fn run_range(&self, chain: &Chain, range: KeyRange) -> Result<Tally, RestoreError> {
        let shards = chain.overlapping(&range);
        // A partial backup says nothing about these keys, so none of them is newer than it.
        let known = shards.filter(|shard| !chain.lacks(shard));
        let joins = known.map(|shard| intersection(shard, &range)).map(async |range| {
            let saved = Merged::of_range(chain, &range)?;
            self.join(saved, Target::Keys(range)).await
        });
        let tallies = stream::iter(joins).buffer_unordered(SHARDS_AT_ONCE);
        tallies
            .try_fold(Tally::default(), async |sum, tally| Ok(sum.plus(tally)))
            .await
    }

    async fn run_entity(&self, chain: &Chain, entity: Entity) -> Result<Tally, RestoreError> {
        let saved = SavedEntity::find(chain, &entity)?;
        let target = Target::Entity {
            entity: entity.clone(),
            marker: saved.as_ref().map(|it| it.marker.clone()).unwrap_or_default(),
        };
        let Some(saved) = saved else {
            let tally = Self {
                writer: None,
                ..*self
            }
            .join(std::iter::empty(), target)
            .await?;
            if self.selection.is_exact() && self.writer.is_some() {
                entity.destroy().await?;
            }
            return Ok(tally);
        };
        if self.writer.is_some() {
            saved.create(&entity).await?;
        }
        self.join(saved.pairs(chain)?, target).await
    }

    async fn join(
        &self,
        saved: impl Iterator<Item = Result<KeyValue, ReadRunError>>,
        target: Target,
    ) -> Result<Tally, RestoreError> {
        let live = match &target {
            Target::Keys(range) => Live::of_keys(self.client, range.clone()),
            Target::Entity { entity, .. } => Live::of_entity(entity),
        };
        let mut join = Join::open(saved, live).await?;
        let (mut tally, mut pending, mut bytes) = (Tally::default(), Vec::new(), 0);
        let mut marker = Bytes::new();
        while let Some((key, old, new)) = join.next().await? {
            if old.is_some() && entities::is_marker(&key) {
                marker = key.clone();
            }
            let absence = match &target {
                Target::Keys(_) => self.absence(&key, &marker),
                Target::Entity { marker, .. } => self.absence(marker, marker),
            };
            let directories = self.directories.filter(|it| it.covers(&key));
            let is_owned = directories.is_some_and(|it| old.iter().chain(&new).any(|pair| it.owns(pair)));
            let counts = match directories {
                Some(_) => &mut tally.in_collections,
                None => &mut tally.elsewhere,
            };
            if let Some(write) = self.compare(old, new, absence, counts).filter(|_| !is_owned) {
                bytes += write.key.len() + write.value.len();
                pending.push(write);
            }
            if bytes >= PENDING_BYTES_MAX || pending.len() >= PENDING_PAIRS_MAX {
                self.write(&target, std::mem::take(&mut pending)).await?;
                bytes = 0;
            }
        }
        self.write(&target, pending).await?;
        Ok(tally)
    }

    /// `marker` is the last saved one up to the key.
    fn absence(&self, key: &[u8], marker: &[u8]) -> Absence {
        let Some(unavailable) = self.chain.unavailable() else {
            return Absence::Certain;
        };
        let is_of_unknown_entity = layout::marker_of(key) != marker
            && layout::parse(key).is_some_and(|it| unavailable.touches_collection(it.collection));
        match is_of_unknown_entity || unavailable.undecided.contains(key) {
            true => Absence::Doubtful,
            false => Absence::Certain,
        }
    }

    /// Counts one key, and returns the version to write for it. Version 0 is a deletion.
    fn compare(
        &self,
        saved: Option<KeyValue>,
        live: Option<KeyValue>,
        absence: Absence,
        counts: &mut Differences,
    ) -> Option<KeyValue> {
        let is_leased = self.selection.skip_leased && saved.iter().chain(&live).any(|pair| pair.lease > 0);
        // The point has this key, so a live one stays: its TTL may have been renewed since.
        if saved.as_ref().is_some_and(|pair| self.has_expired(pair)) {
            counts.skipped += 1;
            counts.others += u64::from(live.is_some());
            return None;
        }
        if saved
            .as_ref()
            .is_some_and(|pair| entities::leads_to_unavailable(self.chain, pair))
        {
            counts.others += u64::from(live.is_some());
            return None;
        }
        let was_saved = saved.is_some();
        let is_omitted = |pair: &KeyValue| self.directories.is_some_and(|it| it.omits(&pair.key));
        let saved = saved.filter(|pair| !is_leased && !is_omitted(pair));
        counts.skipped += u64::from(was_saved && saved.is_none());
        let Some(saved) = saved else {
            let key = live?.key;
            if self.selection.is_exact() && !is_leased && absence == Absence::Certain {
                counts.deleted += 1;
                return Some(KeyValue {
                    key,
                    ..KeyValue::default()
                });
            }
            counts.others += 1;
            return None;
        };
        counts.data_bytes += (saved.key.len() + saved.value.len()) as u64;
        match live {
            Some(live)
                if (&live.value, live.expires_at_ms) == (&saved.value, saved.expires_at_ms)
                    && (live.lease > 0) == (saved.lease > 0) =>
            {
                counts.unchanged += 1;
                return None;
            }
            Some(_) => counts.changed += 1,
            None => counts.added += 1,
        }
        counts.leased += u64::from(saved.lease > 0);
        Some(saved)
    }

    fn has_expired(&self, pair: &KeyValue) -> bool {
        let expiry = self.client.restored_expiry(pair.expiry());
        matches!(expiry, Expiry::Restored { ttl, .. } if ttl.is_zero())
    }

    async fn write(&self, target: &Target, versions: Vec<KeyValue>) -> Result<(), RestoreError> {
        let Some(writer) = self.writer else { return Ok(()) };
        let Target::Entity { entity, .. } = target else {
            return writer.write_versions(versions.into_iter().map(Ok)).await;
        };
        let write = async |pair: KeyValue| {
            let expiry = self.client.restored_expiry(pair.expiry());
            match pair.version {
                0 => entity.delete(pair.key).await.map(drop),
                _ => entity.put_with_ttl(pair.key, pair.value, expiry).await,
            }
        };
        let writes = stream::iter(versions).map(Ok::<_, EntityError>);
        Ok(writes
            .try_for_each_concurrent(ENTITY_WRITES_AT_ONCE, write)
            .await?)
    }
}

/// What it means that a backup does not have a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Absence {
    /// The key did not exist.
    Certain,
    /// An undecided transaction may have written it, or its entity may have been in an unavailable slot.
    Doubtful,
}

/// What a join reads and writes in the cluster.
enum Target {
    Keys(KeyRange),
    Entity {
        entity: Entity,
        /// The saved one; empty if there is none.
        marker: Bytes,
    },
}
