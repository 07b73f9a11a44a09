//! The slices of a deletion: listing its keys before it takes effect, and recording their tombstones afterwards.

use super::{Stepper, stride};
use crate::shard::command::KeyRun;
use crate::shard::machine::State;
use crate::shard::mvcc::folded::Fetched;
use crate::shard::mvcc::index::Head;
use crate::shard::mvcc::key::Key;
use crate::shard::mvcc::listed::{KeyList, Target};
use crate::shard::{ReadError, ScanOrder, ShardStore, bounds};

/// Keys that exist, descending, and the key below which more may follow.
type Stride = (Vec<(Key, Head)>, Option<Key>);

impl ShardStore {
    /// Lists the keys of `target` that lie outside `except`. The list is incomplete if it has more than `keys_max`.
    pub(in crate::shard) async fn list(
        &self,
        stepper: &Stepper,
        target: Target,
        except: &[KeyRun],
        keys_max: u64,
    ) -> Result<KeyList, ReadError> {
        let (mut list, mut below) = (KeyList::new(target), None);
        loop {
            let (bytes, next) = self.list_stride(&mut list, below, except)?;
            stepper.count(stride(), bytes).await;
            below = next;
            if below.is_none() || list.count() > keys_max {
                list.close_piece();
                return Ok(list);
            }
        }
    }

    /// Records the tombstones of all listed deletions.
    pub(in crate::shard) async fn record_deletions(&self, stepper: &Stepper) -> Result<(), ReadError> {
        loop {
            let keys = self.record_stride()?;
            if keys == 0 {
                return Ok(());
            }
            stepper.count(keys, 0).await;
        }
    }

    /// Returns the bytes of the keys that it has visited, and where to go on.
    fn list_stride(
        &self,
        list: &mut KeyList,
        below: Option<Key>,
        except: &[KeyRun],
    ) -> Result<(usize, Option<Key>), ReadError> {
        let (live, next) = self.shared.read_index(|inner| {
            Ok(match &list.target {
                Target::Range(range) => {
                    stride_of_range(&inner.state, &range.start, below.as_deref().or(range.limit()))
                }
                Target::Lease(lease) => stride_of_lease(&inner.state, *lease, below.as_deref()),
            })
        })?;
        let bytes = live.iter().map(|(key, _)| key.len()).sum();
        for (key, head) in live {
            match except
                .iter()
                .any(|run| bounds::contains(&run.start, run.limit(), &key))
            {
                true => list.close_piece(),
                false => list.push(key, &head),
            }
        }
        Ok((bytes, next))
    }

    fn record_stride(&self) -> Result<usize, ReadError> {
        let mut fetched = Fetched::default();
        let keys = self.shared.read_index_with(&mut fetched, |inner| {
            Ok(inner.state.keys.touch_unrecorded(stride()))
        })?;
        if keys > 0 {
            self.change_with(&mut fetched, |inner| inner.state.record_deletions(keys))?;
        }
        Ok(keys)
    }
}

/// Deleted keys count too, or one stride might pass any number of them.
fn stride_of_range(state: &State, start: &[u8], end: Option<&[u8]>) -> Stride {
    let (keys, order) = (&state.keys, ScanOrder::Descending);
    let low = keys.resident_keys(start, end, order).nth(stride() - 1).cloned();
    let found = keys.scan(low.as_deref().unwrap_or(start), end, order, u64::MAX);
    let live = Vec::from_iter(
        found
            .filter_map(|(key, _, head)| Some((key, head?)))
            .take(stride()),
    );
    let next = live.get(stride() - 1).map(|(key, _)| key.clone()).or(low);
    (live, next)
}

fn stride_of_lease(state: &State, lease: u64, end: Option<&[u8]>) -> Stride {
    let keys = Vec::from_iter(state.leases.keys_below(lease, end).take(stride()));
    let live = keys
        .iter()
        .filter_map(|key| Some((Key::clone(key), state.keys.live(key)?)));
    (live.collect(), keys.get(stride() - 1).map(|key| Key::clone(key)))
}
