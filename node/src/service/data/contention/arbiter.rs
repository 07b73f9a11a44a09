//! A shard's contention state, and the order in which it judges mutations.

use std::sync::Mutex;
use std::time::Duration;

use client::proto::{Hold, Reply, Validate};
use storage::shard::intents::{ReadSpan, StepKind, StepOutcome, Validity};

use super::read_locks::{self, ReadLocks};
use super::{Reader, gates::Gates, queue::Queue, tickets, waits};
use crate::host::{Host, LocalShard};
use crate::service::data::{decoded::Decoded, queues::Lanes, spread::Part, steps, writes::queue_mutations};
use crate::sync::lock;

const CLEANUP_DELAY: Duration = Duration::from_millis(3);

#[derive(Default)]
pub(crate) struct Contention {
    pub(super) read_locks: Mutex<ReadLocks>,
    pub(super) queue: Mutex<Queue>,
    pub(super) gates: Gates,
    /// Resolves and forgets wait briefly to share the next write's entry, unless a request waits for a lock. No caller
    /// waits for them, and in an entry of their own they would delay that write by a whole round.
    cleanups: Mutex<Vec<Part>>,
}

impl Contention {
    pub(super) fn of(local: &LocalShard) -> &Self {
        &Lanes::of(local).contention
    }

    /// The entry point of all mutations: each is refused as a conflict, delayed, or queued for the log.
    pub(crate) fn admit(host: &Host, local: &LocalShard, mut part: Part) {
        let mut resolves = Vec::new();
        if part.requests.iter().any(|request| request.step().is_some()) {
            read_locks::ration(host, local, &mut part);
            resolves = tickets::order_steps(host, local, &mut part);
        }
        if !part.requests.iter().all(is_cleanup) || host.metrics().transactions.waiting.get() > 0 {
            waits::pass_gates(host, local, part);
        } else if !part.requests.is_empty() {
            lock(&Self::of(local).cleanups).push(part);
            let (owner, local) = (host.clone(), local.clone());
            host.spawn(async move {
                tokio::time::sleep(CLEANUP_DELAY).await;
                flush_cleanups(&owner, &local);
            });
        }
        tickets::note_resolves(local, &resolves);
    }

    /// Closes or opens the gate that a validation asks for.
    pub(crate) fn hold(
        host: &Host,
        local: &LocalShard,
        reader: &Reader,
        request: &Validate,
        spans: &[ReadSpan],
        validity: Validity,
    ) {
        if validity == Validity::Locked {
            flush_cleanups(host, local);
        }
        if request.gate != 0 {
            // Each write is compared with every span of a gate.
            let is_small = spans.len() as u64 <= local.store.limits().transaction_pairs_max;
            let hold = if is_small { request.hold() } else { Hold::Nothing };
            let gates = &Self::of(local).gates;
            gates.set(
                reader,
                request.gate,
                hold,
                spans.iter().map(ReadSpan::keys).collect(),
            );
            let backup_ends = gates.backup_ends(&local.store.range());
            local.lease_clock.defer_for_backup(backup_ends);
            if backup_ends.is_some() && validity == Validity::Locked {
                host.transactions().end_renewals(local.group.id());
            }
        }
    }
}

pub(super) fn flush_cleanups(host: &Host, local: &LocalShard) {
    let parts = std::mem::take(&mut *lock(&Contention::of(local).cleanups));
    for part in parts {
        queue_mutations(host, local, part);
    }
}

/// Refuses a prepare without a log entry.
pub(super) fn conflict(host: &Host, id: u64) -> Reply {
    host.metrics().transactions.conflicts.inc();
    steps::reply(id, 0, StepOutcome::Conflict { fence: 0 })
}

/// A client that waits for its resolve sets `gate`.
fn is_cleanup(request: &Decoded) -> bool {
    let unawaited = request.step().filter(|step| step.gate == 0);
    let kind = unawaited.and_then(|step| step.kind.as_ref());
    matches!(kind, Some(StepKind::Resolve(_) | StepKind::Forget(())))
}
