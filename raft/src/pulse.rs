//! One clock for all groups of a host.
//!
//! openraft's timers know nothing of keepalives or hibernation, nor of how many groups a host has. So one task
//! goes round the groups that are awake. It has leaders speak, and lets a follower's election timer run only
//! once it has not heard from a leader for longer than a lease.

use std::sync::Weak;
use std::time::Duration;

use openraft_rt::Instant;
use placement::ShardId;

use crate::cadence::{Beat, Contact};
use crate::config::RaftOptions;
use crate::failover::{self, Priority};
use crate::group::Group;
use crate::hibernation;
use crate::host::{RaftHost, Shared};
use crate::keepalive;
use crate::lease;
use crate::runtime::HostInstant;

/// A heartbeat has so many parts, over which the groups are spread.
const PARTS: u32 = 4;
/// Groups of one part that send real heartbeats; the others are coalesced.
pub(crate) const HEARTBEATS_MAX: usize = 24;
/// Leaderless groups of one part whose election timers run, drawn at random.
const TIMERS_MAX: u64 = 8;

/// Goes round the groups of a host for as long as there is one.
pub(crate) async fn keep(host: Weak<Shared>, heartbeat: Duration) {
    let mut deadline = tokio::time::Instant::now();
    for part in (0..PARTS).cycle() {
        // A busy host makes up for lost time, up to one heartbeat: its delays must not add up to a lease.
        deadline += deadline.elapsed().saturating_sub(heartbeat) + heartbeat / PARTS;
        if deadline.elapsed().is_zero() {
            tokio::time::sleep_until(deadline).await;
        }
        if part == 0 {
            tokio::task::yield_now().await;
        }
        let Some(shared) = host.upgrade() else { return };
        let host = RaftHost { shared };
        host.congestion().observe(deadline.elapsed(), heartbeat);
        for lost in host.take_lost_peers() {
            failover::peer_lost(&host, lost);
        }
        hibernation::wake_for_returned(&host);
        if part == 0 {
            lease::exchange::renew(&host);
        }
        let mut round = Round::default();
        let awake = host.activity().awake().into_iter();
        let due = awake.filter(|group| group.0 % u64::from(PARTS) == u64::from(part));
        for group in due.filter_map(|group| host.group(group)) {
            round.visit(&host, group);
        }
        round.finish(&host);
    }
}

/// One part of a heartbeat.
#[derive(Default)]
struct Round {
    keepalives: keepalive::Batch,
    heartbeats: usize,
    leaderless: Vec<Group>,
}

impl Round {
    fn visit(&mut self, host: &RaftHost, group: Group) {
        let core = &group.registered().core;
        if core.hibernates() {
            return;
        }
        if let Some(term) = core.leading_term() {
            // A leader campaigns when its transfer has timed out.
            core.run_election_timer(core.cadence().is_transferring(term));
            return self.lead(host, &group, term);
        }
        core.cadence().reset();
        let silence_by = |limit| Silence::of(core.last_heard(), HostInstant::now(), limit, host.options());
        let silence = match silence_by(host.lease()) {
            Silence::WithinLease => Silence::WithinLease,
            _ => silence_by(host.leader_timeout(group.leader_host())),
        };
        if !hibernation::look_for_leader(host, &group) && silence == Silence::New {
            failover::leader_silent(group.clone(), Priority::Queued);
        }
        let is_queued = group.registered().campaigns.is_queued();
        match silence == Silence::Lasting && !is_queued && !group.awaits_election() {
            true if group.id() != ShardId::PLACEMENT => self.leaderless.push(group),
            needs_timer => core.run_election_timer(needs_timer),
        }
    }

    fn finish(self, host: &RaftHost) {
        self.keepalives.send(host);
        let count = self.leaderless.len() as u64;
        for group in self.leaderless {
            let is_drawn = host.env().context.random_below(count) < TIMERS_MAX;
            group.registered().core.run_election_timer(is_drawn);
        }
    }

    fn lead(&mut self, host: &RaftHost, group: &Group, term: u64) {
        let core = &group.registered().core;
        if core.is_quiet() || hibernation::try_hibernate(host, group) {
            return;
        }
        if group.awaits_election() && !core.cadence().is_coalesced() {
            // Followers answer only once they have stored this leader's vote. That is no loss of the quorum.
            core.cadence().reset();
        }
        let contact = Contact {
            term,
            is_crowded: self.heartbeats >= HEARTBEATS_MAX,
            acknowledged_ago: core
                .acknowledged_ago()
                .map(|ago| ago.saturating_sub(host.congestion().slack() + host.lease_gap())),
            hosts_respond: core.see(|metrics| group.hosts_of_quorum_respond(metrics)),
        };
        match core.cadence().next_beat(contact) {
            Beat::Heartbeat => {
                self.heartbeats += 1;
                core.send_heartbeats();
            }
            Beat::Keepalive => self.keepalives.add(group, term),
            Beat::Nothing => {}
        }
    }
}

/// How long a replica has heard from no leader.
#[derive(Debug, PartialEq, Eq)]
enum Silence {
    /// Not for so long that it may stand for election.
    WithinLease,
    /// For about a lease: it ends before the next visit, or has just ended.
    New,
    /// For longer, or always.
    Lasting,
}

impl Silence {
    fn of(heard: Option<HostInstant>, now: HostInstant, lease: Duration, options: &RaftOptions) -> Self {
        match heard.map(|heard| heard + lease) {
            Some(lease_over) if now + options.heartbeat < lease_over => Self::WithinLease,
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
        let lease = options.lease();
        let after = |pause: Duration| Silence::of(Some(heard), heard + pause, lease, &options);
        assert_eq!(
            after(lease - options.heartbeat - Duration::from_millis(1)),
            Silence::WithinLease
        );
        assert_eq!(after(lease), Silence::New);
        assert_eq!(after(lease + options.heartbeat * 2), Silence::Lasting);
        assert_eq!(Silence::of(None, heard, lease, &options), Silence::Lasting);
    }
}
