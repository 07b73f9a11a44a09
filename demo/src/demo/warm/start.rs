//! Brings clusters to where they would be after serving the trace's history, and replays the days that follow.
//!
//! The hosts' clock runs all the while. So each time that a policy begins, the history is shifted to end at a window
//! that is still to come. The model ignores the windows that end until then, since it knows later ones.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::proto::{ReadRule, Survive};
use controller::config::PolicyName;
use futures_util::future::try_join_all;
use placement::WindowId;
use tokio::time::{Instant, sleep_until};

use crate::demo::contender::Contender;
use crate::demo::history::History;
use crate::demo::results::Hours;
use crate::demo::{
    Cluster, DemoError, FIXED, HOUR_MS, Launch, PolicyRun, Prepared, Schedule, host_settings, runner,
};

/// The fixed placement is made for a window this far ahead, so that the window has not passed when its moves begin.
const FIXED_LEAD: Duration = Duration::from_secs(5);

/// The files and settings that all clusters of a replay share.
pub struct WarmStart<'a> {
    prepared: &'a Prepared,
    directory: PathBuf,
    history: History<'a>,
    clock_speed: u32,
}

/// The replay of a single policy.
#[derive(Debug)]
pub struct Outcome {
    /// All its hours, saturated or not.
    pub run: PolicyRun,
    /// Acknowledged writes that could not be read back.
    pub lost_writes: u64,
    /// Failed operations.
    pub errors: u64,
}

impl<'a> WarmStart<'a> {
    /// Writes the model and the history into `directory`.
    pub fn new(prepared: &'a Prepared, directory: &Path, clock_speed: u32) -> Result<Self, DemoError> {
        let saved = prepared.model.save(&directory.join("model"));
        saved.map_err(|e| DemoError::Train(e.to_string()))?;
        Ok(Self {
            prepared,
            directory: directory.to_owned(),
            history: History::create(&prepared.scenario, directory, clock_speed)?,
            clock_speed,
        })
    }

    /// The settings that differ from the defaults, as `name=value`, without those that name files.
    pub fn changed_settings(clock_speed: u32) -> Vec<String> {
        [host_settings::clock(clock_speed, HOUR_MS), host_settings::warm()].concat()
    }

    /// Starts a policy's hosts. `program` is the command line up to `serve`, and `settings` override the replay's.
    pub async fn launch(
        &self,
        program: &[impl AsRef<OsStr>],
        policy: PolicyName,
        (survive, reads): (Survive, ReadRule),
        settings: &[String],
    ) -> Result<Cluster, DemoError> {
        let mut all = Self::changed_settings(self.clock_speed);
        all.extend(self.history.settings());
        all.push(format!(
            "balancer.model_file={}",
            self.directory.join("model").display()
        ));
        all.extend(host_settings::policy(policy));
        all.extend_from_slice(settings);
        let launch = Launch {
            sites: &self.prepared.scenario.sites,
            rtt: &self.prepared.scenario.rtt,
            ranges: &self.prepared.played.ranges,
            survive,
            settings: all,
        };
        let cluster = Cluster::launch(program, launch, &self.directory.join(policy.as_str())).await?;
        cluster.set_reads(reads).await?;
        cluster.wait_until_idle().await?;
        Ok(cluster)
    }

    /// Replays the days on one cluster that was launched for `policy`, and reads every write back.
    pub async fn measure(&self, policy: PolicyName, cluster: Cluster) -> Result<Outcome, DemoError> {
        let clusters = [(policy, cluster)];
        let started = Instant::now();
        let contenders = self.load(&clusters).await?;
        let schedule = self.settle(&contenders, started.elapsed()).await?;
        let hours = self.replay(&contenders, &schedule).await?;
        Ok(Outcome {
            run: PolicyRun::of(hours.get(policy).map_or(&[], Vec::as_slice)),
            lost_writes: contenders[0].replayer.verify().await,
            errors: contenders[0].replayer.errors(),
        })
    }

    /// Moves every cluster to the best fixed placement, and loads the records. Later moves count toward the price.
    pub(super) async fn load<'c>(
        &self,
        clusters: &'c [(PolicyName, Cluster)],
    ) -> Result<Vec<Contender<'c>>, DemoError>
    where
        'a: 'c,
    {
        let (scenario, window) = (&self.prepared.scenario, self.align(FIXED_LEAD)?.first_window());
        try_join_all(clusters.iter().map(async |(policy, cluster)| {
            cluster.settle(FIXED, window).await?;
            cluster.wait_until_idle().await?;
            cluster.clients.refresh_maps().await;
            Contender::loaded(*policy, cluster, scenario).await
        }))
        .await
    }

    /// Lets each policy learn the history and place its replicas, which is `expected` to take about so long. Returns
    /// a schedule that starts afterwards, so it begins anew if it has taken longer.
    pub(super) async fn settle(
        &self,
        contenders: &[Contender<'_>],
        expected: Duration,
    ) -> Result<Schedule, DemoError> {
        let mut lead = expected * 9 / 8;
        loop {
            let (started, schedule) = (Instant::now(), self.align(lead)?);
            try_join_all(moving(contenders).map(|it| settle(it, schedule.first_window()))).await?;
            if Instant::now() < schedule.start() {
                return Ok(schedule);
            }
            lead = started.elapsed().max(lead * 5 / 4);
        }
    }

    /// Plays the days.
    pub(super) async fn replay(
        &self,
        contenders: &[Contender<'_>],
        schedule: &Schedule,
    ) -> Result<Hours, DemoError> {
        // The end of the last window before the start plans the first hour.
        sleep_until(schedule.start() - schedule.hour() / 2).await;
        try_join_all(moving(contenders).map(|it| it.cluster.resume_moves())).await?;
        try_join_all(contenders.iter().map(Contender::restart_timing)).await?;
        runner::play(&self.prepared.scenario, schedule, contenders, |_| Vec::new()).await
    }

    /// Chooses a start at least `lead` ahead, and shifts the history to it.
    fn align(&self, lead: Duration) -> Result<Schedule, DemoError> {
        let from_ms = self.prepared.scenario.plan.slice.from_ms;
        let schedule = Schedule::starting(from_ms, self.clock_speed, lead).spread();
        self.history.align(&schedule)?;
        Ok(schedule)
    }
}

async fn settle(contender: &Contender<'_>, first: WindowId) -> Result<(), DemoError> {
    let cluster = contender.cluster;
    cluster.resume_moves().await?;
    cluster.settle(contender.policy, first).await?;
    // Or it would move shards for hours that are not played.
    cluster.pause_moves().await?;
    cluster.clients.refresh_maps().await;
    Ok(())
}

fn moving<'c, 'a>(contenders: &'c [Contender<'a>]) -> impl Iterator<Item = &'c Contender<'a>> {
    contenders.iter().filter(|contender| contender.policy != FIXED)
}
