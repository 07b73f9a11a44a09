//! A transaction's place in the queues of its shards.
//!
//! Its *ticket* is the time at which it began, and stays the same over all attempts. Every shard admits lower
//! tickets first, so all queues are joined at once without a deadlock. No outcome depends on a queue or on
//! the clocks: the commit validates as always.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::future::try_join_all;

use super::deadline::Deadline;
use super::spans::{RangeMap, pieces};
use crate::error::{End, Failure};
use crate::operation::KeyRange;
use crate::proto::{Enqueue, EnqueueResult, KeyRun, reply};
use crate::request::Operation;
use crate::setback::Refusal;

const TIME_MS_MAX: u64 = (1 << 42) - 1;
const RANDOM_BITS: u32 = 18;
/// A transaction stops waiting with this fraction of its deadline left. Otherwise an overlong queue would
/// admit only those that have no time to commit.
const RESERVE_DIVISOR: u32 = 8;

impl Enqueue {
    /// The lowest ticket. Other values of `TxnStep.gate` are only tokens of gates.
    pub const TICKET_MIN: u64 = 0xf << 60;
}

/// The keys that a transaction may read and write.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    pub(super) reads: RangeMap<()>,
    pub(super) writes: RangeMap<()>,
}

/// The transaction leaves its queues when this is dropped.
pub(super) struct Place {
    deadline: Deadline,
    began: Duration,
    ticket: Option<u64>,
    /// A key of each shard in whose queue it may be.
    joined: BTreeMap<u64, Bytes>,
}

impl Footprint {
    pub(super) fn has_reads_of(&self, other: &Self) -> bool {
        self.reads.iter().eq(other.reads.iter())
    }
}

impl Place {
    pub(super) fn new(deadline: Deadline) -> Self {
        Self {
            began: deadline.client.config().clock.now(),
            deadline,
            ticket: None,
            joined: BTreeMap::new(),
        }
    }

    /// Continues the place that another call has left in the queues of `joined`. A ticket of 0 is yet to be drawn.
    pub(super) fn resume(deadline: Deadline, ticket: u64, joined: Option<&Footprint>) -> Self {
        let mut place = Self::new(deadline);
        place.ticket = Some(ticket).filter(|ticket| *ticket >= Enqueue::TICKET_MIN);
        let requests = joined.map(|keys| place.divide(keys)).unwrap_or_default();
        place.joined = requests.into_iter().map(|(shard, it)| (shard, it.key)).collect();
        place
    }

    pub(super) fn is_queued(&self) -> bool {
        !self.joined.is_empty()
    }

    /// Stays in the queues, for a later call. Returns the ticket, and whether it is in any queue.
    pub(super) fn suspend(mut self) -> (u64, bool) {
        self.ticket();
        (
            self.ticket.unwrap_or(0),
            !std::mem::take(&mut self.joined).is_empty(),
        )
    }

    /// Until a host has reported its clock, the transaction counts as the youngest.
    pub(super) fn ticket(&mut self) -> u64 {
        let shared = self.deadline.client.shared();
        self.ticket = self.ticket.or_else(|| {
            let time_ms = shared.hints.latest_clock_ms(self.began)?.min(TIME_MS_MAX);
            Some(Enqueue::TICKET_MIN | (time_ms << RANDOM_BITS) | (shared.random() >> (64 - RANDOM_BITS)))
        });
        self.ticket.unwrap_or(u64::MAX)
    }

    /// Whether this client had to wait when it last queued at a shard of these keys.
    pub(super) fn expects_wait(&self, keys: impl FnOnce() -> Footprint) -> bool {
        let contended = self.deadline.client.cluster.coordinator.contended().clone();
        !contended.is_empty() && self.divide(&keys()).keys().any(|shard| contended.contains(shard))
    }

    /// Waits until all shards admit the transaction. True if another was ahead of it.
    pub(super) fn wait<'f>(
        &'f mut self,
        keys: &'f Footprint,
        attempts: u32,
    ) -> BoxFuture<'f, Result<bool, Failure>> {
        Box::pin(async move {
            let (ticket, requests) = (self.ticket(), self.divide(keys));
            self.joined.retain(|shard, _| !requests.contains_key(shard));
            self.leave();
            self.joined.extend(
                requests
                    .iter()
                    .map(|(shard, request)| (*shard, request.key.clone())),
            );
            let (deadline, mut has_waited) = (&self.deadline, false);
            // Each round also renews the places at the shards that have admitted it.
            loop {
                let calls = Vec::from_iter(requests.values().map(|request| {
                    send(
                        deadline,
                        Enqueue {
                            ticket,
                            ..request.clone()
                        },
                    )
                }));
                let results = try_join_all(calls).await?;
                let mut contended = deadline.client.cluster.coordinator.contended();
                has_waited |= results.iter().any(|result| result.waited);
                for (shard, result) in requests.keys().zip(&results) {
                    if result.waited {
                        contended.insert(*shard);
                    } else if !has_waited {
                        contended.remove(shard);
                    }
                }
                if results.iter().all(|result| !result.blocked) {
                    return Ok(has_waited);
                }
                if deadline.left() <= deadline.client.deadline() / RESERVE_DIVISOR {
                    let cause = "older transactions are still queued for its keys".to_owned();
                    return Err(Failure {
                        end: End::Conflict,
                        attempts,
                        cause,
                    });
                }
            }
        })
    }

    /// Notes a commit. The shards that took part in it end the place by themselves.
    pub(super) fn note_commit(&mut self, keys: impl FnOnce() -> Footprint) {
        if !self.joined.is_empty() {
            let parts = self.divide(&keys());
            self.joined.retain(|shard, _| !parts.contains_key(shard));
        }
    }

    /// Leaves the queues of shards that have none of these keys.
    pub(super) fn keep_only(&mut self, keys: &Footprint) {
        let wanted = self.divide(keys);
        let kept = BTreeMap::from_iter(self.joined.extract_if(.., |shard, _| wanted.contains_key(shard)));
        self.leave();
        self.joined = kept;
    }

    pub(super) fn leave(&mut self) {
        for key in std::mem::take(&mut self.joined).into_values() {
            let request = Enqueue {
                key,
                ticket: self.ticket(),
                ..Enqueue::default()
            };
            let deadline = self.deadline.client.cleanup_deadline();
            self.deadline
                .client
                .detach(Box::pin(async move { send(&deadline, request).await.map(drop) }));
        }
    }

    fn divide(&self, keys: &Footprint) -> BTreeMap<u64, Enqueue> {
        let table = self.deadline.client.cluster.routes.table();
        let mut requests = BTreeMap::<u64, Enqueue>::new();
        for (ranges, is_written) in [(&keys.reads, false), (&keys.writes, true)] {
            for (shard, KeyRange { start, end }) in
                ranges.iter().flat_map(|(range, ())| pieces(&table, range))
            {
                let request = requests.entry(shard).or_default();
                request.key = start.clone();
                let list = if is_written {
                    &mut request.writes
                } else {
                    &mut request.reads
                };
                list.push(KeyRun { start, end });
            }
        }
        requests
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Fails unless the caller has the rights for these keys. Any shard can answer; `key` selects it.
pub(super) async fn check_rights(deadline: &Deadline, key: &Bytes, keys: Footprint) -> Result<(), Failure> {
    let runs = |ranges: &RangeMap<()>| {
        Vec::from_iter(
            ranges
                .iter()
                .cloned()
                .map(|(KeyRange { start, end }, ())| KeyRun { start, end }),
        )
    };
    let (reads, writes) = (runs(&keys.reads), runs(&keys.writes));
    if !reads.is_empty() || !writes.is_empty() {
        send(
            deadline,
            Enqueue {
                key: key.clone(),
                ticket: 0,
                reads,
                writes,
            },
        )
        .await?;
    }
    Ok(())
}

/// A host that finds the keys too long admits everybody.
async fn send(deadline: &Deadline, request: Enqueue) -> Result<EnqueueResult, Failure> {
    match deadline
        .send(Operation::Enqueue(request))
        .await
        .map(|answer| answer.result)
    {
        Ok(reply::Result::Enqueue(result)) => Ok(result),
        Ok(_) => Err(crate::client::misread()),
        Err(Failure {
            end: End::Refused(Refusal::TooLarge),
            ..
        }) => Ok(EnqueueResult::default()),
        Err(failure) => Err(failure),
    }
}
