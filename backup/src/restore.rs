//! Bringing a backup's pairs into a cluster, whatever its shards and hosts are.
//!
//! Neighbouring pairs of a shard are put in one transaction, and several are under way. Each key is written once, with
//! what the chain's newest revision has, so the order does not matter, and a restore that was interrupted is repeated as a
//! whole: it writes the same again. Afterwards the cluster is read and held against the backup, pair by pair.
//!
//! What is not brought back: revisions and versions, which the new shards count themselves, and leases. A key that hung on
//! a lease gets a new one that nobody renews, unless it is left out. A [`Fence`] keeps other clients away
//! meanwhile.

use std::iter::Peekable;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::{Action, Client, Expiry, KeyRange, KeyValue, Lease, MutationError, ReadError};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{
    Fence, NewerKeys, Progress, SHARDS_AT_ONCE,
    batch::{Batched, PUTS_AT_ONCE, Room, write_batch},
    chain::Chain,
    directory::Directories,
    join::{Join, Live},
    merge::{Merged, ReadRunError},
};

/// Batches of one shard of the backup that are under way at once.
const BATCHES_AT_ONCE: usize = 8;
/// How often a pair is put, at most, while it is not known whether it was.
const ATTEMPTS_MAX: u32 = 3;
const KEY_BYTES_SHOWN: usize = 100;
/// A line of progress after so many pairs.
const PAIRS_A_LINE: u64 = 100_000;
/// A key that is absent this long before its time may have expired by a clock that runs a little faster.
const EARLY_EXPIRY_MAX: Duration = Duration::from_secs(5);

/// How long a restored key that had a lease lives. Backups do not hold the leases' own TTLs.
pub const RESTORED_LEASE_TTL: Duration = Duration::from_secs(15);

/// How to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestoreOptions {
    /// Also into a cluster that has keys. What the backup has replaces them; other keys stay.
    pub into_non_empty: bool,
    /// Leave out keys that hung on a lease.
    pub skip_leased: bool,
}

/// What was restored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Restored {
    /// Pairs that were written, and found again.
    pub keys: u64,
    /// Bytes of their keys and values.
    pub data_bytes: u64,
    /// Keys of the backup that were left out, or have expired.
    pub skipped: u64,
    /// Keys of the cluster that the backup does not have.
    pub others: u64,
    /// Checks of collections and repairs of entities that failed after the keys were written.
    pub failed_repairs: u64,
}

/// Why an entity cannot return to the slot that it was saved in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Obstacle {
    /// It is pinned where it is.
    #[error("pinned")]
    Pinned,
    /// It cannot be copied.
    #[error("too large")]
    TooLarge,
    /// It has moved again, or was destroyed, as the restore began.
    #[error("in use")]
    InUse,
    /// That slot takes no entities.
    #[error("its former slot is closed")]
    ClosedSlot,
}

/// Why a restore did not come to its end.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The cluster has keys. Nothing was written.
    #[error(
        "the cluster is not empty: it has a key \"{key}\". With --into-non-empty the backup's pairs replace those of the same \
         keys, and other keys stay"
    )]
    NotEmpty {
        /// One of its keys.
        key: String,
    },
    /// A part has keys that its backup lacks, and nothing says what becomes of them. Nothing was written.
    #[error(
        "nothing was restored: the part has keys that the backup lacks ({count}), so the result would \
         mix two times. Delete them with --exact, or keep them with --keep-newer"
    )]
    NewerKeys {
        /// How many.
        count: u64,
    },
    /// The backup.
    #[error(transparent)]
    Backup(#[from] ReadRunError),
    /// The cluster cannot be read.
    #[error("cannot read the cluster: {0}")]
    Read(#[from] ReadError),
    /// A pair cannot be written. Others were; repeating the restore writes them again.
    #[error("cannot write \"{key}\": {source}")]
    Write {
        /// Its key.
        key: String,
        /// Why.
        source: MutationError,
    },
    /// A pair is above a limit of the cluster. Others were written.
    #[error(
        "cannot write \"{key}\": {message}. Raise that limit with `godwit admin limits --set NAME=VALUE`, and repeat the \
         restore; this pair needs key_bytes_max={key_bytes} and value_bytes_max={value_bytes}"
    )]
    TooLarge {
        /// The beginning of its key.
        key: String,
        /// The size of its key.
        key_bytes: usize,
        /// The size of its value.
        value_bytes: usize,
        /// The limit.
        message: String,
    },
    /// An entity cannot be located, moved or written.
    #[error("cannot restore an entity: {0}")]
    Entity(#[from] client::entity::EntityError),
    /// Entities cannot return to the slots that they were saved in. No pair was written.
    #[error(
        "nothing was restored: these entities have moved since the backup, and cannot move back: {}. \
         For each, unpin or delete it. With --exact and a whole point, they are replaced instead",
        with_obstacles(entities)
    )]
    EntitiesElsewhere {
        /// All of them, by collection and id.
        entities: Vec<(String, Obstacle)>,
    },
    /// The check of a collection in the cluster, or the repair of one of its entities, has failed. No pair
    /// was written.
    #[error(
        "nothing was restored: the check or repair of the collection {collection} has failed. Run \
         `godwit collection check {collection} --repair`, and repeat the restore"
    )]
    Unrepaired {
        /// Its name.
        collection: String,
    },
    /// A partial restore point may lack the entity. Nothing was written.
    #[error(
        "the point does not have the entity {name:?}, which may have been in what was unavailable: choose a whole \
         point with --at"
    )]
    EntityUnavailable {
        /// Its collection and id.
        name: String,
    },
    /// The cluster does not hold what was written.
    #[error(
        "the cluster does not hold what was restored: {missing} keys are missing and {different} have other values, \
         \"{first}\" first, and {others} are not in the backup"
    )]
    Differs {
        /// Keys that the cluster does not have.
        missing: u64,
        /// Keys with other values.
        different: u64,
        /// Keys that the backup does not have.
        others: u64,
        /// The first key of any of these.
        first: String,
    },
}

fn with_obstacles(entities: &[(String, Obstacle)]) -> String {
    let named = entities
        .iter()
        .map(|(name, obstacle)| format!("{name:?} ({obstacle})"));
    Vec::from_iter(named).join(", ")
}

/// Writes what the newest backup of a chain holds, and makes sure that it is there.
pub async fn restore(
    fence: &Fence,
    chain: &Chain,
    options: RestoreOptions,
    progress: Progress<'_>,
) -> Result<Restored, RestoreError> {
    restore_with(fence, chain, options, progress, std::future::ready(Ok(()))).await
}

/// Like [`restore`]. `prepare` runs before the first pair is written, and may split shards.
pub async fn restore_with<E: From<RestoreError>>(
    fence: &Fence,
    chain: &Chain,
    options: RestoreOptions,
    progress: Progress<'_>,
    prepare: impl Future<Output = Result<(), E>>,
) -> Result<Restored, E> {
    let client = &fence.client;
    if !options.into_non_empty && !fence.is_resumed {
        refuse_keys(client).await?;
    }
    crate::revisions::skip_ahead(client, chain, options, progress).await?;
    crate::revisions::carry_append_floor(client, chain, &KeyRange::all()).await?;
    prepare.await?;
    // In an empty cluster, the skipped revisions make every feed start again.
    let mut directories = Directories::default();
    if options.into_non_empty {
        directories = Directories::within(client, b"").await?;
        Box::pin(directories.restore(fence, chain, NewerKeys::Keep, progress)).await?;
    }
    fence.note_writes();
    let restore = Restore {
        client: &client.for_restore(),
        chain,
        options,
        progress,
        directories: &directories,
        written: AtomicU64::new(0),
    };
    let shards = || stream::iter(0..chain.shards().len());
    let write = |shard| restore.write(shard);
    shards()
        .map(Ok)
        .try_for_each_concurrent(SHARDS_AT_ONCE, write)
        .await?;
    progress("comparing the cluster with the backup".to_owned());
    let saved = (0..chain.shards().len()).filter(|shard| {
        let range = chain.shards()[*shard].range();
        !chain.latest().manifest.lacks(&range)
    });
    let compared = stream::iter(saved).map(|shard| restore.compare(shard));
    let compared: Vec<Compared> = compared.buffered(SHARDS_AT_ONCE).try_collect().await?;
    let mut total = Compared::default();
    compared.into_iter().for_each(|of_shard| total.add(of_shard));
    let failed_repairs = match options.into_non_empty {
        true => 0,
        false => Box::pin(crate::entities::repair_all(client, chain, progress)).await?,
    };
    warn_of_leases(total.leased, progress);
    Ok(Restored {
        failed_repairs,
        ..total.restored(options)?
    })
}

pub(super) fn warn_of_leases(leased: u64, progress: Progress<'_>) {
    if leased > 0 {
        progress(format!(
            "warning: keys that had a lease, such as locks, expire {} s after they were restored: {leased}",
            RESTORED_LEASE_TTL.as_secs()
        ));
    }
}

/// Fails unless the cluster has no keys.
pub async fn refuse_keys(client: &Client) -> Result<(), RestoreError> {
    match client.scan(KeyRange::all(), 1).next().await? {
        None => Ok(()),
        Some(pair) => Err(RestoreError::NotEmpty {
            key: pair.key.escape_ascii().to_string(),
        }),
    }
}

pub(super) struct Restore<'a> {
    pub(super) client: &'a Client,
    pub(super) chain: &'a Chain,
    pub(super) options: RestoreOptions,
    pub(super) progress: Progress<'a>,
    pub(super) directories: &'a Directories,
    pub(super) written: AtomicU64,
}

impl Restore<'_> {
    fn is_skipped(&self, pair: &KeyValue) -> bool {
        (self.options.skip_leased && pair.lease > 0)
            || self.directories.omits(&pair.key)
            || self.options.into_non_empty && crate::entities::leads_to_unavailable(self.chain, pair)
    }

    async fn write(&self, shard: usize) -> Result<(), RestoreError> {
        let is_unwanted = |pair: &KeyValue| self.is_skipped(pair) || self.directories.owns(pair);
        let is_wanted = |pair: &Result<KeyValue, ReadRunError>| !pair.as_ref().is_ok_and(is_unwanted);
        self.write_versions(Merged::open(self.chain, shard)?.filter(is_wanted))
            .await
    }

    /// Takes versions in key order. Version 0 is a deletion.
    pub(super) async fn write_versions(
        &self,
        versions: impl Iterator<Item = Result<KeyValue, ReadRunError>>,
    ) -> Result<(), RestoreError> {
        let mut pairs = versions.peekable();
        stream::iter(std::iter::from_fn(|| self.next_batch(&mut pairs).transpose()))
            .try_for_each_concurrent(BATCHES_AT_ONCE, |batch| self.put_all(batch))
            .await
    }

    /// Takes pairs that lie in one shard of the cluster, as far as the client knows.
    fn next_batch(
        &self,
        pairs: &mut Peekable<impl Iterator<Item = Result<KeyValue, ReadRunError>>>,
    ) -> Result<Option<Vec<KeyValue>>, RestoreError> {
        let Some(first) = pairs.next().transpose()? else {
            return Ok(None);
        };
        let mut room = Room::in_shard_of(self.client, &first.key);
        let mut fits = |pair: &KeyValue| room.take_pair(&pair.key, pair.value.len());
        fits(&first);
        let mut batch = vec![first];
        while let Some(next) = pairs.next_if(|next| next.as_ref().is_ok_and(&mut fits)) {
            batch.push(next?);
        }
        Ok(Some(batch))
    }

    async fn put_all(&self, batch: Vec<KeyValue>) -> Result<(), RestoreError> {
        let count = batch.len() as u64;
        let (leased, batch): (Vec<_>, _) = batch.into_iter().partition(|pair| pair.lease > 0);
        if !leased.is_empty() {
            self.put_each(leased, Some(&self.client.lease(RESTORED_LEASE_TTL)))
                .await?;
        }
        let actions = Vec::from_iter(batch.iter().map(|pair| {
            let (key, expiry) = (pair.key.clone(), self.client.restored_expiry(pair.expiry()));
            match pair.version {
                0 => Action::delete(key),
                _ => Action::put_with_ttl(key, pair.value.clone(), expiry),
            }
        }));
        // Each key is written once, so single puts may follow an unknown outcome too.
        if write_batch(self.client, actions).await != Ok(Batched::Written) {
            self.put_each(batch, None).await?;
        }
        let written = self.written.fetch_add(count, Ordering::Relaxed) + count;
        if written % PAIRS_A_LINE < count {
            (self.progress)(format!("keys written: {written}"));
        }
        Ok(())
    }

    async fn put_each(&self, pairs: Vec<KeyValue>, lease: Option<&Lease>) -> Result<(), RestoreError> {
        stream::iter(pairs)
            .map(Ok)
            .try_for_each_concurrent(PUTS_AT_ONCE, |pair| self.put(pair, lease))
            .await
    }

    async fn put(&self, pair: KeyValue, lease: Option<&Lease>) -> Result<(), RestoreError> {
        let mut attempt = 1;
        loop {
            let (key, expiry) = (pair.key.clone(), self.client.restored_expiry(pair.expiry()));
            let written = match (pair.version, lease) {
                (0, _) => self.client.delete(key).await,
                (_, Some(lease)) => lease.put(key, pair.value.clone()).await,
                (_, None) => self.client.put_with_ttl(key, pair.value.clone(), expiry).await,
            };
            match written {
                // With its lease ended, the key would be gone by now.
                Ok(_) | Err(MutationError::NoLease { .. }) => return Ok(()),
                // The same once more, or twice, is the same.
                Err(error) if error.is_outcome_unknown() && attempt < ATTEMPTS_MAX => attempt += 1,
                Err(MutationError::TooLarge { message }) => {
                    return Err(RestoreError::TooLarge {
                        key: pair.key[..pair.key.len().min(KEY_BYTES_SHOWN)]
                            .escape_ascii()
                            .to_string(),
                        key_bytes: pair.key.len(),
                        value_bytes: pair.value.len(),
                        message,
                    });
                }
                Err(source) => {
                    let key = pair.key.escape_ascii().to_string();
                    return Err(RestoreError::Write { key, source });
                }
            }
        }
    }

    /// Holds the cluster's keys of one shard of the backup against it.
    async fn compare(&self, shard: usize) -> Result<Compared, RestoreError> {
        let live = Live::of_keys(self.client, self.chain.shards()[shard].range());
        let mut join = Join::open(Merged::open(self.chain, shard)?, live).await?;
        let mut compared = Compared::default();
        while let Some((_, mut saved, found)) = join.next().await? {
            if let Some(skipped) = saved.take_if(|pair| self.is_skipped(pair)) {
                compared.skipped += u64::from(skipped.lease > 0);
            }
            match (saved, found) {
                (Some(pair), found) => {
                    compared.add_pair(&pair, self.client.restored_expiry(pair.expiry()), found.as_ref());
                }
                (None, Some(found)) => compared.add_other(&found),
                (None, None) => {}
            }
        }
        Ok(compared)
    }
}

/// A backup and a cluster.
#[derive(Default)]
struct Compared {
    keys: u64,
    data_bytes: u64,
    /// Those of `keys` that had a lease.
    leased: u64,
    skipped: u64,
    missing: u64,
    different: u64,
    others: u64,
    first_wrong: Option<String>,
    first_other: Option<String>,
}

impl Compared {
    fn add_pair(&mut self, pair: &KeyValue, expiry: Expiry, found: Option<&KeyValue>) {
        match found {
            Some(found) if found.value == pair.value && found.expires_at_ms == pair.expires_at_ms => {
                self.keys += 1;
                self.leased += u64::from(pair.lease > 0);
                self.data_bytes += (pair.key.len() + pair.value.len()) as u64;
                return;
            }
            Some(_) => self.different += 1,
            None if pair.lease > 0 || may_have_expired(expiry) => {
                self.skipped += 1;
                return;
            }
            None => self.missing += 1,
        }
        let key = || pair.key.escape_ascii().to_string();
        self.first_wrong.get_or_insert_with(key);
    }

    fn add_other(&mut self, found: &KeyValue) {
        self.others += 1;
        let key = || found.key.escape_ascii().to_string();
        self.first_other.get_or_insert_with(key);
    }

    fn add(&mut self, next: Self) {
        self.keys += next.keys;
        self.leased += next.leased;
        self.data_bytes += next.data_bytes;
        self.skipped += next.skipped;
        self.missing += next.missing;
        self.different += next.different;
        self.others += next.others;
        self.first_wrong = self.first_wrong.take().or(next.first_wrong);
        self.first_other = self.first_other.take().or(next.first_other);
    }

    fn restored(self, options: RestoreOptions) -> Result<Restored, RestoreError> {
        let is_alone = self.others == 0 || options.into_non_empty;
        if self.missing == 0 && self.different == 0 && is_alone {
            return Ok(Restored {
                keys: self.keys,
                data_bytes: self.data_bytes,
                skipped: self.skipped,
                others: self.others,
                failed_repairs: 0,
            });
        }
        Err(RestoreError::Differs {
            missing: self.missing,
            different: self.different,
            others: self.others,
            first: self.first_wrong.or(self.first_other).unwrap_or_default(),
        })
    }
}

fn may_have_expired(expiry: Expiry) -> bool {
    matches!(expiry, Expiry::Restored { ttl, .. } if ttl <= EARLY_EXPIRY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absent_key_is_missing_unless_it_is_due() {
        let left = |seconds| Expiry::Restored {
            ttl: Duration::from_secs(seconds),
            unix_ms: 1,
        };
        for (expiry, missing) in [(Expiry::Never, 1), (left(0), 0), (left(30), 1)] {
            let mut compared = Compared::default();
            compared.add_pair(&KeyValue::default(), expiry, None);
            assert_eq!(compared.missing, missing, "{expiry:?}");
        }
    }
}
