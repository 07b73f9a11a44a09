//! What it costs owners when others use their entities from another region: a chatty friend, and a report job.
//!
//! The same owners visit without and with the stranger. They are spread evenly over the users, so that the few
//! entities that a job may move have their true share among them.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use client::proto::CollectionStatus;
use futures_util::future::{join, join3};
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until};

use super::deployment::{Deployment, Manner, Records};
use super::population::User;
use super::traffic::{ACCESS_INTERVAL, Kind, Traffic, VISIT_ACCESSES, paced};
use crate::report::Report;

const STRANGERS_REGION: usize = 0;
/// Twice what the fixed rule needs for a move.
const MESSAGES: u32 = 10;
const JOB_READS_IN_FLIGHT_MAX: usize = 1_024;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const LATENCY_RATIO_MAX: f64 = 1.1;

pub(super) struct Strangers<'a> {
    pub(super) deployment: &'a Deployment<'a>,
    pub(super) traffic: &'a Traffic<'a, Records>,
    pub(super) users: &'a [User],
    pub(super) owners_max: usize,
    /// Between the beginnings of two visits.
    pub(super) visit_interval: Duration,
}

impl Strangers<'_> {
    /// Each owner gets passive puts, which end as its visit begins.
    pub(super) async fn chatty_friend(&self, report: &mut Report) -> anyhow::Result<()> {
        let alone = self.visit().await;
        let before = self.deployment.collection().await?;
        let friend = self.traffic.with_store(self.traffic.store.with(Manner::Passive));
        let chats = self.owners().into_iter().map(|owner| chat(&friend, owner));
        let visits = async {
            sleep(ACCESS_INTERVAL * MESSAGES).await;
            self.visit().await
        };
        let (_, disturbed) = join(paced(chats, self.visit_interval), visits).await;
        self.add_figures("friend", &before, [alone, disturbed], report)
            .await
    }

    /// The job is not passive. The owners keep visiting while it runs, and visit once more after it.
    pub(super) async fn report_job(&self, report: &mut Report) -> anyhow::Result<()> {
        let alone = self.visit().await;
        let (before, is_over) = (self.deployment.collection().await?, Cell::new(false));
        let has_read = Cell::new(false);
        let job = async {
            let reads = self.read_each_once().await;
            has_read.set(true);
            reads
        };
        let visits = async {
            let mut latencies = Vec::new();
            while !is_over.get() {
                let is_last = has_read.get();
                latencies.extend(self.visit().await);
                is_over.set(is_last);
            }
            latencies
        };
        let (reads, disturbed, slots) = join3(job, visits, self.count_moved_slots(&before, &is_over)).await;
        report.add("report: users read", reads as f64);
        report.at_most("report: slots moved", slots? as f64, 0.0);
        self.add_figures("report", &before, [alone, disturbed], report)
            .await
    }

    fn abroad(&self) -> impl Iterator<Item = &User> {
        self.users.iter().filter(|user| user.region != STRANGERS_REGION)
    }

    fn owners(&self) -> Vec<&User> {
        let all = Vec::from_iter(self.abroad().filter(|user| !user.travels()));
        let count = self.owners_max.min(all.len());
        Vec::from_iter((0..count).map(|number| all[(2 * number + 1) * all.len() / (2 * count)]))
    }

    /// One visit of each owner. Returns the latencies.
    async fn visit(&self) -> Vec<f64> {
        let owners = self.owners().into_iter();
        let visits = owners.map(|owner| self.traffic.visit(owner, move || owner.region));
        paced(visits, self.visit_interval).await.concat()
    }

    /// At the rate of the owners' accesses: a closed loop would measure the queue for this machine's CPUs.
    async fn read_each_once(&self) -> usize {
        let (started, interval) = (Instant::now(), self.visit_interval / VISIT_ACCESSES);
        let reads = self.abroad().zip(0_u32..).map(|(user, number)| async move {
            sleep_until(started + interval * number).await;
            self.traffic.access(&user.id, STRANGERS_REGION, Kind::Get).await
        });
        stream::iter(reads)
            .buffer_unordered(JOB_READS_IN_FLIGHT_MAX)
            .count()
            .await
    }

    /// Polls, since a slot that has left comes back to its owners.
    async fn count_moved_slots(
        &self,
        before: &CollectionStatus,
        is_over: &Cell<bool>,
    ) -> anyhow::Result<usize> {
        let mut moved = BTreeSet::new();
        while !is_over.get() {
            sleep(POLL_INTERVAL).await;
            for (now, then) in self
                .deployment
                .collection()
                .await?
                .slots
                .iter()
                .zip(&before.slots)
            {
                moved.extend((now.home_region != then.home_region).then_some(now.slot));
            }
        }
        Ok(moved.len())
    }

    async fn add_figures(
        &self,
        part: &str,
        before: &CollectionStatus,
        latencies: [Vec<f64>; 2],
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let moves = self
            .deployment
            .collection()
            .await?
            .moves
            .checked_sub(before.moves);
        let moves = moves.context("a host did not report its moves")?;
        let was_learned = before.rule.as_ref().is_some_and(|rule| rule.learned);
        let [alone, disturbed] = latencies.map(|all| all.iter().sum::<f64>() / all.len() as f64);
        for (figure, value) in [
            ("began under a learned criterion", f64::from(was_learned)),
            ("entities moved, returns included", moves as f64),
            ("owners' mean without it, ms", alone),
            ("owners' mean with it, ms", disturbed),
        ] {
            report.add(&format!("{part}: {figure}"), value);
        }
        let figure = format!("{part}: owners' mean latency, with it to without");
        report.at_most(&figure, disturbed / alone, LATENCY_RATIO_MAX);
        Ok(())
    }
}

async fn chat(friend: &Traffic<'_, Records>, owner: &User) {
    let started = Instant::now();
    for step in 0..MESSAGES {
        sleep_until(started + ACCESS_INTERVAL * step).await;
        friend.access(&owner.id, STRANGERS_REGION, Kind::Put).await;
    }
}
