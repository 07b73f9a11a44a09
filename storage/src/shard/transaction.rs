//! Transactions within a shard: comparisons, then one list of actions or the other.
//!
//! All changes of a transaction get one revision, so that nobody who reads at a revision sees a part of them; a
//! transaction that changes nothing gets none. Its actions see what those before them did. A key is changed at most once
//! in a list, or two versions of it would have one revision.
//!
//! A range is deleted as it was before the transaction: no other action of its list changes a key in it.
//!
//! What must hold: a transaction is refused as a whole, before any of it is done, and equally on every replica; what it
//! answers with is not remembered, only which list was taken. An answer is bounded: a transaction whose gets would give
//! more bytes is refused, and its scans end where the bytes left for them end. So is one whose ranges hold more keys than
//! a scan may give: they leave at one revision, which watchers are told whole. A range within an entity has no such limit,
//! and takes further revisions if it is very large. Nobody who reads the present sees those in between.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::bounds;
use super::command::{Act, Action, Compare, DeleteRange, KeyRun, Operand, Relation, Scan, Transaction};
use super::entity::{SHARED_REVISION_KEYS_MAX, by_revision};
use super::inputs::Inputs;
use super::machine::{KeyValue, OutcomeKind, Refusal, State};
use super::mvcc::index::Head;
use super::mvcc::key::Key;
use super::mvcc::listed::Target;
use super::mvcc::values::StoredValues;
use super::results::Results;
use super::sliced::DeferredScans;
use super::staged::is_hidden;
use crate::seeded_bug;

/// What one action of a transaction did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Acted {
    /// A key was set or removed.
    Changed {
        /// The key existed before.
        existed: bool,
        /// What it held, if the action asked.
        previous: Option<KeyValue>,
    },
    /// The keys of a range were removed.
    RangeDeleted {
        /// How many there were.
        keys: u64,
    },
    /// The result of an add.
    Added(i64),
    /// What a key held.
    Read(Option<KeyValue>),
    /// What keys held.
    Scanned {
        /// The pairs, in key order.
        pairs: Vec<KeyValue>,
        /// The next key of the range; `None`: it is exhausted.
        next: Option<Bytes>,
    },
}

impl Transaction {
    /// Comparisons and actions.
    pub(super) fn size(&self) -> usize {
        self.compares.len() + self.then.len() + self.otherwise.len()
    }
}

/// The key whose present value an action on a single key answers with.
fn value_given(act: &Act) -> Option<&Bytes> {
    match act {
        Act::Put(put) => put.return_previous.then_some(&put.key),
        Act::Delete(delete) => delete.return_previous.then_some(&delete.key),
        Act::Get(get) => Some(&get.key),
        Act::Scan(_) | Act::DeleteRange(_) => None,
    }
}

/// The ranges that a list deletes.
fn ranges_deleted(list: &[Action]) -> impl Iterator<Item = &DeleteRange> {
    list.iter().filter_map(|action| match action.act.as_ref()? {
        Act::DeleteRange(range) => Some(range),
        _ => None,
    })
}

impl DeleteRange {
    pub(super) fn target(&self) -> Target {
        Target::Range(KeyRun {
            start: self.start.clone(),
            end: self.end.clone(),
        })
    }

    fn end(&self) -> Option<&[u8]> {
        bounds::end(&self.end)
    }

    fn contains(&self, key: &[u8]) -> bool {
        bounds::contains(&self.start, self.end(), key)
    }

    fn overlaps(&self, other: &DeleteRange) -> bool {
        let begins_before_end =
            |a: &DeleteRange, b: &DeleteRange| b.end().is_none_or(|end| &a.start[..] < end);
        begins_before_end(self, other) && begins_before_end(other, self)
    }
}

fn number(of: u64) -> usize {
    usize::try_from(of).unwrap_or(usize::MAX)
}

/// A list changes a key at most once: no range that it deletes holds a key that it changes, or meets another.
fn check_ranges(list: &[Action], changed: &BTreeSet<&Bytes>) -> Result<(), Refusal> {
    let mut seen: Vec<&DeleteRange> = Vec::new();
    for range in ranges_deleted(list) {
        let holds_changed = changed.iter().any(|key| range.contains(key));
        if holds_changed || seen.iter().any(|other| other.overlaps(range)) {
            return Err(Refusal::Invalid);
        }
        seen.push(range);
    }
    Ok(())
}

pub(super) fn has_disjoint_ranges(list: &[Action]) -> bool {
    check_ranges(list, &BTreeSet::new()).is_ok()
}

impl State {
    /// Why a transaction is refused, if it is.
    pub(super) fn check_transaction(&self, transaction: &Transaction) -> Result<(), Refusal> {
        if transaction.size() as u64 > self.limits.transaction_actions_max {
            return Err(Refusal::TooLarge);
        }
        for compare in &transaction.compares {
            if Relation::try_from(compare.relation).is_err() || compare.operand.is_none() {
                return Err(Refusal::Invalid);
            }
            self.check_pair(&compare.key, None)?;
        }
        self.check_actions(&transaction.then)?;
        self.check_actions(&transaction.otherwise)
    }

    pub(super) fn check_actions(&self, list: &[Action]) -> Result<(), Refusal> {
        let mut changed = BTreeSet::new();
        for action in list {
            let act = action.act.as_ref().ok_or(Refusal::Invalid)?;
            let changes = self.check_act(act)?;
            if changes.is_some_and(|key| !changed.insert(key)) {
                return Err(Refusal::Invalid);
            }
        }
        check_ranges(list, &changed)?;
        self.check_lease_keys(list.iter().filter_map(|action| match &action.act {
            Some(Act::Put(put)) => Some((put.lease, &put.key)),
            _ => None,
        }))
    }

    /// The key that an action changes.
    fn check_act<'a>(&self, act: &'a Act) -> Result<Option<&'a Bytes>, Refusal> {
        match act {
            Act::Put(put) if put.append.is_some() => {
                self.check_pair(&put.key, Some(&put.value))?;
                self.check_append(put).map(|()| None)
            }
            Act::Put(put) => {
                self.check_pair(&put.key, Some(&put.value))?;
                self.leases.check(put.lease, &put.key, &self.limits)?;
                Ok(Some(&put.key))
            }
            Act::Delete(delete) => {
                self.check_pair(&delete.key, None)?;
                Ok(Some(&delete.key))
            }
            Act::Get(get) if get.revision > 0 => Err(Refusal::Invalid),
            Act::Get(get) => self.check_pair(&get.key, None).map(|()| None),
            Act::Scan(scan) if scan.revision > 0 => Err(Refusal::Invalid),
            Act::Scan(scan) => match self.holds_range(&scan.start, &scan.end) {
                true => Ok(None),
                false => Err(Refusal::OutOfRange),
            },
            Act::DeleteRange(range) if range.end().is_some_and(|end| end <= &range.start[..]) => {
                Err(Refusal::Invalid)
            }
            Act::DeleteRange(range) => match self.holds_range(&range.start, &range.end) {
                true => Ok(None),
                false => Err(Refusal::OutOfRange),
            },
        }
    }

    fn holds_range(&self, start: &Bytes, end: &Bytes) -> bool {
        let ends_here = match &self.range.end {
            // An empty end means the shard's.
            Some(last) => end <= last,
            None => true,
        };
        self.range.start <= *start && ends_here
    }

    /// Does what a transaction says that was checked.
    pub(super) fn transact(
        &mut self,
        transaction: &Transaction,
        inputs: &mut Inputs,
        results: Results,
    ) -> OutcomeKind {
        let mut compares = transaction.compares.iter();
        // Seeded bug B28: comparisons are taken to hold.
        let succeeded =
            compares.all(|compare| self.compare(compare, &inputs.stored) || seeded_bug::is_on("B28"));
        let actions = match succeeded {
            true => &transaction.then,
            false => &transaction.otherwise,
        };
        let computed = self.with_sums(actions, &inputs.stored);
        let (mut scan_bytes, actions) = match computed.and_then(|list| Ok((self.scan_budget(&list)?, list))) {
            Ok(checked) => checked,
            Err(refusal) => return OutcomeKind::Refused(refusal),
        };
        // Of all its changes: none of them knows whether it is the first.
        let revision = self.revision + 1;
        let acts = actions.iter().filter_map(|action| action.act.as_ref());
        if !results.are_wanted() {
            for write in acts.filter(|act| !matches!(act, Act::Get(_) | Act::Scan(_))) {
                self.act(write, revision, &mut 0, inputs);
            }
            return OutcomeKind::Transacted {
                succeeded,
                acted: None,
            };
        }
        if let Some(deferred) = &mut inputs.scans {
            *deferred = DeferredScans {
                acts: acts.clone().cloned().collect(),
                before: revision - 1,
                bytes: scan_bytes,
            };
        }
        let acted = acts.map(|act| self.act(act, revision, &mut scan_bytes, inputs));
        let acted = Some(acted.collect());
        OutcomeKind::Transacted { succeeded, acted }
    }

    /// The bytes that a list's scans may return, if the rest of it is within the limits.
    pub(super) fn scan_budget(&self, actions: &[Action]) -> Result<u64, Refusal> {
        if self.range_keys(actions) > number(self.limits.transaction_pairs_max) {
            return Err(Refusal::TooLarge);
        }
        let bytes_max = self.limits.transaction_bytes_max;
        bytes_max
            .checked_sub(self.bytes_given(actions))
            .ok_or(Refusal::TooLarge)
    }

    /// Bytes of the values that a list's actions on single keys give.
    fn bytes_given(&self, actions: &[Action]) -> u64 {
        let given = actions.iter().enumerate().filter_map(|(at, action)| {
            let key = value_given(action.act.as_ref()?)?;
            let written = actions[..at].iter().find_map(|earlier| match &earlier.act {
                // Older builds count the stored value, and their entries must replay alike.
                Some(Act::Put(put)) if put.key == *key && self.intents.is_enabled => {
                    Some(put.value.len() as u64)
                }
                _ => None,
            });
            written.or_else(|| self.keys.live(key).map(|head| u64::from(head.value_len)))
        });
        given.sum()
    }

    /// The keys in the ranges that a list deletes: no more than one above what it may delete is counted.
    pub(super) fn range_keys(&self, actions: &[Action]) -> usize {
        let enough = number(self.limits.transaction_pairs_max).saturating_add(1);
        let mut limited = ranges_deleted(actions)
            .filter(|range| !self.is_in_entity(range))
            .peekable();
        if limited.peek().is_some() {
            // The limit is less than a slice, but does not shrink with it.
            crate::slice::guard::allow(enough.saturating_mul(2));
        }
        let keys = limited.flat_map(|range| self.keys.live_range(&range.start, range.end()));
        keys.take(enough).count()
    }

    fn delete_range(&mut self, range: &DeleteRange, revision: u64, inputs: &mut Inputs) -> Acted {
        let is_in_entity = self.is_in_entity(range);
        // Staged keys follow their commit's own writes, also if they were recorded ahead.
        let rows_max = SHARED_REVISION_KEYS_MAX + self.keys.lists.arrived;
        let is_full = is_in_entity && self.fresh.has_more_than(rows_max, revision);
        let first = revision + u64::from(is_full);
        if let Some(list) = inputs.take_list(&range.target()) {
            let keys = list.visible();
            self.delete_listed(
                list,
                (0..).map(|piece: u64| first + piece * u64::from(is_in_entity)),
                0,
            );
            return Acted::RangeDeleted { keys };
        }
        let keys = self.keys.live_range(&range.start, range.end());
        let keys: Vec<Key> = keys.map(|(key, _)| key).collect();
        let groups: Vec<&[Key]> = match is_in_entity {
            true => by_revision(&keys).collect(),
            false => vec![&keys[..]],
        };
        for (revision, group) in (first..).zip(groups) {
            for key in group {
                self.remove_at(revision, key);
            }
        }
        Acted::RangeDeleted {
            keys: keys.iter().filter(|key| !is_hidden(key)).count() as u64,
        }
    }

    pub(super) fn act(
        &mut self,
        act: &Act,
        revision: u64,
        scan_bytes: &mut u64,
        inputs: &mut Inputs,
    ) -> Acted {
        // A deletion in an entity may have taken several.
        let revision = revision.max(self.revision);
        match act {
            // Appends follow the other actions.
            Act::Put(put) if put.append.is_some() => Acted::Changed {
                existed: false,
                previous: None,
            },
            Act::Put(put) => {
                let previous = self.pair_if(put.return_previous, &put.key);
                let existed = self.put_at(revision, put);
                put.sum()
                    .map_or(Acted::Changed { existed, previous }, Acted::Added)
            }
            Act::Delete(delete) => {
                let previous = self.pair_if(delete.return_previous, &delete.key);
                let existed = self.remove_at(revision, &delete.key);
                Acted::Changed { existed, previous }
            }
            Act::Get(get) => Acted::Read(self.pair(&get.key)),
            Act::Scan(scan) => self.scan_pairs(scan, scan_bytes, inputs),
            Act::DeleteRange(range) => self.delete_range(range, revision, inputs),
        }
    }

    fn scan_pairs(&self, scan: &Scan, bytes: &mut u64, inputs: &Inputs) -> Acted {
        let limit = self.scan_limit(scan);
        let end = bounds::end(&scan.end);
        let mut pairs = Vec::new();
        if inputs.scans.is_some() {
            return Acted::Scanned { pairs, next: None };
        }
        let keys = self.keys.live_range(&scan.start, end);
        for (key, head) in keys.filter(|(key, _)| !is_hidden(key)) {
            let left = bytes.checked_sub(key.len() as u64 + u64::from(head.value_len));
            let (true, Some(left)) = (pairs.len() < limit, left) else {
                let next = Some(Bytes::copy_from_slice(&key));
                return Acted::Scanned { pairs, next };
            };
            *bytes = left;
            pairs.extend(self.pair(&Bytes::copy_from_slice(&key)));
        }
        Acted::Scanned { pairs, next: None }
    }

    pub(super) fn scan_limit(&self, scan: &Scan) -> usize {
        let most = self.limits.transaction_pairs_max;
        let limit = match u64::from(scan.limit) {
            0 => most,
            limit => limit.min(most),
        };
        number(limit)
    }

    fn compare(&self, compare: &Compare, stored: &StoredValues) -> bool {
        let head = self.keys.live(&compare.key);
        let number = |of: fn(&Head) -> u64| head.as_ref().map_or(0, of);
        let ordering = match &compare.operand {
            Some(Operand::Version(version)) => number(|head| head.version).cmp(version),
            Some(Operand::CreateRevision(revision)) => number(|head| head.create_revision).cmp(revision),
            Some(Operand::ModRevision(revision)) => number(|head| head.mod_revision).cmp(revision),
            Some(Operand::Exists(exists)) => head.is_some().cmp(exists),
            Some(Operand::Lease(lease)) => head.map_or(0, |_| self.leases.of(&compare.key)).cmp(lease),
            Some(Operand::Value(value)) => match self.value(&compare.key, stored) {
                Some(found) => found.cmp(value),
                // What does not exist is neither equal to a value nor different from it.
                None => return false,
            },
            // Refused before.
            None => return false,
        };
        match compare.relation() {
            Relation::Equal => ordering.is_eq(),
            Relation::NotEqual => ordering.is_ne(),
            Relation::Greater => ordering.is_gt(),
            Relation::Less => ordering.is_lt(),
        }
    }
}
