//! List-append over shards, mixed with plain reads and writes of the same keys.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use client::{Compare, KeyRange, KeyValue, MutationError, Transaction, TxError};
use futures_util::future::try_join_all;

use super::clients::{Actor, PLACES};
use crate::history::{Action, Operation, Outcome, Read, Wrote};

/// Transactions after which fresh keys are used, which keeps checking cheap. An unknown outcome counts for
/// many.
const GENERATION: u64 = 200;
const UNKNOWN_WEIGHT: u64 = 25;

/// Counts transactions, and so numbers them and selects their keys.
#[derive(Default)]
pub(super) struct Generations(AtomicU64);

type Lists = Vec<Option<KeyValue>>;

impl Generations {
    pub(super) fn keys(&self) -> BTreeSet<String> {
        let generations = 0..=self.0.load(Relaxed) / GENERATION;
        generations
            .flat_map(|generation| PLACES.map(|place| key(place, generation)))
            .collect()
    }
}

impl Actor<'_> {
    /// Reads some lists and appends to some of them, in one of the ways that the SDK has.
    pub(super) async fn use_lists(&mut self) {
        let number = self.shared.lists.0.fetch_add(1, Relaxed);
        let count = 1 + self.chance.below(3) as usize;
        let keys = Vec::from_iter(
            self.places(count)
                .into_iter()
                .map(|place| key(place, number / GENERATION)),
        );
        let appended = &keys[..self.chance.below(count as u64 + 1) as usize];
        let (recorder, element) = (self.shared.recorder, number.to_string());
        let call_ns = recorder.now_ns();
        let outcome = match (appended.is_empty(), self.chance.below(8)) {
            (true, 0) => self.read_snapshot(&keys).await.map_or(Outcome::Fail, Outcome::Ok),
            (false, 0..3) => self.append_if_unchanged(&keys, appended, &element).await,
            _ => self.append(&keys, appended, &element).await,
        };
        let (process, return_ns) = (recorder.next_process(), recorder.now_ns());
        let record = |key: &str, action| {
            let operation = Operation::new(process, key, call_ns, Some(return_ns), action);
            recorder.operation(
                operation
                    .expect("the clock does not go back")
                    .in_txn(Some(number)),
            );
        };
        let outcome = match outcome {
            Outcome::Ok(lists) => {
                for (key, list) in keys.iter().zip(lists) {
                    let (value, version) = list.map(|pair| (text(&pair), pair.mod_revision)).unzip();
                    record(key, Action::Get(Outcome::Ok(Read { value, version })));
                }
                if !appended.is_empty() {
                    self.count_commit(&keys);
                }
                Outcome::Ok(Wrote {
                    prev: None,
                    version: None,
                })
            }
            Outcome::Fail => Outcome::Fail,
            Outcome::Info => {
                self.shared.lists.0.fetch_add(UNKNOWN_WEIGHT, Relaxed);
                Outcome::Info
            }
        };
        for key in appended {
            record(
                key,
                Action::Append {
                    element: element.clone(),
                    outcome: outcome.clone(),
                },
            );
        }
    }

    /// With one key and no append, this is a plain get.
    async fn append(&mut self, keys: &[String], appended: &[String], element: &str) -> Outcome<Lists> {
        let client = self.writer();
        let done = client.run(async |tx| {
            let lists = try_join_all(keys.iter().map(|key| tx.get(key.clone()))).await?;
            for (key, list) in appended.iter().zip(&lists) {
                tx.put(key.clone(), longer(list.as_ref(), element));
            }
            Ok(lists)
        });
        match done.await {
            Ok(lists) => Outcome::Ok(lists),
            Err(TxError::UnknownOutcome(_)) => Outcome::Info,
            Err(_) => Outcome::Fail,
        }
    }

    /// Within one shard this is a plain mutation, which waits for locks.
    async fn append_if_unchanged(
        &self,
        keys: &[String],
        appended: &[String],
        element: &str,
    ) -> Outcome<Lists> {
        let Ok(found) = try_join_all(keys.iter().map(|key| self.client.get(key.clone()))).await else {
            return Outcome::Fail;
        };
        let lists = Vec::from_iter(found.into_iter().map(|found| found.pair));
        let mut transaction = Transaction::new();
        for (key, list) in keys.iter().zip(&lists) {
            let revision = list.as_ref().map_or(0, |pair| pair.mod_revision);
            transaction = transaction.when(Compare::mod_revision(key.clone(), revision));
            if appended.contains(key) {
                transaction =
                    transaction.then(client::Action::put(key.clone(), longer(list.as_ref(), element)));
            }
        }
        match self.client.transact(transaction).await {
            Ok(done) if done.succeeded => Outcome::Ok(lists),
            Err(MutationError::UnknownOutcome { .. } | MutationError::SessionExpired { .. }) => Outcome::Info,
            _ => Outcome::Fail,
        }
    }

    async fn read_snapshot(&self, keys: &[String]) -> Option<Lists> {
        let range = KeyRange::of(keys.iter().min()?.clone()..=keys.iter().max()?.clone());
        let snapshot = self.client.snapshot(range).await.ok()?;
        let found = try_join_all(keys.iter().map(|key| snapshot.get(key.clone())))
            .await
            .ok()?;
        self.count("cuts");
        Some(found.into_iter().map(|found| found.pair).collect())
    }
}

fn key(place: char, generation: u64) -> String {
    format!("{place}/append-{generation}")
}

fn text(pair: &KeyValue) -> String {
    String::from_utf8_lossy(&pair.value).into_owned()
}

fn longer(list: Option<&KeyValue>, element: &str) -> String {
    list.map_or_else(|| element.to_owned(), |list| format!("{},{element}", text(list)))
}
