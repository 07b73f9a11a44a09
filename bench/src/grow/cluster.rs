//! The hosts of a part, and what polling them shows.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;
use client::proto::{
    ChangeAdmissionRequest, HostStatus, InitRequest, MigrationsRequest, ShardStatus, ShardsRequest,
    UsageReply,
};
use client::{AdminClient, Client};
use futures_util::future::try_join_all;
use godwit_localcluster::{HostSpec, LocalCluster, free_address};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use crate::elections::Elections;
use crate::peer::{Godwit, within};
use crate::report::Report;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Listing the shards costs the controller CPU time, which is being measured.
const POLL_INTERVAL_PER_SHARD: Duration = Duration::from_millis(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Polls may fail for so long, as they do when a host leaves.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A cluster has settled after this long without a migration. The controller reacts every 5 s.
const QUIET: Duration = Duration::from_secs(8);
/// Time for a checkpoint, which comes within 60 s, and the rewrite after it.
const REST: Duration = Duration::from_secs(100);
const FILE_RATIO_MAX: f64 = 2.0;

pub(super) struct Cluster {
    // Killed before the directory is removed.
    pub(super) processes: LocalCluster,
    pub(super) view: View,
    /// For the hosts that are started next.
    pub(super) environment: Vec<(String, String)>,
    directory: TempDir,
    godwit: Godwit,
    admin: Option<AdminClient>,
    elections: Option<Elections>,
    patience: Duration,
    began: Instant,
}

/// The last poll.
#[derive(Default)]
pub(super) struct View {
    pub(super) hosts: Vec<HostStatus>,
    pub(super) shards: Vec<ShardStatus>,
    /// By host id, including hosts that have left.
    pub(super) usage: BTreeMap<u64, UsageReply>,
    /// The CPU time of the process that was the controller at each poll.
    pub(super) controller_cpu: Duration,
    active_migrations: usize,
    newest_migration: u64,
    busy_at: Option<Instant>,
}

impl View {
    pub(super) fn is_quiet(&self) -> bool {
        self.busy_at.is_none_or(|at| at.elapsed() >= QUIET)
    }

    pub(super) fn shards_on(&self, host: u64) -> impl Iterator<Item = &ShardStatus> {
        self.shards
            .iter()
            .filter(move |shard| shard.replicas.iter().any(|replica| replica.host_id == host))
    }

    pub(super) fn homes_on(&self, host: u64) -> u64 {
        self.shards.iter().filter(|shard| shard.home == host).count() as u64
    }

    /// Whether every shard has a home and so many replicas, and nothing moves.
    pub(super) fn is_served(&self, replicas: usize) -> bool {
        let is_served = |shard: &ShardStatus| shard.home != 0 && shard.replicas.len() == replicas;
        self.active_migrations == 0 && !self.shards.is_empty() && self.shards.iter().all(is_served)
    }

    fn summary(&self) -> String {
        let ids = self.hosts.iter().map(|host| host.host_id);
        let held = ids.map(|host| format!("{}/{}", self.homes_on(host), self.shards_on(host).count()));
        format!(
            "{} migrations, homes/replicas {}",
            self.active_migrations,
            Vec::from_iter(held).join(" ")
        )
    }
}

impl Cluster {
    pub(super) fn new(godwit: &Godwit, directory: &Path, patience: Duration) -> anyhow::Result<Self> {
        Ok(Self {
            processes: LocalCluster::start(&godwit.program, &[])?,
            view: View::default(),
            directory: tempfile::tempdir_in(directory)?,
            godwit: godwit.clone(),
            environment: Vec::new(),
            admin: None,
            elections: None,
            patience,
            began: Instant::now(),
        })
    }

    /// Another cluster without hosts, whose data lies in this one's directory.
    pub(super) fn sibling(&self) -> anyhow::Result<Self> {
        Self::new(&self.godwit, self.directory.path(), self.patience)
    }

    /// Drops the shard files from the system's page cache.
    pub(super) fn evict_files(&self) -> anyhow::Result<()> {
        for data in self.data_directories() {
            // A rewrite may have just renamed one.
            let files = std::fs::read_dir(data.join("replicas"))?.flatten();
            for file in files.flat_map(|file| std::fs::File::open(file.path())) {
                rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
            }
        }
        Ok(())
    }

    /// Starts hosts in one zone, since round trips on a busy machine would pass for distances. The user's settings
    /// override `settings`.
    pub(super) fn add_hosts(&mut self, count: usize, settings: &[&str]) -> anyhow::Result<()> {
        for number in (self.processes.addresses().len() + 1..).take(count) {
            let settings = settings.iter().map(|setting| (*setting).to_owned());
            let host = HostSpec {
                address: free_address()?,
                directory: self.directory.path().join(format!("h{number}")),
                zone: "bench".to_owned(),
                region: "bench".to_owned(),
                settings: settings.chain(self.godwit.settings.clone()).collect(),
                environment: self.environment.clone(),
                ..HostSpec::default()
            };
            self.processes.add(&self.godwit.program, &host, None)?;
        }
        Ok(())
    }

    /// Like `godwit init` without flags.
    pub(super) async fn init(&mut self) -> anyhow::Result<()> {
        let (request, hosts) = (
            InitRequest {
                shards: 1,
                ..InitRequest::default()
            },
            self.processes.addresses().len(),
        );
        self.processes.init(&request).await?;
        self.wait("the first shard", |view| view.is_served(hosts)).await
    }

    pub(super) async fn connect(&self) -> anyhow::Result<Client> {
        Ok(Client::connect(self.processes.config(&self.endpoints())).await?)
    }

    /// Runs the command line against these hosts.
    pub(super) async fn command(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new(&self.godwit.program[0]);
        command
            .args(&self.godwit.program[1..])
            .args(["--connect", &self.processes.addresses().join(",")])
            .args(arguments)
            // The caller's own credentials are for another cluster.
            .env_remove("GODWIT_CERTS_DIR")
            .kill_on_drop(true);
        let ran = timeout(self.patience, command.output()).await??;
        let said = [ran.stdout, ran.stderr].concat();
        ensure!(ran.status.success(), "{}", String::from_utf8_lossy(&said).trim());
        Ok(())
    }

    /// An empty directory beside those of the hosts.
    pub(super) fn scratch(&self) -> std::io::Result<TempDir> {
        tempfile::tempdir_in(self.directory.path())
    }

    /// Kills a host, starts it again, and waits until it runs as many replicas as before.
    pub(super) async fn restart(&mut self, host: usize) -> anyhow::Result<()> {
        let (admin, address) = (self.admin()?, self.processes.addresses()[host].clone());
        let running = || async { anyhow::Ok(admin.replica_ends_of(&address, 0).await?.replicas.len()) };
        let before = running().await?;
        self.processes.restart(host)?;
        let is_open = || async {
            ensure!(running().await? >= before, "some are missing");
            Ok(())
        };
        within(self.patience, "all replicas run", is_open).await
    }

    pub(super) async fn change_admission(&mut self, host_id: u64, admission: &str) -> anyhow::Result<()> {
        let request = ChangeAdmissionRequest {
            host_id,
            admission: admission.to_owned(),
            reason: "bench".to_owned(),
        };
        let refused = self.admin()?.change_admission(request).await?.refused;
        ensure!(refused.is_empty(), "host {host_id} is not {admission}: {refused}");
        Ok(())
    }

    pub(super) async fn count_elections(&mut self) -> anyhow::Result<()> {
        self.elections = Some(Elections::begin(&self.admin()?, &self.endpoints()).await?);
        Ok(())
    }

    pub(super) fn unplanned_elections(&self) -> &[(u64, u64)] {
        self.elections.as_ref().map_or(&[], Elections::unplanned)
    }

    /// Polls until `holds` does. `subject` completes "waiting for".
    pub(super) async fn wait(
        &mut self,
        subject: &str,
        mut holds: impl FnMut(&View) -> bool,
    ) -> anyhow::Result<()> {
        let [began, mut answered, mut logged] = [Instant::now(); 3];
        loop {
            match self.poll().await {
                Ok(()) if holds(&self.view) => return Ok(()),
                Ok(()) => answered = Instant::now(),
                Err(error) if answered.elapsed() > SILENCE_MAX => return Err(error),
                Err(error) => self.log(&format!("a poll failed: {error:#}")),
            }
            let state = format!("waiting for {subject}: {}", self.view.summary());
            ensure!(began.elapsed() < self.patience, "gave up {state}");
            if logged.elapsed() >= PROGRESS_INTERVAL {
                logged = Instant::now();
                self.log(&state);
            }
            sleep(POLL_INTERVAL + POLL_INTERVAL_PER_SHARD * self.view.shards.len() as u32).await;
        }
    }

    /// Reports the disk space of the shard files per byte of their keys and values. While it is above the target, waits
    /// for the hosts to rewrite them.
    pub(super) async fn measure_files(
        &self,
        phase: &str,
        data_bytes: u64,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let ratio = self.file_bytes()? as f64 / data_bytes as f64;
            if ratio <= FILE_RATIO_MAX || began.elapsed() >= REST.min(self.patience) {
                report.at_most(&format!("{phase}: shard files / data"), ratio, FILE_RATIO_MAX);
                return Ok(());
            }
            self.log(&format!(
                "waiting for rewrites: the files take {ratio:.2} times the data"
            ));
            sleep(PROGRESS_INTERVAL / 2).await;
        }
    }

    pub(super) fn log(&self, message: &str) {
        eprintln!("{:5} s  {message}", self.began.elapsed().as_secs());
    }

    /// Ends the hosts and deletes their data. Returns the directory, which stays.
    pub(super) fn keep_logs(self) -> PathBuf {
        let directories = self.data_directories();
        drop(self.processes);
        directories
            .iter()
            .for_each(|data| drop(std::fs::remove_dir_all(data)));
        self.directory.keep()
    }

    async fn poll(&mut self) -> anyhow::Result<()> {
        let admin = self.admin()?;
        self.view.hosts = admin.hosts().await?.hosts;
        let (endpoints, known) = (self.endpoints(), self.unplanned_elections().len());
        let migrations = match &mut self.elections {
            Some(elections) => elections.observe(&admin, &endpoints).await?,
            None => {
                admin
                    .migrations(MigrationsRequest {
                        include_ended: true,
                        limit: u32::MAX,
                    })
                    .await?
                    .migrations
            }
        };
        for (group, term) in &self.unplanned_elections()[known..] {
            self.log(&format!("unplanned election in group {group}, term {term}"));
        }
        let view = &mut self.view;
        view.shards = admin.shards(ShardsRequest::default()).await?.shards;
        view.active_migrations = migrations
            .iter()
            .filter(|migration| migration.ended_ms == 0)
            .count();
        let newest = migrations
            .iter()
            .map(|migration| migration.migration_id)
            .max()
            .unwrap_or(0);
        if std::mem::replace(&mut view.newest_migration, newest) != newest || view.active_migrations > 0 {
            view.busy_at = Some(Instant::now());
        }
        for usage in try_join_all(endpoints.iter().map(|endpoint| admin.usage_of(endpoint))).await? {
            if let Some(before) = view.usage.get(&usage.host_id).filter(|_| usage.is_controller) {
                view.controller_cpu +=
                    Duration::from_micros(usage.cpu_micros.saturating_sub(before.cpu_micros));
            }
            view.usage.insert(usage.host_id, usage);
        }
        Ok(())
    }

    /// Of the first hosts, which never leave.
    fn admin(&mut self) -> anyhow::Result<AdminClient> {
        let admin = match self.admin.take() {
            Some(admin) => admin,
            None => AdminClient::new(self.processes.config(self.processes.addresses()))?,
        };
        Ok(self.admin.insert(admin).clone())
    }

    fn endpoints(&self) -> Vec<String> {
        self.view.hosts.iter().map(|host| host.address.clone()).collect()
    }

    fn data_directories(&self) -> Vec<PathBuf> {
        let numbers = 1..=self.processes.addresses().len();
        numbers
            .map(|number| self.directory.path().join(format!("h{number}/data")))
            .collect()
    }

    fn file_bytes(&self) -> anyhow::Result<u64> {
        let mut blocks = 0;
        for data in self.data_directories() {
            for file in std::fs::read_dir(data.join("replicas"))? {
                // A rewrite may have just renamed it.
                blocks += file?.metadata().map_or(0, |file| file.blocks());
            }
        }
        Ok(blocks * 512)
    }
}
