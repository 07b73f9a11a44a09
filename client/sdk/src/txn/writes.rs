//! A transaction's buffered writes, by key. Buffering one, or finding one, takes logarithmic time, amortized.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::spans::{RangeMap, has_keys, single, written_by};
use crate::add::{checked_sum, sum};
use crate::append::PendingKey;
use crate::error::Failure;
use crate::operation::KeyRange;
use crate::paging::Order;
use crate::proto::action::Act;
use crate::proto::{KeyValue, Put};

/// The net effect of writes that were buffered one after another.
#[derive(Debug, Default)]
pub(crate) struct Writes {
    /// The bounds of a range delete are those of its entry, which later writes may have narrowed.
    by_key: RangeMap<Act>,
    /// By their placeholders, and their numbers in the order of all appends.
    appends: BTreeMap<(Bytes, usize), (Put, PendingKey)>,
    appended: usize,
}

impl Writes {
    pub(crate) fn insert(&mut self, act: Act) {
        match (written_by(&act), act) {
            (_, Act::Put(put)) if put.append.is_some() => self.append(put, PendingKey::default()),
            (Some(range), act) => {
                if matches!(act, Act::DeleteRange(_)) && has_keys(&range) {
                    self.drop_appends(&range);
                }
                self.by_key.insert(range, act);
            }
            (None, _) => {}
        }
    }

    /// Like [`Self::insert`], but an add builds on the key's earlier write.
    pub(crate) fn insert_in_order(&mut self, act: Act) -> Result<(), Failure> {
        match act {
            Act::Put(add) if add.add.is_some() => drop(self.add(add, None)?),
            other => self.insert(other),
        }
        Ok(())
    }

    pub(super) fn append(&mut self, put: Put, pending: PendingKey) {
        self.appends
            .insert((put.key.clone(), self.appended), (put, pending));
        self.appended += 1;
    }

    /// Folds an add into the key's buffered write, since a commit changes each key once.
    pub(super) fn add(&mut self, add: Put, stored: Option<KeyValue>) -> Result<i64, Failure> {
        let delta = add.add.unwrap_or(0);
        let sum = sum(self.visible(&add.key, stored, 0).as_ref(), delta)?;
        let mut put = match self.at(&add.key) {
            None => Put { add: Some(0), ..add },
            Some(Act::Put(put)) => put.clone(),
            Some(_) => Put { add: None, ..add },
        };
        match &mut put.add {
            Some(total) => *total = checked_sum(*total, delta)?,
            None => put.value = sum.to_string().into(),
        }
        self.by_key.insert(single(&put.key), Act::Put(put));
        Ok(sum)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.iter().next().is_none() && self.appends.is_empty()
    }

    pub(super) fn at(&self, key: &Bytes) -> Option<&Act> {
        self.by_key.at(key).map(|(_, act)| act)
    }

    /// In key order, without the appends.
    pub(super) fn iter(&self) -> impl Iterator<Item = &(KeyRange, Act)> {
        self.by_key.iter()
    }

    /// In their order.
    pub(super) fn appends(&self) -> Vec<(Put, PendingKey)> {
        let mut appends = Vec::from_iter(&self.appends);
        appends.sort_by_key(|((_, number), _)| *number);
        appends.into_iter().map(|(_, append)| append.clone()).collect()
    }

    /// The writes that a scan for `limit` pairs can meet, in its order. Each put shows as a pair, so the scan
    /// ends at the put with that number or before it.
    pub(crate) fn met_by<'a>(
        &'a self,
        range: &KeyRange,
        order: Order,
        limit: usize,
    ) -> impl Iterator<Item = &'a (KeyRange, Act)> + use<'a> {
        let (mut entries, mut puts) = (self.by_key.within(range), 0);
        std::iter::from_fn(move || {
            let entry = match order {
                _ if puts == limit => None,
                Order::Ascending => entries.next(),
                Order::Descending => entries.next_back(),
            }?;
            puts += usize::from(is_put(&entry.1));
            Some(entry)
        })
    }

    /// A key's pair after these writes.
    pub(super) fn visible(&self, key: &Bytes, stored: Option<KeyValue>, now_ms: u64) -> Option<KeyValue> {
        match self.at(key) {
            None => stored,
            Some(Act::Put(put)) => {
                // An add without a sum fails the commit.
                let sum = put.add.and_then(|delta| sum(stored.as_ref(), delta).ok());
                let (lease, expires_at_ms) = match (&stored, put.add) {
                    (Some(kept), Some(_)) => (kept.lease, kept.expires_at_ms),
                    _ if put.ttl_ms > 0 => (0, now_ms.saturating_add(put.ttl_ms)),
                    _ => (put.lease, put.expires_at_ms),
                };
                let before = stored.unwrap_or_default();
                Some(KeyValue {
                    key: key.clone(),
                    value: sum.map_or_else(|| put.value.clone(), |sum| sum.to_string().into()),
                    create_revision: before.create_revision,
                    mod_revision: 0,
                    version: before.version + 1,
                    lease,
                    expires_at_ms,
                })
            }
            Some(_) => None,
        }
    }

    fn drop_appends(&mut self, range: &KeyRange) {
        let end = match range.end.is_empty() {
            true => Unbounded,
            false => Excluded((range.end.clone(), 0)),
        };
        let deleted = (Included((range.start.clone(), 0)), end);
        self.appends.extract_if(deleted, |_, _| true).for_each(drop);
    }
}

/// Adds are puts too.
pub(super) fn is_put(act: &Act) -> bool {
    matches!(act, Act::Put(_))
}

pub(super) fn is_add(act: &Act) -> bool {
    matches!(act, Act::Put(put) if put.add.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Action;

    #[test]
    fn a_range_deletion_drops_the_earlier_appends_in_it_and_the_others_keep_their_order() {
        let mut writes = Writes::default();
        let actions = [
            Action::append("c", "1"),
            Action::append("b", "2"),
            Action::append("a", "3"),
            Action::append("z", "4"),
            Action::delete_range(KeyRange::prefix("b")),
            Action::delete_range(KeyRange::of("y"..)),
            Action::append("b", "5"),
            Action::append("c", "6"),
        ];
        for action in actions {
            writes.insert(action.0.act.unwrap());
        }
        let values = Vec::from_iter(writes.appends().into_iter().map(|(put, _)| put.value));
        assert_eq!(values, ["1", "3", "5", "6"]);
    }
}
