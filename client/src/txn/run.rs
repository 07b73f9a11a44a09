//! Retries of a transaction.
//!
//! Optimistic attempts can starve on busy keys. After a few conflicts an attempt therefore begins with a cut
//! over the keys of the one before. If it only reads there, it cannot conflict; if it writes, the cut's gates
//! stay closed until it has committed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::budget::Budget;
use super::commit::{Committed, Terms, commit};
use super::cut::{Cut, Gates};
use super::error::TxError;
use super::tx::{Attempt, Tx};
use crate::client::Client;
use crate::error::{End, Failure};
use crate::proto::Hold;

/// Attempts without a cut. A writer's gates cost others more than a reader's.
const OPTIMISTIC_READS: u32 = 2;
const OPTIMISTIC_WRITES: u32 = 5;

pub(super) struct Retries {
    budget: Budget,
    attempts: u32,
    /// The latest attempt, and the time that was left when it began.
    latest: Option<(Arc<Attempt>, Duration)>,
    gates: Option<Gates>,
}

impl Client {
    /// Runs `body` as a strictly serializable transaction over any keys, and commits its writes exactly once.
    ///
    /// After a conflict a clone of `body` runs again, until the deadline, so it should have no other effects.
    /// An attempt that is going to conflict may read values of different moments; neither its result nor its
    /// [`TxError::abort`] is returned. Needs cluster version 5.
    ///
    /// ```no_run
    /// # async fn rename(client: client::Client) -> Result<(), client::TxError> {
    /// client.run(async |tx| {
    ///     let old = tx.get("old").await?.ok_or_else(|| client::TxError::abort("no such key"))?;
    ///     tx.put("new", old.value);
    ///     tx.delete("old");
    ///     Ok(())
    /// }).await
    /// # }
    /// ```
    // With `AsyncFnMut`, the future of a closure that borrows would not be `Send`.
    pub async fn run<T, F>(&self, body: impl FnOnce(Tx) -> F + Clone) -> Result<T, TxError>
    where
        F: Future<Output = Result<T, TxError>>,
    {
        self.shared().counters.transactions.add(1);
        let mut retries = Retries::new(Budget::new(self));
        loop {
            let attempt = retries.begin().await.map_err(|failure| self.failed(failure))?;
            let running = body.clone()(Tx(Arc::clone(&attempt)));
            let (is_final, result) = match running.await {
                Ok(value) => (
                    retries
                        .commit(&attempt, Terms::default())
                        .await
                        .map(|done| done.is_some()),
                    Ok(value),
                ),
                Err(own @ TxError::Aborted(_)) => (attempt.is_consistent().await, Err(own)),
                Err(error) => {
                    self.shared().counters.failures.add(1);
                    return Err(error);
                }
            };
            if is_final.map_err(|failure| self.failed(failure))? {
                return result;
            }
        }
    }
}

impl Retries {
    pub(super) fn new(budget: Budget) -> Self {
        Self {
            budget,
            attempts: 0,
            latest: None,
            gates: None,
        }
    }

    /// The first attempt, or the next after a conflict.
    pub(super) fn begin(&mut self) -> BoxFuture<'_, Result<Arc<Attempt>, Failure>> {
        Box::pin(async move {
            self.gates = None;
            let mut cut = Cut::default();
            if let Some((failed, left)) = self.latest.take() {
                self.pause(left.saturating_sub(self.budget.left())).await?;
                cut = self.escalate(&failed).await?;
            }
            self.attempts += 1;
            let attempt = Attempt::new(self.budget.clone(), cut);
            self.latest = Some((Arc::clone(&attempt), self.budget.left()));
            Ok(attempt)
        })
    }

    /// `None`: the attempt conflicts.
    pub(super) fn commit<'a>(
        &self,
        attempt: &'a Attempt,
        terms: Terms,
    ) -> BoxFuture<'a, Result<Option<Committed>, Failure>> {
        Box::pin(commit(
            attempt,
            terms,
            self.gates.as_ref().map_or(0, |gates| gates.token),
        ))
    }

    /// Backs off in units of the failed attempt's duration, which suits both near and far shards.
    async fn pause(&self, took: Duration) -> Result<(), Failure> {
        let shared = self.budget.client.shared();
        let retry = &shared.config.retry;
        let longest = (took.max(Duration::from_millis(1)) * self.attempts).min(
            retry
                .backoff_max
                .saturating_mul(self.attempts.min(OPTIMISTIC_WRITES)),
        );
        let pause = longest
            .min(self.budget.left() / 4)
            .mul_f64(shared.random_fraction());
        // A commit that the deadline cuts off would turn a plain failure into an unknown outcome.
        if self.budget.left() <= pause + took.min(retry.backoff_max) || self.attempts >= retry.attempts_max {
            let cause = "other clients changed or locked its keys".to_owned();
            return Err(Failure {
                end: End::Conflict,
                attempts: self.attempts,
                cause,
            });
        }
        shared.counters.retries.add(1);
        self.budget.sleep(pause).await;
        Ok(())
    }

    async fn escalate(&mut self, failed: &Attempt) -> Result<Cut, Failure> {
        let client = &self.budget.client;
        let read = Vec::from_iter(failed.reads().iter().map(|(range, _)| range.clone()));
        match (failed.writes().is_empty(), self.attempts) {
            (true, OPTIMISTIC_READS..) => {
                Gates::of_reader(client, read)
                    .cut(&self.budget, Hold::Writes)
                    .await
            }
            (false, OPTIMISTIC_WRITES..) if !read.is_empty() => {
                self.gates
                    .insert(Gates::of_writer(client, read))
                    .cut(&self.budget, Hold::Writes)
                    .await
            }
            _ => Ok(Cut::default()),
        }
    }
}
