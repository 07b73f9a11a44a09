//! The two clusters, and the changes to the second one.

use std::cell::Cell;

use client::proto::{MigrationReply, MoveHomeRequest, MoveReplicaRequest, ShardStatus};

use super::api::Api;
use super::program::Program;
use super::side::Side;
use crate::harness::Cluster;
use crate::reshaping::{merge, split};

const SEED: u64 = 1;
/// The program goes on until the shards have been through all changes.
const STEPS_MIN: u32 = 120;
const HOSTS: u64 = 4;

#[tokio::test(flavor = "multi_thread")]
async fn a_program_does_not_notice_splits_merges_or_moves() {
    let settings = ["balancer.enabled=false"];
    let (one, many) = tokio::join!(
        Cluster::start(1, 1),
        Cluster::start_with(HOSTS as usize, 1, &settings)
    );
    for at in ["g", "c"] {
        assert_eq!(split(&many, 1, at).await, "");
    }
    let apis = Api::all(&one).await.into_iter().zip(Api::all(&many).await);
    for ((whole, divided), at) in apis.zip(["e", "b", "h"]) {
        let name = whole.name();
        let (mut whole, mut divided) = (Side::new(whole).await, Side::new(divided).await);
        let is_reshaping = Cell::new(true);
        let comparing = async {
            let mut program = Program::new(SEED);
            for number in (0..u32::MAX).take_while(|number| *number < STEPS_MIN || is_reshaping.get()) {
                let step = program.step(format!("{name} {number}"));
                let (expected, found) = tokio::join!(whole.run(&step), divided.run(&step));
                // A shard answers a repeated request without results.
                if let (Ok(expected), Ok(found)) = (&expected, &found)
                    && (expected.results_omitted || found.results_omitted)
                {
                    assert_eq!(
                        found.succeeded, expected.succeeded,
                        "{name}, seed {SEED}: {step:?}"
                    );
                } else {
                    assert_eq!(found, expected, "{name}, seed {SEED}, step {number}: {step:?}");
                }
            }
        };
        let reshaping = async {
            reshape(&many, at).await;
            is_reshaping.set(false);
        };
        tokio::join!(Box::pin(comparing), Box::pin(reshaping));
    }
}

/// Splits off a shard, moves a replica and its home, and merges it back.
async fn reshape(cluster: &Cluster, at: &str) {
    let parent = shard_of(cluster, at).await;
    assert_eq!(split(cluster, parent.shard_id, at).await, "");
    let child = shard_of(cluster, at).await;
    let (admin, shard_id) = (cluster.admin(), child.shard_id);
    let holds = |host: &u64| child.replicas.iter().any(|replica| replica.host_id == *host);
    let follower = (1..=HOSTS)
        .filter(holds)
        .find(|host| ![parent.home, child.home].contains(host))
        .unwrap();
    let spare = (1..=HOSTS).find(|host| !holds(host)).unwrap();
    let finish = async |reply: MigrationReply| {
        assert_eq!(reply.refused, "");
        assert_eq!(cluster.wait_for(reply.migration_id).await.state, "Done");
    };
    for (from_host, to_host) in [(follower, spare), (spare, follower)] {
        let request = MoveReplicaRequest {
            shard_id,
            from_host,
            to_host,
            reason: "test".into(),
        };
        finish(admin.move_replica(request).await.unwrap()).await;
    }
    let request = MoveHomeRequest {
        shard_id,
        to_host: follower,
        reason: "test".into(),
    };
    finish(admin.move_home(request).await.unwrap()).await;
    assert_eq!(merge(cluster, parent.shard_id).await, "");
}

async fn shard_of(cluster: &Cluster, key: &str) -> ShardStatus {
    let below = cluster
        .shards()
        .await
        .into_iter()
        .filter(|shard| shard.start <= key);
    below.max_by_key(|shard| shard.start.clone()).unwrap()
}
