//! One keyspace as a host reaches it: finds the home, and retries.
//!
//! There are no sessions to deduplicate writes. So a write is sent again only after a host has said that it
//! did not execute it, which is all that a planned move causes. An unknown outcome goes to the client.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use godwit_budget::{Account, Stage};
use godwit_node::host::ShardAccount;
use godwit_node::keyspace::KeyspaceRoute;
use placement::{HostId, ShardId};
use prost::Message;
use sha2::{Digest, Sha256};
use storage::seeded_bug;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::error::Error;
use crate::front::{Front, lock};
use crate::home::{self, Payer, Queues};
use crate::leader::{LEADERLESS_AFTER, Sightings};
use crate::limits::Limits;
use crate::metrics::CallMetrics;
use crate::pb::{self, command::Write};
use crate::proto::{Answer, StaleRead, forwarded::Call};
use crate::watch::Feed;

/// How long a call looks for a home, and a write waits for its commit. etcd's default.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
const BACKOFF_MAX: Duration = Duration::from_millis(100);
const REROUTE_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) struct Store {
    pub(crate) front: Arc<Front>,
    pub(crate) shard: ShardId,
    /// For work that no connection of this host pays for.
    pub(crate) account: ShardAccount,
    pub(crate) queues: Queues,
    pub(crate) feed: Feed,
    pub(crate) snapshots: Semaphore,
    /// What each host last reported, so that one that is down stays a member.
    pub(crate) members: Mutex<BTreeMap<HostId, pb::Member>>,
    pub(crate) is_leaderless: watch::Sender<bool>,
    pub(crate) sightings: Mutex<Sightings>,
    pub(crate) metrics: CallMetrics,
    cluster_id: u64,
    redirect: Mutex<Option<Redirect>>,
    /// The highest revision and term that this host has answered with.
    revision: AtomicU64,
    term: AtomicU64,
    /// Whether `revision` also covers what this host answered before it restarted.
    has_floor: AtomicBool,
}

/// The leader that was last seen, for as long as the map names the same home.
#[derive(Clone, Copy)]
struct Redirect {
    mapped: HostId,
    actual: HostId,
}

/// Why one attempt at one host brought no answer.
pub(crate) enum AttemptError {
    /// It was not executed; the host to try next, if one is known.
    NotHome(Option<HostId>),
    /// It may or may not take effect.
    Unknown,
    /// Another attempt would fare no better.
    Failed(Error),
}

impl<E: Into<Error>> From<E> for AttemptError {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

impl Store {
    pub(crate) fn new(front: Arc<Front>, shard: ShardId) -> Self {
        let digest = Sha256::digest(format!(
            "{}/{}",
            front.host.cluster_id().unwrap_or_default(),
            shard.0
        ));
        Self {
            account: ShardAccount::new(&front.host, shard),
            front,
            shard,
            queues: Queues::default(),
            feed: Feed::default(),
            snapshots: Semaphore::new(home::SNAPSHOTS_MAX),
            members: Mutex::default(),
            is_leaderless: watch::Sender::new(false),
            cluster_id: digest[..8].iter().fold(0, |id, byte| id << 8 | u64::from(*byte)),
            redirect: Mutex::default(),
            revision: AtomicU64::new(0),
            term: AtomicU64::new(0),
            has_floor: AtomicBool::new(false),
            sightings: Mutex::default(),
            metrics: CallMetrics::new(),
        }
    }

    pub(crate) fn in_map<T>(&self, read: impl FnOnce(&KeyspaceRoute) -> T) -> Result<T, Error> {
        self.front
            .host
            .map()
            .keyspaces
            .get(&self.shard)
            .map(read)
            .ok_or(Error::Dropped)
    }

    pub(crate) fn seen_revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(crate) fn limits(&self) -> Result<Limits, Error> {
        self.in_map(|keyspace| Limits::of(&keyspace.settings))
    }

    pub(crate) fn has_floor(&self) -> bool {
        self.has_floor.load(Ordering::Acquire)
    }

    /// A read that is no older than any response of this host. A replica restarts from its checkpoint, and those
    /// responses are forgotten, so reads are linearizable until one linearizable call has succeeded.
    pub(crate) fn serializable_read(&self, op: pb::RequestOp) -> Call {
        // Seeded bug B42: a restarted host serves its checkpoint.
        if !self.has_floor() && !seeded_bug::is_on("B42") {
            return Call::Read(op);
        }
        Call::StaleRead(StaleRead {
            op: Some(op),
            revision_min: self.seen_revision(),
        })
    }

    pub(crate) fn header(&self, revision: u64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.front.host.id().0,
            revision: revision.cast_signed(),
            raft_term: self.term.load(Ordering::Relaxed).max(1),
        })
    }

    /// Makes a call that only reads, and waits through any outage.
    pub(crate) async fn insist<M: Message + Default>(&self, call: Call) -> Result<M, Error> {
        Ok(M::decode(&self.insist_encoded(&call).await?[..])?)
    }

    /// The same, without decoding the answer. Its bytes may hold a reservation.
    pub(crate) async fn insist_encoded(&self, call: &Call) -> Result<bytes::Bytes, Error> {
        loop {
            match self.call(call).await {
                Err(Error::NoLeader | Error::TimedOut | Error::NoMemory(_)) => {}
                answer => return Ok(answer?.body),
            }
        }
    }

    pub(crate) async fn call(&self, call: &Call) -> Result<Answer, Error> {
        self.call_for(self.account.current(), "", call).await
    }

    /// Makes a call, and returns its answer once `account` has room for it. `user_id` may be empty.
    pub(crate) async fn call_for(
        &self,
        account: &Account,
        user_id: &str,
        call: &Call,
    ) -> Result<Answer, Error> {
        let _timer = home::describe(call).map(|(kind, _)| self.front.host.time_request(kind));
        let mut target = self.first_target(call)?;
        let (mut failing_since, mut backoff) = (None, Duration::ZERO);
        let mut voters_tried = 0;
        loop {
            let named = match self.attempt(account, user_id, target, call).await {
                Ok(answer) => {
                    self.answered(call, &answer, failing_since.map(|_| target));
                    return Ok(answer);
                }
                Err(AttemptError::Failed(error)) => return Err(error),
                Err(AttemptError::NotHome(named)) => named,
                // Seeded bug B41: a write of unknown outcome is sent again.
                Err(AttemptError::Unknown) if call.is_idempotent() || seeded_bug::is_on("B41") => None,
                Err(AttemptError::Unknown) => return Err(Error::TimedOut),
            };
            self.check_patience(*failing_since.get_or_insert_with(Instant::now))?;
            if !backoff.is_zero() {
                sleep(backoff).await;
            }
            backoff = (backoff * 2).clamp(Duration::from_millis(1), BACKOFF_MAX);
            // Asking the other voters also wakes a hibernating group whose leader has died.
            let voters = self.in_map(|keyspace| keyspace.route.hosts.clone())?;
            target = named.unwrap_or_else(|| next_voter(&voters, &mut voters_tried, target));
        }
    }

    fn check_patience(&self, failing_since: Instant) -> Result<(), Error> {
        if failing_since.elapsed() >= LEADERLESS_AFTER {
            self.is_leaderless.send_replace(true);
        }
        (failing_since.elapsed() < REQUEST_TIMEOUT)
            .then_some(())
            .ok_or(Error::NoLeader)
    }

    fn mapped_home(&self) -> Result<HostId, Error> {
        self.in_map(|keyspace| HostId(keyspace.route.home))
    }

    /// The holder of a read lease that should serve `call` instead of the home.
    fn holder_for(&self, call: &Call) -> Option<HostId> {
        let host = &self.front.host;
        match call {
            Call::Read(_) => host.map().holder_near(self.shard, host.id()),
            _ => None,
        }
    }

    fn first_target(&self, call: &Call) -> Result<HostId, Error> {
        if let Call::StaleRead(_) = call {
            return Ok(self.front.host.id());
        }
        if let Some(holder) = self.holder_for(call) {
            return Ok(holder);
        }
        let (mapped, mut redirect) = (self.mapped_home()?, lock(&self.redirect));
        redirect.take_if(|redirect| redirect.mapped != mapped);
        Ok(redirect.map_or(mapped, |redirect| redirect.actual))
    }

    async fn attempt(
        &self,
        account: &Account,
        user_id: &str,
        target: HostId,
        call: &Call,
    ) -> Result<Answer, AttemptError> {
        let host = &self.front.host;
        if target == host.id() {
            let payer = Payer {
                account,
                stage: Stage::Response,
            };
            return home::execute(self, payer, &host.config().zone, user_id, call).await;
        }
        let forward = || self.forward(user_id, target, call);
        match call {
            // A write cannot be repeated, and a watch has reserved for its page.
            Call::Write(_) | Call::Events(_) => forward().await,
            _ => Ok(account
                .fetch(Stage::Response, forward, |answer| answer.body.len())
                .await?
                .0),
        }
    }

    async fn forward(&self, user_id: &str, target: HostId, call: &Call) -> Result<Answer, AttemptError> {
        let host = &self.front.host;
        let mut reply = pin!(
            self.front
                .links
                .call(host, target, self.shard, user_id, call.clone())
        );
        if !call.is_idempotent() {
            return reply.await;
        }
        // A read need not wait until the link to a lost home or holder times out.
        let (mapped, holder) = (self.mapped_home()?, self.holder_for(call));
        loop {
            if let Ok(outcome) = timeout(REROUTE_INTERVAL, &mut reply).await {
                return outcome;
            }
            let home = self.mapped_home()?;
            // A long range may just be slow, so it stays until the holder is withdrawn.
            let leaves_holder =
                holder == Some(target) && (call.reads_one_key() || self.holder_for(call) != holder);
            if home != target && (home != mapped || leaves_holder) {
                return Err(AttemptError::NotHome(Some(home)));
            }
        }
    }

    fn answered(&self, call: &Call, answer: &Answer, redirected_to: Option<HostId>) {
        self.revision.fetch_max(answer.revision, Ordering::AcqRel);
        self.term.fetch_max(answer.term, Ordering::Relaxed);
        if let Call::StaleRead(_) = call {
            return;
        }
        // A deposed leader can still have events to give.
        if !matches!(call, Call::Events(_)) {
            self.has_floor.store(true, Ordering::Release);
        }
        if *self.is_leaderless.borrow() {
            self.is_leaderless.send_replace(false);
        }
        // A read may have been served by a holder.
        let has_holders = || {
            self.in_map(|keyspace| !keyspace.route.holders.is_empty())
                .unwrap_or(false)
        };
        if let Some(actual) = redirected_to
            && !(matches!(call, Call::Read(_)) && has_holders())
        {
            self.redirect_to(actual);
        }
    }

    /// Makes later calls begin at `actual`.
    pub(crate) fn redirect_to(&self, actual: HostId) {
        *lock(&self.redirect) = self.mapped_home().ok().map(|mapped| Redirect { mapped, actual });
    }
}

impl Call {
    pub(crate) fn write(write: Write) -> Self {
        Self::Write(pb::Command {
            write: Some(write),
            unwritable: Vec::new(),
        })
    }

    fn reads_one_key(&self) -> bool {
        let Self::Read(op) = self else { return false };
        matches!(&op.request, Some(pb::request_op::Request::RequestRange(range)) if range.range_end.is_empty())
    }

    fn is_idempotent(&self) -> bool {
        match self {
            Self::Write(command) => matches!(
                command.write,
                Some(Write::Renew(_) | Write::Load(_) | Write::Replay(_))
            ),
            _ => true,
        }
    }
}

/// Round robin. It skips the host that has just failed, which may take another timeout to fail again.
fn next_voter(voters: &[u64], tried: &mut usize, failed: HostId) -> HostId {
    for _ in voters {
        *tried += 1;
        let voter = HostId(voters[*tried % voters.len()]);
        if voter != failed {
            return voter;
        }
    }
    failed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_host_is_asked_again_only_if_there_is_no_other() {
        for (voters, expected) in [(vec![4, 3, 6], [6, 4, 3]), (vec![3], [3; 3]), (vec![], [3; 3])] {
            let (mut tried, mut target) = (0, HostId(3));
            for host in expected {
                target = next_voter(&voters, &mut tried, target);
                assert_eq!(target, HostId(host));
            }
        }
    }
}
