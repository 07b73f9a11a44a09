//! Leaders whose quorum is so far away that heartbeats cannot keep their lease.
//!
//! openraft has one heartbeat in flight to each follower, and dates its acknowledgement from when it was queued. So the
//! latest one gets as old as two round trips and a heartbeat interval. Where that exceeds the lease, a healthy leader
//! would refuse proposals and pause its heartbeats. Only liveness depends on this: no lease gets longer.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::core::{GodwitRaft, Metrics};
use crate::group::Group;
use crate::host::RaftHost;

/// The round trip to a host's farthest peer.
#[derive(Default)]
pub(crate) struct Distance {
    micros: AtomicU64,
}

impl RaftHost {
    /// Records the round trip to the farthest peer, without time spent in queues.
    pub fn note_round_trip(&self, longest: Duration) {
        self.distance().micros.store(longest.as_micros() as u64, Relaxed);
    }

    /// How long a healthy leader may be without a lease, with one heartbeat interval to spare. With the default
    /// timeouts it is zero up to a round trip of 250 ms.
    pub(crate) fn lease_gap(&self) -> Duration {
        let round_trip = Duration::from_micros(self.distance().micros.load(Relaxed));
        ((round_trip + self.options().heartbeat) * 2).saturating_sub(self.options().lease())
    }
}

impl Group {
    /// On a leader, waits up to one lease for an acknowledgement with which openraft accepts a proposal.
    pub(crate) async fn outlast_lease_gap(&self, raft: &GodwitRaft) {
        let (core, options) = (&self.registered().core, self.raft_host().options());
        // The proposal has yet to pass through the core's queue.
        let age_max = options.lease().saturating_sub(options.heartbeat / 8);
        let is_over = |metrics: &Metrics| {
            !metrics.state.is_leader() || core.acknowledged_ago_in(metrics).is_some_and(|ago| ago < age_max)
        };
        let wait = raft.wait(Some(options.lease()));
        drop(self.scoped(wait.metrics(is_over, "the leader's lease")).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RaftOptions;
    use crate::test_cluster::{Cluster, PATIENCE, roomy_options, until};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_distant_leader_takes_a_write_between_two_acknowledgements() {
        let options = RaftOptions {
            hibernate_after: Duration::ZERO,
            ..roomy_options()
        };
        let cluster = Cluster::start_with(options.clone()).await;
        let [leader, followers @ ..] = cluster.by_role().await;
        let term = cluster.write(leader).await;
        for follower in followers {
            follower.registered().core.no_vote_for(PATIENCE);
        }
        let (host, core) = (leader.raft_host(), &leader.registered().core);
        host.note_round_trip(options.heartbeat);
        assert_eq!(host.lease_gap(), Duration::ZERO);
        host.note_round_trip(PATIENCE);
        let cadence = core.cadence();
        until("it is coalesced", || cadence.is_coalesced().then_some(())).await;
        cadence.go_direct_for(Duration::MAX);
        let quiet = core.quiet();
        let has_lapsed = || !cadence.was_kept_alive() && core.acknowledged_ago() > Some(options.lease());
        until("the lease lapses", || has_lapsed().then_some(())).await;
        drop(quiet);
        assert_eq!(cluster.write(leader).await, term);
        cluster.end().await;
    }
}
