//! One group's replica on this host: proposing, leadership, and what is known about the group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::errors::{ClientWriteError, Fatal, ForwardToLeader, InitializeError, RaftError};
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::ProgressResponder;
use placement::{HostId, ReplicaId, ShardId};

use crate::convert;
use crate::core::{InUse, Metrics};
use crate::env::Env;
use crate::host::{RaftHost, Registered};
use crate::machine::{MachineFault, Response};
use crate::peer::COMMAND_BYTES_MAX;
use crate::snapshot::transfers::SnapshotProgress;
use crate::state_machine::Urgency;
use crate::types::{Command, ConfStamp, LeaderId, LogId, Membership, Position, TypeConfig};

/// How long the first members of a group may take to become durable.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a command was not applied, as far as is known.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// It was not proposed: another replica leads.
    #[error("not the leader (it is {leader:?})")]
    NotLeader {
        /// The leader's replica and host, as far as they are known.
        leader: Option<(ReplicaId, HostId)>,
    },
    /// It was proposed, and may or may not take effect.
    #[error("unknown outcome: {0}")]
    Unknown(String),
    /// It was not proposed: the replica has stopped, or the command is longer than [`COMMAND_BYTES_MAX`].
    #[error("not proposed: {0}")]
    Stopped(String),
}

impl ProposeError {
    pub(crate) fn stopped(reason: impl ToString) -> Self {
        Self::Stopped(reason.to_string())
    }
}

/// How far one replica has come, as its leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The last entry that is durable there; `None` before the first.
    pub matched: Option<u64>,
    /// When it last acknowledged the leader; `None` if not in this term. There is nothing to acknowledge while the group
    /// hibernates.
    pub acknowledged_ago: Option<Duration>,
    /// How far the snapshot has come that is on its way there.
    pub snapshot: Option<SnapshotProgress>,
    /// About how large that snapshot is; 0 while it waits, or if that is not known.
    pub snapshot_bytes: u64,
}

/// What this replica knows about its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// This replica.
    pub replica: ReplicaId,
    /// The leader, as far as it is known.
    pub leader: Option<ReplicaId>,
    /// The current term.
    pub term: u64,
    /// The voters of each configuration in force, as committed and applied here: one, or two during a joint change.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// The members without a vote.
    pub learners: BTreeSet<ReplicaId>,
    /// Every member's host.
    pub hosts: BTreeMap<ReplicaId, HostId>,
    /// The index of the entry that set this membership.
    pub membership_index: Option<u64>,
    /// The decision behind the last applied membership.
    pub stamp: ConfStamp,
    /// The last entry in this replica's log.
    pub last_index: Option<u64>,
    /// The last entry that was purged from this replica's log; a member that lacks it needs a snapshot.
    pub purged_index: Option<u64>,
    /// The last entry applied here.
    pub applied: Option<Position>,
    /// On the leader: how far each replica has come.
    pub progress: BTreeMap<ReplicaId, ReplicaProgress>,
    /// Why the replica stopped, if it did.
    pub stopped: Option<String>,
}

/// When followers learn that an entry is committed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Announce {
    AtOnce,
    Lazily,
}

/// A handle to a group's replica on this host.
#[derive(Clone)]
pub struct Group {
    id: ShardId,
    host: RaftHost,
    registered: Arc<Registered>,
}

impl Group {
    pub(crate) fn new(id: ShardId, host: RaftHost, registered: Arc<Registered>) -> Self {
        Self { id, host, registered }
    }

    /// The shard that this group replicates.
    pub fn id(&self) -> ShardId {
        self.id
    }

    /// This host's replica.
    pub fn replica(&self) -> ReplicaId {
        ReplicaId(self.registered.replica)
    }

    /// Makes the first members of a group that has none; a group that has some is left as it is. They are durable here
    /// when this returns: openraft answers before, and a host that lost them would never be asked again.
    pub fn initialize<'f>(
        &'f self,
        members: &'f BTreeMap<ReplicaId, HostId>,
    ) -> BoxFuture<'f, Result<(), ProposeError>> {
        Box::pin(async move {
            let members = convert::nodes(members);
            let core = self.core().await.map_err(ProposeError::stopped)?;
            match self.scoped(core.initialize(members)).await {
                Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => self.first_flush().await,
                Err(RaftError::APIError(e)) => Err(ProposeError::Stopped(e.to_string())),
                Err(RaftError::Fatal(e)) => Err(ProposeError::Stopped(e.to_string())),
            }
        })
    }

    /// Waits until something of the log is durable.
    async fn first_flush(&self) -> Result<(), ProposeError> {
        let flushed = self.registered.cell.flushed_to(0);
        match tokio::time::timeout(FLUSH_TIMEOUT, flushed).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(e)) => Err(ProposeError::Stopped(e.to_string())),
            Err(_) => Err(ProposeError::Unknown(
                "the first members are not durable yet".into(),
            )),
        }
    }

    /// Commits and applies a command, and returns the machine's answer.
    pub async fn propose(&self, command: Bytes) -> Result<(Position, Response), ProposeError> {
        self.propose_fenced(command, None, Announce::AtOnce).await
    }

    /// The same, but only if this replica still leads in `term`: a deposed leader's command is never proposed.
    pub async fn propose_in_term(
        &self,
        command: Bytes,
        term: u64,
    ) -> Result<(Position, Response), ProposeError> {
        self.propose_fenced(command, Some(term), Announce::AtOnce).await
    }

    /// As [`Self::propose`], or with a `term` as [`Self::propose_in_term`], for a command that nothing but
    /// reads waits for on followers. They may apply it up to a heartbeat later, which saves two messages each.
    pub async fn propose_data(
        &self,
        command: Bytes,
        term: Option<u64>,
    ) -> Result<(Position, Response), ProposeError> {
        self.propose_fenced(command, term, Announce::Lazily).await
    }

    fn propose_fenced(
        &self,
        command: Bytes,
        term: Option<u64>,
        announce: Announce,
    ) -> BoxFuture<'_, Result<(Position, Response), ProposeError>> {
        Box::pin(async move {
            // Once in the log it would be sent to the others again and again, and break their streams each time.
            if command.len() > COMMAND_BYTES_MAX {
                let bytes = command.len();
                let reason = format!("a command of {bytes} bytes, where {COMMAND_BYTES_MAX} are allowed");
                return Err(ProposeError::Stopped(reason));
            }
            if self.is_withdrawn() {
                return Err(ProposeError::NotLeader { leader: None });
            }
            let core = self.registered.core.for_proposal().await;
            let core = core.map_err(ProposeError::stopped)?;
            if announce == Announce::AtOnce {
                self.registered.core.cadence().go_direct();
            }
            if !self.host.lease_gap().is_zero() {
                Box::pin(self.outlast_lease_gap(&core)).await;
                if self.is_withdrawn() {
                    return Err(ProposeError::NotLeader { leader: None });
                }
            }
            let (responder, result) =
                ProgressResponder::<TypeConfig, ClientWriteResult<TypeConfig>>::complete_only();
            let mut request = core.write(Command(command)).responder(responder);
            if let Some(term) = term {
                request = request.with_leader(LeaderId {
                    term,
                    node_id: self.registered.replica,
                });
            }
            let began = self.host.transfers().uptime();
            request.await.map_err(ProposeError::stopped)?;
            match result.await {
                Ok(Ok(written)) => {
                    self.host
                        .transfers()
                        .note_commit(began, &self.registered.usual_latency);
                    let at = Position {
                        term: written.log_id.committed_leader_id().term,
                        index: written.log_id.index(),
                    };
                    Ok((at, written.data))
                }
                Ok(Err(ClientWriteError::ForwardToLeader(to))) => Err(ProposeError::NotLeader {
                    leader: self.other_leader(&to),
                }),
                Ok(Err(e)) => Err(ProposeError::Unknown(e.to_string())),
                Err(_) => Err(ProposeError::Unknown(
                    "the replica stopped before it answered".into(),
                )),
            }
        })
    }

    /// Who leads instead of this replica: during a transfer its target, which is about to. Nobody who has said nothing since this
    /// replica was woken: whoever asks here may have found that one silent.
    pub(crate) fn other_leader(&self, forward: &ForwardToLeader<TypeConfig>) -> Option<(ReplicaId, HostId)> {
        let named = forward.leader_id.zip(forward.leader_node.as_ref());
        let named = named.map(|(replica, member)| (ReplicaId(replica), HostId(member.host)));
        named
            .or_else(|| self.leader_with_host())
            .filter(|(replica, _)| *replica != self.replica() && self.registered.core.vouches_for(replica.0))
    }

    /// Stands for election now instead of waiting for its time; without effect where another is known to lead.
    pub async fn campaign(&self) {
        // A replica that has stopped does not campaign.
        if self.leader().is_none()
            && let Ok(core) = self.core().await
        {
            drop(core.trigger().elect(true).await);
        }
    }

    /// Waits until this replica leads or has heard from who does; `None` if that takes longer than `timeout`.
    pub async fn wait_for_leader(&self, timeout: Duration) -> Option<ReplicaId> {
        if self.is_withdrawn() {
            return None;
        }
        let _core = self.core().await.ok()?;
        self.demand_leader();
        let core = self.registered.core.clone();
        let waiting = self.scoped(async move { core.any_leader().await });
        tokio::time::timeout(timeout, waiting).await.ok()?.map(ReplicaId)
    }

    /// The leader, as far as it is known.
    pub fn leader(&self) -> Option<ReplicaId> {
        let leader = self.registered.core.see(|metrics| metrics.current_leader);
        leader.map(ReplicaId)
    }

    /// Whether this replica leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.replica())
    }

    /// The term in which this replica leads, as far as it knows; `None` when it does not.
    pub fn leading_term(&self) -> Option<u64> {
        self.registered.core.leading_term()
    }

    /// Waits until this replica knows that it does not lead. Does not wake a hibernating group.
    pub async fn leadership_ended(&self) {
        let mut changes = self.raft_host().leaderships();
        while self.leading_term().is_some() && changes.changed().await.is_ok() {}
    }

    /// The term in which this replica leads, once it has applied every entry of earlier leaders.
    pub fn established_term(&self) -> Option<u64> {
        let term = self.leading_term()?;
        let applied = self.registered.cell.position().0?;
        let own = LeaderId {
            term,
            node_id: self.registered.replica,
        };
        (*applied.committed_leader_id() == own).then_some(term)
    }

    /// Waits until there is an [established term](Self::established_term); `None` if the replica stops first.
    pub async fn await_established_term(&self) -> Option<u64> {
        let mut metrics = self.core().await.ok()?.metrics();
        loop {
            if let Some(term) = self.established_term() {
                return Some(term);
            }
            openraft::async_runtime::WatchReceiver::changed(&mut metrics)
                .await
                .ok()?;
        }
    }

    /// The leader's host, as far as it is known.
    pub fn leader_host(&self) -> Option<HostId> {
        self.leader_with_host().map(|(_, host)| host)
    }

    pub(crate) fn leader_with_host(&self) -> Option<(ReplicaId, HostId)> {
        self.registered.core.leader_with_host()
    }

    /// Whether this replica has a vote in every configuration in force. A new replica knows of none.
    pub fn is_voter(&self) -> bool {
        self.registered.core.see(|metrics| {
            let configs = metrics.membership_config.membership().get_joint_config();
            !configs.is_empty()
                && configs
                    .iter()
                    .all(|voters| voters.contains(&self.registered.replica))
        })
    }

    /// The last entry of this replica's log that it knows to be committed, or 0.
    pub fn commit_index(&self) -> u64 {
        self.registered
            .core
            .see(|metrics| metrics.local_committed.map_or(0, |id| id.index()))
    }

    /// What this replica knows about its group.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.registered.core.see(Metrics::clone);
        // The applied membership and its stamp come from one moment; the metrics may be a little ahead.
        let mark = self.registered.cell.mark();
        let membership = mark.membership.membership();
        let hosts = hosts_of(membership);
        let configs = membership.get_joint_config().iter();
        GroupStatus {
            replica: self.replica(),
            leader: metrics.current_leader.map(ReplicaId),
            term: metrics.current_term,
            voters: configs
                .map(|voters| voters.iter().copied().map(ReplicaId).collect())
                .collect(),
            learners: membership.non_write_voter_ids().map(ReplicaId).collect(),
            progress: self.progress(&metrics),
            hosts,
            membership_index: mark.membership.log_id().map(|id| id.index()),
            stamp: mark.stamp,
            last_index: metrics.last_log_index,
            purged_index: metrics.purged.map(|id| id.index()),
            applied: mark.applied.map(|id| Position {
                term: id.committed_leader_id().term,
                index: id.index(),
            }),
            stopped: metrics.running_state.err().map(|e| e.to_string()),
        }
    }

    fn progress(&self, metrics: &Metrics) -> BTreeMap<ReplicaId, ReplicaProgress> {
        let Some(replication) = &metrics.replication else {
            return BTreeMap::new();
        };
        let acknowledged = |replica: u64| {
            let at = metrics.heartbeat.as_ref()?.get(&replica).copied()??;
            Some(openraft_rt::Instant::elapsed(&*at))
        };
        let of = |(replica, matched): (&u64, &Option<LogId>)| {
            let progress = ReplicaProgress {
                matched: matched.map(|id| id.index()),
                acknowledged_ago: acknowledged(*replica),
                snapshot: self.host.transfers().progress(self.id.0, *replica),
                snapshot_bytes: self.host.transfers().expected_bytes(self.id.0, *replica),
            };
            (ReplicaId(*replica), progress)
        };
        replication.iter().map(of).collect()
    }

    /// Why this replica gave up, if it did: its log or its state could not be written or read, or its core broke down.
    pub fn failure(&self) -> Option<String> {
        self.registered.core.failure()
    }

    /// Whether this replica is silent and runs no timer, since nobody has used its group for a while.
    pub fn hibernates(&self) -> bool {
        self.registered.core.hibernates()
    }

    /// Makes the applied state durable, so that a restart replays little.
    ///
    /// # Errors
    /// When it is closed or its disk failed.
    pub async fn checkpoint(&self, urgency: Urgency) -> Result<(), MachineFault> {
        self.registered.cell.checkpoint(urgency).await.map(|_| ())
    }

    /// As [`Self::checkpoint`], for a caller that serves many replicas.
    ///
    /// # Errors
    /// Also [`MachineFault::Busy`], at once, while the replica is occupied with a merge, a split or a snapshot.
    pub async fn try_checkpoint(&self, urgency: Urgency) -> Result<(), MachineFault> {
        self.registered.cell.try_checkpoint(urgency).await.map(|_| ())
    }

    /// Runs a blocking job that writes the machine's file. Checkpoints, snapshot installs and closing wait for it.
    ///
    /// # Errors
    /// When the replica is closed.
    pub async fn write_exclusively<T: Send + 'static>(
        &self,
        urgency: Urgency,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, MachineFault> {
        self.registered.cell.write_exclusively(urgency, job).await
    }

    /// Bytes applied since the last checkpoint.
    pub fn dirty_bytes(&self) -> u64 {
        self.registered.cell.machine().dirty_bytes()
    }

    /// Stops the replica, to the end even if whoever waits for it goes away.
    pub(crate) async fn stop(&self) {
        self.registered.fence.close();
        let registered = self.registered.clone();
        let stopping = self.host.env().spawn(async move {
            let stopped = registered.core.close().await;
            registered.cell.close().await;
            stopped
        });
        if let Err(e) = stopping.await.and_then(std::convert::identity) {
            tracing::warn!(group = %self.id, error = %e, "a replica did not stop cleanly");
        }
    }

    /// The replica's core, woken if the group was hibernating.
    pub(crate) async fn core(&self) -> Result<InUse<'_>, Fatal<TypeConfig>> {
        self.registered.core.running().await
    }

    /// The same for work that does not keep the group from hibernating afterwards, such as shortening its log.
    pub(crate) async fn core_for_upkeep(&self) -> Result<InUse<'_>, ProposeError> {
        let core = self.registered.core.for_upkeep().await;
        core.map_err(ProposeError::stopped)
    }

    pub(crate) fn registered(&self) -> &Arc<Registered> {
        &self.registered
    }

    pub(crate) fn raft_host(&self) -> &RaftHost {
        &self.host
    }

    pub(crate) fn env(&self) -> &Env {
        self.host.env()
    }

    pub(crate) fn scoped<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        self.env().context.scope(call)
    }
}

pub(crate) fn hosts_of(membership: &Membership) -> BTreeMap<ReplicaId, HostId> {
    membership
        .nodes()
        .map(|(id, member)| (ReplicaId(*id), HostId(member.host)))
        .collect()
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group")
            .field("id", &self.id)
            .field("replica", &self.replica())
            .finish_non_exhaustive()
    }
}
