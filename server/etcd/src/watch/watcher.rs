//! One watch: its range, its filters and the form of its responses.

use bytes::Bytes;
use client::KeyRange;
use godwit_node::WatchSlot;
use prost::Message;
use storage::shard::keyspace::Interval;

use crate::pb::event::EventType;
use crate::pb::watch_create_request::FilterType;
use crate::pb::{Event, ResponseHeader, WatchCreateRequest, WatchResponse};
use crate::proto::EventsRequest;

const FRAGMENT_BYTES: usize = 2 << 20;

pub(super) struct Watcher {
    /// With the id assigned.
    pub(super) request: WatchCreateRequest,
    /// It needs no event up to this revision. Not advanced while the feed serves it.
    pub(super) after: u64,
    /// It has sent nothing since the last round of progress notifications.
    pub(super) is_idle: bool,
    _slot: WatchSlot,
}

pub(super) fn revision_of(event: &Event) -> u64 {
    event
        .kv
        .as_ref()
        .map_or(0, |pair| pair.mod_revision.cast_unsigned())
}

/// The memory of queued events.
pub(super) fn memory_bytes<'a>(events: impl IntoIterator<Item = &'a Event>) -> usize {
    events
        .into_iter()
        .map(|event| event.encoded_len() + size_of::<Event>())
        .sum()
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

    /// One response with the events that pass the filters, or its fragments; none if no event passes.
    pub(super) fn responses(
        &mut self,
        header: Option<ResponseHeader>,
        events: impl Iterator<Item = Event>,
    ) -> Vec<WatchResponse> {
        let empty = || WatchResponse {
            header,
            watch_id: self.request.watch_id,
            ..WatchResponse::default()
        };
        let (mut responses, mut open, mut bytes) = (Vec::new(), empty(), 0);
        for mut event in events.filter(|event| self.passes(event)) {
            event.prev_kv.take_if(|_| !self.request.prev_kv);
            if self.request.fragment {
                let length = prost::length_delimiter_len(event.encoded_len()) + event.encoded_len() + 1;
                if bytes > 0 && bytes + length >= FRAGMENT_BYTES {
                    responses.push(WatchResponse {
                        fragment: true,
                        ..open
                    });
                    (open, bytes) = (empty(), 0);
                }
                bytes += length;
            }
            open.events.push(event);
        }
        if !open.events.is_empty() {
            self.is_idle = false;
            responses.push(open);
        }
        responses
    }

    fn passes(&self, event: &Event) -> bool {
        let filter = match event.r#type() {
            EventType::Put => FilterType::Noput,
            EventType::Delete => FilterType::Nodelete,
        };
        self.request.filters.binary_search(&filter.into()).is_err()
    }
}
