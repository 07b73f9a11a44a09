//! The folded shard and the restore points that release 0.5 stored open whole, and its WAL gets bound.
//!
//! `tests/compat/README.md` describes the fixture.

use std::collections::BTreeMap;
use std::path::Path;

use godwit_etcd::{Client, Endpoint, pb};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::compat::{columns, query, unpack_archive};
use super::harness::{Cluster, eventually, free_address, godwit, until};

const ARCHIVE: &str = "tests/compat/0.5.0/folds.tar.xz";
/// Held by the test that uses the port which the stored host has.
static PORT: Mutex<()> = Mutex::const_new(());

/// The fixture's two states.
#[derive(Clone, Copy, PartialEq)]
enum State {
    Early,
    Last,
}

/// Describes the host of the unpacked archive.
fn stored_host(stored: &Path, setting: String) -> Cluster {
    let mut cluster = Cluster::processes(1);
    let host = &mut cluster.hosts[0];
    (host.address, host.zone, host.region) = ("127.0.0.1:20931".into(), "za".into(), "local");
    host.join = None;
    host.settings = vec![format!("data_dir={}", stored.join("a").display()), setting];
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_folded_shard_opens() {
    let (_port, stored, etcd) = (PORT.lock().await, unpack_archive(ARCHIVE), free_address());
    let mut cluster = stored_host(stored.path(), format!("etcd.listen={etcd}"));
    // The second start reads what this build has added to the old files.
    for _ in 0..2 {
        cluster.hosts[0].kill();
        cluster.hosts[0].start("");
        assert_state(&cluster, &etcd, State::Last).await;
        crate::compat::wait_for_latest_version(|| query(&cluster, "admin status")).await;
        query(&cluster, "admin scrub").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_wal_is_bound_when_the_cluster_version_rises() {
    let (_port, stored) = (PORT.lock().await, unpack_archive(ARCHIVE));
    let mut cluster = stored_host(stored.path(), "balancer.enabled=false".to_owned());
    let (host, data) = (&mut cluster.hosts[0], stored.path().join("a"));
    let anchor = data.join("replicas/wal.anchor");
    assert!(!anchor.exists());
    host.start("");
    until("the WAL is bound", || anchor.exists()).await;
    host.kill();

    let older = unpack_archive(ARCHIVE);
    std::fs::rename(data.join("log"), data.with_extension("own")).unwrap();
    std::fs::rename(older.path().join("a/log"), data.join("log")).unwrap();
    host.start("");
    assert_eq!(host.wait_for_end().code(), Some(1));
    assert!(host.log().contains("an older or a foreign one"), "{}", host.log());

    std::fs::remove_dir_all(data.join("log")).unwrap();
    std::fs::rename(data.with_extension("own"), data.join("log")).unwrap();
    host.start("");
    let found = cluster.client().await.get("row/00007").await.unwrap();
    assert_eq!(found.pair.unwrap().value, "changed");
}

#[tokio::test(flavor = "multi_thread")]
async fn released_restore_points_restore() {
    let stored = unpack_archive(ARCHIVE);
    let points = stored.path().join("points").display().to_string();
    let early = std::fs::read_to_string(stored.path().join("early-time")).unwrap();
    for (state, flags) in [(State::Last, &[][..]), (State::Early, &["--at", early.trim()])] {
        let etcd = free_address();
        let cluster = Cluster::start_with(1, 1, &[&format!("etcd.listen={etcd}")]).await;
        let restore = [
            "--connect",
            &cluster.hosts[0].address,
            "backup",
            "restore",
            &points,
        ];
        let (code, _, errors) = godwit(&[&restore, flags].concat());
        assert_eq!(code, Some(0), "{errors}");
        assert_state(&cluster, &etcd, state).await;
    }
}

async fn assert_state(cluster: &Cluster, etcd: &str, state: State) {
    let mut rows = BTreeMap::from_iter(
        (1..=30_000_u64).map(|number| (format!("row/{:05}", number * 7_919 % 30_011), number.to_string())),
    );
    rows.insert("row/timed".into(), "t".into());
    let (mut name, mut in_keyspace) = ("first", ("app/a", "1"));
    if state == State::Last {
        rows.insert("row/00007".into(), "changed".into());
        rows.remove("row/00008");
        (name, in_keyspace) = ("second", ("app/b", "2"));
    }
    let found = &query(cluster, "kv scan --prefix row/ --limit 0").await["pairs"];
    let expected = Value::from_iter(rows.iter().map(|row| json!(row)));
    assert!(columns(found, &["key", "value"]) == expected, "the rows differ");
    assert!(found[rows.len() - 1]["expires_at_ms"].as_u64() > Some(0));

    let entity = &query(cluster, "kv --entity users/u1 scan").await["pairs"];
    assert_eq!(columns(entity, &["key", "value"]), json!([["name", name]]));

    let (client, range) = (
        Client::new(etcd).unwrap(),
        pb::RangeRequest {
            key: "app/".into(),
            range_end: "app0".into(),
            ..Default::default()
        },
    );
    let read = || async {
        client
            .call(range.clone())
            .await
            .map_err(|status| status.to_string())
    };
    let pairs = eventually("the keyspace serves", read).await.kvs;
    let pairs = Vec::from_iter(pairs.into_iter().map(|pair| (pair.key, pair.value)));
    assert_eq!(pairs, [(in_keyspace.0.into(), in_keyspace.1.into())]);
}
