//! Local answers to a leader's log probes.
//!
//! A leader that was just elected, or woken from hibernation, does not know its followers' logs. openraft
//! finds each match index by binary search, one round trip a step, and commits nothing meanwhile. Often the
//! result is known: a vote carries the voter's last log id, and a group hibernates with equal logs. Probes
//! within such a known prefix are answered here, so the first append on the wire carries new entries.
//!
//! A local answer cannot commit anything: the prefix holds only entries of earlier leaders, which Raft never
//! commits by counting replicas, or entries that are committed already. But openraft also takes it as proof
//! that the follower still follows. So every read that asks openraft must go through [`Probes::confirm`].

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use openraft::raft::linearizable_read::LinearizerOption;

use crate::runtime::HostContext;
use crate::types::{LeaderId, LogId, TypeConfig};

/// What one replica knows of the other members' logs.
pub(crate) struct Probes {
    context: HostContext,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By member: a leadership, and the last entry of that leader's log that is durable at the member.
    matched: BTreeMap<u64, (LeaderId, LogId)>,
    answers: u64,
    /// The host's uptime at the latest local answer.
    answered_at: Option<Duration>,
}

impl Probes {
    pub(crate) fn new(context: HostContext) -> Self {
        Self {
            context,
            state: Mutex::default(),
        }
    }

    /// Records that `member` durably holds the log of `leader` up to `matched`.
    pub(crate) fn record(&self, member: u64, leader: LeaderId, matched: LogId) {
        self.lock().matched.insert(member, (leader, matched));
    }

    /// Whether an append is acknowledged locally instead of being sent. The record ends with the search.
    pub(crate) fn answer(&self, member: u64, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        let Some(last) = request.entries.last().map(|entry| entry.log_id) else {
            return false;
        };
        let mut state = self.lock();
        let Some((leader, matched)) = state.matched.remove(&member) else {
            return false;
        };
        if leader != *request.vote.leader_id() || last > matched {
            return false;
        }
        if last < matched {
            state.matched.insert(member, (leader, matched));
        }
        drop(state);
        self.note_local_answer();
        true
    }

    /// Must be called before openraft gets any acknowledgement that no member sent.
    pub(crate) fn note_local_answer(&self) {
        let mut state = self.lock();
        state.answers += 1;
        state.answered_at = Some(self.context.uptime());
    }

    /// Runs `ask`, openraft's leadership check, so that it rests on real acknowledgements at most `age_max`
    /// old. Earlier local answers are excluded by age, and one during the check makes it start again.
    pub(crate) async fn confirm<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        age_max: Duration,
        ask: impl Fn(LinearizerOption) -> F,
    ) -> Result<T, E> {
        loop {
            let (answers, answered_at) = {
                let state = self.lock();
                (state.answers, state.answered_at)
            };
            let since = answered_at.map_or(age_max, |at| self.context.uptime().saturating_sub(at));
            let confirmed = ask(LinearizerOption::new(Some(age_max.min(since)), true)).await?;
            if self.lock().answers == answers {
                return Ok(confirmed);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::config::RaftOptions;
    use crate::test_cluster::{Cluster, PATIENCE, options, until};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_woken_leader_appends_without_a_round_trip_but_neither_commits_nor_reads() {
        let cluster = Cluster::start().await;
        cluster.hibernates().await;
        let leader = cluster.leader().await.clone();
        let before = leader.status();
        cluster.silence(&leader);
        let writer = leader.clone();
        let write = tokio::spawn(async move { writer.propose(Bytes::new()).await });
        let is_appended = || (leader.status().last_index > before.last_index).then_some(());
        until("the write is appended", is_appended).await;
        assert!(leader.read_lease().await.is_err(), "local answers are no lease");
        assert!(leader.read_index().await.is_err());
        assert_eq!(leader.status().applied, before.applied);
        write.abort();
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_new_leader_searches_the_log_of_its_voter_locally() {
        let cluster = Cluster::start_with(RaftOptions {
            hibernate_after: Duration::ZERO,
            ..options()
        })
        .await;
        let leader = cluster.leader().await;
        for _ in 0..256 {
            cluster.write(leader).await;
        }
        let target = cluster.groups.iter().find(|group| !group.is_leader());
        let target = target.expect("two follow");
        leader
            .transfer(target.replica(), PATIENCE)
            .await
            .expect("it is ready");
        target.wait_for_leader(PATIENCE).await;
        cluster.write(target).await;
        target.read_lease().await.expect("a quorum follows it");
        let answers = target.registered().core.probes().lock().answers;
        assert!(answers >= 4, "{answers} round trips were saved");
        cluster.end().await;
    }
}
