//! The entities, TTLs and counters that releases stored, backed up and exported open whole.
//!
//! `tests/compat/README.md` describes the fixtures.

use std::path::Path;

use serde_json::{Value, json};

use super::compat::{query, unpack_archive};
use super::harness::{Cluster, godwit};

const ARCHIVES: [&str; 3] = [
    "tests/compat/0.4.0/entities.tar.xz",
    "tests/compat/0.5.0/entities.tar.xz",
    "tests/compat/0.6.0/entities.tar.xz",
];
const REGIONS: [&str; 3] = ["us", "eu", "ap"];
const USERS: usize = 12;

#[tokio::test(flavor = "multi_thread")]
async fn released_entities_open_and_move() {
    // One after the other, since they have the same ports.
    for archive in ARCHIVES {
        open_and_move(archive).await;
    }
}

async fn open_and_move(archive: &str) {
    let (stored, mut cluster) = (unpack_archive(archive), three_regions());
    for (host, port) in cluster.hosts.iter_mut().zip(20921..) {
        (host.address, host.join) = (format!("127.0.0.1:{port}"), None);
        host.settings = vec![format!("data_dir={}", stored.path().join(host.region).display())];
    }
    // The second start reads what this build has added to the old files.
    for _ in 0..2 {
        cluster.hosts.iter_mut().for_each(|host| host.kill());
        cluster.hosts.iter_mut().for_each(|host| host.start(""));
        assert_pairs(&cluster, stored.path()).await;
        assert_places(&cluster).await;
        crate::compat::wait_for_latest_version(|| query(&cluster, "admin status")).await;
    }
    query(&cluster, "collection move users/u1 us").await;
    assert_pairs(&cluster, stored.path()).await;
    query(&cluster, "admin scrub").await;
    cluster.hosts.iter_mut().for_each(|host| host.kill());
}

#[tokio::test(flavor = "multi_thread")]
async fn released_backups_of_entities_restore() {
    for archive in ARCHIVES {
        restore(archive).await;
    }
}

async fn restore(archive: &str) {
    let (stored, mut cluster) = (unpack_archive(archive), three_regions());
    cluster.launch().await;
    let [full, later] = ["full", "later"].map(|name| stored.path().join(name).display().to_string());
    run(&cluster, &["backup", "restore", &full, &later]);
    assert_pairs(&cluster, stored.path()).await;
    assert_places(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_export_of_entities_imports() {
    for archive in ARCHIVES {
        import(archive).await;
    }
}

async fn import(archive: &str) {
    let (stored, cluster) = (unpack_archive(archive), Cluster::start(1, 1).await);
    run(&cluster, &["collection", "create", "users"]);
    run(
        &cluster,
        &["kv", "import", stored.path().join("export").to_str().unwrap()],
    );
    assert_pairs(&cluster, stored.path()).await;
}

fn three_regions() -> Cluster {
    let mut cluster = Cluster::processes(3);
    for (host, region) in cluster.hosts.iter_mut().zip(REGIONS) {
        (host.region, host.zone) = (region, format!("z{region}"));
    }
    cluster
}

fn run(cluster: &Cluster, command: &[&str]) {
    let (code, _, errors) = godwit(&[&["--connect", &cluster.hosts[0].address], command].concat());
    assert_eq!(code, Some(0), "{errors}");
}

async fn assert_pairs(cluster: &Cluster, stored: &Path) {
    let scans = (1..=USERS).map(|user| format!("kv --entity users/u{user} scan"));
    let expected = std::fs::read_to_string(stored.join("expected")).unwrap();
    let mut lines = expected.lines();
    for scan in scans.chain(["kv scan --prefix plain/".to_owned()]) {
        let found = query(cluster, &scan).await;
        let row = |pair: &Value| {
            json!([
                pair["key"],
                pair["value"],
                pair["expires_at_ms"].as_u64() > Some(0)
            ])
        };
        let rows = Value::from_iter(found["pairs"].as_array().unwrap().iter().map(row));
        assert_eq!(rows, from_python(lines.next().unwrap()), "{scan}");
    }
}

async fn assert_places(cluster: &Cluster) {
    for (user, region, is_pinned) in [(1, "eu", false), (2, "ap", true), (3, "ap", false)] {
        let found = query(cluster, &format!("collection explain users/u{user}")).await;
        assert!(
            found["region"] == region && found["pinned"] == is_pinned,
            "{found}"
        );
    }
}

/// Reads a Python list of tuples, whose strings have no capitals, quotes or parentheses.
fn from_python(line: &str) -> Value {
    let text = line
        .to_lowercase()
        .replace('\'', "\"")
        .replace('(', "[")
        .replace(')', "]");
    serde_json::from_str(&text).unwrap()
}
