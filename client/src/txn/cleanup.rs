//! What follows a transaction's outcome: resolving its parts, and forgetting its commit record.
//!
//! The client does this in the background, and hosts do it for clients that did not. A record must outlive
//! all prepared parts that it stands for, or recovery would abort them.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};

use super::budget::Budget;
use super::commit::step;
use super::spans::rest_from;
use crate::client::{Client, misread};
use crate::error::{Failure, MutationError};
use crate::operation::KeyRange;
use crate::proto::txn_step::Kind;
use crate::proto::{StepStatus, TxnId, Unit, reply};
use crate::seeded_bug;

/// By then the hosts have taken over.
const CLEANUP_DEADLINE: Duration = Duration::from_secs(3);
/// Records are forgotten at multiples of this on the hosts' clocks, so that all clients share a log entry.
const FORGET_INTERVAL_MS: u64 = 50;

type Job = BoxFuture<'static, Result<(), Failure>>;

/// Parts that may be prepared. They are aborted when this is dropped, if that is safe.
pub(super) struct Prepared<'a> {
    client: &'a Client,
    id: &'a TxnId,
    ranges: Vec<KeyRange>,
    /// No copy of the commit can succeed.
    pub(super) may_abort: bool,
}

impl<'a> Prepared<'a> {
    pub(super) fn new(client: &'a Client, id: &'a TxnId, ranges: Vec<KeyRange>) -> Self {
        Self {
            client,
            id,
            ranges,
            may_abort: true,
        }
    }

    /// The transaction has committed.
    pub(super) fn finish(self) {
        self.start(StepStatus::Committed);
    }

    pub(super) fn abort(self) {
        self.start(StepStatus::Aborted);
    }

    /// The first poll queues the resolves ahead of the caller's next request, which would meet their locks.
    fn start(mut self, outcome: StepStatus) {
        if let Some(mut job) = self.job(outcome)
            && (&mut job).now_or_never().is_none()
        {
            self.client.detach(job);
        }
    }

    fn job(&mut self, outcome: StepStatus) -> Option<Job> {
        let ranges = Some(std::mem::take(&mut self.ranges)).filter(|ranges| !ranges.is_empty())?;
        let (budget, id) = (self.client.cleanup_budget(), self.id.clone());
        Some(Box::pin(async move {
            match outcome {
                StepStatus::Committed => finish(&budget, &id, ranges).await,
                _ => resolve_all(&budget, &id, ranges, outcome).await,
            }
        }))
    }
}

impl Drop for Prepared<'_> {
    fn drop(&mut self) {
        if self.may_abort
            && let Some(job) = self.job(StepStatus::Aborted)
        {
            self.client.detach(job);
        }
    }
}

impl Client {
    /// Waits for the background work of finished transactions and snapshots. If a program exits without this,
    /// nothing is lost, but others may wait a second or two for its keys.
    pub async fn flush(&self) {
        self.cluster.coordinator.cleanups.closed().await;
    }

    /// For hosts: decides an abandoned transaction, and resolves what it has prepared in `range`.
    pub fn recover_part(&self, id: TxnId, range: KeyRange) -> BoxFuture<'_, Result<(), MutationError>> {
        Box::pin(async move {
            let budget = Budget::new(self);
            match budget
                .send(step(&id, &id.anchor, 0, Kind::Decide(Unit {})))
                .await?
                .result
            {
                reply::Result::Step(decided) => Ok(resolve(&budget, &id, range, decided.status()).await?),
                _ => Err(misread().into()),
            }
        })
    }

    /// For hosts: resolves the `others` that a commit record names, and forgets the record.
    pub fn recover_record(
        &self,
        id: TxnId,
        others: Vec<KeyRange>,
    ) -> BoxFuture<'_, Result<(), MutationError>> {
        Box::pin(async move { Ok(finish(&Budget::new(self), &id, others).await?) })
    }

    pub(super) fn cleanup_budget(&self) -> Budget {
        Budget::new(&self.with_deadline(CLEANUP_DEADLINE))
    }

    pub(super) fn detach(&self, job: Job) {
        let running = self.cluster.coordinator.cleanups.subscribe();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                if let Err(failure) = job.await {
                    tracing::debug!(
                        cause = failure.cause,
                        "a transaction's cleanup is left to the hosts"
                    );
                }
                drop(running);
            });
        }
    }
}

async fn finish(budget: &Budget, id: &TxnId, mut others: Vec<KeyRange>) -> Result<(), Failure> {
    // Seeded bug B55: the record is forgotten after the first resolve.
    if seeded_bug::is_on("B55") {
        others.truncate(1);
    }
    resolve_all(budget, id, others, StepStatus::Committed).await?;
    let now = budget.client.config().clock.now();
    let now_ms = budget.client.shared().hints.latest_clock_ms(now).unwrap_or(0);
    budget
        .sleep(Duration::from_millis(
            FORGET_INTERVAL_MS - now_ms % FORGET_INTERVAL_MS,
        ))
        .await;
    budget
        .send(step(id, &id.anchor, 0, Kind::Forget(Unit {})))
        .await
        .map(drop)
}

async fn resolve_all(
    budget: &Budget,
    id: &TxnId,
    ranges: Vec<KeyRange>,
    outcome: StepStatus,
) -> Result<(), Failure> {
    let calls = Vec::from_iter(
        ranges
            .into_iter()
            .map(|range| resolve(budget, id, range, outcome)),
    );
    join_all(calls).await.into_iter().collect()
}

/// Resolves at every shard that holds a piece of the range by now.
async fn resolve(budget: &Budget, id: &TxnId, range: KeyRange, outcome: StepStatus) -> Result<(), Failure> {
    let mut rest = Some(range);
    while let Some(range) = rest {
        let answer = budget
            .send(step(
                id,
                &range.start,
                0,
                Kind::Resolve(outcome == StepStatus::Committed),
            ))
            .await?;
        rest = rest_from(&range, &answer.shard.end);
    }
    Ok(())
}
