//! The fence of a restore, which closes what it writes to the cluster's other clients.
//!
//! Only a [`Fence`] has a client that hosts accept a restore's writes from. It stays in force when its
//! process dies, until the restore is repeated or abandoned.

use std::collections::BinaryHeap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use client::entity::layout;
use client::proto::{BeginRestoreRequest, EndRestoreRequest, KeyRun, UnfinishedRestore};
use client::{AdminClient, AdminError, Client, KeyRange};

use crate::merge::{Merged, ReadRunError};
use crate::{Chain, Part, Progress, Selection};

/// Every host's shard map holds the closed ranges, so their number and the length of their bounds are limited.
const GAPS_MAX: usize = 255;
const BOUND_BYTES_MAX: usize = 256;
/// As many as a collection can have.
pub(crate) const SLOTS: u32 = 64;

/// A restore that the cluster has recorded.
pub struct Fence {
    admin: AdminClient,
    id: u64,
    pub(crate) client: Client,
    /// It continues a restore that was interrupted.
    pub(crate) is_resumed: bool,
    may_be_partial: AtomicBool,
}

impl Fence {
    /// Records a restore, and takes over the unfinished ones that it completes.
    pub async fn begin(
        admin: &AdminClient,
        client: &Client,
        request: BeginRestoreRequest,
    ) -> Result<Self, AdminError> {
        let begun = admin.begin_restore(request).await?;
        let is_resumed = !begun.replaced.is_empty();
        Ok(Self {
            admin: admin.clone(),
            id: begun.id,
            client: client.of_restore(begun.id),
            is_resumed,
            may_be_partial: is_resumed.into(),
        })
    }

    /// Must precede the first write.
    pub(crate) fn note_writes(&self) {
        self.may_be_partial.store(true, Ordering::Relaxed);
    }

    /// Opens the cluster after a restore that has succeeded.
    pub async fn finish(&self) -> Result<(), AdminError> {
        let (id, is_abandoned) = (self.id, false);
        self.admin
            .end_restore(EndRestoreRequest { id, is_abandoned })
            .await
    }

    /// Opens the cluster after a restore that has failed, unless its data may be partial.
    pub async fn fail(self, progress: Progress<'_>) {
        let (id, is_abandoned) = (self.id, true);
        let request = EndRestoreRequest { id, is_abandoned };
        if !self.may_be_partial.into_inner() && self.admin.end_restore(request).await.is_ok() {
            return;
        }
        let unfinished = self.admin.restores().await;
        progress(
            match unfinished.is_ok_and(|all| all.iter().all(|it| it.id != id)) {
                true => format!(
                    "restore {id} was abandoned or taken over; what it wrote may be a part of its backup"
                ),
                false => format!(
                    "what restore {id} writes stays closed: run it again, or accept partial data with \
                 `godwit backup abandon {id}`"
                ),
            },
        );
    }
}

/// Whether an unfinished restore has closed any key of a part.
pub fn closes_part(restore: &UnfinishedRestore, part: &Part) -> bool {
    let ranges = match part {
        Part::Entity(name) => entity_ranges(name),
        Part::Prefix(prefix) => vec![KeyRange::prefix(prefix.clone())],
    };
    let is_before = |start: &Bytes, end: &Bytes| end.is_empty() || start < end;
    restore.ranges.iter().any(|closed| {
        ranges
            .iter()
            .any(|it| is_before(&it.start, &closed.end) && is_before(&closed.start, &it.end))
    })
}

/// The keys that a restore may write or delete in a cluster that has data, in order.
pub fn written_ranges(chain: &Chain, selection: &Selection) -> Result<Vec<KeyRun>, ReadRunError> {
    let ranges = match &selection.part {
        Part::Entity(name) => entity_ranges(name),
        Part::Prefix(prefix) if selection.is_exact() || !prefix.is_empty() => {
            vec![KeyRange::prefix(prefix.clone())]
        }
        Part::Prefix(_) => {
            let mut hull = Hull::default();
            for shard in 0..chain.shards().len() {
                for pair in Merged::open(chain, shard)? {
                    hull.add(surroundings(&pair?.key));
                }
            }
            hull.ranges()
        }
    };
    Ok(ranges
        .into_iter()
        .map(|KeyRange { start, end }| KeyRun { start, end })
        .collect())
}

/// Its place in every slot, since it may move until it is closed, and its locator.
fn entity_ranges(name: &str) -> Vec<KeyRange> {
    let (collection, id) = name.split_once('/').unwrap_or((name, ""));
    let slots = (0..SLOTS).map(|slot| layout::slot_prefix(collection, slot));
    let range = |prefix: Bytes| KeyRange {
        start: [&prefix[..], id.as_bytes()].concat().into(),
        end: [&prefix[..], id.as_bytes(), &[1]].concat().into(),
    };
    slots
        .chain([layout::locator_prefix(collection)])
        .map(range)
        .collect()
}

/// What is closed for a saved key. The entities of a collection are moved between its slots.
fn surroundings(key: &[u8]) -> KeyRange {
    match layout::parse(key) {
        Some(stored) => KeyRange::prefix(format!("{}/", stored.collection)),
        None if key.len() > BOUND_BYTES_MAX => KeyRange::prefix(key[..BOUND_BYTES_MAX].to_vec()),
        None => KeyRange {
            start: key.to_vec().into(),
            end: [key, &[0]].concat().into(),
        },
    }
}

/// Covers ranges that come in key order. It leaves open the widest gaps: those whose bounds share the shortest prefix.
#[derive(Default)]
struct Hull {
    whole: Option<KeyRange>,
    /// The length of the shared prefix, and the bounds. The narrowest is on top.
    gaps: BinaryHeap<(usize, Bytes, Bytes)>,
}

impl Hull {
    fn add(&mut self, next: KeyRange) {
        let whole = self.whole.get_or_insert_with(|| next.clone());
        if whole.end.is_empty() {
            return;
        }
        if whole.end < next.start {
            let shared = whole
                .end
                .iter()
                .zip(&next.start)
                .take_while(|(a, b)| a == b)
                .count();
            self.gaps.push((shared, whole.end.clone(), next.start));
            if self.gaps.len() > GAPS_MAX {
                self.gaps.pop();
            }
        }
        if next.end.is_empty() || whole.end < next.end {
            whole.end = next.end;
        }
    }

    fn ranges(self) -> Vec<KeyRange> {
        let Some(mut rest) = self.whole else {
            return Vec::new();
        };
        let mut gaps = Vec::from_iter(self.gaps.into_iter().map(|(_, start, end)| (start, end)));
        gaps.sort();
        let mut ranges = Vec::from_iter(gaps.into_iter().map(|(end, next)| KeyRange {
            start: std::mem::replace(&mut rest.start, next),
            end,
        }));
        ranges.push(rest);
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hull_covers_every_saved_key_and_spares_other_prefixes() {
        let tenants = ["acme", "apex", "zeta"].into_iter();
        let mut saved = Vec::from_iter(
            tenants.flat_map(|it| (0..1_000).map(move |n| format!("{it}/{n:04}").into_bytes())),
        );
        saved.extend([
            b"users/at/001/ann\0k".to_vec(),
            b"users/where/ann".to_vec(),
            vec![0xff; 300],
        ]);
        saved.sort();
        let mut hull = Hull::default();
        saved.iter().for_each(|key| hull.add(surroundings(key)));
        let ranges = hull.ranges();
        let is_closed = |key: &[u8]| ranges.iter().any(|range| range.contains(key));
        assert_eq!(ranges.len(), GAPS_MAX + 1);
        assert!(saved.iter().all(|key| is_closed(key)) && is_closed(b"users/at/000/ann"));
        for other in ["a", "alpha/1", "other", "zeta0", "zz"] {
            assert!(!is_closed(other.as_bytes()), "{other}");
        }
    }
}
