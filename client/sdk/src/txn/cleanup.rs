//! What follows a transaction's outcome: resolving its parts, and forgetting its commit record.
//!
//! The client does this in the background, and hosts do it for clients that did not. A record must outlive
//! all prepared parts that it stands for, or recovery would abort them.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::oneshot;

use super::commit::step;
use super::deadline::Deadline;
use super::revisions::{Applied, Wait};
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

    /// The transaction has committed. The receiver fails if the resolves are left to the hosts.
    pub(super) fn finish(mut self, wait: Wait) -> oneshot::Receiver<Applied> {
        let (sender, applied) = oneshot::channel();
        let job = self.take().map(|(deadline, id, ranges)| -> Job {
            Box::pin(async move {
                drop(sender.send(apply_all(&deadline, &id, ranges, wait).await?));
                forget(&deadline, &id).await
            })
        });
        self.start(job);
        applied
    }

    pub(super) fn abort(mut self) {
        let job = self.abort_job();
        self.start(job);
    }

    /// The first poll queues the resolves ahead of the caller's next request, which would meet their locks.
    fn start(self, job: Option<Job>) {
        if let Some(mut job) = job
            && (&mut job).now_or_never().is_none()
        {
            self.client.detach(job);
        }
    }

    fn abort_job(&mut self) -> Option<Job> {
        let (deadline, id, ranges) = self.take()?;
        Some(Box::pin(async move {
            resolve_all(&deadline, &id, ranges, StepStatus::Aborted, Wait::Commit)
                .await
                .map(drop)
        }))
    }

    fn take(&mut self) -> Option<(Deadline, TxnId, Vec<KeyRange>)> {
        let ranges = Some(std::mem::take(&mut self.ranges)).filter(|ranges| !ranges.is_empty())?;
        Some((self.client.cleanup_deadline(), self.id.clone(), ranges))
    }
}

impl Drop for Prepared<'_> {
    fn drop(&mut self) {
        if self.may_abort
            && let Some(job) = self.abort_job()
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
            let deadline = Deadline::new(self);
            match deadline
                .send(step(&id, &id.anchor, 0, Kind::Decide(Unit {})))
                .await?
                .result
            {
                reply::Result::Step(decided) => {
                    resolve(&deadline, &id, range, decided.status(), Wait::Commit).await?;
                    Ok(())
                }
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
        Box::pin(async move {
            let deadline = Deadline::new(self);
            apply_all(&deadline, &id, others, Wait::Commit).await?;
            Ok(forget(&deadline, &id).await?)
        })
    }

    pub(crate) fn cleanup_deadline(&self) -> Deadline {
        Deadline::new(&self.with_deadline(CLEANUP_DEADLINE))
    }

    pub(crate) fn detach(&self, job: Job) {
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

async fn apply_all(
    deadline: &Deadline,
    id: &TxnId,
    mut others: Vec<KeyRange>,
    wait: Wait,
) -> Result<Applied, Failure> {
    // Seeded bug B55: the record is forgotten after the first resolve.
    if seeded_bug::is_on("B55") {
        others.truncate(1);
    }
    resolve_all(deadline, id, others, StepStatus::Committed, wait).await
}

async fn forget(deadline: &Deadline, id: &TxnId) -> Result<(), Failure> {
    let now = deadline.client.config().clock.now();
    let now_ms = deadline.client.shared().hints.latest_clock_ms(now).unwrap_or(0);
    deadline
        .sleep(Duration::from_millis(
            FORGET_INTERVAL_MS - now_ms % FORGET_INTERVAL_MS,
        ))
        .await;
    deadline
        .send(step(id, &id.anchor, 0, Kind::Forget(Unit {})))
        .await
        .map(drop)
}

async fn resolve_all(
    deadline: &Deadline,
    id: &TxnId,
    ranges: Vec<KeyRange>,
    outcome: StepStatus,
    wait: Wait,
) -> Result<Applied, Failure> {
    let calls = Vec::from_iter(
        ranges
            .into_iter()
            .map(|range| resolve(deadline, id, range, outcome, wait)),
    );
    let applied: Result<Vec<_>, _> = join_all(calls).await.into_iter().collect();
    Ok(applied?.into_iter().flatten().collect())
}

/// Resolves at every shard that holds a piece of the range by now.
async fn resolve(
    deadline: &Deadline,
    id: &TxnId,
    range: KeyRange,
    outcome: StepStatus,
    wait: Wait,
) -> Result<Applied, Failure> {
    let (mut rest, mut applied) = (Some(range), Applied::new());
    while let Some(range) = rest {
        let answer = deadline
            .send(step(
                id,
                &range.start,
                u64::from(wait == Wait::Revisions),
                Kind::Resolve(outcome == StepStatus::Committed),
            ))
            .await?;
        if matches!(answer.result, reply::Result::Step(done) if done.status() == StepStatus::Committed) {
            applied.insert((answer.shard.id, answer.shard.generation), answer.revision);
        }
        rest = rest_from(&range, &answer.shard.end);
    }
    Ok(applied)
}
