//! Imports, snapshots and backups keep revisions, versions and leases.

use futures_util::stream::{self, TryStreamExt};
use godwit_etcd::admin::Admin;
use godwit_etcd::copy::Export;
use godwit_etcd::{Client, Endpoint, pb};

use super::support::{Served, Watch, all_events, contents, grant, put, write};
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
