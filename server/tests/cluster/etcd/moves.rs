//! Planned moves are invisible to clients, and a lost quorum is not.

use std::cell::Cell;
use std::time::{Duration, Instant};

use client::proto::MoveReplicaRequest;
use futures_util::future::join_all;
use godwit_etcd::admin::{Admin, KeyspaceInfo};
use godwit_etcd::{Endpoint, pb};

use super::support::{Served, Watch, all_events, contents, get, put, revisions, wait_until_served, write};
use crate::harness::{PATIENCE, eventually};

async fn located(served: &Served) -> KeyspaceInfo {
    Admin::connect(&served.cluster.addresses())
        .await
        .unwrap()
        .list()
        .await
        .unwrap()
        .remove(0)
}

async fn move_home_then_its_replica(served: &Served) {
    let KeyspaceInfo {
        shard, home, voters, ..
    } = eventually("the home moves", || async {
        let before = located(served).await;
        let target_id = *before.voters.iter().find(|voter| **voter != before.home).unwrap();
        served
            .client(0)
            .call(pb::MoveLeaderRequest { target_id })
            .await
            .map_err(|status| status.to_string())?;
        Ok(KeyspaceInfo {
            home: target_id,
            ..before
        })
    })
    .await;
    served.cluster.wait_until_settled(1).await;
    let to_host = (1..=4).find(|host| !voters.contains(host)).unwrap();
    let request = MoveReplicaRequest {
        shard_id: shard.0,
        from_host: home,
        to_host,
        reason: String::new(),
    };
    let accepted = served.cluster.admin().move_replica(request).await.unwrap();
    assert_eq!(accepted.refused, "");
    assert_eq!(served.cluster.wait_for(accepted.migration_id).await.state, "Done");
}

#[tokio::test]
async fn moves_fail_no_request_and_break_no_watch() {
    let served = Served::start(
        4,
        &[
            "balancer.enabled=false",
            "raft.snapshot_entries=100",
            "raft.keep_entries=20",
        ],
    )
    .await;
    let clients = [0, 1, 2, 3].map(|host| served.client(host));
    // A host is listed only once it has answered within the call's timeout of one second.
    eventually("all hosts are members", || async {
        let listed = clients[0].call(pb::MemberListRequest::default()).await.unwrap();
        (listed.members.len() == 4)
            .then_some(())
            .ok_or(format!("{listed:?}"))
    })
    .await;
    let watches =
        join_all((0..4).map(async |host| Watch::open(&served.client(host), all_events()).await)).await;
    let is_moving = Cell::new(true);
    let writers = clients.iter().map(async |client| {
        let mut written = Vec::new();
        while is_moving.get() {
            let revision = write(client, "key", "value").await;
            let read = client
                .call(pb::RangeRequest {
                    serializable: revision % 2 == 0,
                    ..get("key")
                })
                .await
                .unwrap();
            assert!(read.kvs[0].mod_revision >= revision);
            written.push(revision);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        written
    });
    let mover = async {
        for _ in 0..3 {
            move_home_then_its_replica(&served).await;
        }
        is_moving.set(false);
    };
    let mut written = tokio::join!(join_all(writers), mover).0.concat();
    written.sort_unstable();
    let (last, _) = contents(&clients[0]).await;
    assert_eq!(written, Vec::from_iter(2..=last));
    for mut watch in watches {
        assert_eq!(revisions(&watch.events_through(last).await), written);
    }
    served.run("admin scrub").unwrap();
}

#[tokio::test]
async fn without_a_quorum_only_serializable_reads_succeed() {
    let mut served = Served::start(3, &[]).await;
    let home = served.cluster.index_of(located(&served).await.home).await;
    let (client, strict) = (served.client(home), served.client(home).requiring_leader());
    write(&client, "key", "1").await;
    let (mut patient, mut impatient) = (
        Watch::open(&client, all_events()).await,
        Watch::open(&strict, all_events()).await,
    );
    let others = [1, 2].map(|offset| (home + offset) % 3);
    others
        .iter()
        .for_each(|other| served.cluster.hosts[*other].kill());

    assert_eq!(
        impatient.next().await.unwrap_err().message(),
        "etcdserver: no leader"
    );
    assert_eq!(
        strict.call(put("key", "refused")).await.unwrap_err().message(),
        "etcdserver: no leader"
    );
    assert_eq!(
        client
            .call(pb::RangeRequest {
                serializable: true,
                ..get("key")
            })
            .await
            .unwrap()
            .count,
        1
    );

    served.cluster.hosts[others[0]].start("");
    wait_until_served(&strict).await;
    assert_eq!(write(&strict, "key", "2").await, 3);
    assert_eq!(revisions(&patient.events_through(3).await), [3]);
}

#[tokio::test]
async fn a_full_keyspace_takes_no_put_during_a_failover() {
    let mut served = Served::start(3, &["balancer.enabled=false"]).await;
    served.run("keyspace update default --quota-bytes 5000").unwrap();
    let home = served.cluster.index_of(located(&served).await.home).await;
    write(&served.client(home), "large", &"v".repeat(9_000)).await;
    let followers = [1, 2].map(|offset| served.client((home + offset) % 3));
    for client in &followers {
        eventually("the follower is full too", || async {
            let request = pb::RangeRequest {
                serializable: true,
                ..get("large")
            };
            let count = client.call(request).await.unwrap().count;
            (count == 1).then_some(()).ok_or(format!("{count} keys"))
        })
        .await;
    }
    served.cluster.hosts[home].kill();
    let writers = followers.iter().cycle().take(6).map(async |client| {
        let (deadline, mut message) = (Instant::now() + PATIENCE, String::new());
        // A pause between attempts could miss the election.
        while message != "etcdserver: mvcc: database space exceeded" {
            assert!(Instant::now() < deadline, "{message}");
            message = client
                .call(put("key", ""))
                .await
                .unwrap_err()
                .message()
                .to_owned();
        }
    });
    join_all(writers).await;
}
