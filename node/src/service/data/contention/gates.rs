//! Gates: short delays of writes to some keys, in the leader's memory.
//!
//! They let a cut's passes agree, and keep a stream of prepares from starving a request that waits for a
//! lock. No outcome depends on them. A write waits only for the gates that were closed when it arrived, and
//! for [`CLOSED_MAX`] at most, so gates cannot starve writes either. The delay is charged to the
//! [`Allowance`] of whoever closed the gate, unless that one goes on to write the same keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use client::proto::Hold;
use storage::shard::ShardRange;
use storage::shard::command::{KeyRun, Operation};
use storage::shard::intents::{Footprint, StepKind};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use super::allowance::{Allowance, Reader};

/// A gate opens by itself after this long.
pub(super) const CLOSED_MAX: Duration = Duration::from_secs(1);
/// Lower tokens are those of readers.
pub(super) const WRITER_TOKEN_MIN: u64 = 1 << 63;
/// Further gates of a shard stay open.
const GATES_MAX: usize = 256;
/// One reader cannot take them all.
const READER_GATES_MAX: usize = GATES_MAX / 2;

#[derive(Default)]
pub(super) struct Gates {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    closed: Vec<Gate>,
    allowances: BTreeMap<Reader, Allowance>,
    newest: u64,
}

struct Gate {
    serial: u64,
    /// Chosen by the client; 0 for a waiting request's gate.
    token: u64,
    hold: Hold,
    spans: Vec<KeyRun>,
    until: Instant,
    /// `None` for a waiting request's gate.
    reader: Option<Reader>,
    /// Since when a write has waited for it.
    delays_since: Option<Instant>,
    /// The spans that writes have waited for.
    contested: BTreeSet<KeyRun>,
    charged: Duration,
    /// Its transaction is writing all of its keys.
    is_free: bool,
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
    pub(super) fn set(&self, reader: &Reader, token: u64, hold: Hold, spans: Vec<KeyRun>) {
        let mut state = self.state();
        let is_same = |gate: &mut Gate| gate.token == token && gate.reader.as_ref() == Some(reader);
        let earlier = state.closed.extract_if(.., is_same).next();
        if hold != Hold::Nothing {
            state.close(earlier, Some(reader.clone()), token, hold, spans);
        }
        self.changed.notify_waiters();
    }

    /// How long a reader should wait before its next cut.
    pub(super) fn pause(&self, reader: &Reader) -> Duration {
        self.state()
            .allowances
            .get(reader)
            .map_or(Duration::ZERO, |allowance| allowance.pause(Instant::now()))
    }

    /// Whether the mutation is delayed by a gate over the whole shard, of a reader who may take backups.
    pub(super) fn is_held_for_backup(&self, arrival: &Arrival, shard: &ShardRange) -> bool {
        self.state()
            .closed
            .iter()
            .any(|gate| gate.is_of_backup(shard) && gate.delays(arrival))
    }

    /// When the last such gate opens by itself.
    pub(super) fn backup_ends(&self, shard: &ShardRange) -> Option<Instant> {
        self.state()
            .closed
            .iter()
            .filter(|gate| gate.is_of_backup(shard))
            .map(|gate| gate.until)
            .max()
    }

    /// Delays new locks on these keys.
    pub(super) fn claim(&self, spans: Vec<KeyRun>) -> Precedence<'_> {
        Precedence(self, self.state().close(None, None, 0, Hold::Prepares, spans))
    }

    /// `None`: no gate delays the operation.
    pub(super) fn arrive(&self, operation: &Operation, footprint: Footprint) -> Option<Arrival> {
        let (is_prepare, token) = match operation {
            Operation::Step(step) => (matches!(step.kind, Some(StepKind::Prepare(_))), step.gate),
            _ => (false, 0),
        };
        if token >= WRITER_TOKEN_MIN && !footprint.writes.is_empty() {
            self.state().refund(token, &footprint.writes);
        }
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

    /// Also starts to charge for the gates that delay the mutation.
    fn closed_until(&self, arrival: &Arrival) -> Option<Instant> {
        let mut until = None;
        for gate in self.state().closed.iter_mut().filter(|gate| gate.delays(arrival)) {
            gate.delays_since.get_or_insert_with(Instant::now);
            let met = gate
                .spans
                .iter()
                .filter(|own| arrival.spans.iter().any(|span| own.overlaps(span)));
            gate.contested.extend(met.cloned());
            until = until.max(Some(gate.until));
        }
        until
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock().expect("no panic under this lock");
        if !state.closed.is_empty() {
            state.advance(Instant::now());
        }
        state
    }
}

impl State {
    /// Charges the delays until now, and opens the gates that have expired or whose readers are suspended.
    fn advance(&mut self, now: Instant) {
        self.closed.retain_mut(|gate| {
            if let (Some(reader), Some(since)) = (&gate.reader, gate.delays_since)
                && !gate.is_free
            {
                let allowance = self
                    .allowances
                    .entry(reader.clone())
                    .or_insert_with(|| Allowance::new(since));
                gate.charged += allowance.charge(since, now.min(gate.until));
            }
            let allowance = gate
                .reader
                .as_ref()
                .and_then(|reader| self.allowances.get(reader));
            gate.until > now && !allowance.is_some_and(|allowance| allowance.is_suspended(now))
        });
        self.allowances
            .retain(|_, allowance| !allowance.is_forgotten(now));
    }

    /// A transaction that writes the contested keys itself has only taken its turn among the writers.
    fn refund(&mut self, token: u64, writes: &[KeyRun]) {
        let is_written = |span: &KeyRun| {
            writes
                .iter()
                .any(|own| own.intersection(span).as_ref() == Some(span))
        };
        for gate in self
            .closed
            .iter_mut()
            .filter(|gate| gate.token == token && gate.contested.iter().all(is_written))
        {
            gate.is_free = gate.spans.iter().all(is_written);
            if let Some(allowance) = gate
                .reader
                .as_ref()
                .and_then(|reader| self.allowances.get_mut(reader))
            {
                allowance.refund(std::mem::take(&mut gate.charged));
            }
        }
    }

    fn close(
        &mut self,
        earlier: Option<Gate>,
        reader: Option<Reader>,
        token: u64,
        hold: Hold,
        spans: Vec<KeyRun>,
    ) -> u64 {
        self.newest += 1;
        let serial = earlier.as_ref().map_or(self.newest, |gate| gate.serial);
        // A debt for other keys cannot be refunded.
        let renewed = earlier.filter(|gate| gate.spans == spans);
        let (charged, contested) = renewed
            .map(|gate| (gate.charged, gate.contested))
            .unwrap_or_default();
        let own = self.closed.iter().filter(|gate| gate.reader == reader).count();
        if self.closed.len() < GATES_MAX && own < READER_GATES_MAX {
            self.closed.push(Gate {
                serial,
                token,
                hold,
                spans,
                until: Instant::now() + CLOSED_MAX,
                reader,
                delays_since: None,
                contested,
                charged,
                is_free: false,
            });
        }
        serial
    }
}

impl Gate {
    fn is_of_backup(&self, shard: &ShardRange) -> bool {
        matches!(self.reader, Some(Reader::Trusted(_)))
            && self.spans == [KeyRun::new(&shard.start, &shard.end.clone().unwrap_or_default())]
    }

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

#[cfg(test)]
mod tests {
    use storage::shard::command::Put;
    use storage::shard::intents::{Commit, Step};
    use tokio::time::advance;

    use super::*;

    const TICK: Duration = Duration::from_millis(100);

    /// Closes a gate, and returns whether a put has to wait.
    fn holds(gates: &Gates, user: &str, token: u64) -> bool {
        let writes = vec![KeyRun::single(b"k")];
        gates.set(
            &Reader::User(user.to_owned()),
            token,
            Hold::Writes,
            writes.clone(),
        );
        gates
            .arrive(
                &Operation::Put(Put::default()),
                Footprint {
                    reads: Vec::new(),
                    writes,
                },
            )
            .is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_reader_that_keeps_gates_closed_loses_them_and_others_do_not() {
        for tokens in [1, 1_000] {
            let (gates, mut held) = (Gates::default(), Vec::new());
            for tick in 0..3_000 {
                held.extend(holds(&gates, "zoe", 1 + tick % tokens).then_some(tick));
                advance(TICK).await;
            }
            assert_eq!(held[29..31], [29, 150]);
            assert_eq!(held.len(), 150);
            assert!(holds(&gates, "ann", 1));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_transaction_pays_for_its_gates_unless_it_writes_their_keys() {
        for (written, expected) in [(b"k", 100), (b"x", 30)] {
            let (gates, mut held) = (Gates::default(), 0);
            for gate in (WRITER_TOKEN_MIN..).take(100) {
                held += u32::from(holds(&gates, "ann", gate));
                advance(TICK).await;
                let step = Step {
                    gate,
                    kind: Some(StepKind::Commit(Commit::default())),
                    ..Step::default()
                };
                let footprint = Footprint {
                    reads: Vec::new(),
                    writes: vec![KeyRun::single(written)],
                };
                gates.arrive(&Operation::Step(Box::new(step)), footprint);
            }
            assert_eq!(held, expected);
        }
    }
}
