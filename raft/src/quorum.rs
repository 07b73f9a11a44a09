//! Whether a replica is in contact with a quorum, judged without sending a message.
//!
//! openraft's leader does not step down when it is cut off, and with pre-vote a follower names a dead leader
//! indefinitely. This is for monitoring and liveness only; reads never rely on it.

use placement::HostId;

use crate::confirm::is_quorum;
use crate::core::Metrics;
use crate::group::Group;

impl Group {
    /// Whether this replica heard from a quorum, or from its leader, within the last lease. A hibernating
    /// group is silent, so it is judged by the connections to its voters' hosts.
    pub fn is_in_contact(&self) -> bool {
        let core = &self.registered().core;
        if self.hibernates() || core.cadence().waking_left().is_some() && self.is_leader() {
            return core.see(|metrics| self.hosts_of_quorum_respond(metrics));
        }
        if core.cadence().was_kept_alive() {
            return true;
        }
        let (leads, is_alone, acknowledged) = core.see(|metrics| {
            let voters = metrics.membership_config.membership().voter_ids();
            (
                metrics.current_leader == Some(metrics.id),
                voters.eq([metrics.id]),
                metrics.last_quorum_acked,
            )
        });
        let contact = if leads {
            acknowledged.map(|at| *at)
        } else {
            core.last_heard()
                .filter(|_| core.see(|metrics| self.leader_may_have_quorum(metrics)))
        };
        let lease = self.raft_host().response_timeout();
        leads && is_alone || contact.is_some_and(|at| self.env().context.now() < at + lease)
    }

    /// A leader without a quorum still probes its followers. Of up to three voters, it and one follower are a quorum.
    fn leader_may_have_quorum(&self, metrics: &Metrics) -> bool {
        let configs = metrics.membership_config.membership().get_joint_config();
        configs.iter().all(|voters| voters.len() <= 3) || self.hosts_of_quorum_respond(metrics)
    }

    pub(crate) fn hosts_of_quorum_respond(&self, metrics: &Metrics) -> bool {
        let membership = metrics.membership_config.membership();
        is_quorum(membership, |voter| {
            *voter == metrics.id
                || membership.get_node(voter).is_some_and(|member| {
                    self.raft_host()
                        .link(HostId(member.host))
                        .responds_within(self.raft_host().response_timeout())
                })
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::{Duration, Instant};

    use crate::config::RaftOptions;
    use crate::test_cluster::{Cluster, Direction, PATIENCE, options, until};

    /// A lease that cannot run out during a test.
    fn long_lease() -> RaftOptions {
        RaftOptions {
            election_max: PATIENCE * 3,
            hibernate_after: Duration::ZERO,
            ..options()
        }
    }

    async fn serves_by_lease(group: &crate::Group) -> bool {
        matches!(
            tokio::time::timeout(Duration::from_secs(1), group.read_lease()).await,
            Ok(Ok(()))
        )
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_that_is_cut_off_loses_contact_awake_or_hibernating() {
        for hibernate_after in [Duration::ZERO, options().hibernate_after] {
            let cluster = Cluster::start_with(RaftOptions {
                hibernate_after,
                ..options()
            })
            .await;
            if !hibernate_after.is_zero() {
                cluster.hibernates().await;
            }
            until("all are in contact", || {
                cluster
                    .groups
                    .iter()
                    .all(|group| group.is_in_contact())
                    .then_some(())
            })
            .await;
            let leader = cluster.leader().await;
            cluster.silence(leader);
            until("contact is lost", || (!leader.is_in_contact()).then_some(())).await;
            assert!(leader.is_leader());
            cluster.end().await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_follower_that_is_left_with_its_leader_among_five_loses_contact() {
        let mut cluster = Cluster::start_hosts(5, |host, _| match host {
            5 => long_lease(),
            _ => RaftOptions {
                hibernate_after: Duration::ZERO,
                ..options()
            },
        })
        .await;
        let (leader, follower) = (cluster.leader().await.clone(), cluster.groups[4].clone());
        until("it is in contact", || follower.is_in_contact().then_some(())).await;
        for group in cluster.groups.clone() {
            if ![leader.replica(), follower.replica()].contains(&group.replica()) {
                cluster.kill(&group).await;
            }
        }
        until("contact is lost", || (!follower.is_in_contact()).then_some(())).await;
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn leadership_outlasts_hibernation_and_ends_with_a_transfer() {
        let cluster = Cluster::start().await;
        let leader = cluster.leader().await.clone();
        let watched = leader.clone();
        let ended = tokio::spawn(async move { watched.leadership_ended().await });
        cluster.hibernates().await;
        cluster.write(&leader).await;
        assert!(!ended.is_finished());
        let successor = cluster.groups.iter().find(|group| !group.is_leader()).unwrap();
        while leader.is_leader() {
            drop(leader.transfer(successor.replica(), PATIENCE).await);
            tokio::time::sleep(options().heartbeat).await;
        }
        until("the wait ends", || ended.is_finished().then_some(())).await;
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_trusts_no_longer_lease_than_its_voters_promise() {
        let cluster = Cluster::start_each(|host, _| if host == 1 { long_lease() } else { options() }).await;
        let first = &cluster.groups[0];
        while cluster
            .leader()
            .await
            .transfer(first.replica(), PATIENCE)
            .await
            .is_err()
        {}
        while !serves_by_lease(first).await {}
        cluster.silence(first);
        until("another leads", || {
            cluster.groups[1..].iter().find(|group| group.is_leader())
        })
        .await;
        assert!(!serves_by_lease(first).await);
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_suspend_ends_the_lease() {
        let (booted, suspended_s) = (Instant::now(), Arc::new(AtomicU64::new(0)));
        let cluster = Cluster::start_each(|_, env| {
            let suspended_s = suspended_s.clone();
            let boot_clock =
                move || booted.elapsed() + Duration::from_secs(suspended_s.load(Ordering::SeqCst));
            env.context = env.context.clone().with_boot_clock(boot_clock);
            long_lease()
        })
        .await;
        let leader = cluster.leader().await;
        while !serves_by_lease(leader).await {}
        cluster.silence(leader);
        suspended_s.store(3_600, Ordering::SeqCst);
        assert!(!serves_by_lease(leader).await);
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_without_a_vote_hands_over_to_a_voter() {
        let cluster = Cluster::start_with(long_lease()).await;
        let leader = cluster.leader().await;
        assert!(!leader.leads_without_vote());
        let others: BTreeSet<u64> = (1..=3).filter(|replica| *replica != leader.replica().0).collect();
        let core = leader.core().await.expect("it runs");
        leader
            .scoped(core.change_membership(others, true))
            .await
            .expect("the leader is demoted");
        drop(core);
        until("it leads as a learner", || {
            leader.leads_without_vote().then_some(())
        })
        .await;
        leader.resign(PATIENCE).await;
        assert!(cluster.leader().await.is_voter());
        cluster.end().await;
    }

    /// The first reply commits an entry, which puts a fresh empty append behind the second.
    #[tokio::test(flavor = "multi_thread")]
    async fn late_replies_commit_but_give_no_lease() {
        let cluster = Cluster::start_with(RaftOptions {
            hibernate_after: Duration::ZERO,
            ..options()
        })
        .await;
        let leader = cluster.leader().await;
        let step = options().heartbeat / 4;
        // Real heartbeats from here on.
        leader.read_lease().await.expect("it leads");
        cluster.hold(Some(Direction::Replies));
        let second = async {
            tokio::time::sleep(step).await;
            cluster.write(leader).await
        };
        let pause = async {
            tokio::time::sleep(options().election_max).await;
            cluster.delay(step);
            cluster.hold(Some(Direction::Requests));
        };
        tokio::join!(cluster.write(leader), second, pause);
        assert!(!serves_by_lease(leader).await);
        cluster.end().await;
    }
}
