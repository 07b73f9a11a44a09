//! Erasure marks: where in a shard's history an erasure began, and what the shard still holds from before.
//!
//! A mark is replicated state, so it passes through restarts, snapshots, splits and merges, and a replica that arrives
//! late need not wait for a retention period of its own. An [`Erase`] entry sets it, and removes what would otherwise
//! never expire: abandoned chunks, the anchors of aborted transactions, and the sums in idle sessions.
//!
//! Must hold: no revision that could be read before such an entry becomes unreadable by it, and no request id ends early.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message;

use super::fingerprint::Fingerprint;
use super::machine::State;
use super::record::{Kind, seal};
use super::staged::prefix_of_chunk;
use super::store::ShardStore;
use crate::slice::Slice;

/// An erasure whose mark was dropped sets a later one.
const MARKS_MAX: usize = 32;

/// The body of an erasure's entry. Repeating it removes what has become due.
#[derive(Clone, PartialEq, Message)]
pub struct Erase {
    /// The leader's time, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub stamped_ms: u64,
    /// The erasure.
    #[prost(fixed64, tag = "2")]
    pub id: u64,
    /// The version of the range that the leader has examined. In another, the entry does nothing.
    #[prost(uint64, tag = "3")]
    pub r#gen: u64,
    /// The prefixes of the staged copies to delete.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub abandoned: Vec<Bytes>,
    /// If a keyspace is compacted at this revision, it drops that revision's events, which name deleted keys.
    #[prost(uint64, optional, tag = "5")]
    pub compacted: Option<u64>,
}

/// What a shard's state holds from before an erasure. Its file may hold more until it is rewritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Residue {
    /// The erasure has no mark here.
    Unmarked,
    /// Old versions, until `revision` is compacted. Retention does that at `expiry_ms` on the shard's clock, if ever.
    Versions { revision: u64, expiry_ms: Option<u64> },
    /// The names of the keys that a keyspace deleted at its `compacted` revision.
    Deletions { compacted: u64 },
    /// The sums in sessions and the anchors of aborted transactions, which an entry removes from `expiry_ms` on.
    Retries { expiry_ms: u64 },
    /// The results of adds with request ids, until those expire.
    RequestIds,
    /// Nothing.
    None,
}

/// A search among the keys with a TTL, in slices. A key that comes or goes meanwhile may be found or not.
pub struct TtlSearch {
    store: ShardStore,
    is_wanted: fn(&[u8]) -> bool,
    next: Bytes,
    found: Vec<Bytes>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ErasureMark {
    #[prost(fixed64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    revision: u64,
    /// From when nobody retries or recovers what was sent before the mark. `None` once that has left no trace.
    #[prost(uint64, optional, tag = "3")]
    retries_end_ms: Option<u64>,
    /// When the last add with a request id was executed, on the clock of those.
    #[prost(uint64, optional, tag = "4")]
    last_add_ms: Option<u64>,
}

impl Erase {
    /// The log payload. Propose it only once cluster version 9 is active.
    pub fn payload(&self) -> Bytes {
        seal(Kind::Erase, b"", self)
    }
}

impl TtlSearch {
    /// Breaks with the wanted keys, in key order.
    pub fn step(&mut self, slice: &mut Slice) -> ControlFlow<Vec<Bytes>> {
        let (inner, start) = (self.store.shared.read(), self.next.clone());
        for key in inner.state.expiries.keys_from(&start) {
            if slice.is_spent() {
                self.next = Bytes::copy_from_slice(key);
                return ControlFlow::Continue(());
            }
            slice.visit(key.len());
            if (self.is_wanted)(key) {
                self.found.push(Bytes::copy_from_slice(key));
            }
        }
        ControlFlow::Break(std::mem::take(&mut self.found))
    }
}

impl State {
    pub(super) fn apply_erase(&mut self, erase: &Erase) {
        if erase.r#gen != self.range.r#gen || !self.delete_copies(&erase.abandoned) {
            return;
        }
        if erase.compacted == Some(self.compacted) {
            self.retention.compact(self.compacted);
        }
        match self.erasures.iter_mut().find(|mark| mark.id == erase.id) {
            Some(mark) => {
                if mark
                    .retries_end_ms
                    .take_if(|at_ms| *at_ms <= self.clock_ms)
                    .is_some()
                {
                    self.sessions.forget_sums(mark.revision);
                    self.intents.forget_anchors();
                }
            }
            None => self.mark_erasure(erase.id),
        }
    }

    fn mark_erasure(&mut self, id: u64) {
        self.intents.forget_anchors();
        if self.erasures.len() == MARKS_MAX {
            self.erasures.remove(0);
        }
        let retried_ms = self.limits.evictable_idle_ms.min(self.limits.retention_ms);
        // A transaction that is anchored at a key which was just deleted may yet be aborted from another shard.
        // Between the two floors of a merged shard, replicas differ in what they have swept.
        let floor = self.retention.floor();
        let has_deaths =
            floor < self.retention.highest_floor() || self.keys.first_death_above(floor).is_some();
        let has_traces = (has_deaths && !self.limits.is_keyspace()) || self.sessions.has_sums();
        self.erasures.push(ErasureMark {
            id,
            revision: self.revision,
            retries_end_ms: has_traces.then(|| self.clock_ms.saturating_add(retried_ms)),
            last_add_ms: self.request_ids.last_add_ms(),
        });
    }

    /// False, and nothing is deleted, if a transaction has locked a chunk.
    fn delete_copies(&mut self, prefixes: &[Bytes]) -> bool {
        let mut chunks = BTreeSet::new();
        for prefix in prefixes {
            let within = self.expiries.chunks_with(prefix);
            chunks.extend(
                within
                    .filter(|key| prefix_of_chunk(key) == Some(&prefix[..]))
                    .cloned(),
            );
        }
        if chunks.iter().any(|key| self.blocks_write(key)) {
            return false;
        }
        let revision = self.revision + 1;
        for key in &chunks {
            self.remove_at(revision, key);
        }
        true
    }

    /// Only a mark that both shards have holds for the merged one. Call it once the request ids are united.
    pub(super) fn absorb_erasures(&mut self, others: &[ErasureMark]) {
        let now_ms = self.request_clock_ms();
        self.erasures.retain_mut(|mark| {
            let Some(other) = others.iter().find(|other| other.id == mark.id) else {
                return false;
            };
            mark.revision = mark.revision.max(other.revision);
            mark.retries_end_ms = mark.retries_end_ms.max(other.retries_end_ms);
            mark.last_add_ms = other.last_add_ms.map(|_| now_ms).or(mark.last_add_ms);
            true
        });
    }

    /// No marks add nothing, so that scrubs agree with builds that have none.
    pub(super) fn fingerprint_erasures(&self, print: Fingerprint) -> Fingerprint {
        let marks = self.erasures.iter();
        marks.fold(print, |print, mark| print.bytes(&mark.encode_to_vec()))
    }

    fn residue(&self, mark: &ErasureMark) -> Residue {
        let (floor, compacted, revision) = (self.retention.floor(), self.compacted, mark.revision);
        let first_death = self.keys.first_death_above(floor.max(compacted));
        if first_death.is_some_and(|died_at| died_at <= revision) {
            let expiry_ms = self.retention.expiry_ms(self.clock_ms, revision);
            Residue::Versions { revision, expiry_ms }
        } else if floor < compacted && compacted <= revision && self.keys.has_deletion_at(compacted) {
            Residue::Deletions { compacted }
        } else if let Some(expiry_ms) = mark.retries_end_ms {
            Residue::Retries { expiry_ms }
        } else if mark
            .last_add_ms
            .is_some_and(|at_ms| self.request_ids.has_any_through(at_ms))
        {
            Residue::RequestIds
        } else {
            Residue::None
        }
    }
}

impl ShardStore {
    /// What the state holds from before the erasure with this id.
    pub fn residue(&self, id: u64) -> Residue {
        let state = &self.shared.read().state;
        let mark = state.erasures.iter().find(|mark| mark.id == id);
        mark.map_or(Residue::Unmarked, |mark| state.residue(mark))
    }

    /// See [`TtlSearch`].
    pub fn begin_ttl_search(&self, is_wanted: fn(&[u8]) -> bool) -> TtlSearch {
        TtlSearch {
            store: self.clone(),
            is_wanted,
            next: Bytes::new(),
            found: Vec::new(),
        }
    }

    /// The number of chunks of each staged copy, by its prefix.
    pub fn staged_copies(&self) -> BTreeMap<Bytes, usize> {
        let (state, mut copies) = (&self.shared.read().state, BTreeMap::new());
        for prefix in state
            .expiries
            .chunks_with(&[])
            .filter_map(|key| prefix_of_chunk(key))
        {
            *copies.entry(Bytes::copy_from_slice(prefix)).or_default() += 1;
        }
        copies
    }

    /// Whether a snapshot is being received.
    pub fn is_importing(&self) -> bool {
        self.shared.read().importing
    }

    /// How often another replica's rows have entered the file, by a snapshot or for a merge. They may be garbage.
    pub fn arrivals(&self) -> u64 {
        self.shared.read().arrivals
    }
}
