//! Automatic merges: of cuts that no longer pay, within prefixes that are kept together, of the shards that entities
//! have given up, and of small shards.
//!
//! A merge copies the upper shard's rows and pauses both shards, so a cut is undone only if that shard is small.
//!
//! Must hold: only `shards.bytes_min` merges across a boundary that the cluster did not choose itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use godwit_control::sync::lock_unpoisoned as lock;
use placement::{HostState, Origin, Placement, Proposal, ProposalKind, Shard, ShardId, SplitCause};

use super::Partitioner;
use super::cuts::in_key_order;
use super::loads::windows_per_day;
use super::splits::is_idle;
use crate::config::Settings;

/// The most that is copied to undo a cut.
const ABSORBED_BYTES_MAX: u64 = 8 << 20;
/// How long a merge of any size may wait for its hosts to copy ahead.
pub const MERGE_PROPOSAL_LIFE_MS: u64 = 600_000;
/// Between two rounds, unless a window is shorter.
const ROUND_PAUSE_MS: u64 = 5_000;
/// Pairs that are worked on at once.
const PAIRS_MAX: usize = 4;
/// Proposals for one merge before it waits another day, in case that they keep failing.
const STEPS_MAX: u32 = 16;

/// The boundaries that the last review found needless, by key.
#[derive(Debug, Default)]
pub(super) struct Needless {
    boundaries: BTreeMap<Vec<u8>, Progress>,
    /// Whether the last training gained nothing from the model's ranges.
    includes_model: bool,
    merging: BTreeSet<ShardId>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// Consecutive reviews that found it needless.
    windows: u64,
    steps: u32,
    /// Whether one of its shards was merged since the last review.
    is_outdated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MergeCause {
    KeptTogether,
    Needless,
    Released,
    Small,
}

impl Partitioner {
    /// Says whether the model gains from the ranges that it asked for. They are kept until this is `false`.
    pub(crate) fn set_model_ranges_pay(&self, pay: bool) {
        lock(&self.needless).includes_model = !pay;
    }

    /// The shards that are on their way to a merge. The planner must leave them alone, or it undoes each step.
    pub(crate) fn merging(&self) -> BTreeSet<ShardId> {
        lock(&self.needless).merging.clone()
    }

    pub(super) fn note_needless(&self, keys: BTreeSet<Vec<u8>>) {
        let boundaries = &mut lock(&self.needless).boundaries;
        boundaries.retain(|key, progress| keys.contains(key) && progress.steps < STEPS_MAX);
        for key in keys {
            let progress = boundaries.entry(key).or_default();
            (progress.windows, progress.is_outdated) = (progress.windows + 1, false);
        }
    }

    /// Proposes the next step of each merge that is due, for as long as this controller is in control.
    pub(crate) async fn make_merges(&self) {
        let pause_ms = self.term.config().profiler.real_window_ms().min(ROUND_PAUSE_MS);
        loop {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            self.migrator.propose_all(self.merge_steps()).await;
        }
    }

    fn merge_steps(&self) -> Vec<Proposal> {
        let sizes = self.observer.shard_bytes();
        let (indexes, index_max) = self.index_sizes();
        let state = self.term.state();
        let mut needless = lock(&self.needless);
        needless.merging.clear();
        let shards = in_key_order(&state);
        let (mut proposals, mut pairs) = (Vec::new(), shards.windows(2));
        while let Some(&[lower, upper]) = pairs.next()
            && needless.merging.len() < 2 * PAIRS_MAX
        {
            let cause = needless.cause(
                &state,
                [lower, upper],
                &sizes,
                self.term.config(),
                self.term.now_ms(),
            );
            let Some(cause) = cause else { continue };
            let index: u64 = [lower.id, upper.id].iter().filter_map(|id| indexes.get(id)).sum();
            if index > index_max / 2 && cause != MergeCause::KeptTogether {
                continue;
            }
            let step = match state.rejoin_step(lower, upper) {
                // The rest of the slot must not go to where the entity was.
                Some((shard, _))
                    if shard == upper.id && cause == MergeCause::Released && is_one_entity(lower) =>
                {
                    state.rejoin_step(upper, lower)
                }
                step => step,
            };
            let step = step.filter(|_| is_whole(&state, lower) && is_whole(&state, upper));
            let is_free = is_idle(lower) && is_idle(upper);
            if step.is_none() && is_free {
                continue;
            }
            needless.merging.extend([lower.id, upper.id]);
            if let Some((shard, kind)) = step.filter(|_| is_free) {
                needless.note_step(lower, upper, &kind);
                let shard = if shard == lower.id { lower } else { upper };
                let (policy, why) = cause.describe();
                let text = format!("merging {} and {}: {why}", lower.id, upper.id);
                let mut proposal = self.reshaping(&state, shard, kind, Origin::Rule, policy, text);
                // The other causes copy little. A proposal that expires is followed by one that copies anew.
                if matches!(cause, MergeCause::Small | MergeCause::Released) {
                    proposal.expires_ms = proposal.now_ms + MERGE_PROPOSAL_LIFE_MS;
                }
                proposals.push(proposal);
            }
            // The next pair shares the upper shard, whose replicas may still move.
            pairs.next();
        }
        proposals
    }
}

impl Needless {
    fn cause(
        &self,
        state: &Placement,
        [lower, upper]: [&Shard; 2],
        sizes: &BTreeMap<ShardId, u64>,
        config: &Settings,
        now_ms: u64,
    ) -> Option<MergeCause> {
        let (key, limits) = (&upper.range.start, &config.shards);
        let made_by = upper.boundary.as_ref().map(|boundary| boundary.cause);
        let (absorbed, absorbing) = (*sizes.get(&upper.id)?, *sizes.get(&lower.id)?);
        let may_undo = made_by.is_some_and(SplitCause::is_automatic) && absorbed <= ABSORBED_BYTES_MAX;
        if state.limits().paused.contains(&Origin::Rule) {
            return None;
        }
        if may_undo && state.splitting().divided_at(key).is_some() {
            return Some(MergeCause::KeptTogether);
        }
        let bytes_max = limits.lowest_bytes_max();
        let fits = bytes_max == 0 || absorbed + absorbing < bytes_max / 2;
        if made_by == Some(SplitCause::Entity) && fits && !state.is_bound(key) {
            return Some(MergeCause::Released);
        }
        let progress = self
            .boundaries
            .get(key)
            .filter(|progress| !progress.is_outdated && progress.steps < STEPS_MAX);
        let is_due = may_undo
            && progress
                .is_some_and(|progress| progress.windows >= windows_per_day(config.profiler.window_ms))
            && fits
            && may_undo_cuts(state, now_ms);
        let splits_by_access = limits.accesses_max_per_s > 0 || limits.affinity_gain_min_ppm > 0;
        let is_small = absorbed + absorbing < limits.bytes_min
            && (progress.is_some() || !splits_by_access)
            && matches!(
                state.rejoin_step(lower, upper),
                Some((_, ProposalKind::Merge { .. }))
            );
        let cause = is_due
            .then_some(MergeCause::Needless)
            .or(is_small.then_some(MergeCause::Small))?;
        let is_held = state.is_bound(key) || made_by == Some(SplitCause::Model) && !self.includes_model;
        (!is_held).then_some(cause)
    }

    fn note_step(&mut self, lower: &Shard, upper: &Shard, kind: &ProposalKind) {
        if let Some(progress) = self.boundaries.get_mut(&upper.range.start) {
            progress.steps += 1;
        }
        // Of the boundaries in "us, idle, eu" either is needless, but not both.
        if matches!(kind, ProposalKind::Merge { .. }) {
            for outer in upper.range.end.iter().chain([&lower.range.start]) {
                self.boundaries
                    .entry(outer.clone())
                    .and_modify(|progress| progress.is_outdated = true);
            }
        }
    }
}

impl MergeCause {
    /// The policy and the reason of its proposals.
    fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::KeptTogether => ("together", "a rule keeps their prefix in one shard"),
            Self::Needless => ("rejoin", "the split between them has gained nothing for a day"),
            Self::Released => ("entity", "an entity no longer needs its own shard"),
            Self::Small => ("size", "together they hold less than shards.bytes_min"),
        }
    }
}

/// The steps have the origin `rule`, since dwell would stretch them over hours. Yet they are optional, so they
/// also stop whenever the origin `balance` does.
fn may_undo_cuts(state: &Placement, now_ms: u64) -> bool {
    let limits = state.limits();
    state.partitions_by_affinity()
        && state.in_hours(now_ms)
        && !limits.paused.contains(&Origin::Balance)
        && !limits.shadow.contains(&Origin::Balance)
}

fn is_one_entity(shard: &Shard) -> bool {
    shard.range.end == Some([&shard.range.start[..], &[1]].concat())
}

/// A merge needs every replica.
fn is_whole(state: &Placement, shard: &Shard) -> bool {
    let mut hosts = shard.replicas.values().map(|replica| state.host(replica.host));
    hosts.all(|host| host.is_some_and(|host| host.state == HostState::Up))
}
