//! Keeps a snapshot that is being read from compaction.
//!
//! A shard's home postpones the expiry of old versions whenever it serves a read in an aging snapshot. A reader visits
//! one shard at a time, so the client now and then makes a read of no cost in each of the others.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use tokio::task::JoinSet;

use super::cut::Cut;
use super::spans::single;
use crate::client::Client;
use crate::config::ReadMode;
use crate::paging::At;
use crate::scan::Scan;

/// Hosts keep a snapshot once half of the retention has passed, so this suits a retention of 10 s or more.
const INTERVAL: Duration = Duration::from_secs(3);
const READS_AT_ONCE: usize = 64;
/// Beyond this, the snapshots that were not read lately are forgotten.
const SNAPSHOTS_MAX: usize = 4_096;

/// When each snapshot was last kept, or else taken. A token may come in a new request for each page, and behind a load
/// balancer to another host each time. So one of unknown age is due at once.
#[derive(Default)]
pub(crate) struct KeptAt(Mutex<BTreeMap<u64, Duration>>);

impl KeptAt {
    fn is_due(&self, snapshot: u64, now: Duration) -> bool {
        let mut kept = self.0.lock().expect("no panic under this lock");
        if kept.len() >= SNAPSHOTS_MAX && !kept.contains_key(&snapshot) {
            let mut times = Vec::from_iter(kept.values().copied());
            let median = *times.select_nth_unstable(SNAPSHOTS_MAX / 2).1;
            kept.retain(|_, at| *at > median);
        }
        let is_due = kept.get(&snapshot).is_none_or(|at| now >= *at + INTERVAL);
        if is_due {
            kept.insert(snapshot, now);
        }
        is_due
    }
}

/// All of a snapshot, also where a reader has narrowed it.
#[derive(Debug, Clone)]
pub(crate) struct Keeper {
    client: Client,
    cut: Arc<Cut>,
    id: u64,
}

impl Keeper {
    pub(super) fn new(client: &Client, cut: Arc<Cut>) -> Self {
        let mut hasher = DefaultHasher::new();
        for (range, revision) in cut.0.iter() {
            (&range.start, &range.end, revision).hash(&mut hasher);
        }
        Self {
            client: client.with_read_mode(ReadMode::Index),
            cut,
            id: hasher.finish(),
        }
    }

    /// Keeps the changes of each key from its revision on, and those of the other keys in its shard.
    pub(crate) fn keep_changes(client: &Client, firsts: impl Iterator<Item = (bytes::Bytes, u64)>) {
        let mut by_shard = BTreeMap::new();
        for (key, revision) in firsts {
            let oldest = by_shard
                .entry(client.locate(&key).shard_id)
                .or_insert((revision, key.clone()));
            *oldest = oldest.clone().min((revision, key));
        }
        let pieces = by_shard
            .into_values()
            .map(|(first, key)| (single(&key), first.saturating_sub(1)));
        Self::new(client, Arc::new(Cut(pieces.collect()))).note_read();
    }

    /// For a snapshot that has just been taken, which is not due for an interval.
    pub(super) fn of_fresh(client: &Client, cut: Arc<Cut>) -> Self {
        let keeper = Self::new(client, cut);
        let now = client.config().clock.now();
        client.cluster.coordinator.kept_at.is_due(keeper.id, now);
        keeper
    }

    /// Call it at each read. It does not wait.
    pub(super) fn note_read(&self) {
        let now = self.client.config().clock.now();
        if self.client.cluster.coordinator.kept_at.is_due(self.id, now) {
            tokio::spawn(self.clone().read_everywhere());
        }
    }

    /// Counts as a reader until the task is dropped, however long a scan's caller takes over a page.
    pub(crate) fn keep_reading(self) -> JoinSet<()> {
        self.note_read();
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                self.client.config().clock.sleep(INTERVAL).await;
                self.note_read();
            }
        });
        task
    }

    /// A read that fails is repeated next time. If that is too late, the reader is told `Compacted`.
    async fn read_everywhere(self) {
        let client = self.client.with_deadline(INTERVAL);
        let reads = self.cut.0.iter().flat_map(|(range, revision)| {
            let first_keys = client.parts_of(range).into_iter().map(|part| single(&part.start));
            first_keys.map(|key| {
                Scan::new(&client, [(key, At::Cut(*revision))], 1)
                    .keys_only()
                    .of_snapshot()
            })
        });
        stream::iter(Vec::from_iter(reads))
            .for_each_concurrent(READS_AT_ONCE, async |scan| drop(scan.collect().await))
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_kept_once_in_an_interval_and_outlasts_many_short_ones() {
        let kept = KeptAt::default();
        let due = [0, 1, 2, 2, 3, 4].map(|halves| kept.is_due(0, INTERVAL * halves / 2));
        assert_eq!(due, [true, false, true, false, false, true]);
        for round in 3..10 {
            let began = INTERVAL * round;
            assert!(kept.is_due(0, began));
            for other in 1..1_000 {
                kept.is_due(
                    u64::from(round) << 32 | other,
                    began + Duration::from_micros(other),
                );
            }
            assert!(kept.0.lock().is_ok_and(|kept| kept.len() <= SNAPSHOTS_MAX));
        }
    }
}
