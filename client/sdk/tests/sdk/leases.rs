//! Leases over several shards: what is told of them is true on each, whatever becomes of the others.

use std::{sync::Arc, time::Duration};

use client::{
    Client, Clock, MutationError, ReadMode,
    proto::{Code, ReadMode as Asked, mutation::Op},
};

use crate::fake::{FakeCluster, FakeHost, Fault, ManualClock};

const TTL: Duration = Duration::from_secs(9);
const STEP: Duration = Duration::from_millis(100);

/// Three shards, of which the second is led by the second host, and a client on a clock of its own.
async fn three_shards() -> (Arc<FakeCluster>, Vec<FakeHost>, Arc<ManualClock>, Client) {
    let (cluster, hosts) = FakeCluster::start(2, &["h", "p"]).await;
    cluster.move_home(2, 2);
    let clock = Arc::new(ManualClock::default());
    let mut config = cluster.config();
    config.clock = Arc::clone(&clock) as Arc<dyn Clock>;
    let client = Client::connect(config).await.unwrap();
    (cluster, hosts, clock, client)
}

/// What the hosts were asked to do.
fn asked(cluster: &FakeCluster) -> Vec<&'static str> {
    let name = |op| match op {
        Op::GrantLease(_) => "grant",
        Op::KeepLease(_) => "keep",
        Op::Put(_) => "put",
        _ => "something else",
    };
    let ops = cluster.mutations().into_iter();
    let ops = ops.filter_map(|seen| seen.mutation?.op);
    ops.map(name).collect()
}

#[tokio::test]
async fn who_is_cut_off_is_told_before_the_lease_can_end() {
    let (cluster, _hosts, clock, client) = three_shards().await;
    let lease = client.lease(TTL);
    lease.put("a", "v").await.unwrap();
    lease.put("h", "v").await.unwrap();
    let granted = clock.now();
    cluster.silence(2);
    let ended = clock.drive(STEP, lease.keep_alive());
    let ended = tokio::time::timeout(Duration::from_secs(60), ended).await;
    let ended = ended.expect("it is told");
    assert!(matches!(ended, MutationError::NoLease { .. }), "{ended}");
    let lasted = clock.now() - granted;
    assert!(lasted >= TTL && lasted <= TTL + 2 * STEP, "after {lasted:?}");
}

#[tokio::test]
async fn that_a_lease_has_ended_is_told_before_other_errors() {
    let (cluster, _hosts) = FakeCluster::start(1, &["m"]).await;
    let client = cluster.client().await;
    let lease = client.lease(TTL);
    lease.put("a", "v").await.unwrap();
    lease.put("z", "v").await.unwrap();
    for codes in [[Code::Invalid, Code::NoLease], [Code::NoLease, Code::Invalid]] {
        for code in codes {
            cluster.inject(Fault::Refuse(code));
        }
        let error = lease.keep().await.unwrap_err();
        assert!(matches!(error, MutationError::NoLease { .. }), "{error}");
    }
}

#[tokio::test]
async fn a_lease_is_revoked_wherever_it_can_be() {
    let (cluster, _hosts) = FakeCluster::start(1, &["m"]).await;
    let client = cluster.client().await;
    let lease = client.lease(TTL);
    lease.put("a", "v").await.unwrap();
    lease.put("z", "v").await.unwrap();
    let id = lease.id();
    cluster.inject(Fault::Refuse(Code::Invalid));
    let error = lease.revoke().await.unwrap_err();
    assert!(matches!(error, MutationError::Invalid { .. }), "{error}");
    client.keep_lease("a", id).await.unwrap();
    let ended = client.keep_lease("z", id).await.unwrap_err();
    assert!(matches!(ended, MutationError::NoLease { .. }), "{ended}");
}

/// The answer to an earlier grant got lost, and much of the lease's length may be over.
#[tokio::test]
async fn a_lease_that_there_is_already_is_kept_before_it_is_used() {
    let (cluster, _hosts, _clock, client) = three_shards().await;
    let lease = client.lease(TTL);
    assert!(client.grant_lease("a", lease.id(), TTL).await.unwrap());
    lease.put("a", "v").await.unwrap();
    assert_eq!(asked(&cluster), ["grant", "grant", "keep", "put"]);
}

#[tokio::test]
async fn a_shard_that_does_not_answer_holds_up_no_other() {
    let (cluster, _hosts, clock, client) = three_shards().await;
    let client = client.with_deadline(TTL);
    let lease = client.lease(TTL);
    lease.put("a", "v").await.unwrap();
    let seen = cluster.seen().len();
    cluster.silence(2);
    let mut stuck = std::pin::pin!(lease.put("h", "v"));
    tokio::select! {
        biased;
        outcome = &mut stuck => panic!("answered by a silent host: {outcome:?}"),
        () = cluster.saw(seen + 1) => {}
    }
    // A shard where the lease was granted, and one where it was not. No time passes.
    for key in ["b", "z"] {
        let put = tokio::time::timeout(Duration::from_secs(60), lease.put(key, "v")).await;
        put.expect("this shard answers").unwrap();
    }
    let begun = clock.now();
    let late = clock.drive(STEP, lease.put("i", "v")).await.unwrap_err();
    assert!(matches!(late, MutationError::Deadline { .. }), "{late}");
    let waited = clock.now() - begun;
    assert!(waited <= TTL + 2 * STEP, "after {waited:?}");
}

#[tokio::test]
async fn only_the_home_is_asked_how_much_is_left() {
    let (cluster, _hosts) = FakeCluster::start(3, &[]).await;
    let client = cluster.client().await;
    for mode in [ReadMode::Follower, ReadMode::Stale(TTL), ReadMode::Index] {
        // The fake hosts do not know; what counts is who was asked, and how.
        let client = client.with_read_mode(mode);
        client.lease_status("a", 1).await.unwrap_err();
        let asked = cluster.seen().pop().unwrap();
        assert_eq!((asked.host, asked.request.read_mode()), (1, Asked::Index));
    }
}
