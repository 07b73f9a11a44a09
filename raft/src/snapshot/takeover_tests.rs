//! Copies to a new replica while the leader changes, among three voters.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use openraft::ChangeMembers;
use storage::shard::encode_batch;

use super::relay::Relay;
use super::send::Outgoing;
use super::tests::{SHARD_BYTES, filling, outgoing};
use crate::conformance::Stores;
use crate::test_cluster::{Cluster, Direction, PATIENCE, roomy_options, until};
use crate::types::Member;
use crate::{Group, SnapshotCounts, SnapshotRates};

const LEARNER: u64 = 4;
/// At this rate the copy outlasts any test's patience.
const SLOW: u64 = SHARD_BYTES / 40;
const UNLIMITED: u64 = 0;

/// A copy that has begun.
struct Scene {
    cluster: Cluster,
    sender: Group,
    heir: Group,
    learner: Group,
}

impl Scene {
    async fn begin() -> Self {
        let cluster = Cluster::open_hosts(LEARNER, |_, _| roomy_options()).await;
        cluster.carry_snapshots();
        let founders = cluster.members().into_iter().take(3).collect();
        cluster.groups[0]
            .initialize(&founders)
            .await
            .expect("a new group");
        while cluster.leader().await.propose(filling()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let [sender, heir, _] = cluster.by_role().await.map(Group::clone);
        let learner = cluster.groups[3].clone();
        let scene = Self {
            cluster,
            sender,
            heir,
            learner,
        };
        scene.write_and_purge(0).await;
        scene.sender.leave_log_behind().await.expect("it runs");
        pace(&scene.sender, SLOW);
        let learners = BTreeMap::from([(LEARNER, Member { host: LEARNER })]);
        change(&scene.sender, ChangeMembers::AddNodes(learners)).await;
        let has_begun = || counts(&scene.learner).received_bytes > SHARD_BYTES / 40;
        until("the copy begins", || has_begun().then_some(())).await;
        scene
    }

    /// Writes an entry of this size, after which the sender's followers purge their logs.
    async fn write_and_purge(&self, bytes: usize) -> u64 {
        let index = write(&self.sender, bytes).await;
        for voter in self.cluster.groups[..3].iter().filter(|voter| !voter.is_leader()) {
            applies(voter, index).await;
            voter.leave_log_behind().await.expect("it runs");
        }
        index
    }

    /// Returns once the new leader wants to send a snapshot.
    async fn hand_over(&self, from: &Group, to: &Group) {
        from.transfer(to.replica(), PATIENCE)
            .await
            .expect("it takes over");
        let progress = || to.status().progress.get(&self.learner.replica())?.snapshot;
        until("it turns to the learner", progress).await;
    }

    async fn assert_one_copy(self, leader: &Group) {
        pace(&self.sender, UNLIMITED);
        applies(&self.learner, write(leader, 0).await).await;
        assert_eq!(counts(&self.heir).sent_bytes, 0);
        let received = counts(&self.learner).received_bytes;
        assert!(received < SHARD_BYTES * 102 / 100, "{received}");
        self.cluster.end().await;
    }
}

fn pace(group: &Group, bytes_per_s: u64) {
    let rates = SnapshotRates {
        bytes_per_s,
        ..SnapshotRates::default()
    };
    group.raft_host().pace_snapshots(rates, []);
}

fn counts(group: &Group) -> SnapshotCounts {
    group.raft_host().snapshot_counts()
}

async fn change(leader: &Group, change: ChangeMembers<u64, Member>) {
    let core = leader.core().await.expect("it runs");
    core.change_membership(change, true).await.expect("it leads");
}

async fn write(leader: &Group, bytes: usize) -> u64 {
    let entry = encode_batch(1, [Bytes::from(vec![0; bytes])]);
    let writing = async {
        loop {
            match leader.propose(entry.clone()).await {
                Ok((at, _)) => return at.index,
                Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    tokio::time::timeout(PATIENCE, writing).await.expect("it leads")
}

async fn applies(group: &Group, index: u64) {
    until("it applies", || {
        group.status().applied.filter(|at| at.index >= index)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_without_the_log_waits_for_the_copy() {
    let scene = Scene::begin().await;
    scene.write_and_purge(1_000).await;
    let heir = scene.heir.clone();
    scene.hand_over(&scene.sender, &heir).await;
    scene.assert_one_copy(&heir).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sender_that_leads_again_waits_for_its_own_copy() {
    let scene = Scene::begin().await;
    scene.write_and_purge(1_000).await;
    let sender = scene.sender.clone();
    scene.hand_over(&sender, &scene.heir).await;
    write(&scene.heir, 1_000).await;
    scene.hand_over(&scene.heir, &sender).await;
    scene.assert_one_copy(&sender).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_leader_behind_the_snapshot_needs_no_second_one() {
    let scene = Scene::begin().await;
    for _ in 0..11 {
        write(&scene.sender, 1 << 20).await;
    }
    let purged = scene.write_and_purge(0).await;
    pace(&scene.sender, SHARD_BYTES / 2);
    applies(&scene.learner, 1).await;
    let heir = scene.heir.clone();
    scene.hand_over(&scene.sender, &heir).await;
    assert!(scene.learner.status().last_index < Some(purged));
    scene.assert_one_copy(&heir).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copy_of_a_sender_that_dies_starts_again() {
    let mut scene = Scene::begin().await;
    scene.hand_over(&scene.sender, &scene.heir).await;
    scene.cluster.kill(&scene.sender).await;
    applies(&scene.learner, write(&scene.heir, 0).await).await;
    assert!(counts(&scene.heir).sent_bytes > SHARD_BYTES);
    scene.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_leader_stops_sending_to_a_removed_replica() {
    let scene = Scene::begin().await;
    scene.hand_over(&scene.sender, &scene.heir).await;
    write(&scene.heir, 0).await;
    assert_eq!(counts(&scene.sender).sending, 1);
    change(&scene.heir, ChangeMembers::RemoveNodes([LEARNER].into())).await;
    until("it stops", || (counts(&scene.sender).sending == 0).then_some(())).await;
    assert!(counts(&scene.learner).received_bytes < SHARD_BYTES);
    scene.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_applied_entries_are_relayed_and_none_to_the_leader() {
    let (cluster, stores) = (Cluster::start_with(roomy_options()).await, Stores::new());
    let leader = cluster.leader().await;
    let (replica, own) = (leader.registered(), leader.replica().0);
    let prev = replica.cell.position().0.expect("it has applied");
    let applied = write(leader, 0).await;
    cluster.hold(Some(Direction::Requests));
    let proposer = leader.clone();
    let proposing = tokio::spawn(async move { proposer.propose(Bytes::new()).await });
    until("it appends", || {
        leader.log().last_index().filter(|last| *last > applied)
    })
    .await;
    for (to, last) in [(LEARNER, Some(applied)), (own, None)] {
        let outgoing = Outgoing {
            from: own,
            to,
            cell: replica.cell.clone(),
            told: replica.told.clone(),
            log: cluster.stores[own as usize - 1].hub(),
            ..outgoing(&stores, 1, Vec::new())
        };
        let append = Relay::new(&outgoing).next_append(prev, u64::MAX).await;
        assert_eq!(
            append.map(|append| append.entries.last().unwrap().log_id.index()),
            last
        );
    }
    proposing.abort();
    cluster.hold(None);
    cluster.end().await;
}
