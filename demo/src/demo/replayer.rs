//! Replays a trace's rows against a [`Store`], each from its zone, and checks what the store keeps.
//!
//! The load is an open loop: each row is due by a [`Schedule`](super::Schedule), or else at a constant rate, in the
//! trace's order. At the constant rate, rows that write the same key run one after another.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use godwit_node::lock;
use placement::Zone;
use placement::planner::RttMatrix;
use tokio::time::{Instant, sleep_until};

use super::ledger::Ledger;
use super::{Access, DemoError, Measured, Store};
use crate::replay::{PlannedWindow, ReplayPlan, Row, RowKind, Stamp, Trace};

/// The constant rate. Six hosts and their clients serve it with two cores mostly idle.
pub const OPERATIONS_PER_S: u32 = 300;
/// How long an operation may take, retries included.
pub const DEADLINE: Duration = Duration::from_secs(20);
/// Operations in flight while loading and verifying.
const CONCURRENCY: usize = 128;
/// Records of the training part are loaded beside the replayed ones, newest first, up to this many in all.
const RECORDS: usize = 4_096;

/// Rows that run one after another, each not before its offset into the window.
type Sequence<'a> = Vec<(Duration, &'a Row)>;

/// A trace's clients on one store.
pub struct Replayer<'a, S> {
    store: &'a S,
    trace: &'a Trace,
    rtt: &'a RttMatrix,
    ledger: Mutex<Ledger>,
}

impl<'a, S: Store> Replayer<'a, S> {
    /// Starts with no writes on record.
    pub fn new(store: &'a S, trace: &'a Trace, rtt: &'a RttMatrix) -> Self {
        let ledger = Mutex::new(Ledger::new(trace.keys().len()));
        Self {
            store,
            trace,
            rtt,
            ledger,
        }
    }

    /// Writes each record once, and returns a row of each. Clients take neighboring keys in turn, so that no
    /// measured operation pays for a connection or a session.
    pub async fn load(&self, plan: &ReplayPlan) -> Result<Vec<&'a Row>, DemoError> {
        let replayed = plan.windows.iter().flat_map(|window| self.rows(window));
        let zones: BTreeSet<&Zone> = replayed.clone().map(|row| self.trace.zone(row)).collect();
        let mut records: BTreeMap<&str, &Row> = replayed.map(|row| (self.trace.key(row), row)).collect();
        for row in self.trace.rows()[plan.training.clone()].iter().rev() {
            if records.len() >= RECORDS {
                break;
            }
            records.entry(self.trace.key(row)).or_insert(row);
        }
        let at_ms = plan.slice.from_ms.saturating_sub(1);
        let writes: Vec<_> = records.into_values().zip(zones.iter().copied().cycle()).collect();
        let write = |&(row, zone): &(&'a Row, &'a Zone)| async move {
            let written = self
                .write(
                    row,
                    Access {
                        zone,
                        at_ms,
                        ..self.access(row)
                    },
                )
                .await;
            written.map_err(|e| DemoError::Cluster(format!("a record could not be loaded: {e}")))
        };
        stream::iter(&writes)
            .map(Ok)
            .try_for_each_concurrent(CONCURRENCY, write)
            .await?;
        Ok(writes.into_iter().map(|(row, _)| row).collect())
    }

    /// Replays a window. Failed operations are printed, and counted in [`Replayer::errors`].
    pub async fn replay(&self, window: &PlannedWindow) -> Measured {
        let (measured, started) = (Mutex::default(), Instant::now());
        stream::iter(self.schedule(window))
            .for_each_concurrent(None, |sequence| self.run(sequence, started, &measured))
            .await;
        measured.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replays each row when it is due, whether or not earlier ones have ended.
    pub async fn replay_at(&self, rows: &[(Instant, Row)]) -> Measured {
        let measured = Mutex::default();
        stream::iter(rows)
            .for_each_concurrent(None, |(due, row)| {
                self.run(vec![(Duration::ZERO, row)], *due, &measured)
            })
            .await;
        measured.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads back every key with an acknowledged write, and counts those that do not hold it.
    pub async fn verify(&self) -> u64 {
        let keys: Vec<usize> = lock(&self.ledger).acknowledged().collect();
        let reads = stream::iter(keys)
            .map(|key| self.is_intact(key))
            .buffer_unordered(CONCURRENCY);
        reads
            .fold(0, |lost, intact| async move { lost + u64::from(!intact) })
            .await
    }

    /// Operations that have failed so far.
    pub fn errors(&self) -> u64 {
        lock(&self.ledger).errors()
    }

    fn schedule(&self, window: &PlannedWindow) -> Vec<Sequence<'a>> {
        let mut reads = Vec::new();
        let mut writes: BTreeMap<usize, Sequence<'a>> = BTreeMap::new();
        let mut operations = 0;
        for row in self.rows(window) {
            let due = (Duration::from_secs(operations) / OPERATIONS_PER_S, row);
            operations += 1 + u64::from(row.kind == RowKind::Session);
            match row.kind {
                RowKind::Read => reads.push(vec![due]),
                _ => writes.entry(row.key_number()).or_default().push(due),
            }
        }
        writes.into_values().chain(reads).collect()
    }

    async fn run(&self, sequence: Sequence<'_>, window_start: Instant, measured: &Mutex<Measured>) {
        for (offset, row) in sequence {
            sleep_until(window_start + offset).await;
            let access = self.access(row);
            if row.kind != RowKind::Write
                && let Some(micros) = self.time(access, self.store.get(access), measured).await
            {
                lock(measured).reads.saturating_record(micros);
            }
            if row.kind != RowKind::Read
                && let Some(micros) = self.time(access, self.write(row, access), measured).await
            {
                lock(measured).writes.saturating_record(micros);
            }
        }
    }

    /// Runs an operation, counts where it was served, and returns its latency in microseconds.
    async fn time<T>(
        &self,
        access: Access<'a>,
        operation: impl Future<Output = Result<T, impl Display>>,
        measured: &Mutex<Measured>,
    ) -> Option<u64> {
        let started = Instant::now();
        self.count_failure(access, operation.await)?;
        let micros = started.elapsed().as_micros() as u64;
        if let Some(leader) = self.store.leader_zone(access) {
            let mut measured = lock(measured);
            measured.accesses += 1;
            measured.local += u64::from(leader == *access.zone);
            measured.rtt_sum_us += u64::from(self.rtt.micros(access.zone, &leader));
        }
        Some(micros)
    }

    async fn write(&self, row: &Row, access: Access<'a>) -> Result<(), impl Display> {
        let stamp = lock(&self.ledger).attempt(row.key_number());
        let written = self.store.put(access, stamp.value(row.bytes as usize)).await;
        written.map(|()| lock(&self.ledger).acknowledge(stamp))
    }

    async fn is_intact(&self, key: usize) -> bool {
        // Any row supplies a client.
        let rows = self.trace.rows();
        let access = Access {
            key: &self.trace.keys()[key],
            ..self.access(&rows[key % rows.len()])
        };
        let read = self.count_failure(access, self.store.get(access).await);
        read.is_some_and(|value| lock(&self.ledger).admits(key, value.as_deref().and_then(Stamp::of)))
    }

    fn count_failure<T>(&self, access: Access<'_>, outcome: Result<T, impl Display>) -> Option<T> {
        if let Err(error) = &outcome {
            eprintln!("  an operation on {} failed: {error}", access.key);
            lock(&self.ledger).fail();
        }
        outcome.ok()
    }

    fn rows(&self, window: &PlannedWindow) -> &'a [Row] {
        &self.trace.rows()[window.rows.clone()]
    }

    fn access(&self, row: &Row) -> Access<'a> {
        Access {
            zone: self.trace.zone(row),
            user: self.trace.user(row),
            key: self.trace.key(row),
            at_ms: row.at_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use placement::WindowId;

    use super::*;
    use crate::demo::Source;

    /// Takes 100 ms for a write. Refuses the key `refused`, and acknowledges but drops `dropped`.
    #[derive(Default)]
    struct Faulty(Mutex<BTreeMap<String, Bytes>>);

    impl Store for Faulty {
        async fn get(&self, access: Access<'_>) -> Result<Option<Bytes>, impl Display> {
            Ok::<_, &str>(lock(&self.0).get(access.key).cloned())
        }

        async fn put(&self, access: Access<'_>, value: Bytes) -> Result<(), impl Display> {
            tokio::time::sleep(Duration::from_millis(100)).await;
            match access.key {
                "refused" => return Err("refused"),
                "dropped" => {}
                key => drop(lock(&self.0).insert(key.to_owned(), value)),
            }
            Ok(())
        }

        fn leader_zone(&self, access: Access<'_>) -> Option<Zone> {
            Some(access.zone.clone())
        }
    }

    /// Replays writes that share one timestamp. Returns the paused clock's milliseconds, losses and errors.
    async fn replay(keys: impl IntoIterator<Item = impl Display>) -> (u128, u64, u64) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let rows = keys
            .into_iter()
            .map(|key| (0, "u", key.to_string(), "jfk", "put", 64));
        std::fs::write(&file, crate::demo::to_csv(&ml::COLUMNS.join(","), rows)).unwrap();
        let source = Source {
            trace: Some(file.path().to_owned()),
            ..Source::default()
        };
        let (store, trace, rtt) = (Faulty::default(), source.read().unwrap().0, RttMatrix::default());
        let replayer = Replayer::new(&store, &trace, &rtt);
        let window = PlannedWindow {
            window: WindowId(0),
            starts_at_ms: 0,
            rows: 0..trace.rows().len(),
        };
        let started = Instant::now();
        let measured = replayer.replay(&window).await;
        assert_eq!((measured.latency_mean_us() / 1e3).round(), 100.0);
        (
            started.elapsed().as_millis(),
            replayer.verify().await,
            replayer.errors(),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_paced_and_writes_of_one_key_do_not_overlap() {
        assert_eq!(replay(0..=OPERATIONS_PER_S).await, (1_100, 0, 0));
        assert_eq!(replay(["a"; 3]).await, (300, 0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn lost_writes_and_failures_are_counted_apart() {
        let (_, lost, errors) = replay(["a", "dropped", "refused", "refused"]).await;
        assert_eq!((lost, errors), (1, 2));
    }
}
