//! The open loop: operations begin at a fixed rate, whether or not earlier ones have ended.
//!
//! Each comes with the moment at which it was due. Latency must count from then, or a stall would hide
//! itself.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub(crate) struct OpenLoop {
    began: Instant,
    per_s: f64,
    ticks: mpsc::Receiver<u64>,
    due: u64,
    begun: u64,
}

impl OpenLoop {
    pub(crate) fn start(per_s: f64) -> anyhow::Result<Self> {
        Self::timed_by(super::due, per_s)
    }

    /// `due` keeps the time, as [`super::due`] does.
    pub(super) fn timed_by(
        due: impl Fn(Instant, f64) -> anyhow::Result<mpsc::Receiver<u64>>,
        per_s: f64,
    ) -> anyhow::Result<Self> {
        let began = Instant::now();
        Ok(Self {
            began,
            per_s,
            ticks: due(began, per_s)?,
            due: 0,
            begun: 0,
        })
    }

    /// Waits for the next operation: its number from 0, and when it was due. `None`: the timer has stopped.
    pub(crate) async fn next(&mut self) -> Option<(u64, Instant)> {
        while self.begun >= self.due {
            self.due = self.ticks.recv().await?;
        }
        self.begun += 1;
        let after = Duration::from_secs_f64(self.begun as f64 / self.per_s);
        Some((self.begun - 1, self.began + after))
    }

    /// Spawns operations for as long as `work` takes, and then waits for those in flight.
    pub(crate) async fn during<F: Future<Output = ()> + Send + 'static>(
        mut self,
        work: impl Future<Output = anyhow::Result<()>>,
        mut operation: impl FnMut(u64, Instant) -> F,
    ) -> anyhow::Result<()> {
        let mut in_flight = JoinSet::new();
        let spawning = async {
            while let Some((number, due)) = self.next().await {
                in_flight.spawn(operation(number, due));
                std::iter::from_fn(|| in_flight.try_join_next()).collect::<Result<(), _>>()?;
            }
            anyhow::bail!("the load's timer has stopped")
        };
        let outcome = tokio::select! {
            outcome = spawning => outcome,
            outcome = work => outcome,
        };
        in_flight.join_all().await;
        outcome
    }
}
