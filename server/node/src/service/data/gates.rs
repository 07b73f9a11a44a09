//! Gates: short delays of writes to some keys, in the leader's memory.
//!
//! They let a cut's passes agree, and keep a stream of prepares from starving a request that waits for a
//! lock. No outcome depends on them. A write waits only for the gates that were closed when it arrived, and
//! for [`CLOSED_MAX`] at most, so gates cannot starve writes either.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use client::proto::Hold;
use storage::shard::command::{KeyRun, Operation};
use storage::shard::intents::{Footprint, StepKind};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// A gate opens by itself after this long.
const CLOSED_MAX: Duration = Duration::from_secs(1);
/// Further gates of a shard stay open.
const GATES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Gates {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    closed: Vec<Gate>,
    newest: u64,
}

struct Gate {
    serial: u64,
    /// Chosen by the client; 0 for a waiting request's gate.
    token: u64,
    hold: Hold,
    spans: Vec<KeyRun>,
    until: Instant,
}

/// A mutation before the gates.
pub(super) struct Arrival {
    pub(super) is_prepare: bool,
    token: u64,
    spans: Vec<KeyRun>,
    newest: u64,
}

/// The gate of a waiting request, which opens when this is dropped.
pub(super) struct Precedence<'a>(&'a Gates, u64);

impl Gates {
    pub(super) fn are_open(&self) -> bool {
        self.state().closed.is_empty()
    }

    /// Closes, changes or opens a client's gate.
    pub(super) fn set(&self, token: u64, hold: Hold, spans: Vec<KeyRun>) {
        let mut state = self.state();
        let earlier = state.closed.extract_if(.., |gate| gate.token == token).next();
        if hold != Hold::Nothing {
            state.close(earlier.map(|gate| gate.serial), token, hold, spans);
        }
        self.changed.notify_waiters();
    }

    /// Delays new locks on these keys.
    pub(super) fn claim(&self, spans: Vec<KeyRun>) -> Precedence<'_> {
        Precedence(self, self.state().close(None, 0, Hold::Prepares, spans))
    }

    /// `None`: no gate delays the operation.
    pub(super) fn arrive(&self, operation: &Operation, footprint: Footprint) -> Option<Arrival> {
        let (is_prepare, token) = match operation {
            Operation::Step(step) => (matches!(step.kind, Some(StepKind::Prepare(_))), step.gate),
            _ => (false, 0),
        };
        let spans = if is_prepare {
            footprint.spans().cloned().collect()
        } else {
            footprint.writes
        };
        let newest = self.state().newest;
        Some(Arrival {
            is_prepare,
            token,
            spans,
            newest,
        })
        .filter(|arrival| self.closed_until(arrival).is_some())
    }

    /// Returns once the mutation may go on, by `latest` in any case.
    pub(super) async fn pass(&self, arrival: &Arrival, latest: Instant) {
        let latest = latest.min(Instant::now() + CLOSED_MAX);
        while Instant::now() < latest {
            let changed = self.changed.notified();
            let Some(until) = self.closed_until(arrival) else {
                return;
            };
            let _ = timeout_at(until.min(latest), changed).await;
        }
    }

    fn closed_until(&self, arrival: &Arrival) -> Option<Instant> {
        self.state()
            .closed
            .iter()
            .find(|gate| gate.delays(arrival))
            .map(|gate| gate.until)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().expect("no panic under this lock");
        state.closed.retain(|gate| gate.until > Instant::now());
        state
    }
}

impl State {
    fn close(&mut self, serial: Option<u64>, token: u64, hold: Hold, spans: Vec<KeyRun>) -> u64 {
        self.newest += 1;
        let serial = serial.unwrap_or(self.newest);
        if self.closed.len() < GATES_MAX {
            self.closed.push(Gate {
                serial,
                token,
                hold,
                spans,
                until: Instant::now() + CLOSED_MAX,
            });
        }
        serial
    }
}

impl Gate {
    /// The order of tokens keeps two holders of gates from waiting for each other.
    fn delays(&self, arrival: &Arrival) -> bool {
        self.serial <= arrival.newest
            && (arrival.token == 0 || self.token < arrival.token)
            && (arrival.is_prepare || self.hold == Hold::Writes)
            && arrival
                .spans
                .iter()
                .any(|span| self.spans.iter().any(|own| own.overlaps(span)))
    }
}

impl Drop for Precedence<'_> {
    fn drop(&mut self) {
        self.0.state().closed.retain(|gate| gate.serial != self.1);
        self.0.changed.notify_waiters();
    }
}
