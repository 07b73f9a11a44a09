//! One watch: its range, its filters and the form of its responses.

use std::ops::Range;

use bytes::Bytes;
use client::KeyRange;
use godwit_node::WatchSlot;
use godwit_node::keyspace::{Excerpt, PART_BYTES, View};
use storage::shard::keyspace::Interval;

use crate::pb::WatchCreateRequest;
use crate::pb::watch_create_request::FilterType;
use crate::proto::EventsRequest;

/// That of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;

pub(super) struct Watcher {
    /// With the id assigned.
    pub(super) request: WatchCreateRequest,
    /// It needs no event up to this revision. While the feed serves it, only its own events advance it.
    pub(super) after: u64,
    /// It has sent nothing since the last round of progress notifications.
    pub(super) is_idle: bool,
    _slot: WatchSlot,
}

/// One response, or one fragment.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// That of its header.
    pub(super) revision: u64,
    /// Its events among the bytes of an excerpt.
    pub(super) events: Range<usize>,
    pub(super) is_fragment: bool,
}

impl Watcher {
    pub(super) fn new(mut request: WatchCreateRequest, current: u64, slot: WatchSlot) -> Self {
        // Copies, since a slice would keep its whole message in memory.
        (request.key, request.range_end) = (request.key.to_vec().into(), request.range_end.to_vec().into());
        if request.key.is_empty() {
            request.key = Bytes::from_static(&[0]);
        }
        request.filters.sort_unstable();
        request.filters.dedup();
        request.filters.shrink_to_fit();
        let after = match request.start_revision {
            0 => current,
            start => start.cast_unsigned() - 1,
        };
        Self {
            request,
            after,
            is_idle: true,
            _slot: slot,
        }
    }

    fn interval(&self) -> Interval<'_> {
        Interval::new(&self.request.key, &self.request.range_end)
    }

    pub(super) fn has_keys(&self) -> bool {
        self.interval().ends_after(&self.request.key)
    }

    pub(super) fn range(&self) -> KeyRange {
        KeyRange {
            start: self.request.key.clone(),
            end: Bytes::copy_from_slice(self.interval().end().unwrap_or_default()),
        }
    }

    pub(super) fn next_page(&self) -> EventsRequest {
        EventsRequest {
            may_omit_previous: false,
            key: self.request.key.clone(),
            range_end: self.request.range_end.clone(),
            after: self.after,
            with_previous: self.request.prev_kv,
        }
    }

    pub(super) fn view(&self) -> View {
        let lacks = |filter: FilterType| self.request.filters.binary_search(&filter.into()).is_err();
        View {
            field: EVENTS_FIELD,
            with_previous: self.request.prev_kv,
            with_puts: lacks(FilterType::Noput),
            with_deletions: lacks(FilterType::Nodelete),
        }
    }

    /// Divides an excerpt into responses. A page of the past, which reaches `through`, makes one. A watch that keeps up
    /// gets each revision in a response of its own, as from etcd.
    pub(super) fn pieces(&mut self, excerpt: &Excerpt, through: Option<u64>) -> Vec<Piece> {
        if let Some(&(revision, _)) = excerpt.parts().last() {
            // So no progress response falls behind them, although the feed may still be serving other watches.
            self.after = self.after.max(revision);
            self.is_idle = false;
        }
        let bytes_max = if self.request.fragment {
            PART_BYTES
        } else {
            usize::MAX
        };
        let parts = excerpt.parts().iter();
        join(
            parts.map(|&(revision, end)| (through.unwrap_or(revision), end)),
            bytes_max,
        )
    }
}

/// Joins the parts of each revision, into fragments if they reach `bytes_max`.
fn join(parts: impl Iterator<Item = (u64, usize)>, bytes_max: usize) -> Vec<Piece> {
    let mut pieces: Vec<Piece> = Vec::new();
    for (revision, end) in parts {
        let start = pieces.last().map_or(0, |last| last.events.end);
        if let Some(last) = pieces.last_mut().filter(|last| last.revision == revision) {
            if end - last.events.start < bytes_max {
                last.events.end = end;
                continue;
            }
            last.is_fragment = true;
        }
        pieces.push(Piece {
            revision,
            events: start..end,
            is_fragment: false,
        });
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_one_response_unless_it_needs_fragments() {
        let joined = |bytes_max| {
            let pieces = join([(1, 3), (2, 7), (2, 11), (2, 15), (3, 40)].into_iter(), bytes_max).into_iter();
            Vec::from_iter(pieces.map(|piece| (piece.revision, piece.events, piece.is_fragment)))
        };
        assert_eq!(
            joined(usize::MAX),
            [(1, 0..3, false), (2, 3..15, false), (3, 15..40, false)]
        );
        assert_eq!(
            joined(10),
            [
                (1, 0..3, false),
                (2, 3..11, true),
                (2, 11..15, false),
                (3, 15..40, false)
            ]
        );
    }
}
