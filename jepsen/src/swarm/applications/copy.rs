//! A copy that is listed from a snapshot, and then follows a consistent watch.
//!
//! At each consistent point its accounts must add up to 0, and it must equal the point's snapshot. It also holds the
//! keys of the sibling workloads, so their expiries must reach it. In the end it must receive a last write.

use std::collections::BTreeMap;
use std::pin::pin;

use anyhow::{Context, ensure};
use bytes::Bytes;
use client::{Action, Client, Compare, KeyRange, KeyValue, Snapshot, Transaction, WatchItem, WatchOptions};
use futures_util::future::{Either, join, select, try_join_all};
use tokio::time::{sleep, timeout};

use super::run::{INFIX, PLACES, RETRY_PAUSE, Run, SETTLING_MAX};

const ACCOUNT: &str = "account-";
const ACCOUNTS_PER_PLACE: usize = 4;
const LAST_WRITE: &str = "end";

/// Each key's revision, version and number.
#[derive(Debug, Default)]
struct Contents(BTreeMap<Bytes, (u64, u64, Option<i64>)>);

impl Contents {
    fn of(pairs: &[KeyValue]) -> Self {
        Self(
            pairs
                .iter()
                .map(|pair| (pair.key.clone(), (pair.mod_revision, pair.version, pair.number())))
                .collect(),
        )
    }

    fn apply(&mut self, pair: &KeyValue) -> anyhow::Result<()> {
        let (key, revision) = (&pair.key, pair.mod_revision);
        let former = match pair.version {
            0 => self.0.remove(key),
            version => self.0.insert(key.clone(), (revision, version, pair.number())),
        };
        let follows = former.map_or(pair.version == 1, |(former, version, _)| {
            former < revision && [0, version + 1].contains(&pair.version)
        });
        ensure!(
            follows,
            "an event is missing or repeated: {pair:?} follows {former:?}"
        );
        Ok(())
    }

    /// Faults may keep the snapshot from being read.
    fn check_point(&self, snapshot: Option<&Self>) -> anyhow::Result<()> {
        let accounts = self
            .0
            .iter()
            .filter(|(key, _)| String::from_utf8_lossy(key).contains(ACCOUNT));
        let sum: i64 = accounts.filter_map(|(_, (.., number))| *number).sum();
        ensure!(sum == 0, "the accounts add up to {sum} at a consistent point");
        let Some(snapshot) = snapshot else {
            return Ok(());
        };
        for key in self.0.keys().chain(snapshot.0.keys()) {
            let (own, stored) = (self.0.get(key), snapshot.0.get(key));
            ensure!(
                own == stored,
                "{key:?} is {own:?}, and {stored:?} in the point's snapshot"
            );
        }
        Ok(())
    }
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some([reader, first, second]) = run.connect().await else {
        return;
    };
    let writing = pin!(async {
        join(keep_writing(run, &first), keep_writing(run, &second)).await;
        let key = run.key(0, LAST_WRITE);
        run.settle(&key, async || Ok(first.put(key.clone(), "").await.map(drop)?))
            .await;
    });
    let following = pin!(async {
        while let Err(error) = Box::pin(follow(run, &reader)).await {
            tracing::debug!(%error, "the copy is listed again");
            sleep(RETRY_PAUSE).await;
        }
    });
    if let Either::Left(((), following)) = select(writing, following).await {
        let ended = timeout(SETTLING_MAX, following).await;
        run.report(
            "the copy",
            ended.context("no consistent point has the last write"),
        );
    }
}

async fn keep_writing(run: &Run<'_>, client: &Client) {
    while run.is_on() {
        drop(Box::pin(transfer(run, client)).await);
        run.pause(300).await;
    }
}

/// Moves an amount, or closes all accounts of a place. That keeps the sum only if the range comparison is right.
async fn transfer(run: &Run<'_>, client: &Client) -> anyhow::Result<()> {
    let account = |place| run.key(place, format!("{ACCOUNT}{}", run.below(ACCOUNTS_PER_PLACE)));
    let from = run.below(PLACES.len());
    let (debit, amount) = if run.below(3) > 0 {
        let amount = 1 + run.below(1_000) as i64;
        (
            Transaction::new().then(Action::add(account(from), -amount)),
            amount,
        )
    } else {
        let range = KeyRange::prefix(run.key(from, ACCOUNT));
        let snapshot = client.snapshot(range.clone()).await?;
        let pairs = snapshot.scan(range.clone(), usize::MAX).collect().await?;
        run.pause(200).await;
        let unchanged = Transaction::new().when(Compare::unchanged(range.clone(), &snapshot.token()));
        (
            unchanged.then(Action::delete_range(range)),
            pairs.iter().filter_map(KeyValue::number).sum(),
        )
    };
    let to = from + 1 + run.below(PLACES.len() - 1);
    client
        .transact(debit.then(Action::add(account(to), amount)))
        .await?;
    Ok(())
}

/// Returns at the point that has the last write.
async fn follow(run: &Run<'_>, client: &Client) -> anyhow::Result<()> {
    let [KeyRange { start, .. }, .., KeyRange { end, .. }] = prefixes();
    let (range, prefixes) = (KeyRange { start, end }, prefixes());
    let watch_after = async |snapshot: &Snapshot| {
        let options = WatchOptions {
            from: client.after_snapshot(&snapshot.token())?,
            previous: false,
        };
        client.watch_consistent(range.clone(), options).await
    };
    let snapshot = client.snapshot(range.clone()).await?;
    let mut copy = list(&snapshot).await?;
    let mut watch = watch_after(&snapshot).await?;
    loop {
        match watch.next_item().await? {
            WatchItem::Update(update) => {
                for event in update.events {
                    if prefixes.iter().any(|prefix| prefix.contains(&event.pair.key)) {
                        run.report("the copy", copy.apply(&event.pair));
                    }
                }
            }
            WatchItem::Consistent(token) => {
                let snapshot = client.snapshot_at(&token, range.clone())?;
                let stored = list(&snapshot).await.ok().inspect(|_| run.count());
                run.report("the copy", copy.check_point(stored.as_ref()));
                if copy.0.contains_key(run.key(0, LAST_WRITE).as_bytes()) {
                    return Ok(());
                }
                if run.below(10) == 0 {
                    watch = watch_after(&snapshot).await?;
                }
            }
        }
    }
}

async fn list(snapshot: &Snapshot) -> anyhow::Result<Contents> {
    let scans = prefixes().map(|prefix| snapshot.scan(prefix, usize::MAX).collect());
    Ok(Contents::of(&try_join_all(scans).await?.concat()))
}

fn prefixes() -> [KeyRange; PLACES.len()] {
    PLACES.map(|place| KeyRange::prefix(format!("{place}{INFIX}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(key: &'static str, value: &'static str, version: u64, mod_revision: u64) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: value.into(),
            version,
            mod_revision,
            ..KeyValue::default()
        }
    }

    #[test]
    fn a_point_has_whole_transfers_and_equals_its_snapshot() {
        let pairs = [
            pair("account-0", "-3", 1, 1),
            pair("account-1", "3", 1, 1),
            pair("other", "7", 1, 2),
        ];
        let [half, whole, more] = [1, 2, 3].map(|count| Contents::of(&pairs[..count]));
        more.check_point(Some(&more)).unwrap();
        half.check_point(None).unwrap_err();
        whole.check_point(Some(&more)).unwrap_err();
        more.check_point(Some(&whole)).unwrap_err();
    }

    #[test]
    fn events_are_neither_missing_nor_repeated() {
        let allows = |events: &[(u64, u64)]| {
            let mut copy = Contents::default();
            events
                .iter()
                .all(|(version, revision)| copy.apply(&pair("a", "", *version, *revision)).is_ok())
        };
        assert!(allows(&[(1, 1), (2, 3), (0, 4), (1, 5)]));
        assert!(!allows(&[(1, 1), (1, 1)]));
        assert!(!allows(&[(1, 1), (0, 2), (0, 2)]));
        assert!(!allows(&[(2, 3)]));
        assert!(!allows(&[(1, 1), (3, 3)]), "a missing put");
        assert!(!allows(&[(1, 1), (1, 3)]), "a missing deletion");
    }
}
