//! Keeps a read from passing a long run of deleted keys under one hold of the shard's lock.
//!
//! A scan gives up a slice into such a run, and its result is discarded. The rest of the run is walked in slices, which
//! puts it into the [cache](super::tombstones). Then the read starts again, and jumps over it.
//!
//! Keys that did not exist yet at a past revision have no such cache. A read that can resume is *cut* after a slice of them.

use std::cell::{Cell, RefCell};

use super::key::Key;
use super::read::ReadError;
use super::scan::ScanOrder;
use super::tombstones::RUN_KEYS_MIN;
use crate::shard::cached;
use crate::shard::store::{Inner, Shared};
use crate::slice;

/// A scan goes on for so many keys after its stop, so that the cache joins its run with that of the next slice.
const OVERLAP_KEYS: usize = 2;

/// How far one attempt at a read may go.
pub(crate) struct Reach<'a> {
    order: ScanOrder,
    /// Deleted keys up to this one do not count, so that a read ends even if the cache has lost their run.
    walked: Option<&'a Key>,
    stop: RefCell<Option<Key>>,
    /// How many more keys it may pass that memory has only for other revisions; `None`: any number.
    absent_left: Cell<Option<usize>>,
    cut: RefCell<Option<Key>>,
}

impl Reach<'_> {
    /// Counts a deleted key in `run`, which begins at 0 for each run. False: the scan must end.
    pub(super) fn passes(&self, key: &Key, run: &mut usize) -> bool {
        if self.walked.is_some_and(|walked| !self.precedes(walked, key)) {
            return true;
        }
        *run += 1;
        let keys_max = slice::keys_max().max(2 * RUN_KEYS_MIN);
        if *run == keys_max {
            // Memory and the base are scanned side by side, and the nearer stop counts.
            let mut stop = self.stop.borrow_mut();
            if stop.as_ref().is_none_or(|other| self.precedes(key, other)) {
                *stop = Some(key.clone());
            }
        }
        *run <= keys_max + OVERLAP_KEYS
    }

    /// Lets the scan end early, at [`Self::cut`].
    pub(super) fn allow_cut(&self) {
        self.absent_left.set(Some(slice::keys_max()));
    }

    /// Counts a key of which memory has no version for the scan. False: the scan of memory must end before it.
    pub(super) fn passes_absent(&self, key: &Key) -> bool {
        let left = self.absent_left.get();
        self.absent_left.set(left.map(|left| left.saturating_sub(1)));
        if left == Some(0) && !self.is_beyond_cut(key) {
            *self.cut.borrow_mut() = Some(key.clone());
        }
        left != Some(0)
    }

    /// The key at which the read must resume.
    pub(super) fn cut(&self) -> Option<Key> {
        self.cut.borrow().clone()
    }

    /// A folded base goes on after the cut, but what it yields from there on is incomplete.
    pub(super) fn is_beyond_cut(&self, key: &Key) -> bool {
        let cut = self.cut.borrow();
        cut.as_ref().is_some_and(|cut| !self.precedes(key, cut))
    }

    fn precedes(&self, one: &Key, other: &Key) -> bool {
        match self.order {
            ScanOrder::Ascending => one < other,
            ScanOrder::Descending => one > other,
        }
    }
}

impl Shared {
    /// [`Self::read_index`] for a read that scans `[start, end)` with the given [`Reach`]. An `at` of `None` is the
    /// present.
    pub(crate) fn read_range<T>(
        &self,
        (start, end): (&[u8], Option<&[u8]>),
        order: ScanOrder,
        at: Option<u64>,
        mut read: impl FnMut(&Inner, &Reach<'_>) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let mut walked: Option<Key> = None;
        loop {
            let (result, stop) = self.attempt(order, walked.as_ref(), &mut read)?;
            let Some(mut from) = stop else { return Ok(result) };
            cached::will_block()?;
            loop {
                let rest = match order {
                    ScanOrder::Ascending => (&from[..], end),
                    ScanOrder::Descending => (start, Some(&from[..])),
                };
                let (_, stop) = self.attempt(order, None, |inner, reach| {
                    let (keys, revision) = (&inner.state.keys, at.unwrap_or(u64::MAX));
                    reach.allow_cut();
                    let mut live = keys.scan_within(rest.0, rest.1, order, revision, Some(reach));
                    Ok(live.next().is_some())
                })?;
                let Some(next) = stop else { break };
                from = next;
            }
            walked = Some(from);
        }
    }

    /// The result is void if there is a key at which a scan has stopped.
    fn attempt<T>(
        &self,
        order: ScanOrder,
        walked: Option<&Key>,
        mut read: impl FnMut(&Inner, &Reach<'_>) -> Result<T, ReadError>,
    ) -> Result<(T, Option<Key>), ReadError> {
        self.read_index(|inner| {
            let reach = Reach {
                order,
                walked,
                stop: RefCell::new(None),
                absent_left: Cell::new(None),
                cut: RefCell::new(None),
            };
            let result = read(inner, &reach)?;
            Ok((result, reach.stop.into_inner()))
        })
    }
}
