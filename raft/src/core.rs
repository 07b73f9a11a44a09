//! A replica's openraft core, with when it was used and when it heard from a leader.
//!
//! The core lives as long as the replica is open. Its timers are off unless `pulse.rs` turns one on, so it
//! costs no CPU while nobody calls it. A replica that [hibernates](crate::hibernation) is hidden from
//! periodic tasks, so any use, message from a leader, or change of its vote, log or state must wake it.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::{Config, ConfigError, Raft, RaftMetrics};
use openraft_rt::Instant;
use placement::{HostId, ReplicaId, ShardId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::activity::Activity;
use crate::cadence::Cadence;
use crate::env::Env;
use crate::local_acks::LocalAcks;
use crate::log_store::LogStore;
use crate::peer::NetworkFactory;
use crate::runtime::HostInstant;
use crate::state_machine::StateMachine;
use crate::types::{LeaderId, LogId, TypeConfig, Vote};

pub(crate) type GodwitRaft = Raft<TypeConfig, StateMachine>;
pub(crate) type Metrics = RaftMetrics<TypeConfig>;

/// What a core is made of.
pub(crate) struct CoreParts {
    pub(crate) replica: u64,
    pub(crate) config: Arc<Config>,
    /// How long a restarted voter neither votes nor campaigns.
    pub(crate) abstention: Duration,
    pub(crate) env: Env,
    pub(crate) network: NetworkFactory,
    pub(crate) log: LogStore,
    pub(crate) machine: StateMachine,
    pub(crate) activity: Arc<Activity>,
}

/// Whether a group has no other voter.
pub(crate) fn is_alone(metrics: &Metrics) -> bool {
    let mut voters = metrics
        .membership_config
        .membership()
        .get_joint_config()
        .iter()
        .flatten();
    let first = voters.next();
    voters.all(|voter| Some(voter) == first)
}

/// How a leader that sent no heartbeats gets the acknowledgement without which openraft refuses proposals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Renewal {
    /// By a round of heartbeats, which wakes the other members.
    Heartbeat,
    /// By [`LocalAcks`]: the entry that follows wakes the other members.
    Local,
}

#[derive(Default)]
struct State {
    /// The host's uptime at the last use.
    used: Duration,
    /// When a leader spoke last.
    heard: Option<HostInstant>,
    has_asked_since_waking: bool,
    /// Until then this replica neither votes nor campaigns.
    votes_from: Option<HostInstant>,
}

/// What does not change while a replica hibernates.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Standing {
    vote: Vote,
    last_index: Option<u64>,
    applied: Option<LogId>,
}

impl Standing {
    /// `None` for a core that has failed.
    fn of(seen: &Metrics) -> Option<Self> {
        seen.running_state.is_ok().then_some(Self {
            vote: seen.vote,
            last_index: seen.last_log_index,
            applied: seen.last_applied,
        })
    }
}

/// A replica's core.
pub(crate) struct Core {
    raft: GodwitRaft,
    group: ShardId,
    replica: u64,
    env: Env,
    activity: Arc<Activity>,
    cadence: Arc<Cadence>,
    local_acks: Arc<LocalAcks>,
    /// Also held to hibernate, wake and close. Metrics must not be borrowed under it.
    state: Mutex<State>,
    /// Has a further reference for each [`InUse`].
    users: Arc<()>,
    is_closing: AtomicBool,
    ended: CancellationToken,
    /// The latest leader that has spoken since this replica woke: its term and replica.
    speaker: watch::Sender<Option<(u64, u64)>>,
    is_quiet: AtomicBool,
}

/// As long as this is held, the core is not made to speak.
pub(crate) struct Quiet<'a>(&'a AtomicBool);

impl Drop for Quiet<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// A core that does not hibernate as long as this is held.
pub(crate) struct InUse<'a> {
    raft: &'a GodwitRaft,
    _user: Arc<()>,
}

impl Deref for InUse<'_> {
    type Target = GodwitRaft;

    fn deref(&self) -> &GodwitRaft {
        self.raft
    }
}

impl Core {
    pub(crate) async fn start(parts: CoreParts) -> Result<Arc<Self>, RaftError<TypeConfig, ConfigError>> {
        let has_voted = parts.log.has_voted();
        let network = parts.network.clone();
        let starting = Raft::new(parts.replica, parts.config, network, parts.log, parts.machine);
        let core = Arc::new(Self {
            raft: parts.env.context.scope(starting).await?,
            group: ShardId(parts.network.group),
            replica: parts.replica,
            env: parts.env,
            activity: parts.activity,
            cadence: parts.network.cadence,
            local_acks: parts.network.local_acks,
            state: Mutex::default(),
            users: Arc::default(),
            is_closing: AtomicBool::new(false),
            ended: CancellationToken::new(),
            speaker: watch::Sender::default(),
            is_quiet: AtomicBool::new(false),
        });
        // A restart forgets the promises behind read leases. A group of one has no other leader to fear.
        if has_voted && core.count_voters().await? != 1 {
            core.no_vote_for(parts.abstention);
        }
        core.follow_leadership();
        core.note_use();
        core.run_election_timer(true);
        core.activity.note_start(core.group);
        Ok(core)
    }

    /// Asks the core itself, since metrics are published a moment after the start.
    async fn count_voters(&self) -> Result<usize, Fatal<TypeConfig>> {
        let counting = self
            .raft
            .with_raft_state(|state| state.membership_state.effective().voter_ids().count());
        self.env.context.scope(counting).await
    }

    fn follow_leadership(&self) {
        let mut changes = self.raft.server_metrics();
        let (activity, group) = (self.activity.clone(), self.group);
        drop(self.env.spawn(async move {
            let mut known = None;
            while changes.changed().await.is_ok() {
                // These metrics also change with each append that a follower receives.
                let now = {
                    let seen = changes.borrow_watched();
                    let members = [&seen.membership_config, &seen.committed_membership_config];
                    (
                        seen.vote,
                        seen.state,
                        seen.current_leader,
                        members.map(|config| *config.log_id()),
                    )
                };
                if known.replace(now) != Some(now) {
                    activity.note_change(group);
                    activity.leaderships.send_modify(|count| *count += 1);
                }
            }
        }));
    }

    /// Keeps the replica from voting and campaigning for so long.
    pub(crate) fn no_vote_for(&self, wait: Duration) {
        self.state().votes_from = Some(self.env.context.now() + wait);
    }

    /// Turns openraft's election timer on or off. It stays off for a lease after waking: it is long overdue
    /// then, and the leader has yet to be asked.
    pub(crate) fn run_election_timer(&self, is_wanted: bool) {
        let may_run = is_wanted && self.may_vote();
        let _state = self.state();
        let runs = may_run && !self.hibernates() && self.cadence.waking_left().is_none();
        // Setting it wakes the core's task.
        if self.raft.runtime_config().is_elect_enabled() != runs {
            self.raft.runtime_config().elect(runs);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }

    /// The core, to be used: it is woken if it hibernates.
    ///
    /// # Errors
    /// When it was closed.
    pub(crate) async fn running(&self) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        let core = self.for_upkeep().await?;
        self.note_use();
        Ok(core)
    }

    /// The same for what nobody has asked of the group: it does not count as a use.
    pub(crate) async fn for_upkeep(&self) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        self.cadence.go_direct();
        self.acquire(Renewal::Heartbeat).await
    }

    /// As [`Self::running`], for a proposal: waking a leader costs no round trip.
    pub(crate) async fn for_proposal(&self) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        let core = self.acquire(Renewal::Local).await?;
        self.note_use();
        Ok(core)
    }

    /// The core, for a message that has woken it through [`Self::heard`]. Waking it again could undo an order
    /// to hibernate that came behind that message.
    pub(crate) fn for_leader(&self) -> &GodwitRaft {
        self.cadence.go_direct();
        self.note_use();
        &self.raft
    }

    pub(crate) fn local_acks(&self) -> &LocalAcks {
        &self.local_acks
    }

    pub(crate) fn cadence(&self) -> &Cadence {
        &self.cadence
    }

    /// On a leader: how long ago a quorum last acknowledged it, as openraft sees it.
    pub(crate) fn acknowledged_ago(&self) -> Option<Duration> {
        self.see(|metrics| self.acknowledged_ago_in(metrics))
    }

    pub(crate) fn acknowledged_ago_in(&self, metrics: &Metrics) -> Option<Duration> {
        if is_alone(metrics) && metrics.state.is_leader() {
            return Some(Duration::ZERO);
        }
        Some(
            self.env
                .context
                .now()
                .saturating_duration_since(*metrics.last_quorum_acked?),
        )
    }

    /// Whether openraft is about to refuse proposals for lack of acknowledgements.
    fn is_lease_ending(&self, metrics: &Metrics) -> bool {
        self.acknowledged_ago_in(metrics) > Some(self.cadence().lease / 2)
    }

    /// Whether a leader lacks acknowledgements because it sent no heartbeats, or was elected just now.
    fn needs_renewal(&self, metrics: &Metrics, renewal: Renewal) -> bool {
        if metrics.last_quorum_acked.is_none() {
            return renewal == Renewal::Local && metrics.state.is_leader() && !is_alone(metrics);
        }
        self.is_lease_ending(metrics)
            && (self.cadence.was_kept_alive() || self.cadence.waking_left().is_some())
    }

    async fn renew_lease(&self, renewal: Renewal) {
        let (cadence, waking_left) = (&self.cadence, self.cadence.waking_left());
        let is_local = renewal == Renewal::Local && (cadence.is_coalesced() || waking_left.is_some());
        let _local = is_local.then(|| cadence.renew_locally());
        let before = self.see(|metrics| metrics.last_quorum_acked);
        drop(self.raft.trigger().heartbeat().await);
        let wait = self.raft.wait(waking_left.max(Some(cadence.heartbeat * 2)));
        let is_renewed = |now: &Metrics| now.last_quorum_acked != before || !self.needs_renewal(now, renewal);
        if wait
            .metrics(is_renewed, "a quorum's acknowledgement")
            .await
            .is_err()
        {
            // The core may be stuck on its disk, which keepalives must not hide.
            cadence.go_direct();
        }
    }

    async fn acquire(&self, renewal: Renewal) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        if self.is_closing.load(Ordering::Relaxed) {
            return Err(Fatal::Stopped);
        }
        let core = InUse {
            raft: &self.raft,
            _user: self.users.clone(),
        };
        self.wake(&mut self.state());
        if self.see(|metrics| self.needs_renewal(metrics, renewal)) {
            Box::pin(self.renew_lease(renewal)).await;
        }
        Ok(core)
    }

    /// Calls off a hibernation, and puts off the next.
    pub(crate) fn stay_awake(&self) {
        self.wake(&mut self.state());
        self.note_use();
    }

    fn wake(&self, state: &mut State) {
        if self.cadence.wake() {
            state.used = self.env.context.uptime();
            state.has_asked_since_waking = false;
            self.activity.note_start(self.group);
        }
    }

    /// Hibernates, unless the core is in use or `may` rejects its metrics. Whether it hibernates now.
    pub(crate) fn hibernate(self: &Arc<Self>, may: impl FnOnce(&Metrics) -> bool) -> bool {
        let Some(at) = self.see(|seen| Standing::of(seen).filter(|_| may(seen))) else {
            return false;
        };
        let _state = self.state();
        if self.is_held() || self.is_closing.load(Ordering::Relaxed) {
            return false;
        }
        if !self.hibernates() {
            self.raft.runtime_config().elect(false);
            self.speaker.send_replace(None);
            self.activity.note_stop(self.group);
            self.wake_on_change(at, self.cadence.hibernate());
        }
        true
    }

    /// A request or a reply may be on its way through the core when the replica hibernates.
    fn wake_on_change(self: &Arc<Self>, at: Standing, woken: CancellationToken) {
        let (core, mut metrics) = (Arc::downgrade(self), self.raft.metrics());
        drop(self.env.spawn(woken.run_until_cancelled_owned(async move {
            while Standing::of(&metrics.borrow_watched()) == Some(at) && metrics.changed().await.is_ok() {}
            if let Some(core) = core.upgrade() {
                core.stay_awake();
            }
        })));
    }

    pub(crate) fn hibernates(&self) -> bool {
        self.cadence.hibernates()
    }

    /// Stops the core for good.
    pub(crate) async fn close(&self) -> Result<(), tokio::task::JoinError> {
        {
            let _state = self.state();
            self.is_closing.store(true, Ordering::Relaxed);
            self.cadence.wake();
            self.activity.note_stop(self.group);
        }
        let stopped = self.raft.shutdown().await;
        // What feeds the core would hold this replica for as long as the stream from its leader's host lasts.
        self.ended.cancel();
        stopped
    }

    /// Cancelled once the core is closed.
    pub(crate) fn ended(&self) -> CancellationToken {
        self.ended.clone()
    }

    /// Has a leader send heartbeats. A full queue is full of what makes it speak anyway.
    pub(crate) fn send_heartbeats(&self) {
        drop(self.raft.trigger().heartbeat().now_or_never());
    }

    /// Looks at what the core published last.
    pub(crate) fn see<T>(&self, look: impl FnOnce(&Metrics) -> T) -> T {
        look(&self.raft.metrics().borrow_watched())
    }

    /// The leader's replica and host, as far as they are known.
    pub(crate) fn leader_with_host(&self) -> Option<(ReplicaId, HostId)> {
        self.see(|metrics| {
            let leader = metrics.current_leader?;
            let member = metrics.membership_config.membership().get_node(&leader)?;
            Some((ReplicaId(leader), HostId(member.host)))
        })
    }

    /// The term in which this replica leads, as far as it knows.
    pub(crate) fn leading_term(&self) -> Option<u64> {
        // These are published before the others, and tell of a change: see `RaftHost::leaderships`.
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_leader == Some(self.replica)).then_some(metrics.vote.leader_id().term)
    }

    /// Why the core gave up, if it did.
    pub(crate) fn failure(&self) -> Option<String> {
        let mut metrics = self.raft.metrics();
        let said = metrics.borrow_and_update().running_state.clone();
        match said {
            // A core that panics says nothing any more; one that is stopped says so first.
            Ok(()) => match metrics.changed().now_or_never() {
                Some(Err(_)) => Some("its core has broken down".to_owned()),
                _ => None,
            },
            Err(Fatal::Stopped) => None,
            Err(fatal) => Some(fatal.to_string()),
        }
    }

    /// Notes that the leader of a vote spoke just now.
    pub(crate) fn heard(&self, leader: &Vote) {
        let now = self.env.context.now();
        let mut state = self.state();
        self.wake(&mut state);
        state.heard = Some(now);
        let said = Some((leader.leader_id().term, leader.leader_id().node_id));
        // One that was deposed may not know it yet.
        self.speaker.send_if_modified(|speaker| {
            let is_later = *speaker < said;
            *speaker = said.max(*speaker);
            is_later
        });
    }

    /// Accepts a keepalive, if that leader has sent an append or a heartbeat since this replica woke.
    pub(crate) fn keep_alive(&self, leader: LeaderId) -> bool {
        let is_known = *self.speaker.borrow() == Some((leader.term, leader.node_id));
        if is_known {
            self.state().heard = Some(self.env.context.now());
        }
        is_known
    }

    /// Whether a leader was heard less than `length` ago.
    pub(crate) fn has_heard_within(&self, length: Duration) -> bool {
        self.last_heard()
            .is_some_and(|heard| self.env.context.now() < heard + length)
    }

    /// Whether a leader has spoken lately, and since this replica woke: otherwise it may be gone.
    fn has_spoken(&self, leader: u64) -> bool {
        self.has_heard_within(self.cadence().heartbeat * 2)
            && self
                .speaker
                .borrow()
                .is_some_and(|(_, speaker)| speaker == leader)
    }

    /// Whether others may be sent to one that is said to lead; a leader knows to whom it hands over.
    pub(crate) fn vouches_for(&self, leader: u64) -> bool {
        let leads_itself = self.see(|metrics| metrics.current_leader) == Some(self.replica);
        leads_itself || self.has_spoken(leader)
    }

    /// Waits until this replica leads, and others answer it, or has heard from who does; `None` if this core ends before.
    pub(crate) async fn any_leader(&self) -> Option<u64> {
        let mut metrics = self.raft.metrics();
        let mut speaker = self.speaker.subscribe();
        loop {
            let leader = self.see(|metrics| {
                let leader = metrics.current_leader?;
                let is_there = match leader == metrics.id {
                    true => metrics.last_quorum_acked.is_some() || is_alone(metrics),
                    false => self.has_spoken(leader),
                };
                is_there.then_some(leader)
            });
            if leader.is_some() {
                return leader;
            }
            tokio::select! {
                biased;
                changed = metrics.changed() => changed.ok()?,
                changed = speaker.changed() => changed.ok()?,
                () = tokio::time::sleep(self.cadence().heartbeat) => {}
            }
        }
    }

    /// When the leader spoke last, since the host was started.
    pub(crate) fn last_heard(&self) -> Option<HostInstant> {
        self.state().heard
    }

    /// Whether this replica may vote and campaign, which it may not for a while after a restart.
    pub(crate) fn may_vote(&self) -> bool {
        let votes_from = self.state().votes_from;
        votes_from.is_none_or(|from| self.env.context.now() >= from)
    }

    /// Keeps a leader's core from being made to speak for as long as the answer is held.
    pub(crate) fn quiet(&self) -> Quiet<'_> {
        self.is_quiet.store(true, Ordering::Relaxed);
        Quiet(&self.is_quiet)
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.is_quiet.load(Ordering::Acquire) || self.hibernates()
    }

    /// Counts as being used just now.
    pub(crate) fn note_use(&self) {
        let now = self.env.context.uptime();
        self.state().used = now;
    }

    /// Whether somebody holds the core just now.
    pub(crate) fn is_held(&self) -> bool {
        Arc::strong_count(&self.users) > 1
    }

    /// For how long nobody has used the core.
    pub(crate) fn unused_for(&self) -> Duration {
        let now = self.env.context.uptime();
        now.saturating_sub(self.state().used)
    }

    /// Whether the leader should be asked to speak: once, if it has not since this replica woke.
    pub(crate) fn takes_question(&self) -> bool {
        let mut state = self.state();
        self.speaker.borrow().is_none() && !std::mem::replace(&mut state.has_asked_since_waking, true)
    }
}
