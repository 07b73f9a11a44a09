//! What was deleted before an erasure leaves every file.

use std::time::Duration;

use client::proto::ErasureState;
use client::{Action, Transaction};
use godwit_localcluster::need;
use storage::disk::RealDisk;

use super::support::{files_with, fill};
use crate::command_line::Shell;
use crate::harness::{Cluster, PATIENCE, eventually, until};

const SHORT: [&str; 2] = ["limits.retention_ms=4000", "watch.progress_interval_ms=500"];

#[track_caller]
fn assert_erased(cluster: &Cluster, text: &str) {
    let files = Vec::from_iter((0..cluster.hosts.len()).flat_map(|host| files_with(cluster, host, text)));
    assert!(files.is_empty(), "{text} is in {files:?}");
}

async fn one_host(settings: &[&str]) -> (Cluster, Shell) {
    let cluster = Cluster::start_with(1, 1, &[&SHORT, settings].concat()).await;
    let sh = Shell::new(&cluster.addresses());
    (cluster, sh)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_leaves_no_expired_value_and_names_the_host_that_is_down() {
    // The WAL recycles segments, and the values reach the shard files.
    let settings = [
        SHORT[0],
        SHORT[1],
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
    until("a shard file has the value", is_saved).await;
    cluster.hosts[2].kill();
    sh.run(
        "retry g kv put plain other; retry g kv count; g kv delete deleted; g collection destroy users/ann",
    );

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
    if need::lacks(&[need::CURL]) {
        return;
    }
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

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_waits_out_the_retention_and_leaves_snapshots_readable_meanwhile() {
    let (cluster, sh) = one_host(&["limits.retention_ms=10000"]).await;
    let client = cluster.client().await.with_deadline(PATIENCE);
    sh.run("g collection create users; g kv --entity users/secret-id put secret-key secret-value");
    let revision = client.put("plain", "secret-value").await.unwrap().revision;
    sh.run("g collection destroy users/secret-id; g kv put plain other");
    let said = sh.run(&format!(
        "g admin erase --wait >said 2>&1 &
         retry grep 'for the retention period' said; g kv get plain --revision {revision}; wait $!; cat said"
    ));
    assert!(
        said.starts_with("secret-value\n") && said.contains("audit log"),
        "{said}"
    );
    assert_erased(&cluster, "secret-");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_is_done_erases_a_replica_that_arrives_afterwards() {
    let mut cluster = Cluster::start_with(3, 1, &["limits.retention_ms=20000"]).await;
    let late = cluster.add_host();
    cluster.hosts[late].start("");
    let (sh, admin) = (Shell::new(&cluster.addresses()), cluster.admin());
    let (from, to) = (&cluster.hosts[1].address, &cluster.hosts[late].address);
    sh.run(&format!(
        "g admin pause balance; until g admin hosts | grep {to} >/dev/null; do sleep 0.1; done
         g kv put key secret-value; g kv delete key"
    ));
    let done = async |hosts: usize| {
        let reply = admin.erase(7).await.map_err(|error| error.to_string())?;
        let done = reply.hosts.iter().filter(|it| it.state() == ErasureState::Done);
        (done.count() == hosts).then_some(()).ok_or(format!("{reply:?}"))
    };
    eventually("the host without replicas is done", || done(1)).await;
    let shard = cluster.shards().await[0].shard_id;
    sh.run(&format!(
        "retry g admin move {shard} --from {from} --to {to} --wait"
    ));
    assert!(!files_with(&cluster, late, "secret-value").is_empty());
    crate::harness::eventually_within(Duration::from_secs(90), "all are done", || done(4)).await;
    assert_erased(&cluster, "secret-value");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_deletes_the_chunks_of_an_abandoned_move() {
    let mut cluster = Cluster::processes(2);
    for (host, region) in cluster.hosts.iter_mut().zip(["a", "b"]) {
        (host.region, host.settings) = (region, SHORT.map(str::to_owned).into());
    }
    cluster.launch().await;
    let sh = Shell::new(&cluster.addresses());
    sh.run("g collection create users; g admin pause balance");
    let client = cluster.client_from("z1").await.with_deadline(PATIENCE);
    let entity = client.entity("users", "ann").unwrap();
    entity.put("id-card", "secret-value").await.unwrap();
    fill(&client, &entity, 0..600, 8_000).await;
    let mut moving = Box::pin(entity.move_to("b"));
    while files_with(&cluster, 0, "godwit-staged").is_empty() {
        let ended = tokio::time::timeout(Duration::from_millis(20), &mut moving).await;
        assert!(ended.is_err(), "the move has ended: {ended:?}");
    }
    // `moving` is neither polled nor dropped, as if its process had died.
    sh.run("g collection destroy users/ann; g admin erase --wait");
    assert_erased(&cluster, "secret-value");
    assert_erased(&cluster, "godwit-staged");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_clears_the_names_in_samples_and_windows() {
    let (mut cluster, sh) = one_host(&[
        "profiler.access_log_sample_ppm=1000000",
        "profiler.window_ms=1000",
    ])
    .await;
    let folder = cluster.hosts[0].folder.join("data/windows");
    let windows = || Vec::from_iter(godwit_control::profiler::archived_windows(&RealDisk, &folder).unwrap());
    let has_name = || {
        let is_secret = |(_, key): (_, &[u8])| key.starts_with(b"secret-");
        windows().iter().any(|window| window.keys.iter().any(is_secret))
    };
    until("a window has the name", || {
        sh.run("g kv put secret-name 1");
        has_name()
    })
    .await;
    sh.run("g kv delete secret-name; g admin erase --wait");
    let kept = windows().len();
    until("further windows are kept", || {
        sh.run("g kv put other 1");
        windows().len() >= kept + 3
    })
    .await;
    assert!(!has_name());
    assert_erased(&cluster, "secret-name");

    sh.run("g kv put secret-name 1; g kv delete secret-name");
    let is_sampled = |file: &std::path::PathBuf| file.extension().is_some_and(|it| it == "csv");
    until("it is sampled", || {
        files_with(&cluster, 0, "secret-name").iter().any(is_sampled)
    })
    .await;
    cluster.hosts[0].kill();
    cluster.hosts[0]
        .settings
        .push("profiler.access_log_sample_ppm=0".to_owned());
    cluster.hosts[0].start("");
    sh.run("retry g kv count; g admin erase --wait");
    assert_erased(&cluster, "secret-name");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_names_a_keyspace_until_it_is_compacted_or_dropped() {
    if need::lacks(&[need::CURL]) {
        return;
    }
    let etcd = crate::harness::free_address();
    let (cluster, sh) = one_host(&[&format!("etcd.listen={etcd}")]).await;
    let call = |path: &str, body: &str| sh.run(&format!("curl -sf {etcd}/v3/{path} -d '{body}'"));
    sh.run(&format!(
        r#"retry curl -sf {etcd}/v3/kv/range -d '{{"key": "aw=="}}'"#
    ));
    // "secret-key" and "secret-value"
    let put = r#"{"key": "c2VjcmV0LWtleQ==", "value": "c2VjcmV0LXZhbHVl"}"#;
    call("kv/put", put);
    call("kv/deleterange", r#"{"key": "c2VjcmV0LWtleQ=="}"#);
    let report = sh.expect(1, "", "g admin erase --wait --resume 7");
    assert!(
        report.contains("default") && report.contains("to revision 3"),
        "{report}"
    );
    let old = call("kv/range", r#"{"key": "c2VjcmV0LWtleQ==", "revision": 2}"#);
    assert!(old.contains("c2VjcmV0LXZhbHVl"), "{old}");

    // What is overwritten later does not hold this erasure back.
    call("kv/put", r#"{"key": "aw==", "value": "MQ=="}"#);
    call("kv/put", r#"{"key": "aw==", "value": "Mg=="}"#);
    call("kv/compaction", r#"{"revision": 3}"#);
    sh.run("g admin erase --wait --resume 7");
    assert_erased(&cluster, "secret-");
    call("kv/range", r#"{"key": "aw==", "revision": 3}"#);

    call("kv/put", put);
    sh.run("g keyspace drop default --yes; g admin erase --wait");
    assert_erased(&cluster, "secret-");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_removes_the_sum_in_an_idle_session_and_the_files_of_unfinished_replicas() {
    let (cluster, sh) = one_host(&[]).await;
    let (folder, sum) = (&cluster.hosts[0].folder, 0x1234_5678_9abc_def0_i64);
    // As a session stores it.
    let mut encoded = Vec::new();
    prost::encoding::encode_varint(sum.cast_unsigned() << 1, &mut encoded);
    let client = cluster.client().await.with_deadline(PATIENCE);
    client.add("counter", sum).await.unwrap();
    sh.run("g kv delete counter");
    std::fs::write(folder.join("data/replicas/s90-r90.new"), "secret-value").unwrap();
    sh.run("g admin erase --wait");
    for (file, content) in crate::harness::contents(folder) {
        assert!(
            !content.windows(encoded.len()).any(|it| it == encoded),
            "{file:?}"
        );
    }
    assert_erased(&cluster, &sum.to_string());
    assert_erased(&cluster, "secret-value");
    client
        .transact(Transaction::new().then(Action::add("counter", 1)))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_names_the_copy_of_an_interrupted_import() {
    use godwit_etcd::copy::{Existing, Loader, Reach};

    let (cluster, sh) = one_host(&[]).await;
    sh.run("retry g keyspace create shop");
    let admin = godwit_etcd::admin::Admin::connect(&cluster.addresses())
        .await
        .unwrap();
    let settings = placement::Keyspace::named("shop");
    let mut loader = Loader::begin(&admin, settings, 2, Existing::Replace, Reach::Inherited)
        .await
        .unwrap();
    let pair = godwit_etcd::pb::KeyValue {
        key: "k".into(),
        value: "secret-value".into(),
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        lease: 0,
    };
    let chunk = godwit_etcd::pb::Load {
        pairs: vec![pair],
        ..Default::default()
    };
    loader.push(chunk).await.unwrap();
    let report = sh.expect(1, "", "g keyspace drop shop --yes; g admin erase --wait");
    assert!(report.contains("shop.importing"), "{report}");
    sh.run("g keyspace drop shop.importing --yes; g admin erase --wait");
    assert_erased(&cluster, "secret-value");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_waits_for_a_snapshot_that_is_being_read_and_says_so() {
    let (cluster, sh) = one_host(&["limits.retention_ms=10000"]).await;
    let (client, admin) = (cluster.client().await.with_deadline(PATIENCE), cluster.admin());
    client.put("key", "secret-value").await.unwrap();
    let snapshot = client.snapshot(client::KeyRange::all()).await.unwrap();
    client.put("key", "other").await.unwrap();
    eventually("the erasure names the reader", || async {
        assert!(snapshot.get("key").await.unwrap().pair.is_some());
        let reply = admin.erase(7).await.map_err(|error| error.to_string())?;
        let is_named = reply.hosts[0].reason.contains("reads an older snapshot");
        is_named.then_some(()).ok_or(format!("{reply:?}"))
    })
    .await;
    sh.run("g admin erase --wait --resume 7");
    assert_erased(&cluster, "secret-value");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_names_the_restore_that_has_closed_a_tombstone() {
    let (cluster, sh) = one_host(&[]).await;
    sh.run("g collection create users; g kv --entity users/secret-id put k v; g collection destroy users/secret-id");
    let request = client::proto::BeginRestoreRequest {
        ranges: vec![client::proto::KeyRun::default()],
        ..Default::default()
    };
    let id = cluster.admin().begin_restore(request).await.unwrap().id;
    sh.run(&format!(
        "g admin erase --wait >said 2>&1 &
         retry grep 'waiting for restore {id} ' said; g backup abandon {id}; wait $!"
    ));
    assert_erased(&cluster, "secret-id");
}
