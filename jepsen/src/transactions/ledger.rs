//! Keys with invariants that span shards. Each is `PLACE/ledger/NAME`, and an absent one counts as 0.
//!
//! - `bank-N`: transfers keep the sum at 0.
//! - `away`: each of two doctors leaves only if the other is there (write skew).
//! - `booking-N`: one is added only if scans find none (phantoms).
//! - `counter-N`: plain puts raise it in one place after the other, so no later place is ahead.

use std::collections::BTreeMap;

use client::{KeyRange, KeyValue, Tx, TxError};
use futures_util::future::try_join_all;

use super::clients::{Actor, PLACES};

const BANKS: u64 = 3;
/// The places of the doctors and of the bookings.
const ENDS: [char; 2] = [PLACES[0], PLACES[5]];
const COUNTERS: [char; 3] = [PLACES[0], PLACES[2], PLACES[5]];

pub(super) fn key(place: char, name: &str) -> String {
    format!("{place}/ledger/{name}")
}

pub(super) fn number(pair: Option<&KeyValue>) -> i64 {
    pair.and_then(|pair| std::str::from_utf8(&pair.value).ok()?.parse().ok())
        .unwrap_or(0)
}

/// The invariants that a view of the whole ledger breaks.
pub(crate) fn violations(view: &[KeyValue]) -> Vec<String> {
    let mut by_name = BTreeMap::<String, BTreeMap<char, i64>>::new();
    for pair in view {
        if let Some((_, name)) = String::from_utf8_lossy(&pair.key).split_once("/ledger/") {
            by_name
                .entry(name.to_owned())
                .or_default()
                .insert(pair.key[0].into(), number(Some(pair)));
        }
    }
    let bookings = by_name.keys().filter(|name| name.starts_with("booking")).count();
    let broken = by_name
        .iter()
        .filter(|(name, values)| match name.split('-').next() {
            Some("bank") => values.values().sum::<i64>() != 0,
            Some("away") => values.len() > 1,
            Some("booking") => bookings > 1,
            _ => {
                let [first, second, last] = COUNTERS.map(|place| values.get(&place).copied().unwrap_or(0));
                ![first - 1, last, second, first].is_sorted()
            }
        });
    broken
        .map(|(name, values)| format!("{name} is {values:?}"))
        .collect()
}

impl Actor<'_> {
    pub(super) async fn change_ledger(&mut self) {
        match self.chance.below(4) {
            0 => self.toggle("away", "away".to_owned()).await,
            1 => {
                let name = format!("booking-{}", self.chance.draw());
                self.toggle("booking", name).await;
            }
            _ => self.transfer().await,
        }
    }

    /// Accounts of a bank with changes that add up to 0.
    pub(super) fn draw_transfer(&mut self, bank: u64) -> Vec<(String, i64)> {
        let (a, b) = (
            1 + self.chance.below(1_000) as i64,
            1 + self.chance.below(1_000) as i64,
        );
        let changes = if self.chance.permille(400) {
            vec![a, -a]
        } else {
            vec![a, b, -a - b]
        };
        self.places(3)
            .into_iter()
            .map(|place| key(place, &format!("bank-{bank}")))
            .zip(changes)
            .collect()
    }

    async fn transfer(&mut self) {
        let bank = self.chance.below(BANKS);
        let (keys, changes): (Vec<_>, Vec<_>) = self.draw_transfer(bank).into_iter().unzip();
        let client = self.writer();
        let done = client.run(async |tx| {
            let balances = try_join_all(keys.iter().map(|key| tx.get(key.clone()))).await?;
            for ((key, change), balance) in keys.iter().zip(&changes).zip(balances) {
                tx.put(key.clone(), (number(balance.as_ref()) + change).to_string());
            }
            Ok(())
        });
        if done.await.is_ok() {
            self.count_commit(&keys);
        }
    }

    /// Adds a key in one place if no key with the prefix is in either, or else removes the one that is there.
    /// Two such keys stay for a view to find.
    async fn toggle(&mut self, prefix: &str, name: String) {
        let own = key(ENDS[self.chance.below(2) as usize], &name);
        let prefixes = ENDS.map(|place| key(place, prefix));
        let done = self.client.run(async |tx| {
            match &scan_all(&tx, &prefixes).await?[..] {
                [] => tx.put(own.clone(), "1"),
                [only] => tx.delete(only.key.clone()),
                _ => {}
            }
            Ok(())
        });
        if done.await.is_ok() {
            self.count_commit(&prefixes);
        }
    }

    /// A put that failed may still arrive, so counting goes on under a new name.
    pub(super) async fn count_in_order(&mut self) {
        for series in 0..=u64::MAX {
            let name = format!("counter-{series}");
            for (value, place) in (1_u64..).flat_map(|value| COUNTERS.map(|place| (value, place))) {
                if place == COUNTERS[0] {
                    self.pause(1, 300).await;
                }
                if self
                    .client
                    .put(key(place, &name), value.to_string())
                    .await
                    .is_err()
                {
                    break;
                }
            }
        }
    }
}

pub(super) async fn scan_all(tx: &Tx, prefixes: &[String]) -> Result<Vec<KeyValue>, TxError> {
    let scans = prefixes
        .iter()
        .map(|prefix| tx.scan(KeyRange::prefix(prefix.clone()), usize::MAX));
    Ok(try_join_all(scans).await?.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_invariant_can_fail() {
        let holds = |view: &[(char, &str, i64)]| {
            let pairs = view.iter().map(|(place, name, value)| KeyValue {
                key: key(*place, name).into(),
                value: value.to_string().into(),
                ..KeyValue::default()
            });
            violations(&Vec::from_iter(pairs)).is_empty()
        };
        assert!(holds(&[
            ('#', "bank-0", 3),
            ('y', "bank-0", -3),
            ('y', "away", 1),
            ('#', "counter-0", 1)
        ]));
        assert!(!holds(&[('#', "bank-0", 3), ('y', "bank-1", -3)]));
        assert!(!holds(&[('#', "away", 1), ('y', "away", 1)]));
        assert!(!holds(&[('#', "booking-1", 1), ('y', "booking-2", 1)]));
        assert!(!holds(&[('F', "counter-0", 1)]));
        assert!(!holds(&[('#', "counter-0", 2), ('F', "counter-0", 1)]));
    }
}
