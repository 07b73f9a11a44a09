//! A rolling upgrade under load, a rollback, and the rise of the cluster version.
//!
//! `PREVIOUS_GODWIT` names a binary of release 0.1 or 0.2. A release without a binary is played by this build, held at
//! the release's cluster version.

use std::collections::BTreeMap;
use std::process::Command;

use client::Client;
use tokio_util::sync::CancellationToken;

use super::harness::{Cluster, Host, admin, check_all, eventually, godwit, keys, write_all};

const LATEST: u32 = placement::ClusterVersion::LATEST.0;

#[derive(Clone, Copy, PartialEq)]
enum Build {
    Previous,
    Held,
    Current,
}

/// The release that an upgrade starts from.
#[derive(Clone, Copy)]
struct Release {
    name: &'static str,
    cluster_version: u32,
    /// A rule and a value for it that need the next cluster version.
    newer_rule: (&'static str, &'static str),
}

impl Release {
    fn binary(self) -> Option<String> {
        std::env::var("PREVIOUS_GODWIT").ok().filter(|path| {
            let printed = Command::new(path).arg("--version").output().unwrap().stdout;
            let printed = String::from_utf8_lossy(&printed);
            let is_release = |name: &str| printed.starts_with(&format!("godwit {name}."));
            assert!(
                is_release("0.1") || is_release("0.2"),
                "PREVIOUS_GODWIT must be of release 0.1 or 0.2, but {path} is {printed}"
            );
            is_release(self.name)
        })
    }
}

fn start(host: &mut Host, from: Release, build: Build) {
    host.program = from.binary().filter(|_| build == Build::Previous);
    host.settings = vec!["profiler.window_ms=1000".to_owned()];
    if build != Build::Current && host.program.is_none() {
        host.settings
            .push(format!("cluster_version_max={}", from.cluster_version));
    }
    host.start("");
}

async fn restart(cluster: &mut Cluster, index: usize, from: Release, build: Build) {
    cluster.hosts[index].signal("TERM");
    assert!(cluster.hosts[index].wait_for_end().success());
    start(&mut cluster.hosts[index], from, build);
    eventually("all replicas are equal", || async {
        let (code, out, err) = godwit(&["--connect", &cluster.hosts[index].address, "admin", "scrub"]);
        assert!(!out.contains("corrupt"), "{out}");
        (code == Some(0)).then_some(()).ok_or(out + &err)
    })
    .await;
}

/// Panics if an operation fails.
async fn load(client: Client, stop: CancellationToken) -> BTreeMap<String, String> {
    let mut written = BTreeMap::new();
    for round in (0..).take_while(|_| !stop.is_cancelled()) {
        written = write_all(&client, &keys(40), &round.to_string()).await;
        check_all(&client, &written).await;
    }
    written
}

fn assert_formats(cluster: &Cluster, format: u32) {
    for host in &cluster.hosts {
        let identity = std::fs::read_to_string(host.folder.join("data/identity")).unwrap();
        assert!(identity.contains(&format!("\"format\":{format}")), "{identity}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_roll_forward_and_back_until_the_version_rises() {
    roll(Release {
        name: "0.1",
        cluster_version: 1,
        newer_rule: ("survive", "zone"),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_of_release_0_2_roll_forward_and_back() {
    roll(Release {
        name: "0.2",
        cluster_version: 5,
        newer_rule: ("reads", "local"),
    })
    .await;
}

async fn roll(from: Release) {
    let (rule, value) = from.newer_rule;
    let flag = format!("--{rule}");
    let mut cluster = Cluster::processes(3);
    cluster
        .hosts
        .iter_mut()
        .for_each(|host| start(host, from, Build::Previous));
    cluster.init(4).await;
    cluster.wait_until_settled(4).await;
    let stop = CancellationToken::new();
    let loading = tokio::spawn(load(cluster.client().await, stop.clone()));

    for (index, build) in [Build::Current, Build::Current, Build::Held]
        .into_iter()
        .enumerate()
    {
        restart(&mut cluster, index, from, build).await;
    }
    let (code, _, err) = godwit(&[
        "--connect",
        &cluster.hosts[0].address,
        "admin",
        "rules",
        "set",
        &flag,
        value,
    ]);
    let refusal = format!("needs cluster version {}", from.cluster_version + 1);
    assert!(code == Some(1) && err.contains(&refusal), "{err}");
    eventually("the status names the host that holds the version", || async {
        let status = admin(&cluster, &["status"]);
        (status["upgrade_waits_for"].as_array().map(Vec::len) == Some(1))
            .then_some(())
            .ok_or(status.to_string())
    })
    .await;

    for build in [Build::Previous, Build::Current] {
        for index in 0..3 {
            assert_formats(&cluster, from.cluster_version + 1);
            restart(&mut cluster, index, from, build).await;
        }
    }
    eventually("the version rises", || async {
        let status = admin(&cluster, &["status"]);
        (status["cluster_version"] == LATEST)
            .then_some(())
            .ok_or(status.to_string())
    })
    .await;
    assert_formats(&cluster, LATEST + 1);
    assert_eq!(admin(&cluster, &["rules", "set", &flag, value])[rule], value);
    stop.cancel();
    check_all(&cluster.client().await, &loading.await.unwrap()).await;

    let late = cluster.add_host();
    start(&mut cluster.hosts[late], from, Build::Previous);
    eventually("an older host is refused", || async {
        let log = std::fs::read_to_string(cluster.hosts[late].folder.join("host.log")).unwrap();
        log.contains(&format!("the cluster is at version {LATEST}"))
            .then_some(())
            .ok_or(log)
    })
    .await;
    assert_eq!(cluster.admin().hosts().await.unwrap().hosts.len(), 3);
}
