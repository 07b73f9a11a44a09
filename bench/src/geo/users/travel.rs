//! How soon entities follow their users: under the fixed rule, and once the collection has learned one.
//!
//! Each batch has travelers of its own. They finish their visits, since short ones would teach another rule.

use std::time::Duration;

use futures_util::future::join;
use tokio::time::{Instant, sleep, sleep_until};

use super::deployment::{Deployment, Records};
use super::population::{REGIONS, User};
use super::traffic::{ACCESS_INTERVAL, Kind, Traffic, VISIT_ACCESSES, is_local, paced};
use crate::median::median;
use crate::report::Report;

/// With the 42 of the part `entities` at the default rate, fewer than the 100 that a learned rule needs.
const FIXED_TRAVELERS_MAX: usize = 48;
const TEACHERS_MAX: usize = 300;
const FRESH_TRAVELERS_MAX: usize = 600;
const FOLLOWED_WITHIN_FIXED: f64 = 10.0;
const FOLLOWED_WITHIN_LEARNED: f64 = 2.0;
/// After the teachers' last visit: four looks of the controller.
const LEARNING_TIMEOUT: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A traveler, and a neighbor who stays and reads as often. Without the neighbor this would be a failover.
type Pair<'a> = (&'a User, &'a User);

/// No traveler among `users` has made a visit yet. Visits begin `interval` apart.
pub(super) async fn follow_travelers(
    deployment: &Deployment<'_>,
    traffic: &Traffic<'_, Records>,
    users: &[User],
    interval: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let pairs = users.iter().skip(REGIONS.len()).zip(users);
    let pairs = Vec::from_iter(pairs.filter(|(user, _)| user.travels()));
    let (fixed, rest) = pairs.split_at(FIXED_TRAVELERS_MAX.min(pairs.len()));
    let (teachers, rest) = rest.split_at(TEACHERS_MAX.min(rest.len() * 2 / 3));
    let fresh = &rest[..FRESH_TRAVELERS_MAX.min(rest.len())];

    let remote = travel(traffic, fixed, interval).await;
    add_figures(report, "", remote, FOLLOWED_WITHIN_FIXED);
    let is_fixed = !deployment.has_learned().await?;
    report.at_least(
        "travel: measured before the criterion changed",
        is_fixed.into(),
        1.0,
    );

    let started = Instant::now();
    travel(traffic, teachers, interval).await;
    let has_learned = !teachers.is_empty() && wait_until_learned(deployment).await?;
    report.add("travel: teachers", teachers.len() as f64);
    report.at_least("travel: a criterion was learned", has_learned.into(), 1.0);
    if has_learned {
        report.add("travel: learned within, s", started.elapsed().as_secs_f64());
        // Homes hear of the rule with their next shard map.
        sleep(POLL_INTERVAL).await;
        let remote = travel(traffic, fresh, interval).await;
        add_figures(report, "learned: ", remote, FOLLOWED_WITHIN_LEARNED);
    }
    let moves = deployment.collection().await?.moves;
    report.add("entities moved so far", moves as f64);
    Ok(())
}

/// Returns each traveler's remote accesses before its first local one.
async fn travel(traffic: &Traffic<'_, Records>, pairs: &[Pair<'_>], interval: Duration) -> Vec<f64> {
    paced(pairs.iter().map(|pair| journey(traffic, *pair)), interval).await
}

async fn journey(traffic: &Traffic<'_, Records>, (traveler, neighbor): Pair<'_>) -> f64 {
    let (started, mut remote) = (Instant::now(), f64::INFINITY);
    for step in 0..VISIT_ACCESSES {
        sleep_until(started + ACCESS_INTERVAL * step).await;
        let away = traffic.access(&traveler.id, traveler.region, Kind::of_step(step));
        let (latency_ms, _) = join(away, traffic.access(&neighbor.id, neighbor.region, Kind::Get)).await;
        if is_local(latency_ms) {
            remote = remote.min(step.into());
        }
    }
    remote
}

async fn wait_until_learned(deployment: &Deployment<'_>) -> anyhow::Result<bool> {
    let deadline = Instant::now() + LEARNING_TIMEOUT;
    while !deployment.has_learned().await? {
        if Instant::now() >= deadline {
            return Ok(false);
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

fn add_figures(report: &mut Report, prefix: &str, remote: Vec<f64>, bound: f64) {
    let late = remote.iter().filter(|count| **count > bound).count();
    let most = remote.iter().copied().fold(0.0, f64::max);
    report.add(&format!("{prefix}travelers"), remote.len() as f64);
    report.add(&format!("{prefix}travelers followed late or never"), late as f64);
    report.add(
        &format!("{prefix}remote accesses until followed, median"),
        median(remote),
    );
    report.at_most(
        &format!("{prefix}remote accesses until followed, maximum"),
        most,
        bound,
    );
}
