//! The wait until the states of a host's replicas hold nothing from before an erasure.
//!
//! A shard's home first lets end what may still delete or copy such data: prepared transactions, staged moves, and the
//! tombstones of destroyed entities. Then it logs the erasure's mark, and every replica waits for the
//! [residue](storage::shard::Residue) of that mark to expire. Nothing is compacted, so clients' snapshots stay readable.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use client::entity::layout;
use client::entity::layout::KeyKind;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use placement::{ReplicaId, ShardId};
use storage::seeded_bug;
use storage::shard::intents::{Stage, TxnId};
use storage::shard::{Erase, Residue};
use tokio::time::{sleep, timeout};

use super::{EraseError, GROUPS_AT_ONCE};
use crate::host::entities::MOVER_USER;
use crate::host::{Host, LocalShard};
use crate::replicas::Replicas;

const PASS_PAUSE: Duration = Duration::from_millis(250);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const NO_QUORUM_MAX: Duration = Duration::from_secs(30);
/// Longer than request ids and tombstones live. It does not bound the retention, or a snapshot.
const WAIT_MAX: Duration = Duration::from_secs(10 * 60);
/// For a move that has read an entity before the erasure to write its first chunk.
const FIRST_CHUNK_TIME: Duration = Duration::from_secs(2);
/// A staged copy that has not grown for so long counts as abandoned. If it was not, its move fails without an effect.
const COPY_IDLE_MAX: Duration = Duration::from_secs(10);
/// Between two calls for a replica that has to wait.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
const TOMBSTONES_AT_ONCE: usize = 128;

/// What an erasure waits for. A host reports the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum Wait {
    #[error("starting")]
    Start,
    #[error("rewriting files")]
    Files,
    #[error("waiting for the home of shard {0}")]
    Home(u64),
    #[error("waiting for transactions in shard {0}")]
    Transactions(u64),
    #[error("waiting for entities that are moving to shard {0}")]
    Moves(u64),
    #[error("waiting for a snapshot, a split or a merge")]
    Snapshot,
    #[error("waiting up to six minutes for request ids to expire")]
    RequestIds,
    #[error("waiting for restore {0} to end, or up to six minutes for the tombstones that it has closed")]
    Restore(u64),
    #[error("waiting up to {0} s for the retention period, during which snapshots stay readable")]
    Retention(u64),
    #[error(
        "waiting for a client that reads an older snapshot of shard {0}, for up to an hour and a retention period"
    )]
    Reader(u64),
}

/// All that decides whether a host must clean its files again.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Holdings {
    replicas: BTreeMap<ReplicaId, Holding>,
    /// A replica that has come and gone has left its entries in the WAL.
    destroyed: (usize, Option<u64>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Holding {
    shard: ShardId,
    generation: u64,
    arrivals: u64,
    /// The revision to which a keyspace must be compacted.
    history: Option<u64>,
}

/// One erasure's wait on one host.
pub(super) struct Waiting<'a> {
    host: &'a Host,
    owner: &'a Replicas,
    id: u64,
    began: Duration,
    client: tokio::sync::OnceCell<Client>,
    /// By replica and version of its range.
    replicas: BTreeMap<(ReplicaId, u64), Watch>,
}

/// One replica's wait. Times are uptimes.
#[derive(Default)]
struct Watch {
    wait: Option<(Wait, Duration)>,
    no_quorum_since: Option<Duration>,
    failure: Option<EraseError>,
    paused_until: Duration,
    /// When the old versions were to expire at the first look, on the shard's clock.
    first_expiry_ms: Option<u64>,
    /// What is left of those that the home found when it first looked, as are the next two.
    intents: Option<Vec<(Stage, TxnId)>>,
    /// By prefix: the number of chunks, and when it last changed.
    copies: Option<BTreeMap<Bytes, (usize, Duration)>>,
    tombstones: Option<Vec<Bytes>>,
}

impl Holdings {
    pub(super) fn of(host: &Host, replicas: &Replicas, id: u64) -> Self {
        let destroyed = replicas.destroyed_replicas();
        let holding = |local: LocalShard| {
            let holding = Holding {
                shard: local.group.id(),
                generation: local.store.generation(),
                arrivals: local.store.arrivals(),
                history: lasting_history(host, &local, local.store.residue(id)),
            };
            (local.group.replica(), holding)
        };
        let replicas = host.shards().into_iter().map(holding).collect();
        Self { replicas, destroyed }
    }

    /// The keyspaces that must be compacted, each with the revision.
    pub(super) fn histories(&self) -> impl Iterator<Item = (ShardId, u64)> {
        self.replicas
            .values()
            .filter_map(|it| Some((it.shard, it.history?)))
    }

    pub(super) fn differs_in(&self, other: &Self, replica: ReplicaId) -> bool {
        self.replicas.get(&replica) != other.replicas.get(&replica)
    }

    pub(super) fn has_same_logs(&self, other: &Self) -> bool {
        self.destroyed == other.destroyed && self.replicas.keys().eq(other.replicas.keys())
    }
}

impl<'a> Waiting<'a> {
    pub(super) fn new(host: &'a Host, owner: &'a Replicas, id: u64) -> Self {
        Self {
            host,
            owner,
            id,
            began: host.uptime(),
            client: tokio::sync::OnceCell::new(),
            replicas: BTreeMap::new(),
        }
    }

    /// Waits until each replica can be cleaned or has [failed](Self::failure), and returns those replicas.
    pub(super) async fn finish(&mut self, report: &(dyn Fn(Wait) + Sync)) -> Holdings {
        loop {
            // Before the pass, so that it has no replica that the pass has not seen.
            let held = Holdings::of(self.host, self.owner, self.id);
            match self.pass().await {
                Some(wait) => report(wait),
                None => return held,
            }
            sleep(PASS_PAUSE).await;
        }
    }

    /// Why a replica was given up.
    pub(super) fn failure(&self) -> Option<EraseError> {
        self.replicas.values().find_map(|watch| watch.failure.clone())
    }

    async fn pass(&mut self) -> Option<Wait> {
        let (mut before, mut looks) = (std::mem::take(&mut self.replicas), Vec::new());
        let this = &*self;
        for local in this.host.shards() {
            let key = (local.group.replica(), local.store.generation());
            let mut watch = before.remove(&key).unwrap_or_default();
            looks.push(async move {
                let wait = this.look(&local, key.1, &mut watch).await;
                if matches!(wait, Some(Wait::Home(_) | Wait::RequestIds)) {
                    watch.wake(this.host, &local).await;
                }
                watch.note(this.host, local.group.id(), wait);
                (key, watch)
            });
        }
        let replicas = stream::iter(looks)
            .buffer_unordered(GROUPS_AT_ONCE)
            .collect()
            .await;
        self.replicas = replicas;
        let running = self.replicas.values().filter(|watch| watch.failure.is_none());
        running.filter_map(|watch| Some(watch.wait?.0)).max()
    }

    /// Does what a home has to do now, and returns what the replica waits for.
    async fn look(&self, local: &LocalShard, generation: u64, watch: &mut Watch) -> Option<Wait> {
        let (host, shard, residue) = (self.host, local.group.id(), local.store.residue(self.id));
        if local.store.is_importing() {
            return Some(Wait::Snapshot);
        }
        let leads = local.group.is_leader() && host.has_quorum(shard) && !local.store.is_frozen();
        let mut erase = Erase {
            id: self.id,
            r#gen: generation,
            ..Erase::default()
        };
        match residue {
            Residue::None => return None,
            _ if lasting_history(host, local, residue).is_some() => return None,
            // Seeded bug B140: an erasure does not wait for the retention.
            Residue::Versions { .. } if seeded_bug::is_on("B140") => return None,
            Residue::Versions { expiry_ms: None, .. } => return Some(Wait::Home(shard.0)),
            Residue::Versions {
                expiry_ms: Some(at_ms),
                ..
            }
            | Residue::Retries { expiry_ms: at_ms } => {
                let left_ms = at_ms.saturating_sub(local.now_ms(host));
                if left_ms > 0
                    && matches!(residue, Residue::Versions { .. })
                    && watch.is_postponed(local, at_ms)
                {
                    return Some(Wait::Reader(shard.0));
                }
                if left_ms > 0 {
                    return Some(Wait::Retention(left_ms.div_ceil(1_000)));
                }
            }
            Residue::Deletions { compacted } => erase.compacted = Some(compacted),
            Residue::RequestIds => {
                if leads && host.uptime() >= watch.paused_until {
                    watch.paused_until = host.uptime() + RETRY_PAUSE;
                    // Their clock advances only with entries that carry a stamp.
                    local.log_steady_time(host).await;
                }
                return Some(Wait::RequestIds);
            }
            Residue::Unmarked if leads => match self.prepare_mark(local, watch).await {
                Ok(abandoned) => erase.abandoned = abandoned,
                Err(wait) => return Some(wait),
            },
            Residue::Unmarked => return Some(Wait::Home(shard.0)),
        }
        if leads {
            erase.stamped_ms = local.next_timestamp_ms(host);
            // The next pass repeats one that fails.
            drop(timeout(CALL_TIMEOUT, local.group.propose(erase.payload())).await);
        }
        Some(Wait::Home(shard.0))
    }

    /// Returns the abandoned copies once the mark may be set.
    async fn prepare_mark(&self, local: &LocalShard, watch: &mut Watch) -> Result<Vec<Bytes>, Wait> {
        let (ShardId(shard), store, now) = (local.group.id(), &local.store, self.host.uptime());
        if watch.intents.is_none()
            && !matches!(
                timeout(CALL_TIMEOUT, local.group.read_index_here()).await,
                Ok(Ok(_))
            )
        {
            return Err(Wait::Home(shard));
        }
        // A deletion that was acknowledged may be only prepared here.
        let open = Vec::from_iter(store.intents().into_iter().map(|it| (it.stage, it.id)));
        let intents = watch.intents.get_or_insert_with(|| open.clone());
        intents.retain(|intent| open.contains(intent));
        if !intents.is_empty() {
            return Err(Wait::Transactions(shard));
        }
        if self.host.has_collections() && now < self.began + FIRST_CHUNK_TIME {
            return Err(Wait::Start);
        }
        if watch.tombstones.is_none() {
            watch.tombstones = Some(self.find_tombstones(local).await);
        }
        let tombstones = watch.tombstones.get_or_insert_default();
        let restore = self.restore_closing(tombstones);
        if !tombstones.is_empty() && now >= watch.paused_until {
            if restore.is_some() {
                // No client may even read them, so they are left to expire.
                let left = self.find_tombstones(local).await;
                tombstones.retain(|key| left.binary_search(key).is_ok());
            }
            if restore.is_some() || !self.drop_tombstones(tombstones).await {
                watch.paused_until = now + RETRY_PAUSE;
            }
        }
        let has_tombstones = !tombstones.is_empty();
        let abandoned = watch.abandoned_copies(local, now).ok_or(Wait::Moves(shard))?;
        match has_tombstones {
            true => Err(restore.map_or(Wait::RequestIds, Wait::Restore)),
            false => Ok(abandoned),
        }
    }

    /// The locators with a TTL, in key order.
    async fn find_tombstones(&self, local: &LocalShard) -> Vec<Bytes> {
        let mut search = local.store.begin_ttl_search(is_locator);
        let account = self.host.shard_account(local.group.id());
        self.host.sliced(&account, move |slice| search.step(slice)).await
    }

    /// The unfinished restore that has closed one of these keys.
    fn restore_closing(&self, keys: &[Bytes]) -> Option<u64> {
        let map = self.host.map();
        let closing = map.restores.unfinished.iter().find(|(_, restore)| {
            keys.iter()
                .any(|key| restore.closes_any(key, &[&key[..], &[0]].concat()))
        });
        closing.map(|(id, _)| *id)
    }

    /// Deletes the last of these tombstones, which name their entities. False if one has to stay for now.
    async fn drop_tombstones(&self, locators: &mut Vec<Bytes>) -> bool {
        let connect = || self.host.connect_client(CALL_TIMEOUT);
        let Ok(client) = self.client.get_or_try_init(connect).await else {
            return false;
        };
        // The mover's accesses are not sampled.
        let client = client.with_user(MOVER_USER);
        let (mut batch, mut drops) = (
            locators.split_off(locators.len().saturating_sub(TOMBSTONES_AT_ONCE)),
            Vec::new(),
        );
        for locator in &batch {
            let entity = layout::parse(locator).and_then(|key| client.entity(key.collection, key.id).ok());
            drops.push(async move {
                match entity {
                    Some(entity) => entity.drop_tombstone().await.unwrap_or(false),
                    None => true,
                }
            });
        }
        let mut are_gone = join_all(drops).await.into_iter();
        batch.retain(|_| are_gone.next() != Some(true));
        let is_clear = batch.is_empty();
        locators.append(&mut batch);
        is_clear
    }
}

impl Watch {
    /// A group that hibernates elects no leader until it is asked something.
    async fn wake(&mut self, host: &Host, local: &LocalShard) {
        if !local.group.is_leader() && host.uptime() >= self.paused_until {
            self.paused_until = host.uptime() + RETRY_PAUSE;
            drop(timeout(PASS_PAUSE, local.group.read_index_here()).await);
        }
    }

    /// Whether a kept snapshot has moved the expiry of the old versions. The coarse dating of versions moves it less.
    fn is_postponed(&mut self, local: &LocalShard, expiry_ms: u64) -> bool {
        let (first_ms, limits) = (
            *self.first_expiry_ms.get_or_insert(expiry_ms),
            local.store.limits(),
        );
        !limits.is_keyspace() && expiry_ms.saturating_sub(first_ms) > limits.retention_ms / 4
    }

    /// Gives the replica up if its wait has no end.
    fn note(&mut self, host: &Host, shard: ShardId, wait: Option<Wait>) {
        let now = host.uptime();
        let is_bounded = !matches!(wait, Some(Wait::Retention(_) | Wait::Reader(_) | Wait::Snapshot));
        let since = self
            .wait
            .filter(|(former, _)| is_bounded && Some(*former) == wait);
        self.wait = wait.map(|wait| (wait, since.map_or(now, |(_, since)| since)));
        self.no_quorum_since =
            (wait.is_some() && !host.has_quorum(shard)).then(|| self.no_quorum_since.unwrap_or(now));
        self.failure = match self.wait {
            _ if self
                .no_quorum_since
                .is_some_and(|since| now >= since + NO_QUORUM_MAX) =>
            {
                Some(EraseError::Behind(shard.0))
            }
            Some((wait, since)) if now >= since + WAIT_MAX => Some(EraseError::Stalled(wait.to_string())),
            _ => None,
        };
    }

    /// The staged copies that are left of those first seen. `None` while one of them grows.
    fn abandoned_copies(&mut self, local: &LocalShard, now: Duration) -> Option<Vec<Bytes>> {
        // Seeded bug B141: an erasure leaves the chunks of abandoned moves.
        if self.copies.as_ref().is_some_and(BTreeMap::is_empty) || seeded_bug::is_on("B141") {
            return Some(Vec::new());
        }
        let present = local.store.staged_copies();
        let first_seen = || present.keys().map(|prefix| (prefix.clone(), (0, now))).collect();
        let copies = self.copies.get_or_insert_with(first_seen);
        copies.retain(|prefix, seen| {
            let chunks = present.get(prefix).copied();
            if let Some(chunks) = chunks.filter(|chunks| *chunks != seen.0) {
                *seen = (chunks, now);
            }
            chunks.is_some()
        });
        let are_idle = copies
            .values()
            .all(|(_, changed)| now >= *changed + COPY_IDLE_MAX);
        are_idle.then(|| copies.keys().cloned().collect())
    }
}

/// The revision to which a keyspace must be compacted, if it keeps old versions for longer than other shards do.
fn lasting_history(host: &Host, local: &LocalShard, residue: Residue) -> Option<u64> {
    let (Residue::Versions { revision, .. }, limits) = (residue, local.store.limits()) else {
        return None;
    };
    (limits.is_keyspace() && limits.retention_ms > host.retention_ms()).then_some(revision)
}

fn is_locator(key: &[u8]) -> bool {
    layout::parse(key).is_some_and(|key| key.kind == KeyKind::Locator)
}
