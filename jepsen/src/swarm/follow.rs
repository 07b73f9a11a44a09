//! The drill of continuous backups: `godwit backup follow` runs during the faults, and is itself killed and restarted.
//!
//! Afterwards some of its points are restored, each into a new cluster, and checked by [`restore_point`]. A point's
//! instant lies between the time of the previous point and its own. The follower's clock is the harness's.
//!
//! Few faults last long enough for a partial point. So if the voters allow it, some shards lose their quorum after the run,
//! while others keep theirs.
//!
//! Then random times are restored from [harmed](Harmed) copies of the destination. Each must bring the right point, or be
//! refused before any write.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use client::proto::InitRequest;
use client::{Client, KeyRange, KeyValue};
use godwit_backup::Unavailable;
use godwit_bucket::Repository;
use godwit_localcluster::{HostSpec, LocalCluster, Process, free_address};
use serde::Deserialize;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::disaster::voters;
use super::harm::{Harmed, pruning_retentions};
use super::operator::retry;
use super::{KEYSPACE_PREFIX, Machines, Operator, Order, Part, restore_point};
use crate::history::Operation;
use crate::process::Cluster;
use crate::record::Recorder;
use crate::workload::{EtcdClient, WorkloadPlan};

/// Random points that are restored, besides the last.
const RANDOM_POINTS: usize = 3;
/// Restores from harmed copies: after pruning alone, with a wrong clock, with damage, and with both.
const HARMED_RESTORES: u64 = 4;
/// The longest life of a follower, and the longest time without one. The latter outlasts `short-retention`.
const LIFE_MS_MAX: u64 = 20_000;
const PAUSE_MS_MAX: u64 = 5_000;
const NS_PER_MS: u64 = 1_000_000;

#[derive(Deserialize)]
struct Listing {
    points: Vec<Point>,
}

#[derive(Deserialize)]
struct Restore {
    point: Point,
}

/// How a restore has ended.
enum Outcome {
    Restored {
        /// Of its point.
        number: u64,
        /// What the cluster then holds.
        pairs: Vec<KeyValue>,
        /// It was refused without `--allow-partial`.
        is_partial: bool,
    },
    /// With this message, and without a write.
    Refused(anyhow::Error),
}

#[derive(Deserialize)]
struct Point {
    time: String,
    time_ms: u64,
    number: u64,
    partial: bool,
    #[serde(default)]
    unavailable: Unavailable,
}

pub(crate) struct FollowDrill<'a> {
    operator: &'a Operator,
    cluster: &'a Cluster,
    recorder: &'a Recorder,
    /// Holds the destination `points`, the follower's log, and the restored clusters.
    directory: PathBuf,
    /// The Unix time at which the run's clock began. It errs on the early side.
    epoch_ns: u64,
}

impl<'a> FollowDrill<'a> {
    pub(crate) fn new(operator: &'a Operator, cluster: &'a Cluster, recorder: &'a Recorder) -> Self {
        let unix_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self {
            epoch_ns: (unix_time.as_nanos() as u64).saturating_sub(recorder.now_ns()),
            directory: cluster.options().folder.join("follow"),
            operator,
            cluster,
            recorder,
        }
    }

    /// Starts the follower and waits for its full backup, which on a busy machine the faults could prevent altogether.
    pub(crate) async fn start(&self) -> Option<Process> {
        if !self.operator.parts.has(Part::BackupFollow) {
            return None;
        }
        let starting = async {
            let mut follower = Process::start(self.follower()?, &self.directory.join("follow.log"))?;
            self.await_point(&mut follower).await?;
            anyhow::Ok(follower)
        };
        self.report(Box::pin(starting).await.context("before the faults"))
    }

    /// Kills and restarts the follower until `stop`, and then waits for one more point and a chain to prune.
    pub(crate) async fn follow(&self, follower: Option<Process>, stop: &CancellationToken) {
        if let Some(follower) = follower {
            self.report(Box::pin(self.keep_restarting(follower, stop)).await);
        }
    }

    /// Checks points against the complete history.
    pub(crate) async fn restore(&self, history: &[Operation]) {
        if self.operator.parts.has(Part::BackupFollow) {
            self.report(
                Box::pin(self.follow_through_outage())
                    .await
                    .context("in an outage"),
            );
            self.report(Box::pin(self.check_points(history)).await);
        }
    }

    fn report<T>(&self, outcome: anyhow::Result<T>) -> Option<T> {
        let failures = &mut self.operator.found.borrow_mut().failed_drills;
        outcome
            .map_err(|error| failures.push(format!("backup follow: {error:#}")))
            .ok()
    }

    fn count(&self, what: &str, times: u64) {
        let counts = &mut self.operator.found.borrow_mut().harmed_backups;
        *counts.entry(what.to_owned()).or_default() += times;
    }

    async fn keep_restarting(&self, mut follower: Process, stop: &CancellationToken) -> anyhow::Result<()> {
        let wait =
            |ms_max| stop.run_until_cancelled(sleep(Duration::from_millis(self.operator.below(ms_max))));
        while wait(LIFE_MS_MAX).await.is_some() {
            follower.check_running()?;
            follower.kill()?;
            wait(PAUSE_MS_MAX).await;
            follower.restart()?;
        }
        self.await_point(&mut follower)
            .await
            .context("in the healed cluster")?;
        let repository = Repository::open(&self.destination())?;
        retry(async || {
            let catalog = repository.catalog().await?;
            ensure!(
                !pruning_retentions(&catalog).is_empty(),
                "no second chain was begun"
            );
            Ok(())
        })
        .await
    }

    /// Kills the hosts of a partial outage, starts a follower, and waits for a partial point and then for a whole one.
    async fn follow_through_outage(&self) -> anyhow::Result<()> {
        let Some(victims) = retry(async || self.outage_victims().await).await? else {
            return Ok(());
        };
        self.cluster.order(Order::Kill, &victims).await?;
        let partial = async {
            let mut follower = Process::start(self.follower()?, &self.directory.join("outage.log"))?;
            self.await_matching(&mut follower, |point| point.partial).await?;
            anyhow::Ok(follower)
        };
        let follower = Box::pin(partial).await;
        self.cluster.order(Order::Start, &victims).await?;
        self.await_point(&mut follower?).await.context("after it")
    }

    /// A smallest set of machines whose loss stops some shards and not all.
    async fn outage_victims(&self) -> anyhow::Result<Option<Vec<usize>>> {
        let hosts = self.operator.admin.hosts().await?.hosts;
        let groups = Vec::from_iter(self.operator.shards().await?.iter().map(voters));
        let machines = hosts
            .iter()
            .filter_map(|it| Some((it.host_id, self.operator.machine_of(it)?)));
        let machines = Vec::from_iter(machines);
        let members = |set: u32| (0..machines.len()).filter(move |index| (set >> index) & 1 == 1);
        let is_partial = |set: &u32| {
            let is_lost = |id: &&u64| members(*set).any(|index| machines[index].0 == **id);
            let stopped = groups
                .iter()
                .filter(|ids| 2 * ids.iter().filter(is_lost).count() >= ids.len());
            (1..groups.len()).contains(&stopped.count())
        };
        let set = (0..1_u32 << machines.len())
            .filter(is_partial)
            .min_by_key(|set| set.count_ones());
        Ok(set.map(|set| members(set).map(|index| machines[index].1).collect()))
    }

    /// Waits for a whole point from now on.
    async fn await_point(&self, follower: &mut Process) -> anyhow::Result<()> {
        self.await_matching(follower, |point| !point.partial).await
    }

    async fn await_matching(
        &self,
        follower: &mut Process,
        matches: fn(&Point) -> bool,
    ) -> anyhow::Result<()> {
        let began_ns = self.recorder.now_ns();
        let found = retry(async || {
            let last = self.points().await?.pop().filter(matches);
            let last_ns = last.map(|point| self.time_ns(&point));
            ensure!(last_ns > Some(began_ns), "no such point was added");
            Ok(())
        })
        .await;
        follower.check_running()?;
        found
    }

    fn follower(&self) -> anyhow::Result<Command> {
        let mut command = self.backup("follow", &self.destination())?;
        command
            .args(["--every=1s", "--full-every=8s", "--keep=1d", "--scratch-dir"])
            .arg(self.directory.join("scratch"))
            .args(["--connect", &self.cluster.addresses().join(",")]);
        if let Some(directory) = self.cluster.certs_directory() {
            command.arg("--certs-dir").arg(directory);
        }
        Ok(command)
    }

    async fn check_points(&self, history: &[Operation]) -> anyhow::Result<()> {
        let points = self.points().await?;
        // The first point is older than the clients, and so is empty.
        let mut left = Vec::from_iter(1..points.len());
        let mut chosen = vec![left.pop().context("there is no second point")?];
        // The first partial point is the likeliest to have had clients.
        let partial = left.iter().position(|index| points[*index].partial);
        chosen.extend(partial.map(|at| left.swap_remove(at)));
        for _ in 0..RANDOM_POINTS.min(left.len()) {
            chosen.push(left.swap_remove(self.operator.below(left.len() as u64) as usize));
        }
        for index in chosen {
            let time = &points[index].time;
            let outcome = self
                .restored(&self.destination(), time, &points[index].time_ms.to_string())
                .await;
            let checked = outcome.and_then(|outcome| self.check(history, &points, index, outcome));
            checked.with_context(|| format!("the restore of {time}"))?;
            self.count("partial points", points[index].partial.into());
            // The last point is of the idle cluster, which shows little.
            if index + 1 < points.len() {
                self.operator.count(Part::BackupFollow);
            }
        }
        for round in 0..HARMED_RESTORES {
            Box::pin(self.check_harmed(history, &points, round)).await?;
        }
        Ok(())
    }

    /// The bits of `round` say what happens to the copy after pruning.
    async fn check_harmed(&self, history: &[Operation], points: &[Point], round: u64) -> anyhow::Result<()> {
        let (draw, name) = (&|bound| self.operator.below(bound), format!("harmed-{round}"));
        let mut copy = Harmed::pruned(&self.destination(), self.directory.join(&name), draw).await?;
        self.count("prunings", 1);
        self.count("pruned points", copy.points_pruned);
        if round & 1 != 0 {
            copy.shift_clock(draw)?;
            self.count("wrong clocks", 1);
        }
        if round & 2 != 0 {
            copy.damage(draw)?;
            self.count("damaged objects", 1);
        }
        let first_ms = copy.oldest_ms.max(points[1].time_ms);
        let asked_ms = first_ms + draw(points[points.len() - 1].time_ms - first_ms + 1);
        let right = points.partition_point(|point| point.time_ms <= asked_ms) - 1;
        let time = format!(
            "{:.3}",
            jiff::Timestamp::from_millisecond(asked_ms.cast_signed())?
        );
        let outcome = self.restored(&copy.directory, &time, &name).await;
        let is_refused = matches!(outcome, Ok(Outcome::Refused(_)));
        let checked = match outcome {
            Ok(Outcome::Refused(error)) if !copy.harms.is_empty() => {
                tracing::info!(time, harms = ?copy.harms, "a restore was refused: {error}");
                Ok(())
            }
            outcome => outcome.and_then(|outcome| self.check(history, points, right, outcome)),
        };
        checked.with_context(|| format!("the restore of {time} from {name}, after {:?}", copy.harms))?;
        self.count("right restores", u64::from(!is_refused));
        self.count("refused restores", u64::from(is_refused));
        Ok(())
    }

    /// Fails unless the restore has brought the point with this index, which is not the first.
    fn check(
        &self,
        history: &[Operation],
        points: &[Point],
        index: usize,
        outcome: Outcome,
    ) -> anyhow::Result<()> {
        let (number, pairs, is_partial) = match outcome {
            Outcome::Restored {
                number,
                pairs,
                is_partial,
            } => (number, pairs, is_partial),
            Outcome::Refused(error) => return Err(error),
        };
        let point = &points[index];
        ensure!(
            number == point.number,
            "it took point {number} instead of {}",
            point.number
        );
        ensure!(
            is_partial == point.partial && is_partial != point.unavailable.is_empty(),
            "it needed --allow-partial: {is_partial}; the listing says that it lacks {:?}",
            point.unavailable
        );
        // Times are rounded to milliseconds.
        let window_ns = self.time_ns(&points[index - 1])..=self.time_ns(point) + NS_PER_MS;
        let violations = restore_point::violations(history, &pairs, &window_ns, &point.unavailable);
        if let Some(first) = violations.first() {
            let count = violations.len();
            anyhow::bail!("the point, of {window_ns:?} ns, has {count} violations, such as {first}");
        }
        Ok(())
    }

    /// Restores into a new cluster of one host.
    async fn restored(&self, source: &Path, time: &str, name: &str) -> anyhow::Result<Outcome> {
        let (address, etcd) = (free_address()?, free_address()?);
        let has_keyspace = self.operator.parts.has(Part::Keyspace);
        let host = HostSpec {
            address: address.clone(),
            directory: self.directory.join(format!("restored-{name}")),
            zone: "z1".to_owned(),
            region: crate::placement_change::region_of(1),
            flags: Vec::from_iter(has_keyspace.then(|| format!("--listen-etcd={etcd}"))),
            ..HostSpec::default()
        };
        let target = LocalCluster::start(&self.cluster.options().program, &[host])?;
        let init = InitRequest {
            shards: 1,
            replication_factor: 1,
            ..InitRequest::default()
        };
        target.init(&init).await?;
        target.wait_until_served(1).await?;
        let restore = async |flag: Option<&str>| {
            let mut restore = self.backup("restore", source)?;
            restore.args(["--at", time, "--connect", &address, "--allow-insecure", "--json"]);
            // A nemesis may have confined a prefix to other regions than that of this host.
            restore.arg("--widen").args(flag);
            output_of(restore).await
        };
        let mut output = restore(None).await;
        let is_partial = output
            .as_ref()
            .is_err_and(|it| it.to_string().contains("--allow-partial"));
        if is_partial {
            // It would refuse a cluster that the first attempt has written to.
            output = restore(Some("--allow-partial")).await;
        }

        let client = Client::connect(target.config(&[address])).await?;
        let mut pairs = retry(async || Ok(client.scan(KeyRange::all(), usize::MAX).collect().await?)).await?;
        if has_keyspace {
            let plan = WorkloadPlan {
                etcd: vec![etcd],
                ..WorkloadPlan::default()
            };
            let keyspace = EtcdClient::new(&plan, 0);
            pairs.extend(retry(async || Ok(keyspace.scan(KeyRange::prefix(KEYSPACE_PREFIX)).await?)).await?);
        }
        match output {
            Ok(output) => Ok(Outcome::Restored {
                number: serde_json::from_slice::<Restore>(&output)?.point.number,
                pairs,
                is_partial,
            }),
            Err(error) if pairs.is_empty() => Ok(Outcome::Refused(error)),
            Err(error) => Err(error.context("it failed after a write")),
        }
    }

    /// The oldest first.
    async fn points(&self) -> anyhow::Result<Vec<Point>> {
        let mut list = self.backup("list", &self.destination())?;
        list.arg("--json");
        let Listing { mut points } = serde_json::from_slice(&output_of(list).await?)?;
        // Nothing expires in a run, so a missing number is a point that cannot be restored.
        let numbers = Vec::from_iter(points.iter().map(|point| point.number));
        let last = numbers.iter().copied().max().unwrap_or(0);
        ensure!(
            last == numbers.len() as u64,
            "only the points {numbers:?} can be restored"
        );
        points.sort_by_key(|point| point.time_ms);
        Ok(points)
    }

    /// On the run's clock.
    fn time_ns(&self, point: &Point) -> u64 {
        (point.time_ms * NS_PER_MS).saturating_sub(self.epoch_ns)
    }

    fn destination(&self) -> PathBuf {
        self.directory.join("points")
    }

    fn backup(&self, subcommand: &str, destination: &Path) -> anyhow::Result<Command> {
        let mut command = self.cluster.godwit()?;
        command.args(["backup", subcommand]).arg(destination);
        // The caller's own credentials are for another cluster.
        command.env_remove("GODWIT_CERTS_DIR");
        Ok(command)
    }
}

async fn output_of(mut command: Command) -> anyhow::Result<Vec<u8>> {
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}
