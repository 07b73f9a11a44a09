//! Read leases in a group of three hosts.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use placement::HostId;
use storage::shard::encode_batch;

use crate::config::RaftOptions;
use crate::group::Group;
use crate::runtime::{ClockSkew, HostContext};
use crate::test_cluster::{Cluster, PATIENCE, options, until};

/// Leases of 2 s, which a busy machine renews in time.
fn roomy() -> RaftOptions {
    RaftOptions {
        election_max: Duration::from_secs(3),
        ..options()
    }
}

/// Leases that cannot run out during a test.
fn endless() -> RaftOptions {
    RaftOptions {
        election_max: PATIENCE * 6,
        ..options()
    }
}

/// The leader and its two followers, once both hold leases.
async fn leased(cluster: &Cluster) -> [&Group; 3] {
    for group in &cluster.groups {
        group.raft_host().hold_read_leases([group.id()].into());
    }
    until("both followers hold leases", || {
        let mut holders = cluster.groups.iter().filter(|group| group.holds_read_lease());
        let leader = cluster.groups.iter().find(|group| group.is_leader())?;
        Some([leader, holders.next()?, holders.next()?])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hibernating_group_grants_leases_and_serves_without_messages() {
    let cluster = Cluster::start_with(endless()).await;
    cluster.hibernates().await;
    let [leader, holder, _] = leased(&cluster).await;
    cluster.groups.iter().for_each(|group| cluster.silence(group));
    assert!(matches!(leader.read_at_home().now_or_never(), Some(Ok(()))));
    assert!(holder.read_at_holder(|_| true).expect("a lease").is_ready());
    assert!(leader.read_at_holder(|_| true).is_none());
    assert!(holder.read_at_home().await.is_err());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_waits_only_for_pending_entries_that_touch_it() {
    let cluster = Cluster::start_with(endless()).await;
    let [leader, holder, lost] = leased(&cluster).await;
    cluster.write(leader).await;
    let read = holder.read_at_holder(|_| true).expect("a lease");
    read.wait().await.expect("the commit is announced");
    assert_eq!(holder.status().applied, leader.status().applied);

    cluster.silence(lost);
    let (writer, command) = (leader.clone(), encode_batch(2, [] as [Bytes; 0]));
    let proposed = command.clone();
    let write = tokio::spawn(async move { writer.propose(proposed).await });
    let touched = || holder.read_at_holder(|pending| *pending == command);
    until("the write is pending", || {
        touched().filter(|read| !read.is_ready()).map(drop)
    })
    .await;
    assert!(holder.read_at_holder(|_| false).expect("a lease").is_ready());
    assert!(!write.is_finished());
    write.abort();
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_outlasts_the_lease_of_a_lost_holder_without_an_election() {
    let cluster = Cluster::start_with(roomy()).await;
    let [leader, _, lost] = leased(&cluster).await;
    let term = cluster.write(leader).await;
    cluster.silence(lost);
    assert_eq!(cluster.write(leader).await, term);
    assert!(!lost.holds_read_lease());
    assert!(!leader.read_lease_holders().contains(&lost.replica()));
    assert_eq!(cluster.write(leader).await, term);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_recalls_leases_instead_of_waiting_for_them() {
    let cluster = Cluster::start_with(RaftOptions {
        hibernate_after: Duration::ZERO,
        ..endless()
    })
    .await;
    let [leader, target, _] = leased(&cluster).await;
    let transferring = async {
        while leader.transfer(target.replica(), PATIENCE).await.is_err() {
            tokio::time::sleep(options().heartbeat).await;
        }
    };
    tokio::time::timeout(PATIENCE, transferring)
        .await
        .expect("within a lease");
    assert!(leader.read_lease_holders().is_empty());
    assert_eq!(leased(&cluster).await[0].replica(), target.replica());
    cluster.end().await;
}

/// The voters have heard no heartbeat for longer than a lease, so only their promises hold them back.
#[tokio::test(flavor = "multi_thread")]
async fn no_leader_is_elected_while_a_hibernating_one_has_a_lease() {
    let cluster = Cluster::start_with(roomy()).await;
    let [leader, first, second] = leased(&cluster).await;
    let is_free = |group: &&Group| !group.registered().core.has_heard_within(roomy().election_max);
    until("heartbeats are long past", || {
        [first, second].iter().all(is_free).then_some(())
    })
    .await;
    cluster.silence(leader);
    second.core().await.expect("it wakes");
    first
        .core()
        .await
        .expect("it wakes")
        .trigger()
        .elect(false)
        .await
        .expect("it runs");
    until("another leads", || {
        (first.is_leader() || second.is_leader()).then_some(())
    })
    .await;
    assert_eq!(leader.lease_vitals(), None);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_whose_clock_drifts_notices_and_loses_its_lease() {
    let cluster = Cluster::start_each(|host, env| {
        if host == 3 {
            env.context = HostContext::new(
                3,
                ClockSkew {
                    rate_ppm: 1_300_000,
                    ..ClockSkew::default()
                },
            );
        }
        roomy()
    })
    .await;
    leased(&cluster).await;
    let fast = &cluster.groups[2];
    let pinging = async {
        while fast.raft_host().clock_drift_percent().is_none() || fast.lease_vitals().is_some() {
            fast.raft_host().ping(HostId(1), PATIENCE).await;
            tokio::time::sleep(options().heartbeat).await;
        }
    };
    tokio::time::timeout(PATIENCE, pinging).await.expect("it notices");
    assert!(matches!(fast.raft_host().clock_drift_percent(), Some(5..=30)));
    cluster.end().await;
}
