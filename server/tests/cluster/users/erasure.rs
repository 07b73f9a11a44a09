//! Data that is past its retention leaves every file.

use super::support::files_with;
use crate::command_line::Shell;
use crate::harness::Cluster;

const RETENTION: std::time::Duration = std::time::Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_leaves_no_expired_value_and_names_the_host_that_is_down() {
    let retention = format!("limits.retention_ms={}", RETENTION.as_millis());
    // The WAL recycles segments, and the values reach the shard files.
    let settings = [
        &retention,
        "log.segment_bytes=262144",
        "checkpoint.interval_ms=100",
    ];
    let mut cluster = Cluster::start_with(3, 2, &settings).await;
    let sh = Shell::new(&cluster.addresses());
    sh.run(
        "g collection create users; g kv --entity users/ann put secret-key secret-value
         g kv put plain secret-value; g kv put deleted secret-value; g kv put kept live-value
         head -c 200000 /dev/zero >filler; for n in 1 2 3 4; do g kv put filler --value-file filler; done",
    );
    let has_files = |cluster: &Cluster, host, text| !files_with(cluster, host, text).is_empty();
    let is_saved = || {
        files_with(&cluster, 0, "secret-value")
            .iter()
            .any(|it| it.to_string_lossy().contains("replicas"))
    };
    crate::harness::until("a shard file has the value", is_saved).await;
    cluster.hosts[2].kill();
    sh.run(
        "retry g kv put plain other; retry g kv count; g kv delete deleted; g collection destroy users/ann",
    );
    tokio::time::sleep(RETENTION + RETENTION / 8).await;

    let report = sh.expect(1, "", "g admin erase --wait 2>&1");
    assert!(report.contains(&cluster.hosts[2].address), "{report}");
    assert_eq!(
        [0, 1, 2].map(|host| has_files(&cluster, host, "secret-")),
        [false, false, true]
    );
    cluster.hosts[2].start("");
    sh.run("retry g admin erase --wait");
    for host in 0..3 {
        assert_eq!(
            files_with(&cluster, host, "secret-"),
            [] as [std::path::PathBuf; 0]
        );
        assert!(has_files(&cluster, host, "live-value"));
        cluster.hosts[host].kill();
    }
    cluster.hosts.iter_mut().for_each(|host| host.start(""));
    assert_eq!(
        sh.run("retry g kv count; g kv get kept; retry g admin scrub"),
        "live-value\n"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn compacting_and_defragmenting_a_keyspace_erases_its_deleted_values() {
    let (mut cluster, etcd) = (Cluster::processes(1), crate::harness::free_address());
    cluster.hosts[0].settings.push(format!("etcd.listen={etcd}"));
    cluster.launch().await;
    let sh = Shell::new(&cluster.addresses());
    let call = |path: &str, body: &str| sh.run(&format!("retry curl -sf {etcd}/v3/{path} -d '{body}'"));
    // "secret-value"
    call("kv/put", r#"{"key": "aw==", "value": "c2VjcmV0LXZhbHVl"}"#);
    call("kv/deleterange", r#"{"key": "aw=="}"#);
    call("kv/compaction", r#"{"revision": 3}"#);
    assert!(!files_with(&cluster, 0, "secret-value").is_empty());
    call("maintenance/defragment", "{}");
    assert_eq!(
        files_with(&cluster, 0, "secret-value"),
        [] as [std::path::PathBuf; 0]
    );
}
