//! Clusters of `godwit serve` processes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use client::proto::{InitRequest, MigrationStatus, MigrationsRequest, ShardStatus, ShardsRequest};
use client::{AdminClient, Client, ClientConfig};
use godwit_localcluster::{HostSpec, Process, Signal};
use serde_json::Value;
use tempfile::TempDir;

/// Nothing here takes longer on a loaded machine with two cores.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);
/// For tests whose counts an election would change: a stalled host stays the leader.
pub(crate) const STEADY_LEADERS: [&str; 2] = ["raft.election_min_ms=8000", "raft.election_max_ms=10000"];
const PAUSE: Duration = Duration::from_millis(50);

/// A host process and its folder.
pub(crate) struct Host {
    pub(crate) address: String,
    pub(crate) folder: PathBuf,
    pub(crate) zone: String,
    pub(crate) region: &'static str,
    pub(crate) join: Option<String>,
    /// More of its configuration, as `field=value`.
    pub(crate) settings: Vec<String>,
    /// Variables of its environment.
    pub(crate) environment: Vec<(String, String)>,
    /// Another build than the one under test.
    pub(crate) program: Option<String>,
    wrapper: Vec<String>,
    child: Option<Process>,
}

/// Some hosts; the first one makes the cluster.
pub(crate) struct Cluster {
    pub(crate) hosts: Vec<Host>,
    _temp: TempDir,
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.folder.join("host.log")).unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(40).collect();
            eprintln!("--- {} ({})", self.address, self.folder.display());
            tail.iter().rev().for_each(|line| eprintln!("{line}"));
        }
    }
}

impl Host {
    /// Starts the process; `points` are fail points at which it ends itself.
    pub(crate) fn start(&mut self, points: &str) {
        let mut spec = HostSpec {
            address: self.address.clone(),
            directory: self.folder.clone(),
            zone: self.zone.clone(),
            region: self.region.to_owned(),
            join: self.join.clone(),
            settings: self.settings.clone(),
            flags: Vec::new(),
            environment: self.environment.clone(),
        };
        // On a saturated machine, the busiest host would lose its homes and its clients, and splits would wait.
        if self.program.is_none()
            && !self
                .settings
                .iter()
                .any(|it| it.starts_with("emulation.ample_cpu"))
        {
            spec.settings.push("emulation.ample_cpu=true".to_owned());
        }
        if !points.is_empty() {
            spec.environment
                .push(("GODWIT_ABORT_AT".to_owned(), points.to_owned()));
        }
        let program = self.program.as_deref().unwrap_or(env!("CARGO_BIN_EXE_godwit"));
        let line: Vec<&str> = self.wrapper.iter().map(String::as_str).chain([program]).collect();
        self.child = Some(spec.start(&line).unwrap());
    }

    /// Has later starts run behind a shell command line that ends with `exec` or another wrapper.
    pub(crate) fn wrap(&mut self, line: &str) {
        self.wrapper = ["sh", "-c", &format!("{line} \"$@\""), "sh"]
            .map(str::to_owned)
            .into();
    }

    /// Enables the monitoring endpoint from the next start on, and returns its address.
    pub(crate) fn monitor(&mut self) -> String {
        let address = free_address();
        self.settings.push(format!("monitoring.listen={address}"));
        address
    }

    /// What it has printed.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.folder.join("host.log")).unwrap()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("the host runs").id()
    }

    /// SIGKILL.
    pub(crate) fn kill(&mut self) {
        if let Some(child) = self.child.take() {
            crate::cpu::charge(child.id());
        }
    }

    /// Any signal, by its name.
    pub(crate) fn signal(&self, name: &str) {
        let child = self.child.as_ref().expect("the host runs");
        child.signal(signal_named(name)).unwrap();
    }

    /// Waits for the process to end by itself.
    pub(crate) fn wait_for_end(&mut self) -> std::process::ExitStatus {
        let started = Instant::now();
        let child = self.child.as_mut().expect("the host was started");
        loop {
            if let Some(status) = child.try_wait().unwrap() {
                self.child = None;
                return status;
            }
            assert!(started.elapsed() < PATIENCE, "{} did not end", self.address);
            std::thread::sleep(PAUSE);
        }
    }

    /// Whether the process is still there.
    pub(crate) fn runs(&mut self) -> bool {
        self.child.as_mut().is_some_and(Process::is_running)
    }
}

/// A free loopback address, given once.
pub(crate) fn free_address() -> String {
    godwit_localcluster::free_address().unwrap()
}

impl Cluster {
    /// Starts `count` hosts in zones of their own, makes a cluster of `shards` shards with three replicas, and waits
    /// until each has a home.
    pub(crate) async fn start(count: usize, shards: u32) -> Self {
        Self::start_with(count, shards, &[]).await
    }

    /// The same, with these settings of every host.
    pub(crate) async fn start_with(count: usize, shards: u32, settings: &[&str]) -> Self {
        let mut cluster = Self::processes(count);
        for host in &mut cluster.hosts {
            host.settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
            host.start("");
        }
        cluster.init(shards).await;
        cluster.wait_until_settled(shards as usize).await;
        cluster
    }

    /// Starts the described hosts, and makes a cluster of one shard.
    pub(crate) async fn launch(&mut self) {
        self.hosts.iter_mut().for_each(|host| host.start(""));
        self.init(1).await;
        self.wait_until_settled(1).await;
    }

    /// Describes hosts without starting them.
    pub(crate) fn processes(count: usize) -> Self {
        crate::cpu::reserve();
        let temp = tempfile::tempdir().unwrap();
        let mut hosts: Vec<Host> = Vec::new();
        for number in 1..=count {
            hosts.push(Host {
                address: free_address(),
                folder: temp.path().join(format!("h{number}")),
                zone: format!("z{number}"),
                region: "test",
                join: hosts.first().map(|first| first.address.clone()),
                settings: Vec::new(),
                environment: Vec::new(),
                program: None,
                wrapper: Vec::new(),
                child: None,
            });
        }
        Self { hosts, _temp: temp }
    }

    /// Describes one more host.
    pub(crate) fn add_host(&mut self) -> usize {
        let number = self.hosts.len() + 1;
        self.hosts.push(Host {
            address: free_address(),
            folder: self._temp.path().join(format!("h{number}")),
            zone: format!("z{number}"),
            region: "test",
            join: Some(self.hosts[0].address.clone()),
            settings: Vec::new(),
            environment: Vec::new(),
            program: None,
            wrapper: Vec::new(),
            child: None,
        });
        self.hosts.len() - 1
    }

    pub(crate) async fn init(&self, shards: u32) {
        let hosts = self.hosts.len() as u32;
        let request = InitRequest {
            shards,
            split_at: Vec::new(),
            replication_factor: 3.min(hosts),
            hosts,
        };
        self.init_as(request).await;
    }

    /// Makes the cluster as asked, by its first host.
    pub(crate) async fn init_as(&self, request: InitRequest) {
        let admin = self.admin_of(&[0]);
        init_through(&admin, request).await;
    }

    pub(crate) fn admin(&self) -> AdminClient {
        self.admin_of(&(0..self.hosts.len()).collect::<Vec<_>>())
    }

    pub(crate) fn admin_of(&self, hosts: &[usize]) -> AdminClient {
        let endpoints = hosts.iter().map(|host| self.hosts[*host].address.clone());
        let config = ClientConfig {
            deadline: Duration::from_secs(5),
            ..ClientConfig::new(endpoints)
        };
        AdminClient::new(config).unwrap()
    }

    /// A client whose operations may take a long time: what fails then was not served.
    pub(crate) async fn client(&self) -> Client {
        Self::connect(ClientConfig {
            deadline: Duration::from_secs(30),
            ..ClientConfig::new(self.addresses())
        })
        .await
    }

    /// A client that says where it is.
    pub(crate) async fn client_from(&self, origin: &str) -> Client {
        Self::connect(ClientConfig {
            origin: origin.to_owned(),
            ..ClientConfig::new(self.addresses())
        })
        .await
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.hosts.iter().map(|host| host.address.clone()).collect()
    }

    async fn connect(config: ClientConfig) -> Client {
        eventually("a client connects", || async {
            Client::connect(config.clone()).await.map_err(|e| e.to_string())
        })
        .await
    }

    pub(crate) async fn shards(&self) -> Vec<ShardStatus> {
        let admin = self.admin();
        eventually("shards are listed", || async {
            admin
                .shards(ShardsRequest {
                    shard_id: 0,
                    placement_group: false,
                })
                .await
                .map(|reply| reply.shards)
                .map_err(|e| e.to_string())
        })
        .await
    }

    pub(crate) async fn placement_group(&self) -> ShardStatus {
        let admin = self.admin();
        eventually("the placement group is shown", || async {
            let request = ShardsRequest {
                shard_id: 0,
                placement_group: true,
            };
            let reply = admin.shards(request).await.map_err(|e| e.to_string())?;
            reply
                .shards
                .into_iter()
                .next()
                .ok_or_else(|| "it is not shown".into())
        })
        .await
    }

    pub(crate) async fn migrations(&self) -> Vec<MigrationStatus> {
        let admin = self.admin();
        let request = MigrationsRequest {
            include_ended: true,
            limit: 1000,
        };
        eventually("migrations are listed", || async {
            admin
                .migrations(request)
                .await
                .map(|reply| reply.migrations)
                .map_err(|e| e.to_string())
        })
        .await
    }

    /// Waits until `shards` shards have homes, the placement group has its voters and nothing moves.
    pub(crate) async fn wait_until_settled(&self, shards: usize) {
        let admin = self.admin();
        eventually("the cluster settles", || async {
            let known = admin
                .shards(ShardsRequest {
                    shard_id: 0,
                    placement_group: false,
                })
                .await
                .map_err(|e| e.to_string())?
                .shards;
            if known.len() != shards || known.iter().any(|shard| shard.home == 0) {
                return Err(format!("{} of {shards} shards, some without home", known.len()));
            }
            let group = ShardsRequest {
                shard_id: 0,
                placement_group: true,
            };
            let group = admin.shards(group).await.map_err(|e| e.to_string())?.shards;
            let voters = group.first().map_or(0, |group| group.replicas.len());
            let wanted = match self.hosts.len() {
                0..=2 => 1,
                3..=4 => 3,
                _ => 5,
            };
            if voters < wanted {
                return Err(format!("the placement group has {voters} of {wanted} voters"));
            }
            let active = MigrationsRequest {
                include_ended: false,
                limit: 10,
            };
            let active = admin
                .migrations(active)
                .await
                .map_err(|e| e.to_string())?
                .migrations;
            if active.is_empty() {
                Ok(())
            } else {
                Err(format!("{active:?}"))
            }
        })
        .await;
    }

    /// Waits until a migration has ended, and returns it.
    pub(crate) async fn wait_for(&self, migration: u64) -> MigrationStatus {
        let admin = self.admin();
        let request = MigrationsRequest {
            include_ended: true,
            limit: 1000,
        };
        eventually("the migration ends", || async {
            let known = admin
                .migrations(request)
                .await
                .map_err(|e| e.to_string())?
                .migrations;
            let found = known.into_iter().find(|known| known.migration_id == migration);
            let found = found.ok_or_else(|| format!("migration {migration} is not known"))?;
            if found.ended_ms > 0 {
                Ok(found)
            } else {
                Err(format!("{found:?}"))
            }
        })
        .await
    }

    /// The index of the host with this id.
    pub(crate) async fn index_of(&self, host_id: u64) -> usize {
        let admin = self.admin();
        let hosts = eventually("hosts are listed", || async {
            admin
                .hosts()
                .await
                .map(|reply| reply.hosts)
                .map_err(|e| e.to_string())
        })
        .await;
        let address = hosts
            .into_iter()
            .find(|host| host.host_id == host_id)
            .expect("a known host")
            .address;
        self.hosts
            .iter()
            .position(|host| host.address == address)
            .expect("one of ours")
    }
}

/// Makes a cluster, once the host of `admin` listens.
pub(crate) async fn init_through(admin: &AdminClient, request: InitRequest) {
    eventually("the cluster is made", || async {
        match admin.init(request.clone()).await.map_err(|e| e.to_string()) {
            // The answer to an earlier attempt was too slow in coming.
            Err(refused) if refused.contains("already") => Ok(()),
            other => other.map(drop),
        }
    })
    .await;
}

/// Tries until it works; fails with the last reason when patience ends.
pub(crate) async fn eventually<T, F: Future<Output = Result<T, String>>>(
    what: &str,
    attempt: impl FnMut() -> F,
) -> T {
    eventually_within(PATIENCE, what, attempt).await
}

/// The same with a time limit of its own.
pub(crate) async fn eventually_within<T, F: Future<Output = Result<T, String>>>(
    limit: Duration,
    what: &str,
    mut attempt: impl FnMut() -> F,
) -> T {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(reason) if started.elapsed() > limit => {
                panic!("{what}: not within {limit:?}: {reason}")
            }
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Waits until a condition holds.
pub(crate) async fn until(what: &str, holds: impl Fn() -> bool) {
    eventually(what, || async {
        holds().then_some(()).ok_or("not yet".to_owned())
    })
    .await;
}

/// A signal by its name in the shell.
pub(crate) fn signal_named(name: &str) -> Signal {
    match name {
        "CONT" => Signal::CONT,
        "HUP" => Signal::HUP,
        "INT" => Signal::INT,
        "KILL" => Signal::KILL,
        "STOP" => Signal::STOP,
        "TERM" => Signal::TERM,
        _ => panic!("no test sends {name}"),
    }
}

/// A key of each shard, spread by its first byte.
pub(crate) fn keys(count: u32) -> Vec<String> {
    (0..count)
        .map(|at| format!("{}key{at}", char::from_u32(33 + at % 90).unwrap_or('a')))
        .collect()
}

/// Writes every key once and remembers what was acknowledged.
pub(crate) async fn write_all(client: &Client, keys: &[String], value: &str) -> BTreeMap<String, String> {
    let mut acknowledged = BTreeMap::new();
    for key in keys {
        client
            .put(key.clone(), value.to_owned())
            .await
            .unwrap_or_else(|e| panic!("put {key}: {e}"));
        acknowledged.insert(key.clone(), value.to_owned());
    }
    acknowledged
}

/// Every acknowledged write must be there.
pub(crate) async fn check_all(client: &Client, acknowledged: &BTreeMap<String, String>) {
    let mut wrong = Vec::new();
    for (key, value) in acknowledged {
        let read = client
            .get(key.clone())
            .await
            .unwrap_or_else(|e| panic!("get {key}: {e}"));
        let pair = read
            .pair
            .unwrap_or_else(|| panic!("the acknowledged write of {key} is lost"));
        if pair.value != value.as_bytes() {
            wrong.push(format!(
                "{key}: {} instead of {value}, revision {}",
                String::from_utf8_lossy(&pair.value),
                pair.mod_revision
            ));
        }
    }
    assert!(wrong.is_empty(), "acknowledged writes are lost: {wrong:#?}");
}

/// Runs the binary and returns its exit code, standard output and standard error.
pub(crate) fn godwit(arguments: &[&str]) -> (Option<i32>, String, String) {
    let ran = Command::new(env!("CARGO_BIN_EXE_godwit"))
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (ran.status.code(), text(ran.stdout), text(ran.stderr))
}

/// The JSON document that an admin verb answers with, asked of any host.
pub(crate) fn admin(cluster: &Cluster, verb: &[&str]) -> Value {
    let addresses: Vec<&str> = cluster.hosts.iter().map(|host| host.address.as_str()).collect();
    let connect = addresses.join(",");
    let (code, out, err) = godwit(&[&["--connect", &connect, "admin", "--json"], verb].concat());
    assert_eq!(code, Some(0), "{verb:?}: {out}{err}");
    serde_json::from_str(&out).unwrap()
}

/// Waits until every host answers and no alarm is listed. Some alarms pass by themselves: a new placement group is
/// under-replicated until it has grown, and a restarted host is down until the controller has polled it.
pub(crate) async fn wait_for_no_alarms(address: &str) {
    eventually("no alarm is listed", || async {
        let (_, out, err) = godwit(&["--connect", address, "admin", "alarms", "--json"]);
        let listed: Value = serde_json::from_str(&out).map_err(|_| err)?;
        let is_empty = |list: &str| listed[list].as_array().is_some_and(Vec::is_empty);
        (is_empty("alarms") && is_empty("silent_hosts"))
            .then_some(())
            .ok_or(out)
    })
    .await;
}

/// A folder's files with their content, to show that it was left alone.
pub(crate) fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in std::fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            match std::fs::read(&path) {
                // A running host has renamed or removed it since the listing.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                content => drop(found.insert(path, content.unwrap())),
            }
        }
    }
    found
}
