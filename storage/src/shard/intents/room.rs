//! The limits on a shard's prepared parts and commit records.
//!
//! From [`Rules::V6`] on, what the largest user holds does not count against the others. So no single user can
//! lock them out, and the total stays within twice what one user can hold.

use std::collections::BTreeMap;

use prost::Message;

use super::step::{Part, TxnId};
use crate::shard::command::KeyRun;
use crate::shard::rules::Rules;

/// Every checkpoint writes all parts and records, and a snapshot sends them in one frame.
const BYTES_MAX: usize = 8 << 20;
/// Counted for each part and record, which bounds their number.
const OVERHEAD_BYTES: usize = 256;
/// Keys and ranges in all parts and records. A short one takes far more memory than its encoding.
const SPANS_MAX: usize = 1 << 17;
/// Every write is compared with each range that is locked for reading or by an append.
const RANGE_LOCKS_MAX: usize = 4_096;
/// Bounds the search for the largest user, since anonymous callers can name any owner.
const OWNERS_SEARCHED_MAX: usize = 256;

/// What parts and records take of each limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Usage {
    bytes: usize,
    spans: usize,
    range_locks: usize,
}

/// A shard's usage, in all and by user.
#[derive(Debug, Clone, Default)]
pub(super) struct Room {
    total: Usage,
    /// No entry is zero, so a replica that was restored has the same entries.
    by_owner: BTreeMap<u64, Usage>,
}

impl Usage {
    pub(super) fn of_part(id: &TxnId, part: &Part) -> Self {
        Self {
            bytes: OVERHEAD_BYTES + id.encoded_len() + part.encoded_len(),
            spans: part.reads.len() + part.writes.len(),
            range_locks: part.reads.iter().filter(|read| !read.keys().is_single()).count()
                + part.appended_keys().count(),
        }
    }

    pub(super) fn of_record(id: &TxnId, others: &[KeyRun]) -> Self {
        Self {
            bytes: OVERHEAD_BYTES + id.encoded_len() + others.iter().map(Message::encoded_len).sum::<usize>(),
            spans: others.len(),
            range_locks: 0,
        }
    }

    fn combine(self, other: Self, operator: fn(usize, usize) -> usize) -> Self {
        Self {
            bytes: operator(self.bytes, other.bytes),
            spans: operator(self.spans, other.spans),
            range_locks: operator(self.range_locks, other.range_locks),
        }
    }

    fn is_at_limit(self) -> bool {
        self.bytes >= BYTES_MAX || self.spans >= SPANS_MAX || self.range_locks >= RANGE_LOCKS_MAX
    }
}

impl Room {
    pub(super) fn take(&mut self, owner: u64, usage: Usage) {
        self.change(owner, usage, usize::saturating_add);
    }

    pub(super) fn release(&mut self, owner: u64, usage: Usage) {
        self.change(owner, usage, usize::saturating_sub);
    }

    pub(super) fn is_full_for(&self, owner: u64, rules: Rules) -> bool {
        if rules < Rules::V6 {
            return self.total.bytes >= BYTES_MAX;
        }
        self.total.is_at_limit() && self.counted_against(owner).is_at_limit()
    }

    fn counted_against(&self, owner: u64) -> Usage {
        let others = self.by_owner.iter().filter(|(other, _)| **other != owner);
        let largest = others
            .take(OWNERS_SEARCHED_MAX)
            .fold(Usage::default(), |largest, (_, usage)| {
                largest.combine(*usage, usize::max)
            });
        self.total.combine(largest, usize::saturating_sub)
    }

    fn change(&mut self, owner: u64, usage: Usage, operator: fn(usize, usize) -> usize) {
        self.total = self.total.combine(usage, operator);
        let own = self
            .by_owner
            .remove(&owner)
            .unwrap_or_default()
            .combine(usage, operator);
        if own != Usage::default() {
            self.by_owner.insert(owner, own);
        }
    }
}
