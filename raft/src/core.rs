//! A replica's openraft core, which may be stopped while nobody needs it, and is started again by whoever does.
//!
//! A core has queues, rings and timers of its own whether or not its group is asked for anything: with them an idle replica
//! takes twice the memory. To openraft, a core that was stopped and started has come through a restart of its host. What
//! such a restart forgets is kept here: when the leader was heard last, since voters keep its lease, and what the core published last,
//! which stands for what this replica knows until the next core knows as much. When cores stop is `hibernation`'s affair.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::Duration;

use futures_util::FutureExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{Config, Raft, RaftMetrics};
use openraft_rt::Instant;
use placement::{HostId, ReplicaId, ShardId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::activity::Activity;
use crate::cadence::Cadence;
use crate::env::Env;
use crate::log_store::LogStore;
use crate::peer::NetworkFactory;
use crate::probes::Probes;
use crate::runtime::HostInstant;
use crate::state_machine::StateMachine;
use crate::types::{LeaderId, TypeConfig, Vote};

pub(crate) type GodwitRaft = Raft<TypeConfig, StateMachine>;
pub(crate) type Metrics = RaftMetrics<TypeConfig>;

/// What a core is made of.
pub(crate) struct CoreParts {
    pub(crate) replica: u64,
    pub(crate) config: Arc<Config>,
    /// The leader's lease, for which a voter that has heard from it grants no vote; a core that is started again may take as
    /// long until it can do what the one before it could.
    pub(crate) lease: Duration,
    pub(crate) env: Env,
    pub(crate) network: NetworkFactory,
    pub(crate) log: LogStore,
    pub(crate) machine: StateMachine,
    pub(crate) activity: Arc<Activity>,
}

impl CoreParts {
    /// A core that goes on leading has to have applied all that it led to, which a host that restarts has not. Others may stand
    /// for election once they are told so: by its first tick a core would campaign that owes a leader its silence.
    async fn start(&self, leads_on: bool) -> Result<Running, Fatal<TypeConfig>> {
        let config = Arc::new(Config {
            enable_leader_restore: Some(leads_on),
            enable_elect: false,
            ..(*self.config).clone()
        });
        let (network, log) = (self.network.clone(), self.log.clone());
        let (applying, in_core) = watch::channel(());
        let machine = StateMachine {
            _in_core: Some(in_core),
            ..self.machine.clone()
        };
        let starting = Raft::new(self.replica, config, network, log, machine);
        let raft = self.env.context.scope(starting).await?;
        self.follow_leadership(&raft);
        self.network.cadence.reset();
        self.activity.note_start(self.group());
        Ok(Running {
            raft: Arc::new(raft),
            ended: CancellationToken::new(),
            applying: Arc::new(applying),
        })
    }

    fn group(&self) -> ShardId {
        ShardId(self.network.group)
    }

    fn follow_leadership(&self, raft: &GodwitRaft) {
        let mut changes = raft.server_metrics();
        let (activity, group) = (self.activity.clone(), self.group());
        drop(self.env.spawn(async move {
            while changes.changed().await.is_ok() {
                activity.note_change(group);
                activity.leaderships.send_modify(|count| *count += 1);
            }
        }));
    }
}

#[derive(Clone)]
struct Running {
    raft: Arc<GodwitRaft>,
    /// Cancelled when the core is stopped.
    ended: CancellationToken,
    /// Closed once nothing applies entries for this core any more, which may be after its end.
    applying: Arc<watch::Sender<()>>,
}

enum State {
    Running(Running),
    /// What the core published last. Whoever needs it starts it again, unless this says that it failed or was closed.
    Stopped(Arc<Metrics>),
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

/// How a leader that is woken gets the quorum's answer without which openraft refuses proposals.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wake {
    /// By a round of heartbeats, which wakes the other members.
    Heartbeat,
    /// Locally, from [`Probes`]: the entry that follows wakes the other members.
    Proposal,
}

/// What has been heard and asked since when; durations are the host's uptime.
#[derive(Clone, Copy, Default)]
struct Times {
    used: Duration,
    /// When the leader spoke last, before or after the start.
    heard: Option<HostInstant>,
    /// The same for the core before this one: the lease that this one does not know of.
    heard_by_last: Option<HostInstant>,
    has_asked_since_start: bool,
    /// Until then this replica neither votes nor campaigns.
    votes_from: Option<HostInstant>,
}

/// A replica's core, running or not.
pub(crate) struct Core {
    parts: CoreParts,
    state: RwLock<State>,
    /// Held by whoever starts the core again or stops it for a while, until that is done.
    switch: Arc<tokio::sync::Mutex<()>>,
    /// Shared by those who use the core.
    users: tokio::sync::RwLock<()>,
    /// Cancelled when the replica is closed: there will be no other core.
    closing: CancellationToken,
    times: Mutex<Times>,
    /// The latest leader that has spoken since this core was started: its term and replica.
    speaker: watch::Sender<Option<(u64, u64)>>,
    is_quiet: AtomicBool,
}

/// As long as this is held, the core is not made to speak.
pub(crate) struct Quiet<'a>(&'a AtomicBool);

impl Drop for Quiet<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// A core that is not stopped for a while as long as this is held.
pub(crate) struct InUse<'a> {
    raft: Arc<GodwitRaft>,
    _turn: tokio::sync::RwLockReadGuard<'a, ()>,
}

impl Deref for InUse<'_> {
    type Target = GodwitRaft;

    fn deref(&self) -> &GodwitRaft {
        &self.raft
    }
}

impl Core {
    /// Starts a replica's first core since its host was started.
    pub(crate) async fn start(parts: CoreParts) -> Result<Arc<Self>, Fatal<TypeConfig>> {
        let has_voted = parts.log.has_voted();
        let running = parts.start(false).await?;
        let raft = running.raft.clone();
        let core = Arc::new(Self {
            state: RwLock::new(State::Running(running)),
            switch: Arc::default(),
            users: tokio::sync::RwLock::default(),
            closing: CancellationToken::new(),
            times: Mutex::default(),
            speaker: watch::Sender::default(),
            is_quiet: AtomicBool::new(false),
            parts,
        });
        core.note_start();
        match has_voted {
            true => core.respect_old_lease(&raft).await?,
            false => raft.runtime_config().elect(true),
        }
        Ok(core)
    }

    /// Keeps a replica that was restarted with its host from voting for a lease: it has forgotten when it last heard from a
    /// leader, and that leader may serve lease reads for a while on the strength of its answer.
    async fn respect_old_lease(&self, raft: &GodwitRaft) -> Result<(), Fatal<TypeConfig>> {
        // Asked of the state itself: metrics are published a moment after the start.
        let counting = raft.with_raft_state(|state| state.membership_state.effective().voter_ids().count());
        let voters = self.env().context.scope(counting).await?;
        // A group of one has no other leader whose lease could be broken.
        match voters {
            1 => raft.runtime_config().elect(true),
            _ => self.no_vote_for(raft, self.parts.lease),
        }
        Ok(())
    }

    /// Keeps the replica, whose core was started just now, from voting and campaigning for so long.
    pub(crate) fn no_vote_for(&self, raft: &GodwitRaft, wait: Duration) {
        let raft = raft.clone();
        drop(self.env().spawn(async move {
            tokio::time::sleep(wait).await;
            raft.runtime_config().elect(true);
        }));
        let now = self.env().context.now();
        self.times().votes_from = Some(now + wait);
    }

    fn env(&self) -> &Env {
        &self.parts.env
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().expect("no panic under this lock")
    }

    fn read(&self) -> std::sync::RwLockReadGuard<'_, State> {
        self.state.read().expect("no panic under this lock")
    }

    fn set(&self, state: State) {
        *self.state.write().expect("no panic under this lock") = state;
    }

    fn note_start(&self) {
        let now = self.env().context.uptime();
        let mut times = self.times();
        times.used = now;
        times.has_asked_since_start = false;
    }

    /// The core, to be used: it is started if it was stopped.
    ///
    /// # Errors
    /// When it was closed, or cannot be started.
    pub(crate) async fn running(self: &Arc<Self>) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        let core = self.for_upkeep().await?;
        self.note_use();
        Ok(core)
    }

    /// The same for what nobody has asked of the group: it does not count as a use.
    pub(crate) async fn for_upkeep(self: &Arc<Self>) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        self.cadence().go_direct();
        self.acquire(Wake::Heartbeat).await
    }

    /// As [`Self::running`], for a proposal: waking a leader costs no round trip.
    pub(crate) async fn for_proposal(self: &Arc<Self>) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        let core = self.acquire(Wake::Proposal).await?;
        self.note_use();
        Ok(core)
    }

    pub(crate) fn probes(&self) -> &Probes {
        &self.parts.network.probes
    }

    pub(crate) fn cadence(&self) -> &Cadence {
        &self.parts.network.cadence
    }

    /// On a leader: how long ago a quorum last acknowledged it, as openraft sees it.
    pub(crate) fn acknowledged_ago(&self) -> Option<Duration> {
        self.see(|metrics| self.acknowledged_ago_in(metrics))
    }

    fn acknowledged_ago_in(&self, metrics: &Metrics) -> Option<Duration> {
        if is_alone(metrics) && metrics.state.is_leader() {
            return Some(Duration::ZERO);
        }
        Some(
            self.env()
                .context
                .now()
                .saturating_duration_since(*metrics.last_quorum_acked?),
        )
    }

    /// Whether openraft is about to refuse proposals for lack of acknowledgements.
    fn is_lease_ending(&self, metrics: &Metrics) -> bool {
        self.acknowledged_ago_in(metrics) > Some(self.cadence().lease / 2)
    }

    /// Makes up for the heartbeats that a coalesced group has left out.
    async fn renew_lease(&self, raft: &GodwitRaft, wake: Wake) {
        let cadence = self.cadence();
        let _local = (wake == Wake::Proposal && cadence.is_coalesced()).then(|| cadence.renew_locally());
        let before = self.see(|metrics| metrics.last_quorum_acked);
        drop(raft.trigger().heartbeat().await);
        let wait = raft.wait(Some(cadence.heartbeat * 2));
        let is_renewed = |now: &Metrics| now.last_quorum_acked != before || !self.is_lease_ending(now);
        if wait
            .metrics(is_renewed, "a quorum's acknowledgement")
            .await
            .is_err()
        {
            // The core may be stuck on its disk, which keepalives must not hide.
            cadence.go_direct();
        }
    }

    /// Hands the match indexes of a hibernating leader to [`Probes`]; whether they cover every voter.
    fn restore_progress(&self, last: &Metrics) -> bool {
        let (Some(progress), Some(applied)) = (&last.replication, last.last_applied) else {
            return false;
        };
        let has_all = |member: &u64| progress.get(member) == Some(&Some(applied));
        for member in progress
            .keys()
            .filter(|member| **member != last.id && has_all(member))
        {
            self.probes().record(*member, *last.vote.leader_id(), applied);
        }
        let mut voters = last.membership_config.membership().voter_ids();
        voters.all(|voter| has_all(&voter))
    }

    async fn acquire(self: &Arc<Self>, wake: Wake) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        let core = self.started(wake).await?;
        if self.cadence().was_kept_alive() && self.see(|metrics| self.is_lease_ending(metrics)) {
            Box::pin(self.renew_lease(&core, wake)).await;
        }
        Ok(core)
    }

    async fn started(self: &Arc<Self>, wake: Wake) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        loop {
            let turn = self.users.read().await;
            match &*self.read() {
                State::Running(running) => {
                    return Ok(InUse {
                        raft: running.raft.clone(),
                        _turn: turn,
                    });
                }
                State::Stopped(last) => last.running_state.clone()?,
            }
            drop(turn);
            // To the end, even if whoever needs it goes away: there must never be a second one.
            let starting = self.env().spawn(self.clone().start_again(wake));
            starting.await.map_err(|_| Fatal::Panicked)??;
        }
    }

    async fn start_again(self: Arc<Self>, wake: Wake) -> Result<(), Fatal<TypeConfig>> {
        let _switch = self.switch.lock().await;
        let last = match &*self.read() {
            State::Running(_) => return Ok(()),
            State::Stopped(last) => last.clone(),
        };
        last.running_state.clone()?;
        if self.closing.is_cancelled() {
            return Err(Fatal::Stopped);
        }
        let leads_on = last.current_leader == Some(last.id);
        let is_restored = leads_on && wake == Wake::Proposal && self.restore_progress(&last);
        let started = self.parts.start(leads_on).await;
        let running = started.inspect_err(|fatal| {
            self.set(State::Stopped(Arc::new(Metrics {
                running_state: Err(fatal.clone()),
                ..(*last).clone()
            })));
            self.parts.activity.note_stop(self.parts.group());
        })?;
        self.note_start();
        let raft = &running.raft;
        let lease_over = self.times().heard_by_last.map(|heard| heard + self.parts.lease);
        let wait = lease_over.map(|over| over.saturating_duration_since(self.env().context.now()));
        match wait.filter(|wait| !wait.is_zero()) {
            Some(wait) => self.no_vote_for(raft, wait),
            None => raft.runtime_config().elect(true),
        }
        // openraft has a leader refuse what is proposed until a quorum has answered it.
        let waits_for_quorum = leads_on && !is_alone(&last);
        if waits_for_quorum && !is_restored {
            drop(raft.trigger().heartbeat().await);
        }
        let is_ready = |now: &Metrics| {
            now.vote > last.vote
                || now.vote == last.vote && (!waits_for_quorum || now.last_quorum_acked.is_some())
        };
        let wait = raft.wait(Some(self.parts.lease));
        // Whatever is wrong, whoever uses it hears of it.
        drop(wait.metrics(is_ready, "what the last core knew").await);
        self.set(State::Running(running));
        Ok(())
    }

    /// Stops the core until somebody needs it, unless it is being used or what it published last is no reason to. Whether it
    /// has stopped, now or before.
    pub(crate) async fn stop_for_a_while(self: &Arc<Self>, may: impl FnOnce(&Metrics) -> bool) -> bool {
        let Ok(switch) = self.switch.clone().try_lock_owned() else {
            return false;
        };
        let running = {
            let Ok(_alone) = self.users.try_write() else {
                return false;
            };
            let running = match &*self.read() {
                State::Running(running) => running.clone(),
                State::Stopped(last) => return last.running_state.is_ok() && may(last),
            };
            let last = running.raft.metrics().borrow_watched().clone();
            if last.running_state.is_err() || !may(&last) {
                return false;
            }
            self.set(State::Stopped(Arc::new(last)));
            running.ended.cancel();
            running
        };
        let core = self.clone();
        // To the end, whoever waits for it: the next core must not start before.
        let stopping = self.env().spawn(async move {
            core.end(running).await;
            drop(switch);
        });
        stopping.await.is_ok()
    }

    /// Stops a core and waits until nothing acts for it any more. It has still done what had reached it: applied entries,
    /// which openraft does not wait for, and appended some, which the next core takes for durable.
    async fn end(&self, running: Running) {
        drop(running.raft.shutdown().await);
        let settled = async {
            running.applying.closed().await;
            self.parts.log.settled().await;
        };
        self.closing.run_until_cancelled(settled).await;
        let mut last = running.raft.metrics().borrow_watched().clone();
        if matches!(last.running_state, Err(Fatal::Stopped)) {
            last.running_state = Ok(());
            // It says there that it has shut down, and here what it was.
            last.state = running.raft.server_metrics().borrow_watched().state;
        }
        self.set(State::Stopped(Arc::new(last)));
        let mut times = self.times();
        times.heard_by_last = times.heard;
        // What a leader says from now on may be what starts the next core.
        self.speaker.send_replace(None);
        self.parts.activity.note_stop(self.parts.group());
    }

    /// Stops the core for good.
    pub(crate) async fn close(&self) -> Result<(), tokio::task::JoinError> {
        self.closing.cancel();
        // It may just be starting, or stopping.
        let _switch = self.switch.lock().await;
        self.parts.activity.note_stop(self.parts.group());
        if let Some(raft) = self.if_running() {
            let stopped = raft.shutdown().await;
            // What feeds the core would hold this replica for as long as the stream from its leader's host lasts. Not
            // before: who is given up while it waits for the core's end leaves openraft without one that ever hears of it.
            self.ended().cancel();
            return stopped;
        }
        let mut state = self.state.write().expect("no panic under this lock");
        if let State::Stopped(last) = &mut *state {
            let last = Arc::make_mut(last);
            last.running_state = last.running_state.clone().and(Err(Fatal::Stopped));
        }
        Ok(())
    }

    /// The core if it runs. It may be stopped at any moment.
    pub(crate) fn if_running(&self) -> Option<Arc<GodwitRaft>> {
        match &*self.read() {
            State::Running(running) => Some(running.raft.clone()),
            State::Stopped(_) => None,
        }
    }

    /// Cancelled when the core that runs is stopped; at once if none does.
    pub(crate) fn ended(&self) -> CancellationToken {
        match &*self.read() {
            State::Running(running) => running.ended.clone(),
            State::Stopped(_) => {
                let ended = CancellationToken::new();
                ended.cancel();
                ended
            }
        }
    }

    /// Looks at what the core published last.
    pub(crate) fn see<T>(&self, look: impl FnOnce(&Metrics) -> T) -> T {
        let state = self.read();
        match &*state {
            State::Running(running) => {
                let metrics = running.raft.metrics();
                drop(state);
                look(&metrics.borrow_watched())
            }
            State::Stopped(last) => {
                let last = last.clone();
                drop(state);
                look(&last)
            }
        }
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
        let of = |leader: Option<u64>, term| (leader == Some(self.parts.replica)).then_some(term);
        match &*self.read() {
            State::Running(running) => {
                // These are published before the others, and tell of a change: see `RaftHost::leaderships`.
                let metrics = running.raft.server_metrics();
                let metrics = metrics.borrow_watched();
                of(metrics.current_leader, metrics.vote.leader_id().term)
            }
            State::Stopped(last) => of(last.current_leader, last.vote.leader_id().term),
        }
    }

    /// Why the core gave up, if it did.
    pub(crate) fn failure(&self) -> Option<String> {
        let reason = |running: &Result<(), Fatal<TypeConfig>>| match running {
            Ok(()) | Err(Fatal::Stopped) => None,
            Err(fatal) => Some(fatal.to_string()),
        };
        let mut metrics = match &*self.read() {
            State::Running(running) => running.raft.metrics(),
            State::Stopped(last) => return reason(&last.running_state),
        };
        let said = metrics.borrow_and_update().running_state.clone();
        match said {
            // A core that panics says nothing any more; one that is stopped says so first.
            Ok(()) => match metrics.changed().now_or_never() {
                Some(Err(_)) => Some("its core has broken down".to_owned()),
                _ => None,
            },
            Err(_) => reason(&said),
        }
    }

    /// Notes that the leader of a vote spoke just now.
    pub(crate) fn heard(&self, leader: &Vote) {
        let now = self.env().context.now();
        let mut times = self.times();
        times.heard = Some(now);
        let said = Some((leader.leader_id().term, leader.leader_id().node_id));
        // One that was deposed may not know it yet.
        self.speaker.send_if_modified(|speaker| {
            let is_later = *speaker < said;
            *speaker = said.max(*speaker);
            is_later
        });
    }

    /// Accepts a keepalive, if this core has had an append or a heartbeat from that leader.
    pub(crate) fn keep_alive(&self, leader: LeaderId) -> bool {
        let is_known = *self.speaker.borrow() == Some((leader.term, leader.node_id));
        if is_known {
            self.times().heard = Some(self.env().context.now());
        }
        is_known
    }

    /// Whether a leader was heard less than `length` ago.
    pub(crate) fn has_heard_within(&self, length: Duration) -> bool {
        self.last_heard()
            .is_some_and(|heard| self.env().context.now() < heard + length)
    }

    /// Whether a leader has spoken lately, and since this core was started: otherwise it may be gone.
    fn has_spoken(&self, leader: u64) -> bool {
        self.has_heard_within(self.cadence().heartbeat * 2)
            && self
                .speaker
                .borrow()
                .is_some_and(|(_, speaker)| speaker == leader)
    }

    /// Whether others may be sent to one that is said to lead; a leader knows to whom it hands over.
    pub(crate) fn vouches_for(&self, leader: u64) -> bool {
        let leads_itself = self.see(|metrics| metrics.current_leader) == Some(self.parts.replica);
        leads_itself || self.has_spoken(leader)
    }

    /// Waits until this replica leads, and others answer it, or has heard from who does; `None` if this core ends before.
    pub(crate) async fn any_leader(&self) -> Option<u64> {
        let mut metrics = self.if_running()?.metrics();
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
        self.times().heard
    }

    /// Whether this replica may vote: for a lease after it has heard from a leader, a core that was started since may not.
    pub(crate) fn may_vote(&self) -> bool {
        let votes_from = self.times().votes_from;
        votes_from.is_none_or(|from| self.env().context.now() >= from)
    }

    /// Whether this replica may vote or campaign in a leadership transfer. One woken from hibernation need
    /// not wait out the lease: the leader gives it up before it orders a transfer (Raft dissertation, 4.2.3).
    pub(crate) fn may_join_transfer(&self) -> bool {
        self.may_vote() || self.times().heard_by_last.is_some()
    }

    /// Keeps a leader's core from being made to speak for as long as the answer is held.
    pub(crate) fn quiet(&self) -> Quiet<'_> {
        self.is_quiet.store(true, Ordering::Relaxed);
        Quiet(&self.is_quiet)
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.is_quiet.load(Ordering::Relaxed)
    }

    /// Counts as being used just now.
    pub(crate) fn note_use(&self) {
        let now = self.env().context.uptime();
        self.times().used = now;
    }

    /// Whether somebody holds the core just now.
    pub(crate) fn is_held(&self) -> bool {
        self.users.try_write().is_err()
    }

    /// For how long nobody has used the core.
    pub(crate) fn unused_for(&self) -> Duration {
        let now = self.env().context.uptime();
        now.saturating_sub(self.times().used)
    }

    /// Whether the leader should be asked to speak: once, if it has not since the core was started.
    pub(crate) fn takes_question(&self) -> bool {
        let mut times = self.times();
        self.speaker.borrow().is_none() && !std::mem::replace(&mut times.has_asked_since_start, true)
    }
}
