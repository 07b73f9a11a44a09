//! Imports, snapshots and backups keep revisions, versions and leases.

use futures_util::stream::{self, TryStreamExt};
use godwit_etcd::admin::Admin;
use godwit_etcd::copy::Export;
use godwit_etcd::{Client, Endpoint, pb};

use super::support::{Served, Watch, all_events, contents, grant, put, wait_for_keys, write};
use crate::command_line::Shell;
use crate::continuous::support::{Background, directory, manifests};
use crate::harness::{free_address, godwit};

/// More keys than an export's first page, and not in the order of their revisions.
async fn fill(client: &Client) -> (i64, Vec<pb::KeyValue>) {
    for number in (0..60).rev() {
        write(client, &format!("key{}", number % 40), &number.to_string()).await;
    }
    write(client, &"k".repeat(100_000), &"v".repeat(1_200_000)).await;
    let lease = grant(client, -7, 600).await;
    client
        .call(pb::PutRequest {
            lease,
            ..put("leased", "")
        })
        .await
        .unwrap();
    contents(client).await
}

/// Returns the copy's revision.
async fn assert_copy(client: &Client, pairs: &[pb::KeyValue]) -> i64 {
    let (revision, copied) = contents(client).await;
    assert!(
        copied == pairs,
        "{} pairs of {}, or other ones",
        copied.len(),
        pairs.len()
    );
    let lease = client
        .call(pb::LeaseTimeToLiveRequest { id: -7, keys: true })
        .await
        .unwrap();
    assert_eq!((lease.granted_ttl, lease.keys), (600, vec!["leased".into()]));
    let from = |start_revision| {
        Watch::open(
            client,
            pb::WatchCreateRequest {
                start_revision,
                ..all_events()
            },
        )
    };
    assert!(from(5).await.next().await.unwrap().compact_revision >= revision);
    assert_eq!(write(client, "later", "").await, revision + 1);
    assert_eq!(
        from(revision + 1).await.events_through(revision + 1).await.len(),
        1
    );
    revision
}

#[tokio::test]
async fn an_import_copies_a_running_store_or_its_snapshot() {
    let served = Served::start(1, &["checkpoint.interval_ms=100"]).await;
    let (revision, pairs) = fill(&served.client(0)).await;
    served.assert_refuses(
        &format!("keyspace import other --from {}", free_address()),
        "cannot read etcd",
    );
    let import = format!("keyspace import other --from http://{}", served.addresses[0]);
    assert_eq!(served.run(&import).unwrap()["keys"], 42);
    assert_eq!(assert_copy(&served.other, &pairs).await, revision);
    served.assert_refuses(&import, "--replace");

    let pieces = served
        .client(0)
        .stream(stream::iter([pb::SnapshotRequest {}]))
        .await
        .unwrap();
    let snapshot = pieces
        .map_ok(|piece| piece.blob.to_vec())
        .try_concat()
        .await
        .unwrap();
    assert_eq!(snapshot.len() % 512, 32);
    let file = tempfile::NamedTempFile::new().unwrap();
    let import = format!(
        "keyspace import other --replace --snapshot {}",
        file.path().display()
    );
    for (bytes, cause) in [
        (&snapshot[1..], "not a snapshot"),
        (&snapshot[..snapshot.len() / 2], "damaged"),
    ] {
        std::fs::write(&file, bytes).unwrap();
        served.assert_refuses(&import, cause);
    }
    std::fs::write(&file, &snapshot).unwrap();
    served.run(&import).unwrap();
    assert!(assert_copy(&served.other, &pairs).await > revision + 1);
    assert_eq!(served.keyspaces().len(), 2);
}

#[tokio::test]
async fn no_restore_takes_a_revision_back() {
    let (source, target) = tokio::join!(Served::start(1, &[]), Served::start(1, &[]));
    let directory = tempfile::tempdir().unwrap();
    let [full, next] = ["full", "next"].map(|name| directory.path().join(name).display().to_string());
    source.run(&format!("backup create {full}")).unwrap();
    source.run("keyspace create other --quota-bytes 5000").unwrap();
    let (_, pairs) = fill(&source.client(0)).await;
    source
        .run(&format!("backup create {next} --incremental-from {full}"))
        .unwrap();
    let lost = write(&source.client(0), "lost", "").await;

    let restore = format!("backup restore {full} {next}");
    target.run(&restore).unwrap();
    let first = assert_copy(&target.client(0), &pairs).await;
    assert_eq!(target.keyspaces()[1]["quota_bytes"], 5000);
    source.assert_refuses(&restore, "--into-non-empty");
    source.run(&format!("{restore} --into-non-empty")).unwrap();
    assert!(lost < first && first + 1 < assert_copy(&source.client(0), &pairs).await);

    let import =
        format!("keyspace import other --quota-bytes 9000000 --snapshot {next}/keyspace-2-default.snapshot");
    target.run(&import).unwrap();
    assert_copy(&target.other, &pairs).await;

    std::fs::write(format!("{next}/keyspace-2-default.snapshot"), "").unwrap();
    source.assert_refuses(&format!("backup verify {full} {next}"), "default.snapshot");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_followed_keyspace_costs_its_changes_and_returns_alone() {
    let served = Served::start(1, &[]).await;
    let (sh, client) = (Shell::new(&served.cluster.addresses()), served.client(0));
    write(&client, "unchanged", &"v".repeat(100_000)).await;
    let ended = grant(&client, 5, 600).await;
    let leased = pb::PutRequest {
        lease: ended,
        ..put("ended", "")
    };
    client.call(leased).await.unwrap();
    write(&client, "key1", "old").await;
    let mut follower = Background::start(&sh, "", "follow repo --every 200ms");
    follower.next_point().await;
    client.call(pb::LeaseRevokeRequest { id: ended }).await.unwrap();
    let (_, pairs) = fill(&client).await;
    let good = follower.next_point().await;
    assert_eq!(follower.stop("TERM").await, Some(0));
    let saved = manifests(&directory(&sh).join("repo"));
    let files = Vec::from_iter(saved.iter().map(|manifest| &manifest["keyspaces"][0]));
    assert!(
        files[1..]
            .iter()
            .all(|file| file["file"] == "keyspace-2-default.changes")
    );
    assert!(files[1]["file_bytes"].as_u64().unwrap() < 1_000);

    // Without its history, the keyspace is saved as a snapshot again.
    write(&client, "key2", "bad").await;
    write(&client, "newer", "bad").await;
    let revision = write(&client, "newer", "worse").await;
    let physical = true;
    client
        .call(pb::CompactionRequest { revision, physical })
        .await
        .unwrap();
    let mut follower = Background::start(&sh, "", "follow repo --every 200ms");
    follower.next_point().await;
    assert_eq!(follower.stop("TERM").await, Some(0));
    let restore = "g backup restore repo --keyspace default --json";
    let counted = |flags: &str| {
        let counts = &sh.json(&format!("{restore} --dry-run {flags}"))["keyspaces"][0];
        ["added", "changed", "deleted", "unchanged"].map(|name| counts[name].as_u64().unwrap())
    };
    assert_eq!(counted(""), [0, 0, 0, 44]);
    assert_eq!(counted(&format!("--at {good}")), [0, 1, 1, 42]);

    sh.expect(1, "--exact replaces it", &format!("{restore} --at {good}"));
    sh.run(&format!(
        "g kv put native 1; {restore} --at {good} --exact; g kv get native"
    ));
    // A listener may serve the replaced keyspace for a moment.
    wait_for_keys(&client, pairs.len()).await;
    assert_copy(&client, &pairs).await;
    assert_eq!(
        client.call(pb::LeaseLeasesRequest {}).await.unwrap().leases.len(),
        1
    );
}

#[tokio::test]
async fn a_backup_outlasts_a_writer_that_compacts_every_revision() {
    let served = Served::start(1, &[]).await;
    let (client, directory) = (served.client(0), tempfile::tempdir().unwrap());
    let (_, pairs) = fill(&client).await;
    let admin = Admin::connect(&served.cluster.addresses()).await.unwrap();
    let pinned = Export::pinned(admin.open(placement::ShardId(2)), directory.path()).await;
    assert!(pinned.unwrap().next().await.unwrap().unwrap().pairs == pairs);

    let saved = directory.path().join("saved").display().to_string();
    let line = format!(
        "backup create {saved} --connect {}",
        served.cluster.hosts[0].address
    );
    // A backup can be quicker than the writer, so it is repeated until one was overtaken.
    for _ in 0..10 {
        drop(std::fs::remove_dir_all(&saved));
        let line = line.clone();
        let backup = tokio::task::spawn_blocking(move || godwit(&Vec::from_iter(line.split(' '))));
        while !backup.is_finished() {
            let revision = write(&client, "~busy", "").await;
            client
                .call(pb::CompactionRequest {
                    revision,
                    physical: false,
                })
                .await
                .unwrap();
        }
        let (code, _, errors) = backup.await.unwrap();
        assert!(code == Some(0) && !errors.contains("no snapshot"), "{errors}");
        if errors.contains("restarting from a snapshot") {
            break;
        }
    }
    served
        .run(&format!(
            "keyspace import other --snapshot {saved}/keyspace-2-default.snapshot"
        ))
        .unwrap();
    let busy = pb::DeleteRangeRequest {
        key: "~busy".into(),
        ..Default::default()
    };
    served.other.call(busy).await.unwrap();
    assert!(contents(&served.other).await.1 == pairs);
    let lease = served
        .other
        .call(pb::LeaseTimeToLiveRequest { id: -7, keys: false })
        .await;
    assert_eq!(lease.unwrap().granted_ttl, 600);
}
