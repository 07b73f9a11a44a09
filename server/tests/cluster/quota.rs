//! A host that has used up its quota refuses what adds data, everywhere where it has a voter, and serves all else; and
//! once there is room again, it takes writes by itself.

use std::time::Duration;

use client::entity::{EntityError, Moved};
use client::proto::{InitRequest, MoveHomeRequest};
use client::{Action, Client, MutationError, Transaction};

use super::collections;
use super::harness::{Cluster, PATIENCE, eventually, godwit, init_through, wait_for_no_alarms};

const QUOTA_BYTES: u64 = 4 << 20;
const VALUE_BYTES: usize = 16 << 10;

/// A small log, and checkpoints that follow what is written.
fn settings(host: usize) -> Vec<String> {
    let mut settings = vec![
        "log.segment_bytes=65536".to_owned(),
        "log.live_bytes_max=262144".to_owned(),
        "raft.snapshot_entries=20".to_owned(),
        "raft.keep_entries=5".to_owned(),
        "checkpoint.interval_ms=200".to_owned(),
        "balancer.enabled=false".to_owned(),
    ];
    // One host alone has a quota, and it is to be a follower.
    if host == 1 {
        settings.push(format!("storage.quota_bytes={QUOTA_BYTES}"));
    }
    settings
}

async fn start() -> Cluster {
    let mut cluster = Cluster::processes(2);
    for (number, host) in cluster.hosts.iter_mut().enumerate() {
        host.settings = settings(number);
        host.start("");
    }
    let admin = cluster.admin_of(&[0]);
    let request = InitRequest {
        shards: 1,
        replication_factor: 2,
        hosts: 2,
        ..InitRequest::default()
    };
    init_through(&admin, request).await;
    cluster.wait_until_settled(1).await;
    cluster
}

/// Moves the shard's home away from the host with the quota.
async fn lead_elsewhere(cluster: &Cluster, full: u64) {
    let shard = cluster.shards().await.remove(0);
    if shard.home != full {
        return;
    }
    let other = shard.replicas.iter().find(|replica| replica.host_id != full);
    let request = MoveHomeRequest {
        shard_id: shard.shard_id,
        to_host: other.expect("two replicas").host_id,
        reason: "test".into(),
    };
    let reply = cluster.admin().move_home(request).await.unwrap();
    assert_eq!(reply.refused, "");
    let ended = cluster.wait_for(reply.migration_id).await;
    assert_eq!(ended.state, "Done", "{ended:?}");
}

/// Writes until there is no space: how many values there are.
async fn fill(client: &Client) -> u32 {
    let filling = async {
        for number in 0.. {
            match client.put(format!("key{number}"), "v".repeat(VALUE_BYTES)).await {
                Ok(_) => {}
                Err(MutationError::NoSpace { message }) => {
                    assert!(message.contains("no space left"), "{message}");
                    return number;
                }
                Err(other) => panic!("put {number}: {other}"),
            }
        }
        unreachable!("there are numbers enough")
    };
    tokio::time::timeout(PATIENCE, filling)
        .await
        .expect("the quota is met at some time")
}

fn alarms(cluster: &Cluster) -> String {
    let (code, out, err) = godwit(&["--connect", &cluster.hosts[0].address, "admin", "alarms"]);
    assert_eq!(code, Some(0), "{err}");
    out
}

/// How many files of purged segments a host's log keeps.
fn spares(cluster: &Cluster, host: usize) -> usize {
    let files = std::fs::read_dir(cluster.hosts[host].folder.join("data/log")).unwrap();
    let paths = files.map(|file| file.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|end| end == "spare"))
        .count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_without_space_keeps_no_spare_files_of_its_log() {
    let cluster = start().await;
    let client = cluster.client().await;
    fill(&client).await;
    eventually("only the host without a quota has spares", || async {
        // Entries that add nothing bring the next purge about.
        client.delete("no such key").await.map_err(|e| e.to_string())?;
        match (spares(&cluster, 0), spares(&cluster, 1)) {
            (1.., 0) => Ok(()),
            counts => Err(format!("{counts:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_without_space_refuses_what_adds_and_nothing_else() {
    let cluster = start().await;
    let full = cluster.admin_of(&[1]).status().await.unwrap().host_id;
    lead_elsewhere(&cluster, full).await;
    let client = cluster.client().await.with_deadline(PATIENCE);
    wait_for_no_alarms(&cluster.hosts[0].address).await;
    let written = fill(&client).await;
    assert!(written > 50, "{written} values");

    let shown = alarms(&cluster);
    assert!(shown.contains("NOSPACE"), "{shown}");
    let hosts = godwit(&["--connect", &cluster.hosts[0].address, "admin", "hosts"]).1;
    assert!(hosts.contains("NOSPACE"), "{hosts}");
    let lease = client.grant_lease("key0", 7, Duration::from_secs(60)).await;
    assert!(matches!(lease, Err(MutationError::NoSpace { .. })), "{lease:?}");
    let adding = Transaction::new().then(Action::put("key0", "new"));
    let refused = client.transact(adding).await;
    assert!(
        matches!(refused, Err(MutationError::NoSpace { .. })),
        "{refused:?}"
    );
    let refused = client
        .run(async |tx| {
            tx.put("key0", "new");
            Ok(())
        })
        .await;
    assert!(
        matches!(
            refused,
            Err(client::TxError::Failed(MutationError::NoSpace { .. }))
        ),
        "{refused:?}"
    );
    let read = client.get("key1").await.unwrap().pair.expect("it was written");
    assert_eq!(read.value.len(), VALUE_BYTES);
    assert!(client.get("key0").await.unwrap().pair.is_some());

    let mut newest = 0;
    for number in 0..written {
        newest = client.delete(format!("key{number}")).await.unwrap().revision;
    }
    client.compact("key0", newest).await.unwrap();
    eventually("there is space again", || async {
        client
            .put("key0", "new")
            .await
            .map(drop)
            .map_err(|e| e.to_string())
    })
    .await;
    eventually("the alarm has ended", || async {
        match alarms(&cluster) {
            none if none.contains("no alarms") => Ok(()),
            some => Err(some),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_host_lets_entities_be_pinned_and_destroyed_but_not_created() {
    let mut cluster = Cluster::processes(1);
    cluster.launch().await;
    collections::create(&cluster.admin()).await;
    let client = cluster.client().await.with_deadline(PATIENCE);
    let entity = |id: &str| client.entity("users", id).unwrap();
    for id in ["ann", "bob"] {
        entity(id).put("k", "v").await.unwrap();
    }
    for (id, alarm, setting) in [
        ("ann", "NOMEMORY", "limits.memory_bytes_max=12MiB"),
        ("bob", "NOSPACE", "storage.free_bytes_min=1000000000000000"),
    ] {
        let host = &mut cluster.hosts[0];
        host.kill();
        host.settings = vec![setting.to_owned()];
        host.start("");
        eventually("the host is full", || async {
            let usage = cluster.admin().usage_of(&cluster.hosts[0].address).await;
            let alarms = usage.map_err(|error| error.to_string())?.alarms;
            let is_raised = alarms.iter().any(|it| it.kind == alarm);
            is_raised.then_some(()).ok_or(format!("{alarms:?}"))
        })
        .await;
        assert_eq!(entity(id).pin(None).await, Ok(Moved::AlreadyThere));
        assert_eq!(entity(id).destroy().await, Ok(true));
        // With a request id, even this leaves a tombstone.
        let request_id = format!("{id:24}");
        assert_eq!(entity("absent").destroy_once(request_id.into()).await, Ok(false));
    }
    for id in ["ann", "new"] {
        let refused = entity(id).create().await;
        assert!(
            matches!(refused, Err(EntityError::Write(MutationError::NoSpace { .. }))),
            "{refused:?}"
        );
        assert!(entity(id).locate().await.unwrap().is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_fills_up_sheds_a_lone_replica_and_does_not_get_it_back() {
    let cluster = start().await;
    let small = cluster.admin_of(&[1]).status().await.unwrap().host_id;
    let large = cluster.admin_of(&[0]).status().await.unwrap().host_id;
    let rests_on = async |host: u64| {
        let shard = cluster.shards().await.remove(0);
        let is_there =
            shard.migration_id == 0 && shard.replicas.iter().all(|replica| replica.host_id == host);
        is_there.then_some(()).ok_or(format!("{shard:?}"))
    };
    lead_elsewhere(&cluster, small).await;
    let factor = client::proto::ChangeRulesRequest {
        replication_factor: Some(1),
        ..Default::default()
    };
    cluster.admin().change_rules(factor).await.unwrap();
    eventually("one replica is left", || rests_on(large)).await;
    let to_small = client::proto::MoveReplicaRequest {
        shard_id: 1,
        from_host: large,
        to_host: small,
        reason: String::new(),
    };
    cluster.admin().move_replica(to_small.clone()).await.unwrap();
    eventually("it has moved", || rests_on(small)).await;

    let client = cluster.client().await;
    for number in 0..2 * QUOTA_BYTES / (16 * VALUE_BYTES as u64) {
        eventually("a put succeeds", || async {
            let put = client.put(format!("key{number}"), "v".repeat(16 * VALUE_BYTES));
            put.await.map(drop).map_err(|e| e.to_string())
        })
        .await;
    }
    eventually("it was shed", || rests_on(large)).await;
    let accepted = eventually("the alarm has ended", || async {
        let reply = cluster.admin().move_replica(to_small.clone()).await.unwrap();
        reply
            .refused
            .is_empty()
            .then_some(reply.migration_id)
            .ok_or(reply.refused)
    })
    .await;
    assert_eq!(cluster.wait_for(accepted).await.state, "Rejected");
}
