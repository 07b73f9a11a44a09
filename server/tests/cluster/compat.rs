//! Backward compatibility: the flags and settings of 0.6 keep working, and stored data of each release opens.
//!
//! `tests/compat/README.md` describes the fixtures.

use std::path::Path;
use std::process::Command;

use clap::Parser;
use clap::error::ErrorKind;
use client::proto::ShardMapRequest;
use client::proto::kv_client::KvClient;
use serde_json::{Value, json};
use server::cli::Cli;
use tempfile::TempDir;
use tonic::transport::Channel;

use super::harness::{Cluster, eventually, godwit, wait_for_no_alarms};

const PREVIOUS: &str = "tests/compat/0.6.0";
/// The releases whose stored cluster is plaintext. `security::compat` opens the others.
const PLAINTEXT_RELEASES: [&str; 1] = ["tests/compat/0.1.0"];

#[test]
fn released_flags_are_accepted() {
    let is_unknown = |line: &str| {
        let parsed = Cli::try_parse_from(["godwit"].into_iter().chain(line.split(' ')));
        parsed.is_err_and(|e| {
            matches!(
                e.kind(),
                ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand
            )
        })
    };
    assert!(is_unknown("kv put --no-such-flag") && is_unknown("admin no-such-command --help"));
    let flags = std::fs::read_to_string(format!("{PREVIOUS}/flags.txt")).unwrap();
    let removed: Vec<&str> = flags.lines().filter(|line| is_unknown(line)).collect();
    assert!(removed.is_empty(), "{removed:?}");
}

#[test]
fn released_settings_are_accepted_and_keep_their_values() {
    let file = format!("{PREVIOUS}/settings.toml");
    let (code, effective, errors) = godwit(&["serve", "--config", &file, "--print-config"]);
    assert_eq!(code, Some(0), "{errors}");
    for line in std::fs::read_to_string(&file).unwrap().lines() {
        assert!(effective.lines().any(|printed| printed == line), "{file}: {line}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn released_data_directories_open() {
    for release in PLAINTEXT_RELEASES {
        let stored = unpack(release);
        let mut cluster = Cluster::processes(3);
        use_stored(&mut cluster, stored.path(), 20901);
        let expected = read_json(&stored.path().join("expected.json"));
        assert_clients_wait_for_the_last_host(&mut cluster).await;
        // The second start reads what this build has added to the old files.
        for _ in 0..2 {
            cluster.hosts.iter_mut().for_each(|host| host.kill());
            cluster.hosts.iter_mut().for_each(|host| host.start(""));
            cluster
                .wait_until_settled(expected["shards"].as_array().unwrap().len())
                .await;
            let found = state(&cluster).await;
            for (part, expected) in expected.as_object().unwrap() {
                assert!(
                    found[part] == *expected,
                    "{release}: {part}: {:.2000}",
                    found[part].to_string()
                );
            }
            let client = cluster.client().await;
            client.put("new", "1").await.unwrap();
            assert!(client.delete("new").await.unwrap().existed);
            wait_for_latest_version(|| query(&cluster, "admin status")).await;
            query(&cluster, "admin scrub").await;
            wait_for_no_alarms(&cluster.hosts[0].address).await;
        }
    }
}

/// Without all members the version cannot rise, and hosts do not serve at an old one.
async fn assert_clients_wait_for_the_last_host(cluster: &mut Cluster) {
    cluster.hosts[..2].iter_mut().for_each(|host| host.start(""));
    let cluster = &*cluster;
    eventually("the status names the missing host", || async {
        let rules = cluster
            .admin_of(&[0, 1])
            .rules()
            .await
            .map_err(|e| e.to_string())?;
        (rules.upgrade_waits_for.len() == 1)
            .then_some(())
            .ok_or(format!("{rules:?}"))
    })
    .await;
    let channel = Channel::from_shared(format!("http://{}", cluster.hosts[0].address)).unwrap();
    let mut kv = KvClient::new(channel.connect_lazy());
    let refusal = kv.shard_map(ShardMapRequest::default()).await.unwrap_err();
    assert_eq!(refusal.code(), tonic::Code::Unavailable);
    assert!(refusal.message().contains("at cluster version 1,"), "{refusal}");

    let erasure = cluster.admin_of(&[0, 1]).erase(1).await.unwrap().hosts;
    let outdated = erasure
        .iter()
        .filter(|host| host.reason.contains("at cluster version 1,"));
    assert_eq!(outdated.count(), 2, "{erasure:?}");
}

/// `status` returns the JSON of `admin status`.
pub(crate) async fn wait_for_latest_version<F: Future<Output = Value>>(status: impl Fn() -> F) {
    eventually("the version rises by itself", || async {
        let status = status().await;
        (status["cluster_version"] == placement::ClusterVersion::LATEST.0)
            .then_some(())
            .ok_or(status.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn released_backups_and_models_open() {
    for release in PLAINTEXT_RELEASES {
        let stored = unpack(release);
        let [full, later, model] =
            ["full", "later", "model"].map(|name| stored.path().join(name).display().to_string());
        let (code, _, errors) = godwit(&["model", "status", &model]);
        assert_eq!(code, Some(0), "{errors}");

        let cluster = Cluster::start(1, 1).await;
        let address = &cluster.hosts[0].address;
        let (code, _, errors) = godwit(&["--connect", address, "backup", "restore", &full, &later]);
        assert!(errors.contains("holds no users"), "{errors}");
        assert_eq!(code, Some(0), "{errors}");
        let expected = read_json(&stored.path().join("backed-up.json"));
        assert!(
            pairs(&cluster, &["key", "value"]).await == expected,
            "{release}: the pairs differ"
        );
    }
}

pub(crate) fn unpack(release: &str) -> TempDir {
    unpack_archive(&format!("{release}/stored.tar.xz"))
}

pub(crate) fn unpack_archive(archive: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xJf").arg(archive);
    let status = tar.arg("-C").arg(directory.path()).status().unwrap();
    assert!(status.success(), "cannot unpack {archive}; is xz installed?");
    directory
}

/// Gives three described hosts the unpacked directories, and the addresses that are stored in them.
pub(crate) fn use_stored(cluster: &mut Cluster, stored: &Path, first_port: u16) {
    for ((host, name), port) in cluster.hosts.iter_mut().zip(["a", "b", "c"]).zip(first_port..) {
        host.address = format!("127.0.0.1:{port}");
        assert!(
            std::net::TcpListener::bind(&host.address).is_ok(),
            "port {port} must be free"
        );
        host.zone = format!("z{name}");
        host.join = None;
        host.settings = vec![
            "region=local".into(),
            format!("data_dir={}", stored.join(name).display()),
        ];
    }
}

/// What must survive an upgrade. Homes, replicas and the cluster version are left out: hosts change them.
async fn state(cluster: &Cluster) -> Value {
    let pairs = pairs(
        cluster,
        &["key", "value", "version", "create_revision", "mod_revision"],
    )
    .await;
    let shards = query(cluster, "admin shards").await;
    let windows = query(cluster, "admin window list").await;
    json!({
        "pairs": pairs,
        "shards": columns(&shards["shards"], &["shard_id", "start", "end"]),
        "windows": columns(&windows["windows"], &["days", "start_minute"]),
        "paused": query(cluster, "admin limits").await["paused"],
        "models": query(cluster, "model list").await.as_array().unwrap().len(),
    })
}

async fn pairs(cluster: &Cluster, fields: &[&str]) -> Value {
    columns(&query(cluster, "kv scan --limit 100000").await["pairs"], fields)
}

pub(crate) fn columns(rows: &Value, fields: &[&str]) -> Value {
    let select = |row: &Value| fields.iter().map(|field| row[field].clone()).collect::<Value>();
    rows.as_array().unwrap().iter().map(select).collect()
}

/// A command's JSON output. Retries, since leaders may still be changing.
pub(crate) async fn query(cluster: &Cluster, command: &str) -> Value {
    let line = format!("{command} --json --connect {}", cluster.addresses().join(","));
    eventually(command, || async {
        match godwit(&line.split(' ').collect::<Vec<_>>()) {
            (Some(0), output, _) => Ok(serde_json::from_str(&output).unwrap()),
            (_, output, errors) => Err(output + &errors),
        }
    })
    .await
}

fn read_json(file: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap()
}
