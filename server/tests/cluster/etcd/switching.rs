//! From etcd's files into a keyspace and back, and an import that follows its source.

use std::process::Stdio;

use futures_util::stream::{self, TryStreamExt};
use godwit_etcd::admin::Admin;
use godwit_etcd::copy::{Existing, FollowError, Follower, LoadError, Loader, Reach, was_written_after};
use godwit_etcd::pb::{self, request_op::Request::RequestPut};
use godwit_etcd::{Client, Endpoint};
use placement::Keyspace;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::files::{DATABASE, OLDER_DATABASE, SNAPSHOT, read, write_member};
use super::support::{Served, Watch, all_events, contents, get, grant, op, put, write};
use crate::command_line::Shell;
use crate::harness::{PATIENCE, eventually, free_address, godwit};

pub(super) async fn save(client: &Client) -> Vec<u8> {
    let blobs = client
        .stream(stream::iter([pb::SnapshotRequest {}]))
        .await
        .unwrap();
    blobs
        .map_ok(|response| response.blob.to_vec())
        .try_concat()
        .await
        .unwrap()
}

/// Returns root's client.
async fn assert_protected(mut client: Client) -> Client {
    client.call(get("app/1")).await.unwrap_err();
    client.log_in("reader", "sesame").await.unwrap_err();
    client.log_in("reader", "letmein").await.unwrap();
    assert_eq!(client.call(get("app/1")).await.unwrap().count, 1);
    client.call(get("twice")).await.unwrap_err();
    client.log_in("root", "sesame").await.unwrap();
    client
}

#[tokio::test]
async fn keys_leases_and_users_come_from_etcd_and_go_back() {
    let (served, directory) = (Served::start(1, &[]).await, tempfile::tempdir().unwrap());
    let path = directory.path().to_str().unwrap();
    write_member(directory.path(), OLDER_DATABASE);
    served.assert_refuses(&format!("keyspace import --data-dir {path}"), "WAL is ahead");
    let (_, _, errors) = godwit(&["serve", "--data-dir", path, "--listen", &free_address()]);
    assert!(errors.contains("godwit keyspace import"), "{errors}");
    write_member(directory.path(), DATABASE);
    let imported = served.run(&format!(
        "keyspace import member --data-dir {path} --bump-revision 100"
    ));
    assert_eq!(imported.unwrap()["revision"], 122);

    std::fs::write(format!("{path}/saved"), SNAPSHOT).unwrap();
    let imported = served.run(&format!("keyspace import skipped --snapshot {path}/saved"));
    assert!(imported.unwrap()["revision"].as_u64() > Some(1_000_000_000));
    served
        .run(&format!(
            "keyspace import --snapshot {path}/saved --bump-revision 0"
        ))
        .unwrap();
    let root = assert_protected(served.client(0)).await;
    let (revision, pairs) = contents(&root).await;
    let twice = pairs.last().unwrap();
    assert_eq!(
        (
            revision,
            pairs.len(),
            twice.create_revision,
            twice.mod_revision,
            twice.version
        ),
        (21, 16, 3, 5, 2)
    );
    let mut saved = read(&save(&root).await).unwrap();
    assert!(saved.0.settings.take().is_some());
    assert_eq!(saved, read(SNAPSHOT).unwrap());

    let add = pb::UserAddRequest {
        name: "added".into(),
        password: "later".into(),
        ..Default::default()
    };
    root.call(add).await.unwrap();
    assert!(
        read(&save(&root).await).unwrap().0.auth.users[0]
            .password
            .starts_with(b"$2a$10$")
    );

    let everything = pb::Permission {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    };
    root.call(pb::RoleAddRequest { name: "all".into() })
        .await
        .unwrap();
    root.call(pb::RoleGrantPermissionRequest {
        name: "all".into(),
        perm: Some(everything),
    })
    .await
    .unwrap();
    root.call(pb::UserGrantRoleRequest {
        user: "added".into(),
        role: "all".into(),
    })
    .await
    .unwrap();
    let import = format!("keyspace import other --from {} --user", served.addresses[0]);
    served.assert_refuses(&format!("{import} added:later"), "role root");
    served.run(&format!("{import} root:sesame")).unwrap();
    assert_protected(served.other.clone()).await;

    let (sh, from) = (Shell::new(&served.cluster.addresses()), &served.addresses[0]);
    let import = format!("keyspace import other --replace --from {from} --user root");
    sh.run(&format!(
        "echo sesame >secret
         g {import} --password-file secret
         ETCDCTL_PASSWORD=sesame $G {import}
         g {import} <secret"
    ));
    let errors = sh.run(&format!("! g {import} </dev/null 2>&1"));
    assert!(errors.contains("no password for etcd's user"), "{errors}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_of_a_store_that_changes_catches_up_or_fails() {
    let served = Served::start(1, &[]).await;
    let (source, from) = (served.client(0), &served.addresses[0]);
    let writers = Vec::from_iter((0..2).map(|_| {
        let source = source.clone();
        tokio::spawn(async move {
            for number in (0..100).cycle() {
                write(&source, &format!("order/{number}"), "").await;
            }
        })
    }));
    let import = format!("keyspace import other --replace --from {from}");
    let keyspaces = served.keyspaces().len();
    served.assert_refuses(&import, "still being written to");
    assert_eq!(served.keyspaces().len(), keyspaces);
    let copied = served.run(&format!("{import} --allow-missed-writes")).unwrap();
    assert!(copied["revisions_missed"].as_u64() > Some(0));

    let mut import = tokio::process::Command::new(env!("CARGO_BIN_EXE_godwit"))
        .args(import.split(' '))
        .args(["--connect", &served.cluster.addresses()[0]])
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(import.stderr.take().unwrap()).lines();
    while !lines.next_line().await.unwrap().unwrap().contains("following at") {}
    writers.iter().for_each(tokio::task::JoinHandle::abort);
    assert!(import.wait().await.unwrap().success());
    let expected = contents(&source).await;
    assert!(contents(&served.other).await == expected);

    let lease = grant(&source, 7, 600).await;
    source
        .call(pb::PutRequest {
            lease,
            ..put("leased", "")
        })
        .await
        .unwrap();
    assert!(was_written_after(&source, expected.0).await);
    source.call(pb::LeaseRevokeRequest { id: lease }).await.unwrap();
    assert!(!was_written_after(&source, expected.0 + 1).await);
}

#[tokio::test]
async fn a_host_without_a_replica_and_the_last_survivor_give_snapshots() {
    let mut served = Served::start(4, &[]).await;
    write(&served.client(0), "key", &"v".repeat(1_200_000)).await;
    let (_, pairs) = contents(&served.client(0)).await;
    for host in 0..4 {
        assert!(
            read(&save(&served.client(host)).await).unwrap().1 == pairs,
            "host {host}"
        );
    }
    let survivor = served
        .cluster
        .index_of(served.keyspaces()[0]["home"].as_u64().unwrap())
        .await;
    for host in (0..4).filter(|host| *host != survivor) {
        served.cluster.hosts[host].kill();
    }
    assert!(read(&save(&served.client(survivor)).await).unwrap().1 == pairs);

    served.cluster.hosts[survivor].kill();
    served.cluster.hosts[survivor].start("");
    eventually("it refuses to save its checkpoint", || async {
        let opened = served
            .client(survivor)
            .stream(stream::iter([pb::SnapshotRequest {}]))
            .await;
        let refusal = opened.map(drop).unwrap_err().to_string();
        refusal.contains("--from-data-dir").then_some(()).ok_or(refusal)
    })
    .await;
}

#[tokio::test]
async fn a_host_without_a_replica_passes_on_no_checkpoint_of_a_restarted_voter() {
    let without_checkpoints = ["checkpoint.interval_ms=600000", "raft.hibernate_after_ms=0"];
    let mut served = Served::start(4, &without_checkpoints).await;
    let voters = eventually("it has three voters", || async {
        let voters = served.keyspaces()[0]["voters"].as_array().unwrap().clone();
        (voters.len() == 3).then_some(voters).ok_or_else(String::new)
    })
    .await;
    let mut places = Vec::new();
    for voter in voters {
        places.push(served.cluster.index_of(voter.as_u64().unwrap()).await);
    }
    let outsider = served.client((0..4).find(|host| !places.contains(host)).unwrap());
    write(&outsider, "key", "value").await;
    for host in &places {
        served.cluster.hosts[*host].kill();
    }
    served.cluster.hosts[places[0]].start("");
    let (admin, restarted) = (served.cluster.admin(), &served.cluster.hosts[places[0]].address);
    eventually("the voter is back", || async {
        admin.load_of(restarted).await.map_err(|error| error.to_string())
    })
    .await;
    let opened = outsider.stream(stream::iter([pb::SnapshotRequest {}])).await;
    assert_eq!(opened.map(drop).unwrap_err().code(), tonic::Code::Unavailable);
}

#[tokio::test]
async fn a_load_keeps_settings_that_changed_meanwhile_and_its_client_outlasts_a_host() {
    let mut served = Served::start(3, &[]).await;
    let admin = Admin::connect(&served.cluster.addresses()).await.unwrap();
    let loader = Loader::begin(
        &admin,
        Keyspace::named("other"),
        1,
        Existing::Refuse,
        Reach::Inherited,
    )
    .await
    .unwrap();
    served
        .run("keyspace update other.importing --quota-bytes 8GiB")
        .unwrap();
    loader.publish().await.unwrap();
    served.cluster.hosts[0].kill();
    let published = eventually("another host answers", || async {
        admin.find("other").await.ok().flatten().ok_or_else(String::new)
    })
    .await;
    assert_eq!(published.settings.quota_bytes, 8 << 30);
}

/// Leaves lease 2 with a key and lease 3 without. One deletion is larger than a usual command.
async fn change(client: &Client) {
    for id in 2..=4 {
        grant(client, id, 100 * id).await;
    }
    let leased = [("z", 2), ("a", 4), ("m", 1)].map(|(key, lease)| {
        op(RequestPut(pb::PutRequest {
            lease,
            ..put(key, "")
        }))
    });
    client
        .call(pb::TxnRequest {
            success: leased.into(),
            ..Default::default()
        })
        .await
        .unwrap();
    for id in [1, 4] {
        client.call(pb::LeaseRevokeRequest { id }).await.unwrap();
    }
    for number in 0..3 {
        write(client, &format!("k{number}").repeat(300_000), "").await;
    }
    client
        .call(pb::DeleteRangeRequest {
            key: "k".into(),
            range_end: "l".into(),
            prev_kv: false,
        })
        .await
        .unwrap();
    write(client, "before", "2").await;
}

#[tokio::test]
async fn a_following_import_has_every_revision_across_a_restart() {
    let (mut source, target) = tokio::join!(Served::start(1, &[]), Served::start(1, &[]));
    let (old, new) = (source.client(0), target.client(0));
    grant(&old, 1, 600).await;
    let start_revision = write(&old, "before", "1").await + 1;
    let mut import = tokio::process::Command::new(env!("CARGO_BIN_EXE_godwit"))
        .args(["keyspace", "import", "--follow", "--from", &source.addresses[0]])
        .args(["--connect", &target.cluster.addresses()[0]])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(import.stderr.take().unwrap()).lines();
    while !lines.next_line().await.unwrap().unwrap().contains("following at") {}
    write(&old, "meanwhile", "").await;
    source.cluster.hosts[0].kill();
    source.cluster.hosts[0].start("");
    super::support::wait_until_served(&old).await;
    change(&old).await;
    old.call(pb::RoleAddRequest { name: "late".into() })
        .await
        .unwrap();
    assert_eq!(contents(&new).await, (1, Vec::new()));
    import
        .stdin
        .as_mut()
        .unwrap()
        .write_all(b"finish\n")
        .await
        .unwrap();
    assert!(
        tokio::time::timeout(PATIENCE, import.wait())
            .await
            .unwrap()
            .unwrap()
            .success()
    );

    let observe = async |client: &Client| {
        let (revision, pairs) = contents(client).await;
        let mut watch = Watch::open(
            client,
            pb::WatchCreateRequest {
                start_revision,
                ..all_events()
            },
        )
        .await;
        (revision, pairs, watch.events_through(revision).await)
    };
    assert!(observe(&new).await == observe(&old).await);
    for (id, ttl) in [(1, 0), (2, 200), (3, 300), (4, 0)] {
        let lease = new
            .call(pb::LeaseTimeToLiveRequest { id, keys: false })
            .await
            .unwrap();
        assert_eq!(lease.granted_ttl, ttl);
    }
    assert_eq!(new.call(pb::RoleListRequest {}).await.unwrap().roles, ["late"]);
    target.assert_refuses(
        &format!(
            "keyspace import --follow --replace --from {}",
            source.addresses[0]
        ),
        "keyspace drop",
    );
}

#[tokio::test]
async fn a_follower_finds_a_wrong_value_at_the_right_revision() {
    let served = Served::start(1, &[]).await;
    let (source, admin) = (
        served.client(0),
        Admin::connect(&served.cluster.addresses()).await.unwrap(),
    );
    let settings = Keyspace {
        txn_ops_max: Some(2),
        ..Keyspace::named("other")
    };
    let loader = Loader::begin(&admin, settings, 1, Existing::Refuse, Reach::Inherited)
        .await
        .unwrap();
    let mut follower = Follower::begin(&loader).await.unwrap();
    for key in ["a", "b", "c", "a"] {
        write(&source, key, "first").await;
    }
    follower.catch_up(&source).await.unwrap();

    // The copy skips a revision that it has already.
    let staging = admin.find("other.importing").await.unwrap().unwrap();
    admin.open(staging.shard).call(put("c", "wrong")).await.unwrap();
    for key in ["c", "a", "b"] {
        write(&source, key, "right").await;
    }
    let outcome = follower.catch_up(&source).await;
    assert!(
        matches!(outcome, Err(FollowError::Copy(LoadError::Differs))),
        "{outcome:?}"
    );
}

#[tokio::test]
async fn a_snapshot_without_keys_is_imported() {
    let (served, file) = (
        Served::start(1, &[]).await,
        tempfile::NamedTempFile::new().unwrap(),
    );
    std::fs::write(file.path(), save(&served.client(0)).await).unwrap();
    let imported = served.run(&format!(
        "keyspace import empty --snapshot {}",
        file.path().display()
    ));
    assert_eq!(imported.unwrap()["keys"], 0);
}

#[tokio::test]
async fn a_load_is_verified_in_one_step_and_a_lost_pair_is_found() {
    let served = Served::start(1, &[]).await;
    let admin = Admin::connect(&served.cluster.addresses()).await.unwrap();
    let mut loader = Loader::begin(
        &admin,
        Keyspace::named("other"),
        9,
        Existing::Refuse,
        Reach::Inherited,
    )
    .await
    .unwrap();
    let mut chunk = pb::Load {
        revision: 9,
        leases: vec![pb::LoadedLease { id: -1, ttl: 60 }],
        pairs: Vec::from_iter((1..=50u8).map(|key| pb::KeyValue {
            key: vec![key].into(),
            create_revision: 2,
            mod_revision: 5,
            version: 3,
            value: "first".into(),
            lease: -i64::from(key % 2),
        })),
    };
    loader.push(chunk.clone()).await.unwrap();
    let mut steps = Vec::new();
    loader.verify(|keys| steps.push(keys)).await.unwrap();
    assert_eq!(steps, [50]);

    // The copy skips a key that it has already.
    chunk.pairs.truncate(1);
    chunk.pairs[0].value = "second".into();
    loader.push(chunk).await.unwrap();
    assert!(matches!(loader.verify(drop).await, Err(LoadError::Differs)));
}
