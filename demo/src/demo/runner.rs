//! Plays the trace on all clusters side by side: the same operations at the same time, on a fast clock that never
//! waits for a move. Whatever slows the machine therefore slows every policy. The runner only reads the clusters' status.

use std::time::Duration;

use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::contender::Contender;
use super::cpu_wait::CpuWait;
use super::progress::Progress;
use super::results::{Hour, Hours};
use super::{DemoError, HOUR_MS, Scenario, Schedule};
use crate::replay::PlannedWindow;

/// Hours that are scheduled at once, so that a slow operation does not delay later ones.
const HOURS_IN_FLIGHT: usize = 8;
/// Clusters take turns between two rows, so that they rarely share a core, but at most this far apart.
const STAGGER_MAX: Duration = Duration::from_millis(50);

/// Plays every hour on every cluster. After each, it prints the lines that `describe` makes of the hours so far.
pub(super) async fn play(
    scenario: &Scenario,
    schedule: &Schedule,
    contenders: &[Contender<'_>],
    describe: impl Fn(&Hours) -> Vec<String>,
) -> Result<Hours, DemoError> {
    let span = |hour: &PlannedWindow| [0, HOUR_MS].map(|ms| schedule.due(hour.starts_at_ms, ms));
    let play_hour = async |hour: &PlannedWindow| {
        let (rows, [start, end]) = (schedule.rows(&scenario.trace, hour), span(hour));
        let stagger = STAGGER_MAX.min((end - start) / (rows.len() * contenders.len()).max(1) as u32);
        let plays = contenders.iter().zip(0..).map(|(contender, number)| {
            let rows = rows.iter().map(|(due, row)| (*due + stagger * number, *row));
            contender.play(hour.starts_at_ms, rows.collect(), end)
        });
        Ok::<_, DemoError>((start, end, try_join_all(Vec::from_iter(plays)).await?))
    };
    let (cpu_wait, progress) = (CpuWait::start(), Progress::new(scenario.plan.windows.len()));
    let mut played = stream::iter(&scenario.plan.windows)
        .map(|hour| play_hour(hour))
        .buffered(HOURS_IN_FLIGHT);
    let mut hours = Hours::from_iter(contenders.iter().map(|contender| (contender.policy, Vec::new())));
    while let Some((start, end, ended)) = played.try_next().await? {
        let cpu_wait = cpu_wait.take(start.into_std(), end.into_std());
        for (hours, hour) in hours.values_mut().zip(ended) {
            hours.push(Hour { cpu_wait, ..hour });
        }
        let last = schedule.instant_of(scenario.plan.slice.until_ms);
        progress.advance(last.saturating_duration_since(Instant::now()), &means(&hours));
        describe(&hours).iter().for_each(|line| progress.print(line));
    }
    Ok(hours)
}

fn means(hours: &Hours) -> String {
    let means = hours.iter().map(|(policy, hours)| {
        let sum_us: f64 = hours.iter().map(|hour| hour.latency_sum_us).sum();
        let operations: u64 = hours.iter().map(|hour| hour.measured.operations()).sum();
        format!("{policy} {:.1} ms", sum_us / operations.max(1) as f64 / 1e3)
    });
    Vec::from_iter(means).join(", ")
}
