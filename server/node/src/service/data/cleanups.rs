//! Resolves and forgets wait briefly to share the log entry of the shard's next write.
//!
//! No caller waits for them, and in an entry of their own they would delay that write by a whole round. They
//! go at once if a request waits for a lock.

use std::sync::Mutex;
use std::time::Duration;

use client::proto::Request;
use storage::shard::command::Operation;
use storage::shard::intents::StepKind;

use super::admission::Lanes;
use super::admission::queue_mutations;
use super::spread::Part;
use super::waits::operation_of;
use crate::host::{Host, LocalShard};
use crate::metrics::RequestKind;
use crate::sync;

const DELAY: Duration = Duration::from_millis(3);

#[derive(Default)]
pub(super) struct Cleanups(Mutex<Vec<Part>>);

/// Takes the mutations if all are cleanups. Otherwise queues the waiting cleanups ahead of them.
pub(super) fn defer(host: &Host, local: &LocalShard, part: &Part, mutations: &mut Vec<Request>) {
    if mutations.is_empty() {
        return;
    }
    if !mutations.iter().all(is_cleanup) || host.metrics().transactions.waiting.get() > 0 {
        return flush(host, local);
    }
    sync::lock(&Lanes::of(local).cleanups.0).push(part.of(std::mem::take(mutations)));
    let (owner, local) = (host.clone(), local.clone());
    host.spawn(async move {
        tokio::time::sleep(DELAY).await;
        flush(&owner, &local);
    });
}

pub(super) fn flush(host: &Host, local: &LocalShard) {
    let parts = std::mem::take(&mut *sync::lock(&Lanes::of(local).cleanups.0));
    parts
        .into_iter()
        .for_each(|part| queue_mutations(host, local, part));
}

fn is_cleanup(request: &Request) -> bool {
    RequestKind::of(request) == RequestKind::TransactionStep
        && operation_of(request).is_some_and(|operation| match operation {
            Operation::Step(step) => matches!(step.kind, Some(StepKind::Resolve(_) | StepKind::Forget(()))),
            _ => false,
        })
}
