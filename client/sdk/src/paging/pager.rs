//! The pages of a range in order, with read-ahead across shards.
//!
//! A *round* begins when the caller needs a page that has not been requested. It requests that page, and divides
//! another page's worth of bytes among the shards that follow. A shard that had more gets four times its share
//! in a later round, the nearest first. A scan with a limit widens in three rounds: one shard, then as many as that
//! shard's keys suggest, then all. The pieces of a range that lie in one shard are begun together.
//!
//! A scan of a snapshot also reads ahead within a shard, whose host tells where the following pages begin.
//!
//! Each request is a task, so a caller that pauses holds nothing but memory. The caller waits only for the page
//! that it needs, and sees no failure of any other.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::task::{JoinError, JoinSet};

use super::page::{At, Content, Order, Page, PageRequest};
use crate::client::Client;
use crate::error::{End, Failure};
use crate::operation::KeyRange;
use crate::setback::Refusal;
use crate::watch::common;

/// Shards, or pieces of them, that one round begins to read.
pub(crate) const WIDTH_MAX: usize = 512;
/// The same for the second round of a scan with a limit.
const ESTIMATE_MIN: usize = 4;
const ESTIMATE_MAX: usize = 32;
/// Pages of one shard that a round reads.
const DEPTH_MAX: usize = 32;
const AHEAD_BYTES_DEFAULT: usize = 8 << 20;
const SHARE_BYTES_MIN: usize = 512;
const SHARE_GROWTH: usize = 4;
/// What a pair is charged beside its key and value.
const PAIR_BYTES: usize = 64;

pub(crate) struct Pager {
    /// Its deadline applies to each page.
    pub(crate) client: Client,
    /// Bounds the pages that are requested before they are needed.
    pub(crate) ahead_bytes_max: usize,
    /// Whether it reads a snapshot or a collection, which is no use of the entities in it.
    pub(crate) is_of_snapshot: bool,
    /// Whether a count of the present stays at one revision in a shard that takes several requests.
    pub(crate) pins_counts: bool,
    /// Bounds the page that the caller waits for.
    pub(super) needed_bytes_max: usize,
    order: Order,
    content: Content,
    /// What has not been returned, in the order of the scan.
    slots: VecDeque<Slot>,
    keys_seen: usize,
    shards_seen: usize,
    has_widened: bool,
    /// The caller is waiting for the first slot. A failure from before that may be long outdated.
    is_waiting: bool,
}

struct Slot {
    range: KeyRange,
    at: At,
    state: State,
}

enum State {
    /// It may span shards.
    Unread,
    /// The rest of a shard, to be read ahead if there is room for `bytes`.
    Begun {
        bytes: usize,
    },
    /// The set has one task, which ends when it is dropped.
    Reading {
        task: JoinSet<Result<Page, Failure>>,
        bytes: usize,
    },
    Read(Page),
}

impl Pager {
    /// `pieces` are disjoint and in key order.
    pub(crate) fn new(client: Client, pieces: impl IntoIterator<Item = (KeyRange, At)>) -> Self {
        let pieces = pieces
            .into_iter()
            .filter(|(range, _)| range.contains(&range.start));
        Self {
            client,
            ahead_bytes_max: AHEAD_BYTES_DEFAULT,
            is_of_snapshot: false,
            pins_counts: false,
            needed_bytes_max: usize::MAX,
            order: Order::Ascending,
            content: Content::Pairs,
            slots: pieces
                .map(|(range, at)| Slot {
                    range,
                    at,
                    state: State::Unread,
                })
                .collect(),
            keys_seen: 0,
            shards_seen: 0,
            has_widened: false,
            is_waiting: false,
        }
    }

    pub(crate) fn order(&self) -> Order {
        self.order
    }

    pub(super) fn content(&self) -> Content {
        self.content
    }

    /// The pairs of a full page.
    pub(super) fn page_pairs(&self) -> usize {
        self.client.config().limits.scan_page_pairs.max(1) as usize
    }

    /// From the next key to the scan's last; `None` at its end.
    pub(super) fn remaining(&self) -> Option<KeyRange> {
        Some(
            self.order
                .span(&self.slots.front()?.range, &self.slots.back()?.range),
        )
    }

    /// Continues with `keys`, which begin at or before its position and do not end before it. `pieces` divide
    /// them, in key order.
    pub(super) fn rewind(&mut self, keys: &KeyRange, pieces: impl IntoIterator<Item = (KeyRange, At)>) {
        let mut pieces = Vec::from_iter(pieces);
        let exit = match self.order {
            Order::Ascending => &keys.end,
            Order::Descending => {
                pieces.reverse();
                &keys.start
            }
        };
        while let Some(slot) = self
            .slots
            .pop_front_if(|slot| common(&slot.range, keys).is_some())
        {
            pieces.extend(self.order.split(&slot.range, exit).1.map(|rest| (rest, slot.at)));
        }
        for (range, at) in pieces.into_iter().rev() {
            let state = State::Unread;
            self.slots.push_front(Slot { range, at, state });
        }
    }

    pub(crate) fn with_order(mut self, order: Order) -> Self {
        if std::mem::replace(&mut self.order, order) != order {
            self.slots.make_contiguous().reverse();
            self.slots.iter_mut().for_each(|slot| slot.state = State::Unread);
        }
        self
    }

    pub(crate) fn with_content(self, content: Content) -> Self {
        Self { content, ..self }
    }

    /// For a caller that needs no page larger than this, and about as much read ahead.
    pub(crate) fn limit_pages(&mut self, bytes: usize) {
        self.needed_bytes_max = bytes;
        self.ahead_bytes_max = self.ahead_bytes_max.min(bytes.saturating_mul(2));
    }

    /// Reads the present where a cut was to be read. False if there is no such place.
    pub(crate) fn leave_cut(&mut self) -> bool {
        let mut had_cut = false;
        for slot in self.slots.iter_mut().filter(|slot| slot.at != At::Present) {
            (slot.at, slot.state, had_cut) = (At::Present, State::Unread, true);
        }
        had_cut
    }

    /// After a page: the bound at which the scan continues, or empty at its end.
    pub(crate) fn position(&self) -> Bytes {
        let next = self.slots.front();
        next.map_or_else(Bytes::new, |slot| self.order.entry(&slot.range).clone())
    }

    pub(crate) async fn next(&mut self, wanted: usize) -> Result<Option<Page>, Failure> {
        poll_fn(|cx| self.poll_next(cx, wanted)).await
    }

    /// The next page, which may be empty or have more than `wanted` pairs. After an error it is requested again.
    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<Result<Option<Page>, Failure>> {
        if !std::mem::replace(&mut self.is_waiting, true) {
            self.settle_finished(1);
        }
        while let Some(slot) = self.slots.front_mut() {
            match &mut slot.state {
                State::Read(page) => {
                    let page = std::mem::take(page);
                    self.slots.pop_front();
                    self.is_waiting = false;
                    self.keys_seen += page.count as usize;
                    self.shards_seen += usize::from(page.ends_shard);
                    return Poll::Ready(Ok(Some(page)));
                }
                State::Reading { task, bytes } => {
                    let (outcome, bytes) = (ready!(task.poll_join_next(cx)), *bytes);
                    if let Err(failure) = self.settle(0, bytes, outcome.expect("the set has a task")) {
                        if failure.end == End::Deadline {
                            self.client
                                .shared()
                                .page_size
                                .record_timeout(self.client.config().clock.now());
                        }
                        return Poll::Ready(Err(failure));
                    }
                }
                _ if matches!(slot.at, At::Revision(_)) && self.shards_seen > 0 => {
                    let cause = "the range extends into another shard, but revisions are per shard";
                    return Poll::Ready(Err(Failure::refused(Refusal::Invalid, cause)));
                }
                State::Unread | State::Begun { .. } => self.begin_round(wanted),
            }
        }
        Poll::Ready(Ok(None))
    }

    /// Takes in the pages that have arrived. One that failed is requested again when it is needed.
    fn settle_finished(&mut self, slots: usize) {
        for index in (0..slots.min(self.slots.len())).rev() {
            if let State::Reading { task, bytes } = &mut self.slots[index].state
                && let (Some(outcome), bytes) = (task.try_join_next(), *bytes)
                && let Err(failure) = self.settle(index, bytes, outcome)
            {
                tracing::debug!(cause = failure.cause, "a read-ahead failed");
            }
        }
    }

    fn settle(
        &mut self,
        index: usize,
        bytes: usize,
        outcome: Result<Result<Page, Failure>, JoinError>,
    ) -> Result<(), Failure> {
        let slot = &mut self.slots[index];
        slot.state = State::Begun { bytes: usize::MAX };
        let mut page = flatten(outcome)?;
        let (following, at) = (page.take_following(), slot.at);
        // Later pairs may be larger.
        let alike_bytes = (page.bytes() + page.pairs.len() * PAIR_BYTES) * 5 / 4;
        let state = match self.content {
            _ if page.ends_shard => State::Unread,
            _ if !following.is_empty() => State::Begun { bytes: alike_bytes },
            Content::Count => State::Begun { bytes },
            Content::Pairs | Content::Keys => State::Begun {
                bytes: bytes * SHARE_GROWTH,
            },
        };
        let rest_at = match at {
            At::Present if self.pins_counts && page.is_full_count() => At::Cut(page.revision),
            _ => at,
        };
        let rest = page.rest.take().map(|range| Slot {
            range,
            at: rest_at,
            state,
        });
        if page.covered.contains(&page.covered.start) {
            (slot.range, slot.state) = (page.covered.clone(), State::Read(page));
            if let Some(rest) = rest {
                self.slots.insert(index + 1, rest);
            }
            for range in following.into_iter().rev() {
                let state = State::Begun { bytes: alike_bytes };
                self.slots.insert(index + 1, Slot { range, at, state });
            }
        } else if let Some(rest) = rest {
            slot.state = rest.state;
        }
        Ok(())
    }

    fn begin_round(&mut self, mut wanted: usize) {
        self.settle_finished(usize::MAX);
        let page_bytes = self.client.page_bytes();
        let held: usize = self.slots.iter().map(Slot::held_bytes).sum();
        let mut room = page_bytes
            .min(self.ahead_bytes_max / 2)
            .min(self.ahead_bytes_max.saturating_sub(held));
        let width = self.width(wanted);
        let mut unread = self.divide(width);
        let (share, received) = ((room / unread.max(1)).max(SHARE_BYTES_MIN), Arc::default());
        self.request(0, wanted, page_bytes.min(self.needed_bytes_max), &received);
        for index in 1..self.slots.len() {
            let bytes = match &self.slots[index].state {
                State::Unread if unread > 0 => {
                    unread -= 1;
                    share
                }
                State::Begun { bytes } => *bytes,
                State::Read(page) => {
                    wanted = wanted.saturating_sub(page.count as usize);
                    continue;
                }
                State::Unread | State::Reading { .. } => continue,
            };
            if wanted > 0 && bytes <= room {
                room -= bytes;
                self.request(index, wanted, bytes, &received);
            }
        }
    }

    /// How many shards this round may begin to read, the first one included. 0: it only continues.
    fn width(&mut self, wanted: usize) -> usize {
        let first = &self.slots[0];
        if matches!(first.at, At::Revision(_)) || !matches!(first.state, State::Unread) {
            return 0;
        }
        if wanted == usize::MAX || self.has_widened {
            return WIDTH_MAX;
        }
        if self.shards_seen == 0 {
            return 1;
        }
        self.has_widened = true;
        let estimate = wanted
            .saturating_mul(2 * self.shards_seen)
            .checked_div(self.keys_seen);
        estimate.unwrap_or(ESTIMATE_MAX).clamp(ESTIMATE_MIN, ESTIMATE_MAX)
    }

    /// Gives the unread pieces of up to `width` shards a slot each, and returns how many of them follow the
    /// first.
    fn divide(&mut self, width: usize) -> usize {
        let (table, mut index, mut count) = (self.client.cluster.routes.table(), 0, 0);
        let (mut shards, mut last_shard) = (0, None);
        while count < WIDTH_MAX
            && let Some(slot) = self.slots.get_mut(index)
        {
            index += 1;
            if index > 1 && !matches!(slot.state, State::Unread) {
                continue;
            }
            let shard = match self.order {
                Order::Ascending => table.shard_of(&slot.range.start),
                Order::Descending => table.shard_before(&slot.range.end),
            };
            shards += usize::from(last_shard.replace(shard.id) != Some(shard.id));
            if shards > width {
                break;
            }
            count += 1;
            if shards < width
                && let (first, Some(range)) = self.order.split(&slot.range, self.order.exit(shard))
            {
                let rest = Slot {
                    range,
                    at: slot.at,
                    state: State::Unread,
                };
                slot.range = first;
                self.slots.insert(index, rest);
            }
        }
        count.saturating_sub(1)
    }

    fn request(&mut self, index: usize, wanted: usize, bytes: usize, received: &Arc<AtomicUsize>) {
        let is_followed = self.order == Order::Ascending && index + 1 < self.slots.len();
        let scan_end = self
            .slots
            .back()
            .filter(|_| is_followed)
            .map(|last| last.range.end.clone());
        let full = self.page_pairs();
        let (slot, client, received) = (&mut self.slots[index], self.client.clone(), Arc::clone(received));
        let limit = match index {
            0 => wanted.min(full),
            _ => wanted.min(full).min(bytes / PAIR_BYTES),
        };
        let reads_ahead = self.is_of_snapshot && self.ahead_bytes_max > 0 && limit == full;
        let request = PageRequest {
            range: slot.range.clone(),
            at: slot.at,
            order: self.order,
            content: self.content,
            limit: limit as u32,
            bytes_max: bytes as u32,
            is_ahead: index > 0,
            pages_ahead: match reads_ahead {
                true => (wanted / full).saturating_sub(2).min(DEPTH_MAX),
                false => 0,
            },
            is_passive: self.is_of_snapshot,
            scan_end,
        };
        let mut task = JoinSet::new();
        task.spawn(async move { request.send(&client, &received).await });
        slot.state = State::Reading { task, bytes };
    }
}

/// A task that has ended without a result counts as a failed attempt.
pub(super) fn flatten<T>(outcome: Result<Result<T, Failure>, JoinError>) -> Result<T, Failure> {
    outcome.map_err(|error| Failure {
        end: End::Attempts,
        attempts: 1,
        cause: error.to_string(),
    })?
}

impl Slot {
    fn held_bytes(&self) -> usize {
        match &self.state {
            State::Unread | State::Begun { .. } => 0,
            State::Reading { bytes, .. } => *bytes,
            State::Read(page) => page.bytes() + page.pairs.len() * PAIR_BYTES,
        }
    }
}
