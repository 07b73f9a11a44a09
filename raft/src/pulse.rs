//! One clock for all groups of a host.
//!
//! openraft gives each replica a timer that wakes it many times a second, mostly to see that nothing is to be done:
//! with hundreds of groups that is what an idle host spends its time on. Here one task goes round the groups. It has
//! leaders speak, and lets the timer run only where it is of use: in a replica that has not heard from a leader for
//! longer than a lease, since none may stand for election before.

use std::sync::Weak;
use std::time::Duration;

use futures_util::FutureExt;
use openraft_rt::Instant;

use crate::config::RaftOptions;
use crate::failover;
use crate::group::Group;
use crate::hibernation;
use crate::host::{RaftHost, Shared};
use crate::runtime::HostInstant;
use crate::snapshot::log_length::purge_behind_snapshot;

/// A heartbeat has so many parts, over which the groups are spread.
const PARTS: u32 = 4;

/// Goes round the groups of a host for as long as there is one.
pub(crate) async fn keep(host: Weak<Shared>, heartbeat: Duration) {
    for part in (0..PARTS).cycle() {
        tokio::time::sleep(heartbeat / PARTS).await;
        let Some(shared) = host.upgrade() else { return };
        let host = RaftHost { shared };
        for lost in host.take_lost_peers() {
            failover::peer_lost(&host, lost);
        }
        let groups = host.groups().into_iter();
        for group in groups.filter(|group| group.id().0 % u64::from(PARTS) == u64::from(part)) {
            beat(&host, group);
        }
    }
}

fn beat(host: &RaftHost, group: Group) {
    let core = &group.registered().core;
    let Some(raft) = core.if_running() else {
        return hibernation::wake_for_returned(host, &group);
    };
    purge_behind_snapshot(&raft, host.options().keep_entries);
    let run_timer = |on| raft.runtime_config().tick(on);
    if group.is_leader() {
        run_timer(false);
        if core.is_quiet() {
            return;
        }
        if let Some(order) = hibernation::due(host, &group) {
            drop(host.env().spawn(hibernation::lead(host.clone(), group, order)));
            return;
        }
        // A queue without room is full of what makes this leader speak anyway; one that has stopped has nothing to say.
        drop(raft.trigger().heartbeat().now_or_never());
        return;
    }
    let silence = Silence::of(core.last_heard(), HostInstant::now(), host.options());
    run_timer(silence != Silence::WithinLease);
    if !hibernation::look_for_leader(host, &group) && silence == Silence::New {
        failover::leader_silent(host, group);
    }
}

/// How long a replica has heard from no leader.
#[derive(Debug, PartialEq, Eq)]
enum Silence {
    /// Not for so long that it may stand for election.
    WithinLease,
    /// For a lease and not much more.
    New,
    /// For longer, or always.
    Lasting,
}

impl Silence {
    fn of(heard: Option<HostInstant>, now: HostInstant, options: &RaftOptions) -> Self {
        match heard.map(|heard| heard + options.election_max) {
            Some(lease_over) if now < lease_over => Self::WithinLease,
            Some(lease_over) if now < lease_over + options.heartbeat * 2 => Self::New,
            _ => Self::Lasting,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::Cluster;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_leader_leads_on_although_each_answer_takes_longer_than_a_heartbeat() {
        let options = RaftOptions {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(1_500),
            election_max: Duration::from_millis(2_000),
            hibernate_after: Duration::ZERO,
            ..RaftOptions::default()
        };
        let cluster = Cluster::start_with(options.clone()).await;
        let leader = cluster.leader().await;
        let term = cluster.write(leader).await;
        cluster.delay(options.heartbeat);
        tokio::time::sleep(options.election_max * 3 / 2).await;
        assert_eq!(cluster.write(leader).await, term, "no election");
        cluster.end().await;
    }

    #[test]
    fn a_leader_is_silent_once_its_lease_is_over() {
        let options = RaftOptions::default();
        let heard = HostInstant::now();
        let after = |pause: Duration| Silence::of(Some(heard), heard + pause, &options);
        let lease = options.election_max;
        assert_eq!(after(lease - Duration::from_millis(1)), Silence::WithinLease);
        assert_eq!(after(lease), Silence::New);
        assert_eq!(after(lease + options.heartbeat * 2), Silence::Lasting);
        assert_eq!(Silence::of(None, heard, &options), Silence::Lasting);
    }
}
