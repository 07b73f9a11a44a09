//! Atomic adds, which must be linearizable and take effect exactly once.
//!
//! A counter's add number `n` adds 4^n, so the digits of a sum in base 4 say how often each add is in it.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::ensure;
use client::{Action, Client, MutationError, Transaction};
use futures_util::future::join_all;

use super::run::Run;

/// Beside one that loses replies.
const CLIENTS: usize = 3;
/// As many digits as fit an `i64`.
const ADDS_PER_COUNTER: usize = 31;

/// An add, or with a delta of 0 a read.
#[derive(Clone, Copy, Debug)]
struct Call {
    delta: i64,
    sent: Duration,
    outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Outcome {
    /// The retry of a transaction may return no sum.
    Done {
        sum: Option<i64>,
        at: Duration,
    },
    Failed,
    Unknown,
}

impl Outcome {
    pub(super) fn done(run: &Run<'_>, sum: Option<i64>) -> Self {
        Self::Done { sum, at: run.now() }
    }
}

/// The adds to numbered counters, which are used one after another.
#[derive(Default)]
pub(super) struct Counters(RefCell<Vec<Call>>);

impl Counters {
    /// `add` takes a counter and a delta.
    pub(super) async fn keep_adding(&self, run: &Run<'_>, add: impl AsyncFn(usize, i64) -> Outcome) {
        while run.is_on() {
            let number = self.0.borrow().len();
            let (counter, delta) = (number / ADDS_PER_COUNTER, 1 << (2 * (number % ADDS_PER_COUNTER)));
            self.0.borrow_mut().push(Call {
                delta,
                sent: run.now(),
                outcome: Outcome::Unknown,
            });
            let outcome = Box::pin(add(counter, delta)).await;
            self.0.borrow_mut()[number].outcome = outcome;
            run.pause(60).await;
        }
    }

    /// Checks each counter's adds together with a last read.
    pub(super) async fn conclude(self, run: &Run<'_>, read: impl AsyncFn(usize) -> anyhow::Result<i64>) {
        let conclude = async |(counter, adds): (usize, &[Call])| {
            let (name, mut calls, sent) = (format!("counter {counter}"), adds.to_vec(), run.now());
            run.settle(&name, async || {
                let outcome = Outcome::done(run, Some(read(counter).await?));
                calls.push(Call {
                    delta: 0,
                    sent,
                    outcome,
                });
                Ok(())
            })
            .await;
            run.report(&name, check(&calls));
        };
        join_all(self.0.take().chunks(ADDS_PER_COUNTER).enumerate().map(conclude)).await;
    }
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(clients) = run.connect::<CLIENTS>().await else {
        return;
    };
    let lossy = run
        .retry(async || run.connect_with(run.lossy_config()).await)
        .await;
    let (counters, key) = (Counters::default(), |counter| run.key(counter, counter));
    join_all(clients.iter().chain(&lossy).map(|client| {
        counters.keep_adding(run, async move |counter, delta| {
            match add(run, client, key(counter), delta).await {
                Ok(sum) => {
                    run.count();
                    Outcome::done(run, sum)
                }
                Err(error) if error.is_outcome_unknown() => Outcome::Unknown,
                Err(_) => Outcome::Failed,
            }
        })
    }))
    .await;
    let read = async |counter| {
        let pair = clients[0].get(key(counter)).await?.pair;
        Ok(pair.map_or(0, |pair| pair.number().unwrap_or(-1)))
    };
    counters.conclude(run, read).await;
}

async fn add(run: &Run<'_>, client: &Client, key: String, delta: i64) -> Result<Option<i64>, MutationError> {
    if run.below(5) > 0 {
        return Ok(Some(client.add(key, delta).await?.value));
    }
    let done = client
        .transact(Transaction::new().then(Action::add(key, delta)))
        .await?;
    Ok(done.results.and_then(|results| results.first()?.number()))
}

fn check(calls: &[Call]) -> anyhow::Result<()> {
    let includes = |sum: i64, adds: i64| sum & adds == adds;
    for call in calls {
        let Outcome::Done { sum: Some(sum), at } = call.outcome else {
            continue;
        };
        let possible = calls
            .iter()
            .filter(|it| it.sent <= at && it.outcome != Outcome::Failed);
        let excess = sum & !possible.map(|it| it.delta).sum::<i64>();
        ensure!(
            excess == 0,
            "{excess:#x} of the sum {sum:#x} at {at:?} is from a repeated, failed or later add"
        );
        ensure!(includes(sum, call.delta), "{call:?} lacks its own add");
        for other in calls.iter().filter(|other| other.delta != call.delta) {
            let Outcome::Done { sum: other_sum, at } = other.outcome else {
                continue;
            };
            let follows = includes(sum - call.delta, other_sum.unwrap_or(other.delta));
            let precedes = call.sent <= at && other_sum.is_none_or(|it| includes(it & !other.delta, sum));
            ensure!(follows || precedes, "no order explains {other:?} and {call:?}");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done(sum: Option<i64>, at: u64) -> Outcome {
        Outcome::Done {
            sum,
            at: Duration::from_secs(at),
        }
    }

    #[test]
    fn sums_hold_each_add_once_and_in_one_order() {
        // 1 is added from second 0, and 4 from second 2 to 4.
        for (first, second_sum, is_ok, case) in [
            (done(Some(1), 1), 5, true, "in order"),
            (done(Some(5), 3), 4, true, "overtaken"),
            (Outcome::Unknown, 4, true, "unknown and absent"),
            (Outcome::Unknown, 5, true, "unknown and present"),
            (Outcome::Unknown, 6, false, "repeated"),
            (Outcome::Unknown, 1, false, "the sum before the add"),
            (Outcome::Failed, 5, false, "failed and present"),
            (done(None, 1), 4, false, "lost"),
            (done(Some(5), 1), 4, false, "from the future"),
            (done(Some(1), 3), 4, false, "both first"),
            (done(Some(5), 3), 5, false, "both last"),
        ] {
            let calls =
                [(1, 0, first), (4, 2, done(Some(second_sum), 4))].map(|(delta, sent, outcome)| Call {
                    delta,
                    sent: Duration::from_secs(sent),
                    outcome,
                });
            assert_eq!(check(&calls).is_ok(), is_ok, "{case}");
        }
    }
}
