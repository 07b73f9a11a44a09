//! Retries of a transaction.
//!
//! Optimistic attempts collapse on busy keys. After a conflict a writer therefore queues for the keys of its
//! last attempt. Plain writes do not queue, so after another conflict it also closes gates against them until
//! it has committed. A reader instead begins with a cut over those keys, where it cannot conflict.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};

use super::commit::{Committed, Terms, commit};
use super::cut::{Cut, Gates, UNKNOWN, pass};
use super::deadline::Deadline;
use super::error::TxError;
use super::predict::Prediction;
use super::queue::{Footprint, Place};
use super::tx::{Attempt, Tx};
use super::unchanged::are_unchanged;
use crate::client::Client;
use crate::error::{End, Failure};
use crate::proto::{Enqueue, Hold};
use crate::setback::Refusal;

/// A reader's attempts without a cut.
const OPTIMISTIC_READS: u32 = 2;
/// A [`Contender::Racing`] writer's attempts outside the queues.
const RACING_WRITES: u32 = 3;
/// The longest pause, in multiples of the client's longest backoff.
const BACKOFFS_MAX: u32 = 5;
/// Below every ticket, so queues and writers' gates let its steps pass. Readers' gates hold them.
const TURN_TOKEN: u64 = Enqueue::TICKET_MIN - 1;

/// What a writer gains by waiting.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contender {
    /// It commits after those ahead of it.
    Queuing,
    /// A compare-and-set, of which only one can win. In a queue the losers would learn that one at a time.
    Racing,
    /// It queues too, but its function runs in another process, so a failed commit must answer at once.
    Detached,
}

/// What the next attempt needs to know of one that has conflicted.
#[derive(Default)]
pub(super) struct Failed {
    pub(super) keys: Footprint,
    pub(super) has_writes: bool,
    pub(super) took: Duration,
}

/// How far a detached transaction's [`Retries`] have come.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Standing {
    #[prost(fixed64, tag = "1")]
    ticket: u64,
    #[prost(uint32, tag = "2")]
    retries: u32,
    #[prost(uint32, tag = "3")]
    queued_attempts: u32,
    #[prost(bool, tag = "4")]
    is_queued: bool,
    #[prost(bool, tag = "5")]
    has_gates: bool,
}

impl Failed {
    pub(super) fn of(attempt: &Attempt, took: Duration) -> Self {
        Self {
            keys: attempt.footprint(),
            has_writes: attempt.has_writes(),
            took,
        }
    }
}

pub(crate) struct Retries {
    deadline: Deadline,
    contender: Contender,
    attempts: u32,
    /// Those that began at the head of the queues.
    queued_attempts: u32,
    /// The latest attempt, and the time that was left when it began.
    latest: Option<(Arc<Attempt>, Duration)>,
    place: Place,
    /// Whether the queues have admitted the next attempt.
    is_admitted: bool,
    /// It commits within the turn of another transaction. See [`Self::aside`].
    shares_turn: bool,
    gates: Option<Gates>,
    /// For the first attempt.
    prediction: Option<Prediction>,
}

impl Client {
    /// Runs `body` as a strictly serializable transaction over any keys, and commits its writes exactly once.
    ///
    /// After a conflict a clone of `body` runs again, until the deadline, so it should have no other effects.
    /// An attempt that is going to conflict may read outdated or inconsistent values; neither its result nor its
    /// [`TxError::abort`] is returned.
    ///
    /// Within `body`, a write or another transaction through this client or a clone of it fails as invalid. Tasks that
    /// `body` spawns are not within it.
    ///
    /// ```no_run
    /// # async fn rename(client: godwit_client::Client) -> Result<(), godwit_client::TxError> {
    /// client.run(async |tx| {
    ///     let old = tx.get("old").await?.ok_or_else(|| godwit_client::TxError::abort("no such key"))?;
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
        let mut retries = Retries::new(Deadline::new(&self.with_own_passive()), Contender::Queuing);
        let (predictor, closure) = (&self.cluster.coordinator.predictor, std::any::type_name::<F>());
        retries.prediction = predictor.predict(closure);
        loop {
            let attempt = retries.begin().await.map_err(|failure| self.failed(failure))?;
            let running = Box::pin(
                attempt
                    .function
                    .run(&self.cluster, body.clone()(Tx(Arc::clone(&attempt)))),
            );
            let outcome = match select(running, retries.queue_as_predicted(&attempt)).await {
                Either::Left((outcome, _)) => outcome,
                Either::Right((failure, _)) => Err(failure.into()),
            };
            retries.end_prediction(&attempt);
            if outcome.is_ok() {
                attempt.function.check_writes()?;
                attempt.entities.check_plain_writes()?;
                let granted = self.grant_own(attempt.lease_uses()).await;
                granted.map_err(TxError::Failed)?;
            }
            let (is_final, result) = match outcome {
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
                let is_contended = attempt.has_writes() && retries.place.expects_wait(|| attempt.footprint());
                predictor.record(closure, is_contended.then(|| attempt.footprint()));
                return result;
            }
        }
    }
}

/// A shard validates only its own reads before it refuses a write that the reads of other shards led to.
fn rests_on_outdated_reads<'f>(attempt: &'f Attempt, failure: &'f Failure) -> BoxFuture<'f, bool> {
    Box::pin(async move {
        use Refusal::{NoLease, NotANumber, Overflow};
        matches!(failure.end, End::Refused(NoLease | NotANumber | Overflow))
            && matches!(
                are_unchanged(attempt, &attempt.deadline, &attempt.reads()).await,
                Ok(false)
            )
    })
}

impl Retries {
    pub(crate) fn new(deadline: Deadline, contender: Contender) -> Self {
        Self {
            place: Place::new(deadline.clone()),
            deadline,
            contender,
            attempts: 0,
            queued_attempts: 0,
            latest: None,
            is_admitted: false,
            shares_turn: false,
            gates: None,
            prediction: None,
        }
    }

    /// Continues a detached transaction within an attempt. `keys` are those of the attempt before.
    pub(super) fn resume(deadline: Deadline, standing: &Standing, keys: &Footprint) -> Self {
        let mut place = Place::resume(
            deadline.clone(),
            standing.ticket,
            standing.is_queued.then_some(keys),
        );
        let read = Vec::from_iter(keys.reads.iter().map(|(range, ())| range.clone()));
        // The caller has its own limit, so its attempts count only as far as they lengthen the pause.
        let attempts = standing.retries.min(BACKOFFS_MAX) + 1;
        Self {
            gates: standing
                .has_gates
                .then(|| Gates::resume(&deadline.client, read, place.ticket())),
            place,
            attempts,
            queued_attempts: standing.queued_attempts.min(u32::MAX / 2),
            ..Self::new(deadline, Contender::Detached)
        }
    }

    /// For a commit between two attempts of this transaction. With a new ticket it would wait until this one's places
    /// have expired, and with the same ticket it would end them.
    pub(crate) fn aside(&self) -> Self {
        let mut aside = Self::new(self.deadline.clone(), Contender::Racing);
        aside.shares_turn = self.place.is_queued();
        aside
    }

    /// Gives up the places and gates for the keys `before` that a ticket with the keys `now` would not find again.
    pub(super) fn narrow(&mut self, before: &Footprint, now: &Footprint) {
        self.place.keep_only(now);
        self.gates.take_if(|_| !before.has_reads_of(now));
    }

    /// Ends this call without giving up the places and gates.
    pub(super) fn suspend(self) -> Standing {
        let (ticket, is_queued) = self.place.suspend();
        Standing {
            ticket,
            retries: self.attempts.saturating_sub(1),
            queued_attempts: self.queued_attempts,
            is_queued,
            has_gates: self.gates.is_some_and(Gates::suspend),
        }
    }

    /// Queues before any conflict if the keys' shards were busy lately. True if it had to wait.
    pub(super) async fn queue_if_busy(&mut self, keys: impl Fn() -> Footprint) -> Result<bool, Failure> {
        if self.contender != Contender::Queuing || self.queued_attempts > 0 || !self.place.expects_wait(&keys)
        {
            return Ok(false);
        }
        self.is_admitted = true;
        self.place.wait(&keys(), self.attempts).await
    }

    /// Runs beside the attempt, and returns only if the wait fails.
    fn queue_as_predicted<'a>(&'a mut self, attempt: &'a Attempt) -> BoxFuture<'a, Failure> {
        Box::pin(async move {
            if let Some(prediction) = &attempt.prediction {
                prediction.first_read().await;
                match self.place.wait(&prediction.keys, self.attempts).await {
                    // A refusal, as for lack of rights, may concern keys that this run does not use.
                    Err(failure) if !matches!(failure.end, End::Refused(_)) => return failure,
                    _ => prediction.admit(),
                };
            }
            std::future::pending().await
        })
    }

    /// After a wrong prediction the transaction has yet to queue for its real keys.
    fn end_prediction(&mut self, attempt: &Attempt) {
        if let Some(prediction) = &attempt.prediction
            && prediction.admit()
            && prediction.keys.has_reads_of(&attempt.footprint())
        {
            self.queued_attempts += 1;
        }
    }

    /// The first attempt, or the next after a conflict.
    pub(crate) fn begin(&mut self) -> BoxFuture<'_, Result<Arc<Attempt>, Failure>> {
        Box::pin(async move {
            super::refuse_within_function(&self.deadline.client.cluster)?;
            let left = self.deadline.left();
            let failed = self.latest.take();
            let failed = failed.map(|(attempt, before)| Failed::of(&attempt, before.saturating_sub(left)));
            let attempt = match self.admit(failed.as_ref()).await? {
                (cut, false) => {
                    Attempt::unconfirmed(self.deadline.clone(), cut.into(), self.prediction.take())
                }
                (cut, true) => Attempt::new(self.deadline.clone(), cut.into()),
            };
            self.latest = Some((Arc::clone(&attempt), self.deadline.left()));
            Ok(attempt)
        })
    }

    /// Waits until an attempt may begin. Returns the cut at which it reads, and whether its reads ask the quorum.
    pub(super) async fn admit(&mut self, failed: Option<&Failed>) -> Result<(Cut, bool), Failure> {
        let cut = match failed {
            Some(failed) if !self.is_admitted => self.escalate(failed).await?,
            _ => Cut::default(),
        };
        self.attempts += 1;
        self.queued_attempts += u32::from(self.is_admitted);
        // A reader that has conflicted needs no validation after one confirmed read, or at a cut.
        let is_reader = failed.is_some_and(|failed| !failed.has_writes);
        Ok((cut, !std::mem::take(&mut self.is_admitted) && is_reader))
    }

    /// `None`: the attempt conflicts.
    pub(crate) fn commit<'a>(
        &'a mut self,
        attempt: &'a Attempt,
        terms: Terms,
    ) -> BoxFuture<'a, Result<Option<Committed>, Failure>> {
        Box::pin(async move {
            // Those that it waited for have probably changed what it read.
            if attempt.has_writes() && self.queue_if_busy(|| attempt.footprint()).await? {
                self.deadline.client.shared().counters.retries.add(1);
                return Ok(None);
            }
            self.is_admitted = false;
            let token = match self.shares_turn {
                true => TURN_TOKEN,
                false => self.place.ticket(),
            };
            let done = match commit(attempt, terms, token).await {
                Err(failure) if rests_on_outdated_reads(attempt, &failure).await => None,
                done => done?,
            };
            if attempt.has_writes() && done.as_ref().is_some_and(|done| done.results.is_some()) {
                self.place.note_commit(|| attempt.footprint());
            }
            Ok(done)
        })
    }

    /// Prepares the attempt after a conflict, and returns the cut at which it reads.
    fn escalate<'f>(&'f mut self, failed: &'f Failed) -> BoxFuture<'f, Result<Cut, Failure>> {
        Box::pin(async move {
            let queues =
                failed.has_writes && (self.contender != Contender::Racing || self.attempts >= RACING_WRITES);
            let pause = self.next_pause(failed.took)?;
            // A write that was already in the log can spoil the first attempt behind gates. Opening them would let
            // in the next, so they stay closed for one more.
            let kept = self
                .gates
                .take()
                .filter(|_| queues && self.queued_attempts.is_multiple_of(2));
            if let Some(gates) = kept {
                self.is_admitted = true;
                return self.gates.insert(gates).cut(&self.deadline, Hold::Writes).await;
            }
            if !queues {
                self.place.leave();
            }
            // The queue and then the gates each get one attempt without a pause, which would delay the whole queue.
            if !queues || self.queued_attempts > 1 {
                self.deadline.sleep(pause).await;
            }
            if queues {
                let has_waited = self.place.wait(&failed.keys, self.attempts).await?;
                // An empty queue will not help, and each attempt of such a caller takes more round trips.
                if self.contender == Contender::Detached && !has_waited {
                    self.queued_attempts = self.queued_attempts.max(1);
                }
                self.is_admitted = true;
            }
            let client = &self.deadline.client;
            let read = Vec::from_iter(failed.keys.reads.iter().map(|(range, ())| range.clone()));
            if !failed.has_writes && self.attempts >= OPTIMISTIC_READS {
                Gates::of_reader(client, read)
                    .cut(&self.deadline, Hold::Writes)
                    .await
            } else if queues && self.queued_attempts > 0 && !read.is_empty() {
                // Gates over keys that it only reads are rationed. Shards pause a reader at a pass that holds nothing.
                let written = &failed.keys.writes;
                if read
                    .iter()
                    .any(|range| written.at(&range.start).is_none_or(|(own, ())| own != range))
                {
                    let spans = read.iter().map(|range| (range.clone(), UNKNOWN)).collect();
                    pass(&self.deadline, &spans, 0, Hold::Nothing).await?;
                }
                let gates = Gates::of_writer(client, read, self.place.ticket());
                self.gates.insert(gates).cut(&self.deadline, Hold::Writes).await
            } else {
                Ok(Cut::default())
            }
        })
    }

    /// Backs off in units of the failed attempt's duration, which suits both near and far shards. Fails if
    /// no time or attempt is left.
    fn next_pause(&self, took: Duration) -> Result<Duration, Failure> {
        let shared = self.deadline.client.shared();
        let retry = &shared.config.retry;
        let longest = (took.max(Duration::from_millis(1)) * self.attempts)
            .min(retry.backoff_max.saturating_mul(self.attempts.min(BACKOFFS_MAX)));
        let pause = longest
            .min(self.deadline.left() / 4)
            .mul_f64(shared.random_fraction());
        // A commit that the deadline cuts off would turn a plain failure into an unknown outcome.
        if self.deadline.left() <= pause + took.min(retry.backoff_max) || self.attempts >= retry.attempts_max
        {
            let cause = "other clients changed or locked its keys".to_owned();
            return Err(Failure {
                end: End::Conflict,
                attempts: self.attempts,
                cause,
            });
        }
        shared.counters.retries.add(1);
        Ok(pause)
    }
}
