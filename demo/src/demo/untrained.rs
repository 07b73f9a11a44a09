//! A replay without a model or a history, for traces that are too short to train on.
//!
//! The cluster has default settings and begins with one shard. It adapts while the first part of the trace is replayed.

use std::ffi::OsStr;
use std::path::Path;

use client::proto::{ReadRule, Survive};
use ml::KeyRanges;
use placement::planner::RttMatrix;

use super::cluster::Launch;
use super::contender::Seen;
use super::results::Hour;
use super::scenario::{Scenario, describe_network};
use super::{Cluster, DemoError, HOUR_MS, PolicyRun, Replayer, Site, Source, Store};
use crate::replay::{PlannedWindow, ReplayPlan, Trace};

/// The first rows, one part in this many, are not measured.
const WARM_UP_DIVISOR: usize = 4;

/// A trace, and where its hosts and clients stand.
pub struct Untrained {
    /// The trace's name.
    pub name: String,
    /// The accesses, each from the zone of one of the sites.
    pub trace: Trace,
    /// Two windows: the warm-up, and the measured rest.
    pub plan: ReplayPlan,
    /// Where hosts stand.
    pub sites: Vec<Site>,
    /// Round trips between the sites.
    pub rtt: RttMatrix,
}

impl Untrained {
    /// Reads the first `days` of a trace, and turns `writes_percent` of its reads into writes.
    pub fn read(source: &Source, days: u32, writes_percent: u8) -> Result<Self, DemoError> {
        let Scenario {
            name,
            mut trace,
            mut plan,
            sites,
            rtt,
            ..
        } = Scenario::new(source.name(), source.read_capped()?, |trace| {
            ReplayPlan::in_hindsight(trace, days, HOUR_MS)
        })?;
        trace.add_writes(writes_percent);
        let (warm, all) = (plan.rows() / WARM_UP_DIVISOR, plan.rows());
        plan.windows = Vec::from([0..warm, warm..all].map(|rows| PlannedWindow {
            rows,
            ..plan.windows[0]
        }));
        Ok(Self {
            name,
            trace,
            plan,
            sites,
            rtt,
        })
    }

    /// The emulated round trips, for people.
    pub fn describe_network(&self) -> String {
        describe_network(&self.sites, &self.rtt)
    }

    /// Starts hosts with only these rules and settings.
    pub async fn start(
        &self,
        program: &[impl AsRef<OsStr>],
        directory: &Path,
        survive: Survive,
        reads: ReadRule,
        settings: &[String],
    ) -> Result<Cluster, DemoError> {
        let launch = Launch {
            sites: &self.sites,
            rtt: &self.rtt,
            ranges: &KeyRanges::default(),
            survive,
            settings: settings.to_vec(),
        };
        let cluster = Cluster::launch(program, launch, directory).await?;
        cluster.set_reads(reads).await?;
        cluster.wait_until_idle().await?;
        Ok(cluster)
    }

    /// Loads the records and replays the trace. The price includes the warm-up.
    pub async fn run<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> Result<(PolicyRun, Replayer<'a, impl Store>), DemoError> {
        let (replayer, mut migrations) = (
            Replayer::new(&cluster.clients, &self.trace, &self.rtt),
            Seen::default(),
        );
        migrations.count(&cluster.migrations().await?, &[]);
        migrations.note_records(&self.trace, &self.trace.rows()[..self.plan.rows()]);
        replayer.load(&self.plan).await?;
        replayer.replay(&self.plan.windows[0]).await;
        let measured = replayer.replay(&self.plan.windows[1]).await;
        let shards = cluster.shards().await?;
        let run = PolicyRun::of(&[Hour {
            starts_at_ms: self.plan.slice.from_ms,
            measured,
            ended: migrations.count(&cluster.migrations().await?, &shards),
            shards: shards.len() as u32,
            replicas: shards.iter().map(|shard| shard.replicas.len()).sum(),
            ..Hour::default()
        }]);
        for shard in shards.iter().filter(|shard| !shard.holders_reason.is_empty()) {
            println!("  shard {}: {}", shard.shard_id, shard.holders_reason);
        }
        Ok((run, replayer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replay::RowKind;

    #[test]
    fn a_trace_of_seconds_gets_a_warm_up_and_its_share_of_writes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let rows = (0..400).map(|at| (at, "u", "k", "jfk", "get", 2 << 20));
        std::fs::write(&file, crate::demo::to_csv(&ml::COLUMNS.join(","), rows)).unwrap();
        let source = Source {
            trace: Some(file.path().to_owned()),
            ..Source::default()
        };
        for percent in [0, 1, 35, 100] {
            let Untrained { trace, plan, .. } = Untrained::read(&source, 1, percent).unwrap();
            assert_eq!(plan.windows[1].rows, 100..400);
            assert_eq!(trace.rows()[0].bytes, 1 << 20);
            let writes = trace.rows().iter().filter(|row| row.kind == RowKind::Write);
            assert_eq!(writes.count(), 4 * usize::from(percent));
        }
    }
}
