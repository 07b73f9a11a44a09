//! What a put stores, alone or in a transaction: a value or a sum, with a lease or an expiry.
//!
//! An add is a put whose value the shard computes. That happens before anything is written, so that a transaction is
//! refused as a whole. A list changes a key once, so the sum depends only on the state before it. A prepared part
//! stores its sums, which its locks keep valid.

use std::borrow::Cow;

use super::command::{Act, Action, Operation, Put};
use super::intents::{Commit, StepKind};
use super::machine::{Refusal, State};
use super::mvcc::values::StoredValues;

/// The length of the lowest `i64`. Longer values are not numbers, so they need not be read whole.
pub(super) const NUMBER_BYTES_MAX: usize = 20;

impl Operation {
    /// Its puts, in all branches.
    pub fn puts(&self) -> impl Iterator<Item = &Put> {
        let (single, first, second): (_, &[Action], &[Action]) = match self {
            Self::Put(put) => (Some(put), &[], &[]),
            Self::Transaction(transaction) => (None, &transaction.then, &transaction.otherwise),
            Self::Step(step) => (None, step.part().map_or(&[][..], |part| &part.writes), &[]),
            _ => (None, &[], &[]),
        };
        single
            .into_iter()
            .chain(first.iter().chain(second).filter_map(Action::put))
    }

    /// Replicas of older releases do not see these fields, so they mean nothing in an entry of earlier rules.
    pub(super) fn clear_ttls_and_adds(&mut self) {
        self.change_puts(|put| (put.ttl_ms, put.expires_at_ms, put.add) = (0, 0, None));
    }

    /// Changes each of its [`puts`](Self::puts).
    pub fn change_puts(&mut self, mut change: impl FnMut(&mut Put)) {
        match self {
            Self::Put(put) => change(put),
            Self::Transaction(it) => puts_mut(&mut it.then)
                .chain(puts_mut(&mut it.otherwise))
                .for_each(change),
            Self::Step(step) => {
                if let Some(StepKind::Prepare(part) | StepKind::Commit(Commit { part, .. })) = &mut step.kind
                {
                    puts_mut(&mut part.writes).for_each(change);
                }
            }
            _ => {}
        }
    }
}

impl Action {
    pub(super) fn put(&self) -> Option<&Put> {
        match &self.act {
            Some(Act::Put(put)) => Some(put),
            _ => None,
        }
    }
}

impl Put {
    /// Whether its result reveals the key's value.
    pub fn reads(&self) -> bool {
        self.return_previous || self.add.is_some()
    }

    /// The result of an add whose value was computed.
    pub(super) fn sum(&self) -> Option<i64> {
        self.add.and_then(|_| parse(&self.value))
    }
}

impl State {
    /// Computes the value of an add.
    pub(super) fn with_sum<'a>(&self, put: &'a Put, stored: &StoredValues) -> Result<Cow<'a, Put>, Refusal> {
        let Some(delta) = put.add else {
            return Ok(Cow::Borrowed(put));
        };
        let number = self.value(&put.key, stored).map_or(Some(0), |value| parse(value));
        let sum = number.ok_or(Refusal::NotANumber)?.checked_add(delta);
        let value = sum.ok_or(Refusal::Overflow)?.to_string().into();
        self.check_pair(&put.key, Some(&value))?;
        Ok(Cow::Owned(Put { value, ..put.clone() }))
    }

    /// The same for a list.
    pub(super) fn with_sums<'a>(
        &self,
        list: &'a [Action],
        stored: &StoredValues,
    ) -> Result<Cow<'a, [Action]>, Refusal> {
        let mut computed = Cow::Borrowed(list);
        for (index, action) in list.iter().enumerate() {
            if let Some(put) = action.put()
                && let Cow::Owned(put) = self.with_sum(put, stored)?
            {
                computed.to_mut()[index].act = Some(Act::Put(put));
            }
        }
        Ok(computed)
    }

    /// Stores a put whose value is known; true if the key existed.
    pub(super) fn put_at(&mut self, revision: u64, put: &Put) -> bool {
        let (lease, expiry) = match put.add.is_some() && self.keys.live(&put.key).is_some() {
            true => (self.leases.of(&put.key), self.expiries.of(&put.key)),
            false => (put.lease, self.expiry_of(put)),
        };
        self.set_at(revision, &put.key, put.value.clone(), lease, expiry)
    }
}

pub(super) fn puts_mut(list: &mut [Action]) -> impl Iterator<Item = &mut Put> {
    list.iter_mut().filter_map(|action| match &mut action.act {
        Some(Act::Put(put)) => Some(put),
        _ => None,
    })
}

fn parse(value: &[u8]) -> Option<i64> {
    let value = Some(value).filter(|value| value.len() <= NUMBER_BYTES_MAX)?;
    str::from_utf8(value).ok()?.parse().ok()
}
