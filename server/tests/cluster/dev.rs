//! `godwit dev` starts a ready cluster, resumes it, and leaves no process behind.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use client::{AdminClient, ClientConfig};
use godwit_localcluster::{Process, Signal, signal_process};
use tempfile::NamedTempFile;

use super::harness::{PATIENCE, eventually, godwit, signal_named};

/// A running `godwit dev`.
pub(crate) struct Dev {
    process: Process,
    output: NamedTempFile,
    /// The value that it printed for `GODWIT_CONNECT`.
    pub(crate) connect: String,
}

impl Dev {
    /// Runs it in `directory`, on free ports, and waits until it prints how to connect.
    pub(crate) async fn start(directory: &Path, flags: &str) -> Self {
        crate::cpu::reserve();
        let mut command = Command::new(env!("CARGO_BIN_EXE_godwit"));
        command
            .current_dir(directory)
            .args(["dev", "--port=0"])
            .args(flags.split_whitespace());
        let output = NamedTempFile::new().unwrap();
        let process = Process::start(command, output.path()).unwrap();
        let mut dev = Self {
            process,
            output,
            connect: String::new(),
        };
        dev.connect = dev.line_after("export GODWIT_CONNECT=").await;
        dev
    }

    pub(crate) fn printed(&self) -> String {
        std::fs::read_to_string(&self.output).unwrap()
    }

    pub(crate) async fn line_after(&self, text: &str) -> String {
        eventually(text, || async {
            let printed = self.printed();
            let rest = printed
                .split_once(text)
                .and_then(|(_, rest)| rest.split_once('\n'));
            rest.map(|(line, _)| line.to_owned()).ok_or(printed)
        })
        .await
    }

    fn kv(&self, arguments: &[&str]) -> String {
        let common = ["kv", "--deadline-ms=30000", "--connect", &self.connect];
        let (code, output, errors) = godwit(&[&common, arguments].concat());
        assert_eq!(code, Some(0), "{errors}");
        output.trim().to_owned()
    }

    /// The `/proc` entries of its child processes.
    fn hosts(&self) -> Vec<PathBuf> {
        let parent = format!("\nPPid:\t{}\n", self.process.id());
        let status = |entry: &Path| std::fs::read_to_string(entry.join("status")).unwrap_or_default();
        let entries = std::fs::read_dir("/proc")
            .unwrap()
            .flatten()
            .map(|entry| entry.path());
        entries.filter(|entry| status(entry).contains(&parent)).collect()
    }

    fn wait_for_exit(&mut self) -> Option<i32> {
        let started = Instant::now();
        while self.process.is_running() && started.elapsed() < PATIENCE {
            std::thread::sleep(Duration::from_millis(20));
        }
        self.process.try_wait().ok()??.code()
    }
}

impl Drop for Dev {
    /// SIGKILL would orphan the hosts.
    fn drop(&mut self) {
        if self.process.is_running() && self.process.signal(Signal::TERM).is_ok() {
            self.wait_for_exit();
        }
    }
}

fn kill(host: &Path) {
    let id = host.file_name().unwrap().to_str().unwrap().parse().unwrap();
    signal_process(id, Signal::KILL).unwrap();
}

fn assert_rejected(data: &Path, flags: &[&str], cause: &str) {
    let (code, _, errors) = godwit(&[&["dev", "--data-dir", data.to_str().unwrap()], flags].concat());
    assert!(code == Some(1) && errors.contains(cause), "{flags:?}: {errors}");
}

#[tokio::test]
async fn signals_stop_all_hosts_and_the_data_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    for (earlier, (flags, signal)) in [("--hosts 3", "INT"), ("--hosts 3", "TERM"), ("", "HUP")]
        .iter()
        .enumerate()
    {
        let mut dev = Dev::start(directory.path(), flags).await;
        assert_eq!(dev.kv(&["scan"]).lines().count(), earlier);
        dev.kv(&["put", signal, "sent"]);
        let hosts = dev.hosts();
        assert_eq!(hosts.len(), 3);
        dev.process.signal(signal_named(signal)).unwrap();
        assert_eq!(dev.wait_for_exit(), Some(0), "{}", dev.printed());
        assert!(!hosts.iter().any(|host| host.exists()));
    }
}

#[tokio::test]
async fn certificates_secure_an_existing_cluster() {
    let directory = tempfile::tempdir().unwrap();
    Dev::start(directory.path(), "--hosts 3")
        .await
        .kv(&["put", "key", "value"]);
    let dev = Dev::start(directory.path(), "--certs-dir certs").await;
    let certs = directory.path().join("certs");
    for address in dev.connect.split(' ').next().unwrap().split(',') {
        let get = ["kv", "get", "key", "--connect", address];
        let (code, _, errors) = godwit(&get);
        assert!(code == Some(1) && errors.contains("requires TLS"), "{errors}");
        let as_root = ["--deadline-ms=30000", "--certs-dir", certs.to_str().unwrap()];
        assert_eq!(godwit(&[&get[..], &as_root].concat()).1.trim(), "value");
    }
}

#[tokio::test]
async fn regions_are_apart_and_keep_their_addresses() {
    let directory = tempfile::tempdir().unwrap();
    let mut consoles = Vec::new();
    for flags in ["--regions 3 --hosts 4", ""] {
        let dev = Dev::start(directory.path(), flags).await;
        let addresses = Vec::from_iter(dev.connect.split(','));
        for (region, address) in ["us", "eu", "ap"].iter().zip(&addresses) {
            assert!(
                dev.line_after(&format!("  {region}  "))
                    .await
                    .starts_with(address)
            );
        }
        let admin = AdminClient::new(ClientConfig::new(addresses.clone())).unwrap();
        let hosts = admin.hosts().await.unwrap().hosts;
        for ((id, address), zone) in (1..).zip(addresses).zip(["us-1", "eu-1", "ap-1", "us-2"]) {
            let host = hosts.iter().find(|host| host.host_id == id).unwrap();
            assert_eq!(
                [&host.address, &host.zone, &host.region],
                [address, zone, &zone[..2]]
            );
        }
        let started = Instant::now();
        dev.kv(&["put", "key", "value"]);
        assert!(
            started.elapsed() >= Duration::from_millis(80),
            "a write waits for a second region"
        );
        consoles.push(dev.line_after("Console: ").await);
    }
    assert_eq!(consoles[0], consoles[1]);
}

#[tokio::test]
async fn it_runs_until_the_last_host_exits() {
    let directory = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(directory.path(), "--hosts 3").await;
    dev.kv(&["put", "key", "value"]);
    kill(&dev.hosts()[0]);
    assert!(dev.line_after("godwit: ").await.contains("host.log"));
    assert_eq!(dev.kv(&["get", "key"]), "value");
    dev.hosts().iter().for_each(|host| kill(host));
    assert_eq!(dev.wait_for_exit(), Some(1));
}

#[tokio::test]
async fn a_second_start_is_rejected_and_disturbs_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let dev = Dev::start(directory.path(), "").await;
    let data = directory.path().join("godwit-dev");
    assert_rejected(&data, &["--port=0"], "already running");
    assert_rejected(&data, &["--port=0", "--hosts=3"], "has --hosts 1");
    assert_rejected(
        &data,
        &["--port=0", "--regions=3"],
        "not created with --regions 3",
    );
    assert_rejected(&data, &["--port=65535"], "omit --port");
    assert_rejected(directory.path(), &["--port=0"], "is not empty");
    dev.kv(&["put", "key", "value"]);
}

#[test]
fn bad_flags_create_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    assert_rejected(&data, &["--port", &port], "cannot listen");
    assert_rejected(&data, &["--port=65535", "--hosts=2"], "highest port");
    assert_rejected(&data, &["--port=0", "--set=colour=red"], "colour");
    assert_rejected(&data, &["--port=0", "--set=join="], "not allowed");
    assert_rejected(&data, &["--port=0", "--regions=0"], "from 1 to 4");
    assert_rejected(&data, &["--port=0", "--regions=5"], "from 1 to 4");
    assert_rejected(
        &data,
        &["--port=0", "--regions=3", "--hosts=2"],
        "at least 3 hosts",
    );
    assert!(!data.exists());
}
