//! A shard's prepared parts and commit records, through checkpoints, splits and merges.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::fences::Fences;
use super::locks::Locks;
use super::room::{Room, Usage};
use super::step::{Part, TxnId};
use crate::seeded_bug;
use crate::shard::command::{EndedLease, KeyRun};
use crate::shard::fingerprint::Fingerprint;
use crate::shard::rules::Rules;

#[derive(Debug, Clone, Default)]
pub(crate) struct Intents {
    /// Set by the shard's first batch of cluster version 5. Until then it behaves as in older builds.
    pub(in crate::shard) is_enabled: bool,
    pub(super) fences: Fences,
    /// Expired leases that wait for locks, with their renewal counts. Splits and merges drop them, and the
    /// leader proposes their ends again.
    pub(in crate::shard) ending: BTreeMap<u64, u64>,
    parts: BTreeMap<TxnId, Part>,
    records: BTreeMap<TxnId, Vec<KeyRun>>,
    /// Derived from the parts and records, as is `room`.
    locks: Locks,
    room: Room,
}

/// [`Intents`] in a checkpoint.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct IntentsBody {
    #[prost(message, required, tag = "1")]
    fences: Fences,
    #[prost(message, repeated, tag = "2")]
    parts: Vec<PartBody>,
    #[prost(message, repeated, tag = "3")]
    records: Vec<RecordBody>,
    #[prost(message, repeated, tag = "4")]
    ending: Vec<EndedLease>,
}

#[derive(Clone, PartialEq, Message)]
struct PartBody {
    #[prost(message, required, tag = "1")]
    id: TxnId,
    #[prost(message, required, tag = "2")]
    part: Part,
}

#[derive(Clone, PartialEq, Message)]
struct RecordBody {
    #[prost(message, required, tag = "1")]
    id: TxnId,
    #[prost(message, repeated, tag = "2")]
    others: Vec<KeyRun>,
}

impl Intents {
    /// `None` while nothing is prepared, which is all that most operations need to know.
    pub(super) fn locks(&self) -> Option<&Locks> {
        (!self.parts.is_empty()).then_some(&self.locks)
    }

    pub(in crate::shard) fn parts(&self) -> &BTreeMap<TxnId, Part> {
        &self.parts
    }

    pub(super) fn records(&self) -> &BTreeMap<TxnId, Vec<KeyRun>> {
        &self.records
    }

    pub(in crate::shard) fn prepared_puts(&self, lease: u64) -> usize {
        self.locks.puts_on(lease)
    }

    pub(in crate::shard) fn range_locks(&self) -> usize {
        self.locks.range_count()
    }

    /// The number of parts, records and locks.
    pub(in crate::shard) fn items(&self) -> usize {
        self.parts.len() + self.records.len() + self.locks.count()
    }

    pub(super) fn is_full_for(&self, id: &TxnId, rules: Rules) -> bool {
        self.room.is_full_for(id.owner, rules)
    }

    /// After a merge, two parts of one transaction can meet in a shard. They become one.
    pub(super) fn add_part(&mut self, id: TxnId, mut part: Part) {
        if let Some(earlier) = self.take_part(&id) {
            part.reads.extend(earlier.reads);
            part.writes.extend(earlier.writes);
        }
        if part != Part::default() {
            self.room.take(id.owner, Usage::of_part(&id, &part));
            self.locks.acquire(&part);
            self.parts.insert(id, part);
        }
    }

    pub(super) fn take_part(&mut self, id: &TxnId) -> Option<Part> {
        let part = self.parts.remove(id)?;
        self.room.release(id.owner, Usage::of_part(id, &part));
        self.locks.release(&part);
        Some(part)
    }

    pub(super) fn add_record(&mut self, id: TxnId, others: Vec<KeyRun>) {
        self.forget(&id);
        self.room.take(id.owner, Usage::of_record(&id, &others));
        self.records.insert(id, others);
    }

    pub(super) fn forget(&mut self, id: &TxnId) {
        if let Some(others) = self.records.remove(id) {
            self.room.release(id.owner, Usage::of_record(id, &others));
        }
    }

    /// Drops the names of the keys at which transactions were aborted. Attempts that are under way conflict once.
    pub(in crate::shard) fn forget_anchors(&mut self) {
        self.fences.fold_to(0);
    }

    /// Parts are divided by key; records and fences go with their anchors.
    pub(in crate::shard) fn split_off(&mut self, key: &Bytes) -> Intents {
        let Intents {
            is_enabled,
            mut fences,
            parts,
            records,
            ..
        } = std::mem::take(self);
        let mut upper = Intents {
            is_enabled,
            fences: fences.split_off(key),
            ..Intents::default()
        };
        (self.is_enabled, self.fences) = (is_enabled, fences);
        for (id, part) in parts {
            // Seeded bug B56: a split drops the upper part's locks.
            if !seeded_bug::is_on("B56") {
                upper.add_part(id.clone(), part.within(&KeyRun::new(key, &Bytes::new())));
            }
            self.add_part(id, part.within(&KeyRun::new(&Bytes::new(), key)));
        }
        for (id, others) in records {
            let half = if id.anchor < *key { &mut *self } else { &mut upper };
            half.add_record(id, others);
        }
        upper
    }

    pub(in crate::shard) fn absorb(&mut self, other: Intents) {
        self.is_enabled |= other.is_enabled;
        self.fences.absorb(other.fences);
        self.ending.clear();
        other
            .parts
            .into_iter()
            .for_each(|(id, part)| self.add_part(id, part));
        other
            .records
            .into_iter()
            .for_each(|(id, others)| self.add_record(id, others));
    }

    pub(in crate::shard) fn body(&self) -> Option<IntentsBody> {
        // Seeded bug B58: a checkpoint omits prepared parts.
        let parts = self
            .parts
            .clone()
            .into_iter()
            .filter(|_| !seeded_bug::is_on("B58"));
        let records = self.records.clone().into_iter();
        self.is_enabled.then(|| IntentsBody {
            fences: self.fences.clone(),
            parts: parts.map(|(id, part)| PartBody { id, part }).collect(),
            records: records.map(|(id, others)| RecordBody { id, others }).collect(),
            ending: self
                .ending
                .iter()
                .map(|(&id, &renewals)| EndedLease { id, renewals })
                .collect(),
        })
    }

    pub(in crate::shard) fn restore(body: IntentsBody) -> Intents {
        let mut intents = Intents {
            is_enabled: true,
            fences: body.fences,
            ending: body
                .ending
                .iter()
                .map(|lease| (lease.id, lease.renewals))
                .collect(),
            ..Intents::default()
        };
        body.parts
            .into_iter()
            .for_each(|body| intents.add_part(body.id, body.part));
        body.records
            .into_iter()
            .for_each(|body| intents.add_record(body.id, body.others));
        intents
    }

    /// Adds nothing before it is enabled, so that scrubs agree with older builds.
    pub(in crate::shard) fn fingerprint(&self, print: Fingerprint) -> Fingerprint {
        self.body()
            .map_or(print, |body| print.bytes(&body.encode_to_vec()))
    }
}
