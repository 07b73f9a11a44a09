//! No file of a data directory opens a door by being missing, empty or damaged.

use std::path::{Path, PathBuf};

use godwit_etcd::{Endpoint, pb};

use super::support::{Secure, put, refused};
use crate::harness::{Cluster, contents, eventually, godwit, until};
use crate::http::fetch;

/// What a host does without a usable file.
#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// It serves, and the cluster is healthy again.
    Heals,
    /// It exits, names the remedy, and starts once the file is back.
    Refuses,
}

/// The start and the end of each path, as in docs/reference/data-directory.md.
const FILES: [(&str, &str, Outcome); 14] = [
    ("identity", "", Outcome::Refuses),
    ("orders", "", Outcome::Refuses),
    ("log/", ".guard", Outcome::Refuses),
    ("log/", ".log", Outcome::Refuses),
    ("lock", "", Outcome::Heals),
    ("auth", "", Outcome::Heals),
    ("peers", "", Outcome::Heals),
    ("lease", "", Outcome::Heals),
    ("audit/", ".jsonl", Outcome::Heals),
    ("access/", ".csv", Outcome::Heals),
    ("windows/", ".zst", Outcome::Heals),
    ("replicas/wal.anchor", "", Outcome::Heals),
    ("replicas/s0-", "", Outcome::Heals),
    ("replicas/s1-", "", Outcome::Heals),
];
/// The other shard, and files that no host reads after a restart.
const UNTRIED: [(&str, &str); 4] = [
    ("replicas/s2-", ""),
    ("replicas/", ".damaged"),
    ("log/", ".spare"),
    ("", ".new"),
];

#[derive(Clone, Copy, Debug)]
enum State {
    Missing,
    Empty,
    Damaged,
}

impl State {
    fn inflict(self, file: &Path) {
        match self {
            Self::Missing => std::fs::remove_file(file),
            Self::Empty => std::fs::write(file, ""),
            Self::Damaged => std::fs::write(file, [7; 8_192]),
        }
        .unwrap();
    }
}

fn data(cluster: &Cluster, host: usize) -> PathBuf {
    cluster.hosts[host].folder.join("data")
}

/// The paths of all files, relative to `directory`.
fn files(directory: &Path) -> Vec<String> {
    let (mut pending, mut found) = (vec![directory.to_owned()], Vec::new());
    while let Some(path) = pending.pop() {
        match path.read_dir() {
            Ok(entries) => pending.extend(entries.flatten().map(|entry| entry.path())),
            Err(_) => found.push(path.strip_prefix(directory).unwrap().display().to_string()),
        }
    }
    found.sort();
    found
}

fn newest(directory: &Path, start: &str, end: &str) -> Option<PathBuf> {
    let is_wanted = |name: &String| {
        name.starts_with(start)
            && name.ends_with(end)
            && !name.ends_with(".damaged")
            && !name.ends_with(".new")
    };
    files(directory)
        .into_iter()
        .rfind(is_wanted)
        .map(|name| directory.join(name))
}

impl Secure {
    /// Stores a secret, and revokes the certificate of an admin.
    async fn with_secret(self) -> Self {
        self.until_ok("kv put secret 42").await;
        self.ok("keyspace create default");
        self.ok("cert create-client former");
        self.ok("user add former --role admin --no-password");
        self.ok("cert revoke client.former.crt");
        self
    }

    /// Fails if a host serves plaintext, a stranger or the revoked admin.
    async fn assert_closed(&self, host: usize) {
        let address = &self.cluster.hosts[host].address;
        for (address, line) in [
            (address, "POST /v1/Scan"),
            (&self.etcd[host], "POST /v3/kv/range"),
        ] {
            let body = if line.ends_with("Scan") {
                "{}"
            } else {
                r#"{"key":"YQ=="}"#
            };
            let (status, answer) = fetch(address, line, &[], body).await;
            assert_ne!(status, 200, "plaintext: {answer}");
            for stem in ["", "client.former"] {
                match self
                    .try_https(stem, address, &format!("{line} {body}"), &[])
                    .await
                {
                    Ok((status, answer)) => assert_ne!(status, 200, "{stem:?}: {answer}"),
                    // The rights have arrived since the handshake.
                    Err(error) => assert!(!stem.is_empty(), "{error}"),
                }
            }
        }
    }

    async fn start_and_listen(&mut self, host: usize) {
        self.cluster.hosts[host].start("");
        for address in [&self.cluster.hosts[host].address, &self.etcd[host]] {
            until("it listens", || std::net::TcpStream::connect(address).is_ok()).await;
        }
    }

    /// Starts a host, which must be closed at every moment until it serves root.
    async fn restart_closed(&mut self, host: usize) {
        self.start_and_listen(host).await;
        let address = &self.cluster.hosts[host].address;
        eventually("it serves root", || async {
            self.assert_closed(host).await;
            let (status, answer) = self.https("client.root", address, "POST /v1/Scan {}", &[]).await;
            (status == 200 && answer.contains("NDI="))
                .then_some(())
                .ok_or(answer)
        })
        .await;
        self.assert_closed(host).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn every_file_fails_closed_when_it_is_missing_empty_or_damaged() {
    const HOST: usize = 2;
    let mut secure = Secure::describe(3);
    // So that the host has every kind of file.
    let settings = [
        "raft.election_max_ms=2100",
        "profiler.window_ms=1000",
        "profiler.access_log_sample_ppm=1000000",
    ];
    for host in &mut secure.cluster.hosts {
        host.settings
            .retain(|setting| setting != "balancer.enabled=false");
        host.settings.extend(settings.map(str::to_owned));
    }
    let mut secure = secure.start().await.with_secret().await;
    let directory = data(&secure.cluster, HOST);
    let move_home = format!("admin home 2 --to {} --wait", secure.cluster.hosts[HOST].address);

    for (start, end, outcome) in FILES {
        for state in [State::Missing, State::Empty, State::Damaged] {
            println!("{start}*{end}: {state:?}");
            until("the file exists", || {
                let exists = newest(&directory, start, end).is_some();
                if !exists {
                    drop((secure.run(&move_home), secure.run("kv get secret")));
                }
                exists
            })
            .await;
            secure.cluster.hosts[HOST].kill();
            let file = newest(&directory, start, end).unwrap();
            let original = std::fs::read(&file).unwrap();
            state.inflict(&file);
            match outcome {
                Outcome::Heals => {
                    secure.restart_closed(HOST).await;
                    if start.starts_with("replicas/s") {
                        until("it is replaced", || {
                            newest(&directory, start, end).is_some_and(|new| new != file)
                        })
                        .await;
                        secure.until_ok("admin health").await;
                    }
                }
                Outcome::Refuses => {
                    let (host, replicas) = (
                        &mut secure.cluster.hosts[HOST],
                        contents(&directory.join("replicas")),
                    );
                    host.start("");
                    assert_eq!(host.wait_for_end().code(), Some(1));
                    let log = host.log();
                    assert!(log.lines().last().unwrap().contains("empty data"), "{log}");
                    assert!(contents(&directory.join("replicas")) == replicas);
                    std::fs::write(&file, original).unwrap();
                    secure.restart_closed(HOST).await;
                }
            }
        }
    }
    secure.until_ok("admin scrub").await;

    let known = FILES.map(|(start, end, _)| (start, end));
    let is_known = |name: &str| {
        // The keyspace.
        name.starts_with("replicas/s3-")
            || known
                .iter()
                .chain(&UNTRIED)
                .any(|(start, end)| name.starts_with(start) && name.ends_with(end))
    };
    for name in files(&directory) {
        assert!(
            is_known(&name),
            "{name} needs an outcome here and in docs/reference/data-directory.md"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_rights_a_host_admits_only_hosts_until_a_quorum_confirms_them() {
    let mut secure = Secure::describe(3).start().await.with_secret().await;
    secure.cluster.hosts.iter_mut().for_each(|host| host.kill());
    std::fs::remove_file(data(&secure.cluster, 0).join("auth")).unwrap();

    let host = &mut secure.cluster.hosts[0];
    let settings = host.settings.clone();
    host.settings.retain(|setting| !setting.starts_with("security."));
    host.start("");
    assert_eq!(host.wait_for_end().code(), Some(1));
    assert!(host.log().contains("start it with --certs-dir"), "{}", host.log());
    host.settings = settings;

    secure.start_and_listen(0).await;
    secure.assert_closed(0).await;
    secure.fails("admin status", "lost its `auth` file");
    refused(
        secure.etcd_client(0, "client.root").call(put("k")).await,
        "lost its `auth` file",
    );
    secure.cluster.hosts[1].start("");
    assert_eq!(secure.until_ok("kv get secret").await.trim(), "42");
    secure.assert_closed(0).await;
    assert!(data(&secure.cluster, 0).join("auth").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plaintext_cluster_keeps_the_users_of_its_keyspaces() {
    let mut secure = Secure::describe(3);
    secure.cluster.launch().await;
    let created = godwit(&["keyspace", "create", "default", "--connect", secure.address()]);
    assert_eq!(created.0, Some(0), "{created:?}");
    let stranger = godwit_etcd::Client::new(&secure.etcd[0]).unwrap();
    super::etcd::add_user(&stranger, "root").await;
    stranger.call(pb::AuthEnableRequest {}).await.unwrap();
    secure.cluster.hosts.iter_mut().for_each(|host| host.kill());
    std::fs::remove_file(data(&secure.cluster, 0).join("auth")).unwrap();

    secure.start_and_listen(0).await;
    let stranger = godwit_etcd::Client::new(&secure.etcd[0]).unwrap();
    refused(stranger.call(put("k")).await, "lost its `auth` file");
    secure.cluster.hosts[1].start("");
    eventually("it asks for a user", || async {
        let error = stranger.call(put("k")).await.map(drop).unwrap_err().to_string();
        error.contains("user name is empty").then_some(()).ok_or(error)
    })
    .await;
}

/// Makes a directory one that release 0.4 left in a plaintext cluster.
fn as_released(directory: &Path) {
    std::fs::remove_file(directory.join("auth")).unwrap();
    let stored = std::fs::read_to_string(directory.join("identity")).unwrap();
    let mut identity: serde_json::Value = serde_json::from_str(stored.lines().next().unwrap()).unwrap();
    identity.as_object_mut().unwrap().remove("record").unwrap();
    let body = identity.to_string();
    let checksum = crc32c::crc32c(body.as_bytes());
    std::fs::write(
        directory.join("identity"),
        format!("{body}\ncrc32c {checksum:08x}\n"),
    )
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_host_of_a_released_plaintext_cluster_may_get_certificates() {
    let mut secure = Secure::describe(3);
    secure.cluster.launch().await;
    secure.cluster.hosts[0].kill();
    as_released(&data(&secure.cluster, 0));
    secure.start_with_certificate(0);
    secure.until_ok("kv put k v").await;
    // It loses the rights again while the others still have no certificates.
    secure.cluster.hosts[0].kill();
    std::fs::remove_file(data(&secure.cluster, 0).join("auth")).unwrap();
    secure.cluster.hosts[0].start("");
    secure.until_ok("kv put k v").await;
    assert_eq!(
        godwit(&["kv", "get", "k", "--connect", secure.address()])
            .1
            .trim(),
        "v"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_seeds_or_a_placement_replica_gets_its_peers_from_the_controller() {
    let mut cluster = Cluster::start(2, 1).await;
    cluster.hosts[1].kill();
    cluster.hosts[1].join = None;
    let directory = data(&cluster, 1);
    assert_eq!(newest(&directory, "replicas/s0-", ""), None);
    State::Damaged.inflict(&directory.join("peers"));
    cluster.hosts[1].start("");
    let put = ["kv", "put", "k", "v", "--connect", &cluster.hosts[1].address];
    until("it serves", || godwit(&put).0 == Some(0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_secure_directory_does_not_pass_for_a_plaintext_one() {
    let mut secure = Secure::describe(1).start().await;
    let directory = data(&secure.cluster, 0);
    let placement = newest(&directory, "replicas/s0-", "").unwrap();
    let has_mode = || {
        String::from_utf8_lossy(&std::fs::read(&placement).unwrap())
            .to_lowercase()
            .contains("\"require\"")
    };
    until("the mode is checkpointed", has_mode).await;
    let host = &mut secure.cluster.hosts[0];
    host.kill();
    as_released(&directory);
    host.settings.retain(|setting| !setting.starts_with("security."));
    host.start("");
    assert_eq!(host.wait_for_end().code(), Some(1));
    assert!(host.log().contains("start it with --certs-dir"), "{}", host.log());
}
