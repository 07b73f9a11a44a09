//! Data of cluster version 8 that exceeds its share of a host's memory opens and serves.
//!
//! Hosts serve only from version 9 on, so a version that waited for the holder to shrink would wait for ever.
//! `tests/compat/README.md` describes the fixture.

use client::KeyRange;

use super::compat::{query, unpack_archive, wait_for_latest_version};
use super::harness::{Cluster, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn stored_data_above_its_share_is_read_and_deleted() {
    let stored = unpack_archive("tests/compat/0.6.0/version-8.tar.xz");
    let mut cluster = Cluster::processes(1);
    let host = &mut cluster.hosts[0];
    (host.address, host.zone, host.region) = ("127.0.0.1:20941".into(), "za".into(), "local");
    host.settings = vec![
        format!("data_dir={}", stored.path().join("a").display()),
        "limits.memory_bytes_max=12MiB".to_owned(),
        // Otherwise a fold soon takes the keys below their share.
        "index.bytes_max=1GiB".to_owned(),
    ];
    host.start("");
    wait_for_latest_version(|| query(&cluster, "admin status")).await;
    let (client, admin) = (cluster.client().await, cluster.admin());
    eventually("the native keys exceed their share", || async {
        let usage = admin.usage_of(&cluster.hosts[0].address).await;
        let alarms = usage.map_err(|error| error.to_string())?.alarms;
        let is_raised = alarms.iter().any(|alarm| alarm.kind == "SHARE");
        is_raised.then_some(()).ok_or(format!("{alarms:?}"))
    })
    .await;

    assert_eq!(client.count(KeyRange::prefix("0")).await.unwrap(), 2_000);
    // The command is repeated if it misses a deadline, so its last run need not have deleted all keys itself.
    query(&cluster, "kv delete --prefix 0").await;
    assert_eq!(client.count(KeyRange::all()).await.unwrap(), 1);
    assert_eq!(client.get("kept").await.unwrap().pair.unwrap().value, "v");
}
