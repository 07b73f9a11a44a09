//! Reads of a keyspace that resume at a key and a pinned revision.
//!
//! The shard's lock is released between slices, and while rows are read. Writes and compactions go on meanwhile, and
//! do not change the result. Only a snapshot that replaces the replica can end a read as compacted.

use std::collections::VecDeque;
use std::sync::RwLockReadGuard;

use bytes::Bytes;

use super::{Error, Interval, Revisions};
use crate::seeded_bug;
use crate::shard::cached::must_pause;
use crate::shard::mvcc::index::Head;
use crate::shard::mvcc::pins::Pin;
use crate::shard::mvcc::read::Located;
use crate::shard::mvcc::read_ahead::PageReader;
use crate::shard::record::Row;
use crate::shard::store::Inner;
use crate::shard::{KeyValue, ScanOrder, ShardStore};
use crate::slice::Slice;

/// A read that is done in slices. Dropping it ends it.
pub trait SlicedRead: Sized + Send + 'static {
    /// Its result.
    type Output: Send + 'static;

    /// Goes on until the slice is spent; `None` if more is left. No step may follow a result or an error.
    fn step(&mut self, slice: &mut Slice) -> Result<Option<Self::Output>, Error>;

    /// The memory that it holds now, roughly. A step adds about a slice at most.
    fn bytes(&self) -> usize;

    /// Does all steps, for a caller that shares its thread with nobody.
    fn finish(mut self) -> Result<Self::Output, Error> {
        loop {
            if let Some(output) = self.step(&mut Slice::default())? {
                return Ok(output);
            }
        }
    }
}

/// Keeps the revisions readable that were so when a read began.
pub(super) struct Moment {
    pub(super) store: ShardStore,
    pub(super) revisions: Revisions,
    arrivals: u64,
    _pin: Pin,
}

/// The part of an interval that is left to visit.
pub(super) struct Cursor {
    start: Bytes,
    end: Option<Bytes>,
    order: ScanOrder,
    at: u64,
    is_done: bool,
}

/// A [`Cursor`] that also reads rows.
pub(super) struct Walk {
    cursor: Cursor,
    rows: Rows,
    unread: VecDeque<Located>,
}

/// Which rows a [`Walk`] reads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Rows {
    /// All, in key order.
    All,
    /// Those that the index no longer describes. They come later than their neighbors.
    Superseded,
}

/// A version that a [`Walk`] has found.
pub(super) enum Seen<'a> {
    Newest(&'a Inner, &'a [u8], &'a Head),
    Read(Located, KeyValue),
}

impl Moment {
    pub(super) fn of(store: &ShardStore, inner: &Inner) -> Self {
        let revisions = inner.state.revisions();
        Self {
            store: store.clone(),
            revisions,
            arrivals: inner.arrivals,
            _pin: inner.pins.pin(revisions.compacted),
        }
    }

    pub(super) fn now(store: &ShardStore) -> Self {
        Self::of(store, &store.shared.read())
    }

    /// Locks the shard for the cursor's next slice.
    pub(super) fn lock(&self, cursor: &mut Cursor) -> Result<RwLockReadGuard<'_, Inner>, Error> {
        let inner = self.store.shared.read();
        // The pin has gone with the state that a snapshot replaced.
        if inner.arrivals != self.arrivals && cursor.at < inner.state.revisions().compacted {
            return Err(Error::Compacted);
        }
        // Seeded bug B162: a sliced read resumes at the newest revision.
        if seeded_bug::is_on("B162") && cursor.at >= self.revisions.current {
            cursor.at = inner.state.revision;
        }
        Ok(inner)
    }
}

impl Cursor {
    /// Over the keys that a request's `key` and `range_end` select, as they were at a revision.
    pub(super) fn new(key: &Bytes, range_end: &[u8], order: ScanOrder, at: u64) -> Self {
        Self {
            start: key.clone(),
            end: Interval::new(key, range_end).end().map(Bytes::copy_from_slice),
            order,
            at,
            is_done: false,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    /// Passes each key that existed, the revision of its version then, and its newest version. Others count too.
    pub(super) fn advance(
        &mut self,
        inner: &Inner,
        slice: &mut Slice,
        mut visit: impl FnMut(&[u8], u64, &Head),
    ) {
        self.advance_while(inner, |key, revision, head| {
            if must_pause(slice) {
                return false;
            }
            slice.visit(key.len());
            if let Some(revision) = revision {
                visit(key, revision, head);
            }
            true
        });
    }

    /// Also passes the keys that did not exist. Stops before the first that `take` declines.
    pub(super) fn advance_while(
        &mut self,
        inner: &Inner,
        mut take: impl FnMut(&[u8], Option<u64>, &Head) -> bool,
    ) {
        let next = {
            let mut keys = inner.state.keys.all_at(&self.start, self.end.as_deref(), self.at);
            loop {
                let Some((key, revision, head)) = self.order.next(&mut keys) else {
                    break None;
                };
                if !take(key, revision, head) {
                    break Some(self.order.bound(key));
                }
            }
        };
        match (next, self.order) {
            (None, _) => self.is_done = true,
            (Some(next), ScanOrder::Ascending) => self.start = next,
            (Some(next), ScanOrder::Descending) => self.end = Some(next),
        }
    }
}

impl Walk {
    pub(super) fn new(key: &Bytes, range_end: &[u8], at: u64, rows: Rows) -> Self {
        Self {
            cursor: Cursor::new(key, range_end, ScanOrder::Ascending, at),
            rows,
            unread: VecDeque::new(),
        }
    }

    pub(super) fn of_all_keys(at: u64, rows: Rows) -> Self {
        Self::new(&Bytes::new(), &[0], at, rows)
    }

    /// Returns whether it has ended.
    pub(super) fn step(
        &mut self,
        moment: &Moment,
        slice: &mut Slice,
        mut visit: impl FnMut(Seen<'_>),
    ) -> Result<bool, Error> {
        let Self { cursor, rows, unread } = self;
        if unread.is_empty() {
            let inner = moment.lock(cursor)?;
            cursor.advance(&inner, slice, |key, revision, head| {
                match *rows == Rows::Superseded && head.mod_revision == revision {
                    true => visit(Seen::Newest(&inner, key, head)),
                    false => unread.push_back(inner.locate(key, revision)),
                }
            });
        }
        let mut reader = PageReader::new(&moment.store.shared, unread.len(), cursor.end.as_deref());
        while !must_pause(slice)
            && let Some(version) = unread.pop_front()
        {
            let pair = reader.read(version.clone(), unread.iter())?;
            slice.visit(pair.key.len() + pair.value.len());
            visit(Seen::Read(version, pair));
        }
        Ok(cursor.is_done && unread.is_empty())
    }

    pub(super) fn bytes(&self) -> usize {
        let key_bytes: usize = self.unread.iter().map(|version| version.key.len()).sum();
        key_bytes + self.unread.capacity() * size_of::<Located>()
    }
}

impl Seen<'_> {
    pub(super) fn key(&self) -> &[u8] {
        match self {
            Self::Newest(_, key, _) => key,
            Self::Read(_, pair) => &pair.key,
        }
    }

    pub(super) fn head(&self) -> Head {
        match self {
            Self::Newest(_, _, head) => **head,
            Self::Read(_, pair) => {
                let row = Row {
                    create_revision: pair.create_revision,
                    version: pair.version,
                    value: pair.value.clone(),
                    ..Row::default()
                };
                Head::new(pair.mod_revision, &row)
            }
        }
    }

    pub(super) fn lease(&self) -> u64 {
        match self {
            Self::Newest(inner, key, _) => inner.state.leases.of(key),
            Self::Read(_, pair) => pair.lease,
        }
    }

    /// `None` unless its row was read.
    pub(super) fn into_pair(self) -> Option<KeyValue> {
        match self {
            Self::Newest(..) => None,
            Self::Read(_, pair) => Some(pair),
        }
    }

    pub(super) fn into_located(self) -> Located {
        match self {
            Self::Newest(inner, key, head) => inner.locate(key, head.mod_revision),
            Self::Read(version, _) => version,
        }
    }
}
