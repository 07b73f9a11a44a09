//! What a shard does for entities: it checks their markers, deletes any number of their keys, and hands over their
//! request ids.
//!
//! A marker is an ordinary key that exists while its entity is here. It needs no lock check of its own: a
//! transaction that removes it locks all of the entity's keys.

use bytes::Bytes;
use prost::Message;

use super::cached;
use super::command::{DeleteRange, KeyRun};
use super::machine::State;
use super::mvcc::key::Key;
use super::mvcc::read::ReadError;
use super::mvcc::scan::ScanOrder;
use super::rules::Rules;
use super::staged::{StagedKeys, is_hidden};
use super::store::ShardStore;
use crate::slice::Slice;

/// A watcher gets each revision in one frame, of at most 64 MiB.
pub(super) const REVISION_KEYS_MAX: usize = 1 << 16;
pub(super) const REVISION_BYTES_MAX: usize = 48 << 20;
/// A deletion in an entity does not join a revision with more changes, which only another such deletion makes.
pub(super) const SHARED_REVISION_KEYS_MAX: usize = 2_048;

/// Accompanies every write to entities.
#[derive(Clone, PartialEq, Message)]
pub struct EntityWrite {
    /// The mutation conflicts unless all of these keys exist.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub markers: Vec<Bytes>,
    /// For the host: the marker of the entity that the request ids belong to.
    #[prost(bytes = "bytes", tag = "2")]
    pub owner: Bytes,
    /// From [`ShardStore::export_request_ids`]. The shard adopts them if the transaction is executed.
    #[prost(bytes = "bytes", tag = "3")]
    pub request_ids: Bytes,
    /// The keys of `owner`, in a commit that puts it. Ignored before [`Rules::V8`].
    #[prost(message, optional, tag = "4")]
    pub staged: Option<StagedKeys>,
    /// For the host: the puts are stored data that moves, which a lowered limit must not refuse.
    #[prost(bool, tag = "9")]
    pub carries: bool,
}

impl State {
    /// Whether the marker exists, and did at `revision`.
    pub(super) fn has_marker(&self, marker: &[u8], revision: u64) -> bool {
        self.range.contains(marker)
            && self
                .keys
                .live(marker)
                .is_some_and(|head| head.create_revision <= revision)
    }

    /// Whether a range lies within an entity that is here. Deleting it then has no limit.
    pub(super) fn is_in_entity(&self, range: &DeleteRange) -> bool {
        let marker = range.start.split(|byte| *byte == 0).next().unwrap_or_default();
        self.rules >= Rules::V8
            && matches!(range.end.strip_prefix(marker), Some([0, ..] | [1]))
            && self.keys.live(marker).is_some_and(|head| head.value_len == 0)
    }
}

/// Whether one revision may delete so many keys of an entity, with so many bytes.
pub(super) fn fits_revision(keys: usize, bytes: usize) -> bool {
    keys <= REVISION_KEYS_MAX && bytes <= REVISION_BYTES_MAX
}

/// Divides the keys that are deleted from an entity among revisions. The first keys go last, and so does the marker.
pub(super) fn by_revision(mut keys: &[Key]) -> impl Iterator<Item = &[Key]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fitting = keys.iter().rev().enumerate().take_while(|(taken, key)| {
            bytes += key.len();
            fits_revision(taken + 1, bytes)
        });
        let last;
        (keys, last) = keys.split_at(keys.len() - fitting.count());
        (!last.is_empty()).then_some(last)
    })
}

impl ShardStore {
    /// The number of keys in a range, up to 65,536, and the bytes of these keys and their values. Writes may come between
    /// its slices, so an exact size needs a validation afterwards.
    pub fn size_of(&self, range: &KeyRun) -> Result<(u64, u64), ReadError> {
        let (mut size, mut start) = ((0_u64, 0_u64), range.start.clone());
        loop {
            let next;
            let (rest, order) = ((&start[..], range.limit()), ScanOrder::Ascending);
            (size, next) = self.shared.read_range(rest, order, None, |inner, reach| {
                let ((mut keys, mut bytes), mut slice) = (size, Slice::default());
                let live = inner
                    .state
                    .keys
                    .scan_within(rest.0, rest.1, order, u64::MAX, Some(reach));
                let live = live.filter_map(|(key, _, head)| Some((key, head?)));
                let visible = live.filter(|(key, _)| !is_hidden(key));
                for (key, head) in visible.take(REVISION_KEYS_MAX - keys as usize) {
                    if cached::must_pause(&slice) {
                        return Ok(((keys, bytes), Some(Bytes::copy_from_slice(&key))));
                    }
                    slice.visit(key.len());
                    (keys, bytes) = (keys + 1, bytes + key.len() as u64 + u64::from(head.value_len));
                }
                Ok(((keys, bytes), None))
            })?;
            let Some(next) = next else { return Ok(size) };
            cached::will_block()?;
            start = next;
        }
    }

    /// Whether the marker has existed ever since a read at `revision`.
    pub fn find_marker(&self, marker: &[u8], revision: u64) -> Result<bool, ReadError> {
        self.shared
            .read_index(|inner| Ok(inner.state.has_marker(marker, revision)))
    }

    /// The request ids that begin with `prefix`, with their outcomes and the append floor; `None` if there are more than
    /// [`EXPORTED_IDS_MAX`](super::EXPORTED_IDS_MAX).
    pub fn export_request_ids(&self, prefix: [u8; 8]) -> Option<Bytes> {
        let state = &self.shared.read().state;
        let mut exported = state.request_ids.export(prefix, state.request_clock_ms())?;
        // Seeded bug B177: a move leaves the append floor behind.
        if state.append_floor > 0 && !crate::seeded_bug::is_on("B177") {
            exported.extend(super::request_ids::floor_record(prefix, state.append_floor));
        }
        Some(exported.into())
    }
}
