//! Automatic splits: one queue of keys, whatever the cause.
//!
//! A shard has one migration at a time. So each is split at the median of its queued keys, and its halves go on
//! in parallel, the most urgent origin first. The queue ends with the controller; its causes are then found again.
//!
//! Must hold: no automatic split exceeds `shards.count_max`, or divides a prefix that is kept together.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use godwit_control::confined::Confined;
use godwit_control::proto::MiddleKeyRequest;
use godwit_control::reminder::Reminder;
use godwit_control::sync::lock_unpoisoned as lock;
use ml::partition::sparing_transactions;
use placement::{
    Accepted, HostId, KeyRange, Origin, Placement, Proposal, ProposalKind, Reasons, Refusal, Response, Shard,
    ShardId, SplitCause,
};
use tonic::{Request, Status};

use super::Partitioner;
use super::cuts::{Cut, in_key_order};
use super::oversized::{self, Measured};
use crate::node::Hosts;

const MIDDLE_KEY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a confined shard without a middle key leaves its place in the rounds to others. It may be all one
/// entity.
const INDIVISIBLE_MS: u64 = 60_000;
/// A proposal that could not start after this long is rejected.
const PROPOSAL_LIFE_MS: u64 = 60_000;
/// A key is dropped if it has waited this long: the evidence is stale.
const QUEUE_LIFE_MS: u64 = 24 * 3_600_000;
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The wait after a key's first proposal, and how often it doubles.
const RETRY_MS: u64 = 500;
const DOUBLINGS_MAX: u32 = 7;
/// Splits in progress at once. Dozens, each with a new file and an election, can starve a small host's heartbeats.
const SPLITS_MAX: usize = 4;
/// One part in this many of `shards.count_max` is left to splits by size and load.
const RESERVED_PART: u64 = 8;
/// A shard's key index may take one part in this many of the smallest host's memory, so that it can still move.
const INDEX_PART: u64 = 8;
/// Keeps one host with a tiny limit from shattering the shards.
const INDEX_BYTES_MIN: u64 = 16 << 20;

/// The cuts that are still to be made, by key.
#[derive(Debug, Default)]
pub(super) struct SplitQueue(BTreeMap<Vec<u8>, Queued>);

#[derive(Debug)]
struct Queued {
    cut: Cut,
    since_ms: u64,
    attempts: u32,
    /// Not proposed again before this time.
    retry_ms: u64,
}

impl Queued {
    /// More groups take more CPU time, so splits for locality stay in the queue during a shortage.
    fn is_held(&self, cpu_shortage: Duration) -> bool {
        !cpu_shortage.is_zero() && matches!(self.cut.cause, SplitCause::Affinity | SplitCause::Model)
    }

    fn is_imminent(&self, cpu_shortage: Duration, now_ms: u64) -> bool {
        now_ms < self.since_ms + PROPOSAL_LIFE_MS && !self.is_held(cpu_shortage)
    }
}

impl SplitQueue {
    fn within(&self, range: &KeyRange) -> Vec<&Queued> {
        let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let queued = self.0.range::<Vec<u8>, _>((Bound::Excluded(&range.start), end));
        queued.map(|(_, queued)| queued).collect()
    }

    fn has_size_cut(&self, range: &KeyRange) -> bool {
        let mut queued = self.within(range).into_iter();
        queued.any(|queued| queued.cut.cause == SplitCause::Size)
    }

    /// An accepted split may still be rejected before it starts, so its key stays until it is a boundary.
    fn note_attempt(&mut self, key: &[u8], response: Option<Response>, now_ms: u64) {
        if let Some(
            Response::Accepted(Accepted::Shadowed | Accepted::Unchanged)
            | Response::Refused(Refusal::KeptTogether(_) | Refusal::Invalid(_)),
        ) = response
        {
            self.0.remove(key);
        } else if let Some(queued) = self.0.get_mut(key) {
            queued.retry_ms = now_ms + (RETRY_MS << queued.attempts.min(DOUBLINGS_MAX));
            queued.attempts += 1;
        }
    }

    fn prune(&mut self, state: &Placement, now_ms: u64) {
        self.0
            .retain(|_, queued| now_ms < queued.since_ms + QUEUE_LIFE_MS);
        for shard in state.native_shards() {
            self.0.remove(&shard.range.start);
        }
    }
}

impl Partitioner {
    /// Queues splits at those of `keys` that part no keys that transactions often use together.
    pub(crate) fn request_splits(
        &self,
        keys: impl IntoIterator<Item = Vec<u8>>,
        cause: SplitCause,
        reason: &str,
    ) {
        let mut keys = Vec::from_iter(keys);
        keys.sort();
        let ranges = Vec::from_iter(self.term.state().native_shards().map(|shard| shard.range.clone()));
        let spared = ranges.iter().flat_map(|range| {
            let within = keys.iter().map(Vec::as_slice).filter(|key| range.contains(key));
            sparing_transactions(&lock(&self.loads).of(range).sample, within.collect())
        });
        let cuts = spared.map(|at| Cut {
            at: at.to_vec(),
            cause,
            reason: reason.to_owned(),
        });
        self.queue_cuts(cuts.collect());
    }

    /// The splits that are queued or in progress.
    pub(crate) fn pending_splits(&self) -> usize {
        lock(&self.splits).0.len()
    }

    /// The shards that are about to be split. Moving one now would delay that, for a mix of keys that will not last.
    pub(crate) fn splitting(&self, state: &Placement, cpu_shortage: Duration) -> Vec<ShardId> {
        let (queue, now_ms) = (lock(&self.splits), self.term.now_ms());
        let is_imminent = |queued: &Queued| queued.is_imminent(cpu_shortage, now_ms);
        let waiting = state
            .native_shards()
            .filter(|shard| queue.within(&shard.range).into_iter().any(is_imminent));
        waiting.map(|shard| shard.id).collect()
    }

    /// Queues cuts in their order, while there is room for more shards.
    pub(super) fn queue_cuts(&self, mut cuts: Vec<Cut>) {
        let (state, now_ms) = (self.term.state(), self.term.now_ms());
        let shards = in_key_order(&state);
        let range_of = |key: &[u8]| {
            let after = shards.partition_point(|shard| shard.range.start.as_slice() <= key);
            shards[..after].last().map(|shard| &shard.range)
        };
        let mut queue = lock(&self.splits);
        queue.prune(&state, now_ms);
        // Entities get their locality by moving between slots. A cut among confined keys rests on names from
        // before the rule.
        let confined = Confined::of(&state);
        cuts.retain(|cut| {
            !matches!(cut.cause, SplitCause::Affinity | SplitCause::Model)
                || state.collections().owner_of(&cut.at).is_none() && !confined.contains(&cut.at)
        });
        // A shard that waits for its splits is judged again in every window, with slightly different keys.
        cuts.retain(|cut| {
            range_of(&cut.at).is_some_and(|range| {
                queue
                    .within(range)
                    .iter()
                    .all(|queued| queued.cut.cause != cut.cause)
            })
        });
        for cut in cuts {
            let at = range_of(&cut.at).and_then(|range| state.splitting().split_key(range, cut.at.clone()));
            if let Some(at) = at.filter(|_| self.has_room(&state, shards.len() + queue.0.len(), cut.cause)) {
                queue.0.insert(
                    at.clone(),
                    Queued {
                        cut: Cut { at, ..cut },
                        since_ms: now_ms,
                        attempts: 0,
                        retry_ms: 0,
                    },
                );
            }
        }
    }

    pub(super) fn has_room(&self, state: &Placement, shards: usize, cause: SplitCause) -> bool {
        let count_max = self.term.config().shards.shards_max(state);
        let reserved = match cause {
            SplitCause::Affinity | SplitCause::Model => count_max / RESERVED_PART,
            _ => 0,
        };
        (shards as u64) < count_max - reserved
    }

    /// Works through the queue for as long as this controller is in control.
    pub(crate) async fn make_splits(&self) {
        loop {
            tokio::time::sleep(ROUND_PAUSE).await;
            if self.pending_splits() == 0 {
                continue;
            }
            let (mut keys, mut proposals) = (Vec::new(), Vec::new());
            for (key, proposal) in self.next_splits() {
                // As a proposal it would keep other splits waiting, and its shard from leaving the full host.
                if self.migrator.split_shortage(proposal.shard).await.is_some() {
                    lock(&self.splits).note_attempt(&key, None, self.term.now_ms());
                } else {
                    keys.push(key);
                    proposals.push(proposal);
                }
            }
            for (key, response) in keys.into_iter().zip(self.migrator.propose_all(proposals).await) {
                lock(&self.splits).note_attempt(&key, response, self.term.now_ms());
            }
        }
    }

    fn next_splits(&self) -> Vec<(Vec<u8>, Proposal)> {
        let cpu_shortage = self.observer.cpu_shortage();
        let (state, now_ms) = (self.term.state(), self.term.now_ms());
        let mut queue = lock(&self.splits);
        queue.prune(&state, now_ms);
        // Each refusal would be an entry of the placement log. Other causes recur in every window, but a
        // training may never fall within the maintenance hours.
        let may_start = |cut: &Cut| {
            let origin = cut.cause.origin();
            !state.limits().paused.contains(&origin) && (!origin.is_speculative() || state.in_hours(now_ms))
        };
        queue.0.retain(|_, Queued { cut, .. }| {
            may_start(cut) || cut.cause == SplitCause::Model && state.partitions_by_affinity()
        });
        let active = state
            .active_migrations()
            .filter(|migration| migration.split.is_some())
            .count();
        let next = state
            .native_shards()
            .filter(|shard| is_idle(shard))
            .filter_map(|shard| {
                let mut queued = queue.within(&shard.range);
                queued.retain(|queued| may_start(&queued.cut) && !queued.is_held(cpu_shortage));
                let median = queued
                    .get(queued.len() / 2)
                    .filter(|median| median.retry_ms <= now_ms)?;
                let Cut { at, cause, reason } = median.cut.clone();
                let kind = ProposalKind::Split { at: at.clone() };
                Some((
                    at,
                    self.reshaping(&state, shard, kind, cause.origin(), cause.as_str(), reason),
                ))
            });
        let mut next = Vec::from_iter(next);
        next.sort_by_key(|(_, proposal)| proposal.origin);
        let mut large = lock(&self.large_splits);
        large.observe(active, now_ms);
        if !next.is_empty() {
            let (whole, max) = self.index_sizes();
            next.retain(|(_, Proposal { shard, .. })| {
                whole.get(shard) <= Some(&(max / 4)) || large.admit(self.observer.headroom(*shard), now_ms)
            });
        }
        next.truncate(SPLITS_MAX.saturating_sub(active));
        next
    }

    /// A proposal for a split, or for a step towards a merge.
    pub(super) fn reshaping(
        &self,
        state: &Placement,
        shard: &Shard,
        kind: ProposalKind,
        origin: Origin,
        policy: &str,
        text: String,
    ) -> Proposal {
        let now_ms = self.term.now_ms();
        Proposal {
            shard: shard.id,
            kind,
            basis: shard.epoch,
            origin,
            expires_ms: now_ms + PROPOSAL_LIFE_MS,
            reasons: Reasons {
                policy: policy.to_owned(),
                text,
                ..Reasons::default()
            },
            window: state.window(),
            now_ms,
        }
    }

    /// Queues a split for the largest of the shards that hold more than they should.
    pub(crate) async fn split_large(&self, failures: &mut Reminder) {
        for (shard, home, address, reason) in self.oversized() {
            match middle_key(self.term.hosts(), shard, home, &address).await {
                Ok(Some(key)) if !key.is_empty() => self.queue_cuts(vec![Cut {
                    at: key.into(),
                    cause: SplitCause::Size,
                    reason,
                }]),
                Ok(Some(_)) => self.note_indivisible(shard),
                Err(status) if failures.is_due("middle key", self.term.uptime()) => {
                    tracing::warn!(%shard, %home, error = status.message(), "a large shard is not split: the search for its middle key failed")
                }
                Ok(None) | Err(_) => {}
            }
        }
    }

    fn note_indivisible(&self, shard: ShardId) {
        let state = self.term.state();
        if state
            .shard(shard)
            .is_some_and(|it| Confined::of(&state).overlaps(&it.range))
        {
            lock(&self.indivisible_ms).insert(shard, self.term.now_ms());
        }
    }

    /// The memory that each shard's live keys take, and the most that they should.
    pub(super) fn index_sizes(&self) -> (BTreeMap<ShardId, u64>, u64) {
        let hosts = self.observer.readings().hosts.into_values();
        let smallest = hosts
            .filter_map(|reading| Some(reading.memory?.alarm_bytes))
            .min();
        let max = smallest.map_or(u64::MAX, |bytes| (bytes / INDEX_PART).max(INDEX_BYTES_MIN));
        (self.observer.largest(|view| view.live_index_bytes), max)
    }

    /// Shard, home, its address and the reason; the largest first.
    fn oversized(&self) -> Vec<(ShardId, HostId, String, String)> {
        let (indexes, index_max) = self.index_sizes();
        let sizes = self.observer.shard_bytes();
        let state = self.term.state();
        if !self.has_room(&state, state.native_shards().count(), SplitCause::Size) {
            return Vec::new();
        }
        let queue = lock(&self.splits);
        let (dividing, others): (Vec<&Shard>, Vec<&Shard>) = state
            .native_shards()
            .partition(|shard| queue.has_size_cut(&shard.range) || is_dividing(&state, shard));
        let lowest_bytes_max = self.term.config().shards.lowest_bytes_max();
        let mut indivisible = lock(&self.indivisible_ms);
        indivisible.retain(|_, at_ms| self.term.now_ms() < *at_ms + INDIVISIBLE_MS);
        let others = others
            .into_iter()
            .filter(|shard| !indivisible.contains_key(&shard.id));
        let candidates = others.filter_map(|shard| {
            let (bytes, index_bytes) = (
                *sizes.get(&shard.id)?,
                indexes.get(&shard.id).copied().unwrap_or(0),
            );
            let may_exceed = bytes > lowest_bytes_max || index_bytes > index_max;
            (may_exceed && is_idle(shard) && shard.home_host().is_some() && is_divisible(&state, shard))
                .then_some(Measured {
                    shard: shard.id,
                    bytes,
                    index_bytes,
                })
        });
        let shards = (state.data_shards().count() + dividing.len()) as u64;
        let limit = self.term.config().shards.size_limit(&state);
        let chosen = oversized::choose(candidates.collect(), shards, limit, index_max);
        let located = chosen.into_iter().filter_map(|(shard, reason)| {
            let home = state.host(state.shard(shard)?.home_host()?)?;
            Some((shard, home.id, home.address.clone(), reason))
        });
        located.collect()
    }
}

/// A shard that is all one kept prefix must not take the others' place in every round.
fn is_divisible(state: &Placement, shard: &Shard) -> bool {
    let second_key = [&shard.range.start[..], &[0]].concat();
    state.splitting().split_key(&shard.range, second_key).is_some()
}

/// Whether a split of it has yet to add its shard to the state.
fn is_dividing(state: &Placement, shard: &Shard) -> bool {
    let plan = shard.active.and_then(|id| state.migration(id)?.split.as_ref());
    plan.is_some_and(|plan| state.shard(plan.shard).is_none())
}

pub(super) fn is_idle(shard: &Shard) -> bool {
    shard.is_established() && shard.active.is_none()
}

/// Where the data of a shard parts in two halves, as its home says; empty: nowhere. `None`: it is still searching,
/// and a later call gets the result.
pub async fn middle_key(
    hosts: &dyn Hosts,
    shard: ShardId,
    home: HostId,
    address: &str,
) -> Result<Option<Bytes>, Status> {
    let control = hosts.control(address);
    let mut control = control.map_err(|e| Status::unavailable(e.to_string()))?;
    let mut request = Request::new(MiddleKeyRequest {
        cluster_id: hosts.cluster_id().unwrap_or_default(),
        to_host: home.0,
        shard_id: shard.0,
    });
    request.set_timeout(MIDDLE_KEY_TIMEOUT);
    let reply = control.middle_key(request).await?.into_inner();
    Ok((!reply.is_searching).then_some(reply.key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_that_waits_for_cpu_does_not_keep_its_shard_from_moving() {
        let is_imminent = |cause, wait_ms| {
            let cut = Cut {
                at: b"m".to_vec(),
                cause,
                reason: String::new(),
            };
            let queued = Queued {
                cut,
                since_ms: 0,
                attempts: 0,
                retry_ms: 0,
            };
            queued.is_imminent(Duration::from_millis(wait_ms), 1)
        };
        assert!(is_imminent(SplitCause::Model, 0) && is_imminent(SplitCause::Size, 5));
        assert!(!is_imminent(SplitCause::Model, 5) && !is_imminent(SplitCause::Affinity, 5));
    }
}
