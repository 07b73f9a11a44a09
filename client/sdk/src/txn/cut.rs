//! Consistent cuts: for each piece of some ranges a revision, all of which held at one instant.
//!
//! Each pass asks every shard whether its pieces are unchanged since the pass before and free of write locks.
//! If all are, they had these contents between the two passes. A transaction that had committed by then was
//! prepared everywhere, so it is either included whole or would have shown as a lock or a change.
//!
//! Gates make the passes agree under load: they delay prepares until the locks have drained, then all writes.
//! No result depends on them.

use std::time::Duration;

use futures_util::future::try_join_all;

use super::budget::Budget;
use super::spans::{RangeMap, between, reads_by_shard};
use crate::client::{Client, misread};
use crate::error::{End, Failure};
use crate::operation::KeyRange;
use crate::proto::{Hold, ReadSpan, Validate, reply};
use crate::request::Operation;
use crate::seeded_bug;
use crate::watch::common;

/// A revision that is never valid.
const UNKNOWN: u64 = u64::MAX;
/// Passes that wait for locks behind closed gates. Locks that outlast them wait for recovery, or for those
/// gates.
const DRAINS_MAX: u32 = 7;

/// Ranges with revisions.
#[derive(Debug, Default)]
pub(crate) struct Cut(pub(super) RangeMap<u64>);

/// The gates over some ranges. They are opened when this is dropped.
pub(super) struct Gates {
    client: Client,
    token: u64,
    ranges: RangeMap<u64>,
    were_closed: bool,
}

/// What all shards answered.
pub(super) struct Pass {
    pub(super) is_current: bool,
    is_locked: bool,
    revisions: RangeMap<u64>,
}

impl Gates {
    /// For a reader. Its token is below every writer's, so it holds them all.
    pub(super) fn of_reader(client: &Client, ranges: Vec<KeyRange>) -> Self {
        Self {
            client: client.clone(),
            token: (client.shared().random() >> 1) | 1,
            ranges: ranges.into_iter().map(|range| (range, UNKNOWN)).collect(),
            were_closed: false,
        }
    }

    /// For a transaction that keeps them closed until it has committed.
    pub(super) fn of_writer(client: &Client, ranges: Vec<KeyRange>, ticket: u64) -> Self {
        let mut gates = Self::of_reader(client, ranges);
        gates.token = ticket;
        gates
    }

    /// Takes a cut. The first two passes use `hold`.
    pub(super) async fn cut(&mut self, budget: &Budget, mut hold: Hold) -> Result<Cut, Failure> {
        let (mut revisions, mut attempts, mut drains) = (self.ranges.clone(), 0, 0);
        loop {
            self.were_closed |= hold != Hold::Nothing;
            let found = pass(budget, &revisions, self.token, hold).await?;
            revisions = found.revisions;
            attempts += 1;
            // Seeded bug B60: a cut from one pass.
            if found.is_current || seeded_bug::is_on("B60") && !found.is_locked {
                return Ok(Cut(revisions));
            }
            let pause = match (found.is_locked, drains) {
                (false, _) | (_, 0) => Duration::ZERO,
                _ => Duration::from_millis(1 << drains),
            };
            (hold, drains) = match found.is_locked {
                true if drains == DRAINS_MAX => (Hold::Nothing, drains + 1),
                true => (Hold::Prepares, drains % (DRAINS_MAX + 1) + 1),
                false if attempts == 1 => (hold, 0),
                false => (Hold::Writes, 0),
            };
            if budget.left() <= pause {
                let cause =
                    "no consistent cut: keys kept changing, or stayed locked by a transaction".to_owned();
                return Err(Failure {
                    end: End::Deadline,
                    attempts,
                    cause,
                });
            }
            if !pause.is_zero() {
                budget.sleep(pause).await;
            }
        }
    }
}

impl Drop for Gates {
    fn drop(&mut self) {
        if self.were_closed {
            let (budget, token, ranges) = (
                self.client.cleanup_budget(),
                self.token,
                std::mem::take(&mut self.ranges),
            );
            self.client.detach(Box::pin(async move {
                pass(&budget, &ranges, token, Hold::Nothing).await.map(drop)
            }));
        }
    }
}

/// Validates reads at all their shards, and sets the gates with this token.
pub(super) async fn pass(
    budget: &Budget,
    reads: &RangeMap<u64>,
    gate: u64,
    hold: Hold,
) -> Result<Pass, Failure> {
    let parts = reads_by_shard(&budget.client.cluster.routes.table(), reads);
    let requests = parts.values().map(|part| Validate {
        spans: part.reads.clone(),
        gate,
        hold: hold.into(),
        ..Validate::default()
    });
    let calls = Vec::from_iter(requests.map(|request| budget.send(Operation::Validate(request))));
    let mut pass = Pass {
        is_current: true,
        is_locked: false,
        revisions: RangeMap::default(),
    };
    for (answer, part) in try_join_all(calls).await?.into_iter().zip(parts.into_values()) {
        let reply::Result::Validate(result) = answer.result else {
            return Err(misread());
        };
        pass.is_current &= result.current;
        pass.is_locked |= result.locked;
        for ReadSpan { start, end, .. } in part.reads {
            let range = KeyRange { start, end };
            // After a split, the revision says nothing of the keys that the other half took.
            let answered = common(&range, &between(&answer.shard.start, &answer.shard.end));
            let revision = if answered.as_ref() == Some(&range) {
                answer.revision
            } else {
                UNKNOWN
            };
            pass.revisions.insert(range, revision);
        }
    }
    Ok(pass)
}
