//! The values that each key may have after a drill.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use bytes::Bytes;

pub(super) type Pairs = BTreeMap<Bytes, Bytes>;

#[derive(Clone)]
pub(super) struct Expected {
    /// `None` stands for absence. A key that is not listed must be absent.
    values: BTreeMap<Bytes, Vec<Option<Bytes>>>,
    /// Writes of unknown outcome, which may still take effect after a check.
    unanswered: Pairs,
}

impl Expected {
    pub(super) fn exactly(pairs: Pairs) -> Self {
        Self {
            values: pairs
                .into_iter()
                .map(|(key, value)| (key, vec![Some(value)]))
                .collect(),
            unanswered: Pairs::new(),
        }
    }

    /// A write that is about to be sent.
    pub(super) fn begin(&mut self, key: Bytes, value: Bytes) {
        self.unanswered.insert(key, value);
    }

    /// A write that must last.
    pub(super) fn require(&mut self, key: Bytes, value: Bytes) {
        self.unanswered.remove(&key);
        self.values.insert(key, vec![Some(value)]);
    }

    /// A write that may be lost.
    pub(super) fn allow(&mut self, key: Bytes, value: Bytes) {
        self.unanswered.remove(&key);
        self.values
            .entry(key)
            .or_insert_with(|| vec![None])
            .push(Some(value));
    }

    pub(super) fn without_prefix(&self, prefix: &str) -> Self {
        let mut rest = self.clone();
        rest.values.retain(|key, _| !key.starts_with(prefix.as_bytes()));
        rest
    }

    /// What was found is required from then on, so a lost write must not return.
    pub(super) fn check(&mut self, found: Pairs) -> anyhow::Result<()> {
        let short = |value: &Option<Bytes>| value.as_ref().map(|value| value.slice(..value.len().min(40)));
        for key in BTreeSet::from_iter(self.values.keys().chain(found.keys())) {
            let (allowed, value) = (
                self.values.get(key).cloned().unwrap_or_default(),
                found.get(key).cloned(),
            );
            ensure!(
                allowed.contains(&value) || value.is_some() && self.unanswered.get(key) == value.as_ref(),
                "{key:?} holds {:?} instead of one of {:?}",
                short(&value),
                Vec::from_iter(allowed.iter().map(short))
            );
        }
        self.values = Self::exactly(found).values;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_allowed_write_may_be_lost_and_it_stays_lost() {
        let pairs =
            |keys: &'static str| Pairs::from_iter(keys.split(' ').map(|key| (key.into(), "v".into())));
        let mut expected = Expected::exactly(pairs("a"));
        expected.require("b".into(), "v".into());
        expected.allow("c".into(), "v".into());
        for (found, is_ok) in [("a b c", true), ("b c", false), ("a c", false), ("a b d", false)] {
            assert_eq!(expected.clone().check(pairs(found)).is_ok(), is_ok, "{found}");
        }
        expected.begin("d".into(), "v".into());
        expected.check(pairs("a b")).unwrap();
        expected.check(pairs("a b c")).unwrap_err();
        expected.check(pairs("a b d")).unwrap();
        expected.check(pairs("a b")).unwrap_err();
    }
}
