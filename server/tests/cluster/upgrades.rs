//! A rolling upgrade under load, a rollback, and the rise of the cluster version if this build has a higher one.
//!
//! The test starts at the previous release's cluster version. Its old hosts are this build, held at that version, unless
//! `PREVIOUS_GODWIT` names a binary of the release, as under `make compat`. It prints which it ran.

use std::io::Write;
use std::process::Command;

use client::Client;
use client::entity::Moved;
use client::proto::JoinRequest;
use client::proto::admin_client::AdminClient;

use super::compat::query;
use super::harness::{Cluster, Host, eventually, godwit};

const LATEST: u32 = placement::ClusterVersion::LATEST.0;

#[derive(Clone, Copy, PartialEq)]
enum Build {
    Previous,
    Held,
    Current,
}

const PREVIOUS_RELEASE: &str = "0.6";
const PREVIOUS_VERSION: u32 = 9;
const REGIONS: [&str; 3] = ["a", "b", "c"];

fn previous_binary() -> Option<String> {
    let path = std::env::var("PREVIOUS_GODWIT").ok()?;
    let printed = Command::new(&path).arg("--version").output().unwrap().stdout;
    let printed = String::from_utf8_lossy(&printed);
    assert!(
        printed.starts_with(&format!("godwit {PREVIOUS_RELEASE}.")),
        "PREVIOUS_GODWIT is not of release {PREVIOUS_RELEASE}: {printed}"
    );
    Some(path)
}

/// What the old hosts run.
fn describe_previous() -> String {
    let Some(path) = previous_binary() else {
        return format!(
            "this build, held at cluster version {PREVIOUS_VERSION}, and NOT from release {PREVIOUS_RELEASE}"
        );
    };
    // A build has the last release's version number until the next is prepared.
    let is_this_build = std::fs::read(&path).unwrap() == std::fs::read(env!("CARGO_BIN_EXE_godwit")).unwrap();
    assert!(!is_this_build, "PREVIOUS_GODWIT is the build under test");
    path
}

fn start(host: &mut Host, build: Build) {
    host.program = previous_binary().filter(|_| build == Build::Previous);
    host.settings = vec!["profiler.window_ms=1000".to_owned()];
    if build != Build::Current && host.program.is_none() {
        host.settings
            .push(format!("cluster_version_max={PREVIOUS_VERSION}"));
    }
    host.start("");
}

/// One round of the load runs while the host stops and is down, and another while it starts. Returns once the replicas
/// are equal.
async fn restart(cluster: &mut Cluster, load: &mut Load, index: usize, build: Build) {
    cluster.hosts[index].signal("TERM");
    load.round().await;
    assert!(cluster.hosts[index].wait_for_end().success());
    start(&mut cluster.hosts[index], build);
    load.round().await;
    eventually("all replicas are equal", || async {
        let (code, out, err) = godwit(&["--connect", &cluster.hosts[index].address, "admin", "scrub"]);
        assert!(!out.contains("corrupt"), "{out}");
        (code == Some(0)).then_some(()).ok_or(out + &err)
    })
    .await;
}

/// Counts in a key of each shard, and in an entity that it moves.
struct Load {
    client: Client,
    rounds: i64,
    moves: usize,
}

impl Load {
    /// Panics if an operation fails, is lost or is repeated.
    async fn round(&mut self) {
        self.rounds += 1;
        for key in ["a", "é"] {
            assert_eq!(self.client.add(key, 1).await.unwrap().value, self.rounds);
            let pair = self.client.get(key).await.unwrap().pair.unwrap();
            assert_eq!(pair.value, self.rounds.to_string());
        }
        let user = self.client.entity("users", "ann").unwrap();
        assert_eq!(user.add("visits", 1).await, Ok(self.rounds));
        let region = REGIONS[self.rounds as usize % REGIONS.len()];
        self.moves += usize::from(user.move_to(region).await == Ok(Moved::Done));
    }
}

fn assert_formats(cluster: &Cluster, format: u32) {
    for host in &cluster.hosts {
        let identity = std::fs::read_to_string(host.folder.join("data/identity")).unwrap();
        assert!(identity.contains(&format!("\"format\":{format}")), "{identity}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_roll_forward_and_back_with_entities() {
    let previous = describe_previous();
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(REGIONS) {
        host.region = region;
    }
    cluster
        .hosts
        .iter_mut()
        .for_each(|host| start(host, Build::Previous));
    cluster.init(2).await;
    cluster.wait_until_settled(2).await;
    query(&cluster, "collection create users").await;
    let mut load = Load {
        client: cluster.client().await,
        rounds: 0,
        moves: 0,
    };
    load.round().await;

    for (index, build) in [Build::Current, Build::Current, Build::Held]
        .into_iter()
        .enumerate()
    {
        restart(&mut cluster, &mut load, index, build).await;
    }
    assert_version(&cluster, PREVIOUS_VERSION, usize::from(PREVIOUS_VERSION < LATEST)).await;

    for build in [Build::Previous, Build::Current] {
        for index in 0..3 {
            assert_formats(&cluster, PREVIOUS_VERSION + 1);
            restart(&mut cluster, &mut load, index, build).await;
        }
    }
    assert_version(&cluster, LATEST, 0).await;
    assert_formats(&cluster, LATEST + 1);
    load.round().await;
    assert!(load.moves >= 9, "only {} moves", load.moves);
    query(&cluster, "collection check users").await;
    assert_older_host_is_refused(&cluster).await;
    // The test harness captures `eprintln!`, but not this. `tests/compat/run` looks for the line.
    let line = format!("upgraded from {previous}\n");
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// Waits until the cluster has that version, and names so many hosts that hold it back.
async fn assert_version(cluster: &Cluster, version: u32, holders: usize) {
    let admin = cluster.admin();
    eventually("the version is as expected", || async {
        let rules = admin.rules().await.map_err(|error| error.to_string())?;
        (rules.cluster_version == version && rules.upgrade_waits_for.len() == holders)
            .then_some(())
            .ok_or(format!("{rules:?}"))
    })
    .await;
}

/// Asks to join as a host that supports one version less.
async fn assert_older_host_is_refused(cluster: &Cluster) {
    let mut join = tonic::Request::new(JoinRequest::default());
    join.metadata_mut()
        .insert("godwit-cluster-version", (LATEST - 1).into());
    let seed = format!("http://{}", cluster.hosts[0].address);
    let refusal = AdminClient::connect(seed)
        .await
        .unwrap()
        .join(join)
        .await
        .unwrap_err();
    let reason = format!("the cluster is at version {LATEST}");
    assert!(refusal.message().contains(&reason), "{refusal}");
    assert_eq!(cluster.admin().hosts().await.unwrap().hosts.len(), 3);
}
