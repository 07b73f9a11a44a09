//! Rationing of read locks that delay writers.
//!
//! An abandoned part keeps its read locks until its recovery, and overlapping ones would keep a key locked forever.
//! So an old read lock that a write meets is charged to its user's [`Allowance`]. While that is used up, the user
//! cannot lock keys that they may only read. A prepare can be refused at any time, so no outcome depends on this.

use std::collections::BTreeMap;
use std::time::Duration;

use storage::shard::command::Operation;
use storage::shard::intents::{ReadSpan, Stage, Step, StepKind};
use tokio::time::Instant;

use super::allowance::Allowance;
use super::arbiter::{Contention, conflict};
use super::tickets::range;
use crate::host::{Host, LocalShard};
use crate::security::Actor;
use crate::service::data::{authorize::Guard, spread::Part};
use crate::sync::lock;

/// Younger locks are those of ordinary commits, also between regions.
const CHARGED_FROM: Duration = Duration::from_millis(500);
/// A lock that lasts longer waits for its recovery, as in an outage of its anchor's shard.
const CHARGE_MAX: Duration = Duration::from_secs(2);
/// More than one lock can cause, so that one crashed client does not stop its user's others.
const PAUSE_FORGIVEN: Duration = Duration::from_secs(7);
/// A search for a lock's holders walks all parts.
const SEARCH_INTERVAL: Duration = Duration::from_millis(20);

/// A shard's allowances, by the owner in a transaction's id.
#[derive(Default)]
pub(super) struct ReadLocks {
    allowances: BTreeMap<u64, Allowance>,
    searched_at: Option<Instant>,
}

impl ReadLocks {
    fn begin_search(&mut self, now: Instant) -> bool {
        let is_due = self.searched_at.is_none_or(|at| now >= at + SEARCH_INTERVAL);
        if is_due {
            self.searched_at = Some(now);
            self.allowances
                .retain(|_, allowance| !allowance.is_forgotten(now));
        }
        is_due
    }

    fn charge(&mut self, owner: u64, age: Duration, now: Instant) {
        if let Some(since) = now.checked_sub(age).filter(|_| age >= CHARGED_FROM) {
            let allowance = self
                .allowances
                .entry(owner)
                .or_insert_with(|| Allowance::new(since));
            allowance.charge(since, since + age.min(CHARGE_MAX));
        }
    }

    fn is_used_up(&self, owner: u64, now: Instant) -> bool {
        self.allowances
            .get(&owner)
            .is_some_and(|allowance| allowance.pause(now) > PAUSE_FORGIVEN)
    }
}

/// Charges the users whose read locks are in the way of the operation.
pub(super) fn charge(host: &Host, local: &LocalShard, operation: &Operation) {
    let (locks, now) = (&Contention::of(local).read_locks, Instant::now());
    let met = local.store.read_locked_write(operation);
    let Some(keys) = met.filter(|_| lock(locks).begin_search(now)) else {
        return;
    };
    let mut held = Vec::from_iter(local.store.readers_of(&keys).into_iter().filter_map(|id| {
        let (owner, mut shards) = (id.owner, host.transactions().shards());
        let timer = shards
            .get_mut(&local.group.id())?
            .timers
            .get_mut(&(Stage::Prepared, id))?;
        if owner != 0 {
            // Renewals would let a user who may only read exceed the allowance.
            timer.renewed_at = None;
        }
        Some((timer.seen_at, owner))
    }));
    // An allowance ignores what precedes its latest charge.
    held.sort_unstable();
    for (seen_at, owner) in held {
        lock(locks).charge(owner, host.uptime().saturating_sub(seen_at), now);
    }
}

/// Takes out the prepares that their user's allowance does not cover, as conflicts.
pub(super) fn ration(host: &Host, local: &LocalShard, part: &mut Part) {
    let caller = part.caller.clone();
    part.refuse(|request| {
        caller.actor.user()?;
        if is_refused(host, local, &caller.actor, request.step()?) {
            return Some(conflict(host, request.id));
        }
        // A step never waits for a lock, so it charges when it arrives.
        charge(host, local, request.operation()?);
        None
    });
}

fn is_refused(host: &Host, local: &LocalShard, actor: &Actor, step: &Step) -> bool {
    let Some(StepKind::Prepare(prepared)) = &step.kind else {
        return false;
    };
    if !lock(&Contention::of(local).read_locks).is_used_up(step.id.owner, Instant::now()) {
        return false;
    }
    let guard = Guard::new(host, actor);
    let is_writable = |read: &ReadSpan| guard.may_write(&range(&read.start, &read.end));
    !prepared.reads.iter().all(is_writable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_lock_of_any_age_is_forgiven() {
        let (mut locks, began) = (ReadLocks::default(), Instant::now());
        for age in (0..600).map(|tick| Duration::from_millis(100) * tick) {
            locks.charge(1, age, began + age);
            assert!(!locks.is_used_up(1, began + age));
        }
    }

    #[test]
    fn repeated_old_locks_get_a_fifth_of_the_time() {
        for (age, expected) in [(CHARGE_MAX, 200..=202), (CHARGED_FROM / 2, 1_000..=1_000)] {
            let (mut locks, mut now, mut taken) = (ReadLocks::default(), Instant::now(), 0);
            for _ in 0..1_000 {
                if !locks.is_used_up(1, now) {
                    locks.charge(1, age, now + age);
                    taken += 1;
                }
                now += age;
                assert!(!locks.is_used_up(2, now));
            }
            assert!(expected.contains(&taken), "{taken}");
        }
    }
}
