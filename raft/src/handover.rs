//! Handing leadership to another replica.
//!
//! openraft tells the target once, and from then on its leader takes no writes and serves no reads by lease until somebody
//! leads in another term. So an order that cannot succeed costs an election, and is not given to
//! a target that is behind, silent, or not to campaign yet.
//!
//! A healthy target trails by the write rate times the round trip. Its lag is therefore judged by the time in which it
//! reaches a fixed index, which is also how long the transfer will hold up writes.

use std::time::Duration;

use futures_util::future::BoxFuture;
use placement::ReplicaId;
use storage::seeded_bug;

use crate::core::{GodwitRaft, Metrics};
use crate::group::{Group, GroupStatus};
use crate::proto::{self, message::Body};
use crate::types::LeaderId;

/// How many committed entries a target may have left to apply.
pub(crate) const UNAPPLIED_MAX: u64 = 1_024;

/// Why leadership was not handed over.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// Only the leader can hand over.
    #[error("not the leader (it is {leader:?})")]
    NotLeader {
        /// The leader, as far as it is known.
        leader: Option<ReplicaId>,
    },
    /// The target has no vote.
    #[error("replica {0} is not a voter")]
    NotVoter(ReplicaId),
    /// The target did not answer lately or is too far behind.
    #[error("replica {replica} is not ready: {reason}")]
    NotReady {
        /// The target.
        replica: ReplicaId,
        /// What is missing.
        reason: String,
    },
    /// It was asked for and did not happen in time; another election may follow.
    #[error("the target did not take over in {0:?}")]
    TimedOut(Duration),
}

impl Group {
    /// Whether this replica leads as a learner: a demoted voter can be elected until it learns of its demotion.
    pub fn leads_without_vote(&self) -> bool {
        self.is_leader() && !self.is_voter() && self.status().learners.contains(&self.replica())
    }

    /// Hands leadership to any other voter, trying the most caught-up first, each for `timeout`.
    pub fn resign(&self, timeout: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let status = self.status();
            let mut voters: Vec<ReplicaId> = status.voters.last().into_iter().flatten().copied().collect();
            voters.retain(|voter| *voter != self.replica());
            voters.sort_by_key(|voter| {
                std::cmp::Reverse(status.progress.get(voter).and_then(|progress| progress.matched))
            });
            for target in voters {
                match self.transfer(target, timeout).await {
                    Ok(()) => break,
                    Err(error) => tracing::debug!(shard = %self.id(), %error, "a leadership transfer failed"),
                }
            }
        })
    }

    /// Hands leadership to `target` and waits until it leads.
    pub fn transfer(&self, target: ReplicaId, timeout: Duration) -> BoxFuture<'_, Result<(), TransferError>> {
        Box::pin(async move {
            let is_stopped = |_| TransferError::NotLeader { leader: None };
            let core = self.core().await.map_err(is_stopped)?;
            // No allowance: a single large entry can take longer than openraft waits for the target.
            let caught_up = self.await_member(&core, target, 0).await;
            let status = self.status();
            if status.leader == Some(target) {
                return Ok(());
            }
            self.check_target(&status, target)?;
            caught_up?;
            // Seeded bug B73: leadership is transferred while a read lease is out.
            let _recall = match seeded_bug::is_on("B73") {
                true => None,
                false => Some(self.recall_read_leases().await),
            };
            self.ask_whether_it_would(&status, target).await?;
            if self.leading_term() != Some(status.term) {
                return Err(TransferError::NotLeader {
                    leader: self.leader(),
                });
            }
            self.registered().fence.release(&LeaderId {
                term: status.term,
                node_id: self.replica().0,
            });
            self.registered().core.cadence().note_transfer(status.term);
            let asked = core.trigger().transfer_leader(target.0).await;
            asked.map_err(is_stopped)?;
            let led_by_target = |metrics: &Metrics| metrics.current_leader == Some(target.0);
            let wait = core.wait(Some(timeout));
            let waiting = wait.metrics(led_by_target, "leadership transfer");
            self.scoped(waiting)
                .await
                .map(|_| ())
                .map_err(|_| TransferError::TimedOut(timeout))
        })
    }

    /// Waits until a member has answered lately, and lacks at most `lag_max` of the entries that exist at the call.
    pub(crate) async fn await_member(
        &self,
        core: &GodwitRaft,
        member: ReplicaId,
        lag_max: u64,
    ) -> Result<(), TransferError> {
        let own = &self.registered().core;
        let (began, due) = (
            self.env().context.now(),
            own.see(|metrics| metrics.last_log_index),
        );
        let fresh = self.raft_host().options().heartbeat * 3 / 2;
        let progress = |metrics: &Metrics| {
            let answered = metrics.heartbeat.as_ref()?.get(&member.0)?;
            let matched = metrics.replication.as_ref()?.get(&member.0)?;
            let lag = due
                .map_or(0, |due| due + 1)
                .saturating_sub(matched.map_or(0, |id| id.index() + 1));
            Some((answered.is_some_and(|at| began < *at + fresh), lag))
        };
        let is_decided = |metrics: &Metrics| {
            member == self.replica()
                || progress(metrics).is_none_or(|(has_answered, lag)| has_answered && lag <= lag_max)
        };
        if !own.see(is_decided) {
            drop(core.trigger().heartbeat().await);
            let wait = core.wait(Some(self.target_timeout()));
            drop(self.scoped(wait.metrics(is_decided, "a member's answer")).await);
        }
        match own.see(progress) {
            _ if own.is_quiet() => Err(not_ready(member, "the group is being asked to hibernate")),
            None => Err(not_ready(member, "no progress known")),
            Some((false, _)) => Err(not_ready(member, "it is silent")),
            Some((_, lag)) if lag > lag_max => Err(not_ready(member, format!("{lag} entries behind"))),
            Some(_) => Ok(()),
        }
    }

    /// openraft gives a transfer about one lease, in which the target must also store its vote.
    fn target_timeout(&self) -> Duration {
        self.raft_host().options().lease() * 3 / 4
    }

    fn check_target(&self, status: &GroupStatus, target: ReplicaId) -> Result<(), TransferError> {
        if status.leader != Some(self.replica()) {
            return Err(TransferError::NotLeader {
                leader: status.leader,
            });
        }
        if !status.voters.iter().all(|voters| voters.contains(&target)) {
            return Err(TransferError::NotVoter(target));
        }
        Ok(())
    }

    /// Asks the target whether it would take over: who was restarted a moment ago does not campaign, and who has much to apply
    /// would serve nobody, and both answer all the same.
    async fn ask_whether_it_would(
        &self,
        status: &GroupStatus,
        target: ReplicaId,
    ) -> Result<(), TransferError> {
        let question = Body::Transfer(proto::Transfer {
            only_asks: true,
            ..Default::default()
        });
        let (host, from) = (self.raft_host(), self.replica().0);
        let on = status.hosts.get(&target);
        let on = on.ok_or_else(|| not_ready(target, "its host is not known"))?;
        let patience = self.target_timeout();
        let asked = host.ask(self.id().0, from, (target.0, *on), question, patience);
        match asked.await {
            Ok(Body::TransferReply(reply)) if !reply.accepted => Err(not_ready(target, reply.reason)),
            // Hosts of builds before do not understand the question.
            Ok(_) => Ok(()),
            Err(e) => Err(not_ready(target, e.to_string())),
        }
    }
}

fn not_ready(replica: ReplicaId, reason: impl Into<String>) -> TransferError {
    let reason = reason.into();
    TransferError::NotReady { replica, reason }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::FutureExt;

    use super::*;
    use crate::test_cluster::{Cluster, PATIENCE, roomy_options, until};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_target_that_trails_by_what_is_in_flight_takes_over() {
        let cluster = Cluster::start_with(roomy_options()).await;
        let [leader, target, _] = cluster.by_role().await;
        cluster.delay(Duration::from_millis(100));
        let writer = leader.clone();
        let writing = tokio::spawn(async move {
            let mut ticks = tokio::time::interval(Duration::from_millis(1));
            loop {
                ticks.tick().await;
                drop(writer.propose(Bytes::new()).now_or_never());
            }
        });
        until("it is busy", || {
            (leader.status().last_index > Some(500)).then_some(())
        })
        .await;
        leader
            .transfer(target.replica(), PATIENCE)
            .await
            .expect("it keeps up");
        writing.abort();
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_target_that_is_many_heartbeats_away_takes_over() {
        let mut options = roomy_options();
        options.heartbeat = Duration::from_millis(50);
        let cluster = Cluster::start_with(options).await;
        let [leader, target, _] = cluster.by_role().await;
        cluster.delay(Duration::from_millis(100));
        leader.propose(Bytes::new()).await.unwrap();
        leader.transfer(target.replica(), PATIENCE).await.unwrap();
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_target_that_lacks_one_slow_entry_is_refused() {
        let cluster = Cluster::start_with(roomy_options()).await;
        let [leader, target, _] = cluster.by_role().await;
        let before = leader.status().last_index;
        cluster.limit_rate(100_000);
        let writer = leader.clone();
        tokio::spawn(async move { writer.propose(vec![0; 4 << 20].into()).await });
        until("it is appended", || {
            (leader.status().last_index > before).then_some(())
        })
        .await;
        let refused = leader.transfer(target.replica(), PATIENCE).await;
        assert!(
            matches!(refused, Err(TransferError::NotReady { .. })),
            "{refused:?}"
        );
        cluster.end().await;
    }
}
