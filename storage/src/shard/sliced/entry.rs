//! Runs an entry one slice at a time.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::shard::store::Activity;
use crate::shard::{Answers, ApplyError, Position, ShardStore, cached};
use crate::slice::{Slice, keys_max};

/// The keys that an entry's ranges and leases may have if it is applied whole, which passes them several times.
pub(in crate::shard) fn short_keys_max() -> usize {
    keys_max() / 4
}

/// The keys that are visited under one hold of the shard's lock.
pub(in crate::shard) fn stride() -> usize {
    keys_max().div_ceil(16)
}

/// An entry that is applied by calling [`SlicedEntry::step`] until it breaks. Until the first call it has changed nothing.
#[must_use = "it does nothing between its steps"]
pub struct SlicedEntry {
    store: ShardStore,
    /// `None` once it has begun.
    at: Option<Position>,
    stepper: Stepper,
    work: Pin<Box<dyn Future<Output = Result<Answers, ApplyError>> + Send>>,
}

/// The slice of the step that is running.
#[derive(Clone, Default)]
pub(in crate::shard) struct Stepper(Arc<Mutex<Slice>>);

impl SlicedEntry {
    /// `work` pauses through `stepper` only, and sets the applied position when it ends.
    pub(in crate::shard) fn new(
        store: &ShardStore,
        at: Position,
        stepper: Stepper,
        work: impl Future<Output = Result<Answers, ApplyError>> + Send + 'static,
    ) -> Self {
        Self {
            store: store.clone(),
            at: Some(at),
            stepper,
            work: Box::pin(work),
        }
    }

    /// Does the next slice, and may read the disk. After an error the replica stops.
    pub fn step(&mut self, slice: &mut Slice) -> ControlFlow<Result<Answers, ApplyError>> {
        let shared = &self.store.shared;
        let _turn = shared.turn();
        if let Some(at) = self.at.take() {
            if let Err(error) = self.store.check_order(at) {
                return ControlFlow::Break(Err(error));
            }
            shared.write().is_amid_entry = true;
        }
        std::mem::swap(slice, &mut *self.stepper.slice());
        let polled = cached::blocking(|| self.work.as_mut().poll(&mut Context::from_waker(Waker::noop())));
        std::mem::swap(slice, &mut *self.stepper.slice());
        let Poll::Ready(result) = polled else {
            return ControlFlow::Continue(());
        };
        let mut inner = shared.write();
        match result {
            Ok(_) => inner.is_amid_entry = false,
            Err(_) => inner.activity = Activity::Stopped,
        }
        ControlFlow::Break(result)
    }

    /// Does all slices on this thread, which must be one that may block.
    pub(in crate::shard) fn finish(mut self) -> Result<Answers, ApplyError> {
        loop {
            if let ControlFlow::Break(result) = self.step(&mut Slice::default()) {
                return result;
            }
        }
    }
}

impl Stepper {
    /// Counts what was just visited, and ends the step if its slice is spent.
    pub(in crate::shard) async fn count(&self, keys: usize, bytes: usize) {
        self.slice().visit_many(keys, bytes);
        poll_fn(|_| match self.slice().is_spent() {
            true => Poll::Pending,
            false => Poll::Ready(()),
        })
        .await;
    }

    fn slice(&self) -> MutexGuard<'_, Slice> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
