//! Consistent cuts: for each piece of some ranges a revision, all of which held at one instant.
//!
//! Each pass asks every shard whether its pieces are unchanged since the pass before and free of write locks.
//! If all are, they had these contents between the two passes. A transaction that had committed by then was
//! prepared everywhere, so it is either included whole or would have shown as a lock or a change.
//!
//! Gates make the passes agree under load. No result depends on them, or on their timing:
//!
//! 1. **Drain.** They delay only prepares, until no write lock is left.
//! 2. **Close.** They delay all writes, and each home answers once the writes that had passed its gate are applied. The
//!    requests are timed so that the replies arrive together, which closes the near homes last.
//! 3. **Confirm.** After the last reply, the request that asks a home again also opens its gate.
//!
//! So a home pauses for its own round trip to the reader, and not for that of the farthest.

mod seeded;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::try_join_all;

use super::deadline::Deadline;
use super::spans::{RangeMap, between, reads_by_shard};
use crate::client::{Client, misread};
use crate::dispatch::Answer;
use crate::error::{End, Failure};
use crate::operation::KeyRange;
use crate::proto::{Hold, KeyRun, ReadSpan, Validate, reply};
use crate::request::Operation;
use crate::seeded_bug;
use crate::watch::common;

/// A revision that is never valid.
pub(super) const UNKNOWN: u64 = u64::MAX;
/// Passes that wait for locks behind closed gates. Locks that outlast them wait for recovery, or for those
/// gates.
const DRAINS_MAX: u32 = 7;
/// A reader's timed closings that may meet a lock. After these, or after one failed confirmation, its gates close at once
/// and stay closed until two passes agree. That also works beside other readers and expiring keys, with hosts that answer
/// before earlier writes are applied, and where a gate expires within two round trips.
const TIMED_CLOSINGS_MAX: u32 = 3;

/// Ranges with revisions.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cut(pub(super) RangeMap<u64>);

/// The gates over some ranges. They are opened when this is dropped.
pub(super) struct Gates {
    client: Client,
    token: u64,
    ranges: RangeMap<u64>,
    may_be_closed: bool,
    timed_closings_left: u32,
    /// The shortest seen, by shard. A longer one includes a connection's setup, an election or the reader's pause.
    round_trips: ByShard,
    lost: Lost,
    /// As in the last pass.
    pub(super) undecided: Vec<KeyRange>,
    /// The highest of the last pass.
    pub(super) append_floor: u64,
}

/// Ranges that a cut leaves out. It passes the locks of the transactions that have their anchors there.
#[derive(Default)]
struct Lost {
    ranges: Vec<KeyRun>,
    /// The shards that have shown a lock. Only they get the ranges, which may be many.
    told: BTreeSet<u64>,
}

/// What all shards answered.
pub(super) struct Pass {
    pub(super) is_current: bool,
    /// The ids of the shards with a write lock.
    locked: Vec<u64>,
    /// The pieces in which locks were passed.
    undecided: Vec<KeyRange>,
    pub(super) revisions: RangeMap<u64>,
    append_floor: u64,
    round_trips: ByShard,
}

impl Pass {
    fn is_locked(&self) -> bool {
        !self.locked.is_empty()
    }
}

type ByShard = BTreeMap<u64, Duration>;

/// When the requests of a pass leave.
#[derive(Clone, Copy)]
enum Pace {
    AtOnce,
    /// So that the replies arrive together.
    Timed,
}

impl Gates {
    /// For a reader. Its token is below every writer's, so it holds them all.
    pub(super) fn of_reader(client: &Client, ranges: Vec<KeyRange>) -> Self {
        Self {
            client: client.clone(),
            token: (client.shared().random() >> 1) | 1,
            ranges: ranges.into_iter().map(|range| (range, UNKNOWN)).collect(),
            may_be_closed: false,
            timed_closings_left: TIMED_CLOSINGS_MAX,
            round_trips: BTreeMap::new(),
            lost: Lost::default(),
            append_floor: 0,
            undecided: Vec::new(),
        }
    }

    /// For a reader of the `keys` outside `lost`.
    pub(super) fn without(client: &Client, keys: KeyRange, lost: &[KeyRange]) -> Self {
        let mut gates = Self::of_reader(client, vec![keys]);
        lost.iter().for_each(|range| gates.ranges.remove(range));
        let disjoint = RangeMap::from_iter(lost.iter().map(|range| (range.clone(), ())));
        let runs = disjoint.iter().map(|(range, ())| KeyRun {
            start: range.start.clone(),
            end: range.end.clone(),
        });
        gates.lost.ranges = runs.collect();
        gates
    }

    /// For a transaction that keeps them closed until it has committed.
    pub(super) fn of_writer(client: &Client, ranges: Vec<KeyRange>, ticket: u64) -> Self {
        let mut gates = Self::of_reader(client, ranges);
        (gates.token, gates.timed_closings_left) = (ticket, 0);
        gates
    }

    /// A writer's gates that another call has left closed.
    pub(super) fn resume(client: &Client, ranges: Vec<KeyRange>, ticket: u64) -> Self {
        let mut gates = Self::of_writer(client, ranges, ticket);
        gates.may_be_closed = true;
        gates
    }

    /// Leaves them as they are, for a later call. True if they may be closed.
    pub(super) fn suspend(mut self) -> bool {
        std::mem::take(&mut self.may_be_closed)
    }

    /// Takes a cut. The first two passes use `hold`, so idle ranges can have their cut without any gate.
    pub(super) async fn cut(&mut self, deadline: &Deadline, mut hold: Hold) -> Result<Cut, Failure> {
        let (mut revisions, mut attempts, mut drains) = (self.ranges.clone(), 0, 0);
        loop {
            let found = match hold {
                Hold::Writes if self.timed_closings_left > 0 => {
                    self.close_and_confirm(deadline, &revisions).await?
                }
                _ => self.set(deadline, &revisions, hold, Pace::AtOnce).await?,
            };
            let is_locked = found.is_locked();
            self.append_floor = found.append_floor;
            (revisions, self.undecided) = (found.revisions, found.undecided);
            attempts += 1;
            // Seeded bug B60: a cut from one pass.
            if found.is_current || seeded_bug::is_on("B60") && !is_locked {
                return Ok(Cut(revisions));
            }
            let pause = match (is_locked, drains) {
                (false, _) | (_, 0) => Duration::ZERO,
                _ => Duration::from_millis(1 << drains),
            };
            (hold, drains) = match is_locked {
                true if drains == DRAINS_MAX => (Hold::Nothing, drains + 1),
                true => (Hold::Prepares, drains % (DRAINS_MAX + 1) + 1),
                false if attempts == 1 => (hold, 0),
                false => (Hold::Writes, 0),
            };
            if deadline.left() <= pause {
                let cause =
                    "no consistent cut: keys kept changing, or stayed locked by a transaction".to_owned();
                return Err(Failure {
                    end: End::Deadline,
                    attempts,
                    cause,
                });
            }
            if !pause.is_zero() {
                deadline.sleep(pause).await;
            }
        }
    }

    /// Returns the last pass that it made.
    async fn close_and_confirm(
        &mut self,
        deadline: &Deadline,
        reads: &RangeMap<u64>,
    ) -> Result<Pass, Failure> {
        self.timed_closings_left -= 1;
        if let Some(wrong) = seeded::close_and_confirm(self, deadline, reads) {
            return wrong.await;
        }
        let closed = self.set(deadline, reads, Hold::Writes, Pace::Timed).await?;
        if closed.is_current || closed.is_locked() {
            return Ok(closed);
        }
        self.timed_closings_left = 0;
        self.set(deadline, &closed.revisions, Hold::Nothing, Pace::AtOnce)
            .await
    }

    /// One pass, which sets the gates.
    async fn set(
        &mut self,
        deadline: &Deadline,
        reads: &RangeMap<u64>,
        hold: Hold,
        pace: Pace,
    ) -> Result<Pass, Failure> {
        let delays = match pace {
            Pace::AtOnce => BTreeMap::new(),
            Pace::Timed => delays(&self.round_trips),
        };
        self.may_be_closed |= hold != Hold::Nothing;
        let found = delayed_pass(deadline, reads, self.token, hold, &delays, &self.lost).await?;
        self.lost.told.extend(&found.locked);
        self.may_be_closed = hold != Hold::Nothing;
        let shortest = |(&shard, &took): (&u64, &Duration)| {
            (
                shard,
                self.round_trips
                    .get(&shard)
                    .map_or(took, |known| took.min(*known)),
            )
        };
        self.round_trips = found.round_trips.iter().map(shortest).collect();
        Ok(found)
    }
}

/// How long each request waits, so that all replies arrive together.
fn delays(round_trips: &ByShard) -> ByShard {
    let longest = round_trips.values().max().copied().unwrap_or_default();
    let delays = round_trips.iter().map(|(shard, own)| (*shard, longest - *own));
    // A timer takes a millisecond at least.
    delays.filter(|(_, delay)| delay.as_millis() > 0).collect()
}

impl Drop for Gates {
    fn drop(&mut self) {
        if self.may_be_closed {
            let (deadline, token, ranges) = (
                self.client.cleanup_deadline(),
                self.token,
                std::mem::take(&mut self.ranges),
            );
            self.client.detach(Box::pin(async move {
                pass(&deadline, &ranges, token, Hold::Nothing).await.map(drop)
            }));
        }
    }
}

/// Validates reads at all their shards, and sets the gates with this token.
pub(super) async fn pass(
    deadline: &Deadline,
    reads: &RangeMap<u64>,
    gate: u64,
    hold: Hold,
) -> Result<Pass, Failure> {
    delayed_pass(deadline, reads, gate, hold, &ByShard::new(), &Lost::default()).await
}

async fn delayed_pass(
    deadline: &Deadline,
    reads: &RangeMap<u64>,
    gate: u64,
    hold: Hold,
    delays: &ByShard,
    lost: &Lost,
) -> Result<Pass, Failure> {
    let parts = reads_by_shard(&deadline.client.cluster.routes.table(), reads);
    let calls = Vec::from_iter(parts.iter().map(|(shard, part)| {
        let request = Validate {
            spans: part.reads.clone(),
            gate,
            hold: hold.into(),
            lost: match lost.told.contains(shard) {
                true => lost.ranges.clone(),
                false => Vec::new(),
            },
            ..Validate::default()
        };
        send_after(deadline, delays.get(shard).copied(), request)
    }));
    let mut pass = Pass {
        is_current: true,
        locked: Vec::new(),
        undecided: Vec::new(),
        revisions: RangeMap::default(),
        append_floor: 0,
        round_trips: BTreeMap::new(),
    };
    for ((answer, took), (shard, part)) in try_join_all(calls).await?.into_iter().zip(parts) {
        let reply::Result::Validate(mut result) = answer.result else {
            return Err(misread());
        };
        // Seeded bug B65: a cut's confirmation compares revisions, and ignores locks.
        if seeded_bug::is_on("B65")
            && gate != 0
            && hold == Hold::Nothing
            && part.reads.iter().all(|read| read.revision == answer.revision)
        {
            (result.current, result.locked) = (true, false);
        }
        pass.is_current &= result.current;
        pass.append_floor = pass.append_floor.max(result.append_floor);
        pass.locked.extend(result.locked.then_some(shard));
        pass.round_trips.insert(shard, took);
        for ReadSpan { start, end, .. } in part.reads {
            let range = KeyRange { start, end };
            // After a split, the revision says nothing of the keys that the other half took.
            let answered = common(&range, &between(&answer.shard.start, &answer.shard.end));
            let revision = if answered.as_ref() == Some(&range) {
                answer.revision
            } else {
                UNKNOWN
            };
            pass.undecided.extend(result.undecided.then(|| range.clone()));
            pass.revisions.insert(range, revision);
        }
    }
    Ok(pass)
}

/// Also returns how long the answer took.
async fn send_after(
    deadline: &Deadline,
    delay: Option<Duration>,
    request: Validate,
) -> Result<(Answer, Duration), Failure> {
    if let Some(delay) = delay {
        deadline.sleep(delay.min(deadline.left() / 2)).await;
    }
    let clock = &deadline.client.config().clock;
    let sent = clock.now();
    let answer = deadline.send(Operation::Validate(request)).await?;
    Ok((answer, clock.now().saturating_sub(sent)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_homes_are_closed_last() {
        let by_shard = |ms: &[(u64, u64)]| {
            ms.iter()
                .map(|&(shard, ms)| (shard, Duration::from_millis(ms)))
                .collect()
        };
        let round_trips: ByShard = by_shard(&[(1, 1), (2, 100), (3, 200), (4, 200)]);
        assert_eq!(delays(&round_trips), by_shard(&[(1, 199), (2, 100)]));
    }
}
