//! The messages of read leases: promises, grants and recalls.
//!
//! Once a heartbeat, a host sends one request to each leader's host for all the leases that it wants there. Promises
//! travel as [claims](crate::confirm), which are batched too. No Raft core takes part, so a group may hibernate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
use placement::{HostId, ShardId};
use storage::log::LogGroup;
use storage::seeded_bug;

use super::fence::Fence;
use super::state::{Grant, Leader, LeaseState, Ticket};
use crate::confirm::Claim;
use crate::group::Group;
use crate::host::{Lookup, RaftHost, Registered};
use crate::proto::{self, message::Body};

/// How long a leader renews its own lease after a read.
const HOME_UPKEEP: Duration = Duration::from_secs(300);

/// The leases that a host renews, and backs. Times are its uptime.
#[derive(Default)]
pub(crate) struct Upkeep(Mutex<UpkeepState>);

#[derive(Default)]
struct UpkeepState {
    held: BTreeSet<ShardId>,
    /// Groups that are led here, with the time of their latest read.
    read_at: BTreeMap<ShardId, Duration>,
    /// The end of the last promise of any replica, closed ones included.
    promised_until: Duration,
}

impl Upkeep {
    pub(super) fn note_read(&self, group: ShardId, now: Duration) {
        self.lock().read_at.insert(group, now);
    }

    fn note_promise(&self, until: Duration) {
        let mut state = self.lock();
        state.promised_until = state.promised_until.max(until);
    }

    fn lock(&self) -> MutexGuard<'_, UpkeepState> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// While this exists, the leader has no lease and grants none.
pub(crate) struct Recall<'a>(&'a Fence);

impl Drop for Recall<'_> {
    fn drop(&mut self) {
        self.0.update(|state, _| state.end_recall());
    }
}

impl RaftHost {
    /// Sets the groups in which this host's voters ask their leaders for read leases. Other leases run out.
    pub fn hold_read_leases(&self, groups: BTreeSet<ShardId>) {
        self.lease_upkeep().lock().held = groups;
    }

    /// Waits until no lease rests on what this host has promised so far.
    pub(crate) async fn outlast_promises(&self) {
        let until = self.lease_upkeep().lock().promised_until;
        let left = until.saturating_sub(self.env().context.uptime());
        if !left.is_zero() {
            tokio::time::sleep(left).await;
        }
    }
}

impl Group {
    /// Waits until every lease of this leader was returned or has run out.
    pub(crate) async fn recall_read_leases(&self) -> Recall<'_> {
        let (host, fence) = (self.raft_host(), &*self.registered().fence);
        fence.update(|state, _| state.begin_recall());
        let recall = Recall(fence);
        let mut hosts = self.status().hosts;
        let holders = self.read_lease_holders();
        hosts.retain(|replica, _| holders.contains(replica));
        let returns = hosts.into_iter().map(|(holder, on)| async move {
            let order = Body::Recall(proto::Recall {});
            let left = fence.read(|state, now| state.granted_until().saturating_sub(now));
            let answer = host.ask(self.id().0, self.replica().0, (holder.0, on), order, left);
            if let Ok(Body::RecallReply(_)) = answer.await {
                fence.update(|state, _| state.note_return(holder.0));
            }
        });
        join_all(returns).await;
        fence.wait_until(LeaseState::granted_until).await;
        recall
    }
}

/// A holder's answer to a recall.
pub(crate) fn give_back(replica: &Registered) -> proto::RecallReply {
    replica.fence.update(|state, _| state.void());
    proto::RecallReply {}
}

/// Starts to renew every lease that this host wants. Earlier renewals may still be under way.
pub(crate) fn renew(host: &RaftHost) {
    let now = host.env().context.uptime();
    let (held, led) = {
        let mut upkeep = host.lease_upkeep().lock();
        upkeep.read_at.retain(|_, at| now < *at + HOME_UPKEEP);
        (
            upkeep.held.clone(),
            Vec::from_iter(upkeep.read_at.keys().copied()),
        )
    };
    if !led.is_empty() {
        drop(host.env().spawn(renew_own(host.clone(), led)));
    }
    let mut batches: BTreeMap<HostId, Vec<Request>> = BTreeMap::new();
    for (on, request) in held.into_iter().filter_map(|id| Request::of(host.group(id)?)) {
        batches.entry(on).or_default().push(request);
    }
    for (on, requests) in batches {
        drop(host.env().spawn(ask_leaders(host.clone(), on, requests)));
    }
}

async fn renew_own(host: RaftHost, groups: Vec<ShardId>) {
    let host = &host;
    let renewals = groups.into_iter().map(|id| async move {
        let group = host.group(id)?;
        let ticket = ticket(host, group.registered())?;
        gather_promises(host, id.0, group.registered(), ticket).await
    });
    join_all(renewals).await;
}

/// A holder's request for a lease.
struct Request {
    group: Group,
    ticket: Ticket,
    flushed: u64,
}

impl Request {
    /// The request and the leader's host; `None` if this replica can hold no lease now.
    fn of(group: Group) -> Option<(HostId, Self)> {
        let (host, replica) = (group.raft_host(), group.registered());
        let (leader, on) = group.leader_with_host()?;
        // In this order: from its first entry of a leader until its next vote, a log is a prefix of that leader's.
        let applied = replica.cell.position().0?;
        let flushed = host.log_of(LogGroup(replica.replica)).flushed_index()?;
        let ticket = ticket(host, replica)?;
        let follows =
            ticket.leader == Leader::from(applied.committed_leader_id()) && leader != group.replica();
        (follows && group.is_voter()).then_some((
            on,
            Self {
                group,
                ticket,
                flushed,
            },
        ))
    }

    fn to_proto(&self) -> proto::LeaseRequest {
        proto::LeaseRequest {
            group: self.group.id().0,
            holder: self.group.replica().0,
            term: self.ticket.leader.term,
            leader: self.ticket.leader.replica,
            flushed: self.flushed,
        }
    }
}

async fn ask_leaders(host: RaftHost, on: HostId, batch: Vec<Request>) {
    let requests = batch.iter().map(Request::to_proto).collect();
    let question = Body::LeaseRequests(proto::LeaseRequests { requests });
    let Ok(Body::LeaseGrants(reply)) = host.ask(0, 0, (0, on), question, host.lease()).await else {
        return;
    };
    for (
        Request {
            group, mut ticket, ..
        },
        granted,
    ) in batch.into_iter().zip(reply.grants)
    {
        let grant = Grant {
            length: Duration::from_millis(granted.length_ms.into()),
            floor: granted.floor,
        };
        // Seeded bug B75: a lease is dated by its answer.
        if seeded_bug::is_on("B75") {
            ticket.at = host.env().context.uptime();
        }
        group
            .registered()
            .fence
            .update(|state, _| state.accept(ticket, grant));
    }
}

/// The leaders' answers to another host's requests.
pub(crate) async fn grant_all(host: &RaftHost, batch: proto::LeaseRequests) -> proto::LeaseGrants {
    let grants = join_all(batch.requests.into_iter().map(|request| grant(host, request))).await;
    proto::LeaseGrants {
        grants: grants.into_iter().map(Option::unwrap_or_default).collect(),
    }
}

async fn grant(host: &RaftHost, request: proto::LeaseRequest) -> Option<proto::LeaseGrant> {
    let Lookup::Here(replica) = host.lookup(request.group, request.leader) else {
        return None;
    };
    let leader = Leader {
        term: request.term,
        replica: request.leader,
    };
    let ticket = ticket(host, &replica).filter(|ticket| ticket.leader == leader)?;
    // A holder that has missed its own removal gets no entries, and would block commits.
    let votes = replica.core.see(|seen| {
        seen.membership_config
            .membership()
            .voter_ids()
            .any(|id| id == request.holder)
    });
    if !votes {
        return None;
    }
    let (holder, length, last) = (request.holder, host.common_lease(), log_end(host, &replica));
    replica
        .fence
        .update(|state, _| state.note_request(ticket, holder, request.flushed, length, last));
    let length = gather_promises(host, request.group, &replica, ticket).await?;
    // The log's end is read under the lock, so that it covers every match that has passed the fence.
    let grant = replica
        .fence
        .update(|state, now| state.grant(ticket, holder, length, log_end(host, &replica), now))?;
    Some(proto::LeaseGrant {
        length_ms: grant.length.as_millis().try_into().ok()?,
        floor: grant.floor,
    })
}

/// Asks a quorum for promises, which renews the leader's own lease. Returns their length.
async fn gather_promises(
    host: &RaftHost,
    group: u64,
    replica: &Registered,
    ticket: Ticket,
) -> Option<Duration> {
    let length_ms = u32::try_from(host.common_lease().as_millis()).ok()?;
    let length = Duration::from_millis(length_ms.into());
    // After the ticket, which a change of voters from now on voids.
    let claim = Claim::of(group, replica)?.with_promise(ticket.leader, length_ms)?;
    // The answer for the other groups of a batch waits for this one.
    let led = host.group(ShardId(group))?;
    if !replica.core.see(|seen| led.hosts_of_quorum_respond(seen)) {
        return None;
    }
    let promised = tokio::time::timeout(length / 2, host.confirmations().confirm(claim))
        .await
        .ok()?;
    host.lease_upkeep().note_promise(ticket.at + length);
    (promised
        && replica
            .fence
            .update(|state, _| state.complete_quorum(ticket, length)))
    .then_some(length)
}

/// A voter's answer to a leader that asks for a promise.
pub(crate) fn promise(host: &RaftHost, replica: &Registered, leader: Leader, length: Duration) -> bool {
    // A leader whose core is stuck must not delay its replacement.
    let is_led = replica.core.hibernates() || replica.core.has_heard_within(host.lease());
    // A longer promise would not survive a restart.
    if !is_led || length > host.options().lease() || host.clock_drift_percent().is_some() {
        return false;
    }
    let until = host.env().context.uptime() + length;
    host.lease_upkeep().note_promise(until);
    replica.fence.update(|state, _| state.promise(leader, until))
}

fn ticket(host: &RaftHost, replica: &Registered) -> Option<Ticket> {
    let ticket = replica.fence.read(LeaseState::ticket);
    // Writes wait for every holder, however slow.
    ticket.filter(|_| host.clock_drift_percent().is_none() && host.disk_health() == crate::DiskHealth::Sound)
}

/// The last index of a replica's log, purged or not.
pub(super) fn log_end(host: &RaftHost, replica: &Registered) -> u64 {
    let log = host.log_of(LogGroup(replica.replica));
    log.last_index().or_else(|| Some(log.purged()?.0)).unwrap_or(0)
}
