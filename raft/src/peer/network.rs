//! openraft's network: one sender for each (group, target replica), all on the target host's links.
//!
//! Appends are pipelined: up to [`IN_FLIGHT_MAX`] travel before the first reply. They are queued in order and the
//! peer feeds them to its replica in order. Heartbeats and votes overtake them.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
    RaftNetworkFactory,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use storage::log::{LogGroup, LogHub};
use storage::seeded_bug;
use tokio::sync::oneshot;

use super::CallError;
use super::Link;
use super::Peers;
use super::pipeline::{last_of, pipeline};
use super::route::{Route, Slot};
use crate::cadence::Cadence;
use crate::convert;
use crate::election_pause;
use crate::lease::fence::Fence;
use crate::lease::state::Leader;
use crate::local_acks::LocalAcks;
use crate::log_store::Told;
use crate::meter::Usage;
use crate::proto;
use crate::proto::message::Body;
use crate::snapshot::catch_up::{CatchUp, LOG_FILL_MAX, OwnHost};
use crate::snapshot::send;
use crate::snapshot::transfers::Transfers;
use crate::state_machine::{Cell, RaftSnapshot, SnapshotContent};
use crate::types::{Member, TypeConfig, Vote};

/// Appends to one replica that travel at once.
const IN_FLIGHT_MAX: usize = 32;

type RpcError = RPCError<TypeConfig>;
/// A call that is queued, or why it is not.
type StartedCall = Result<oneshot::Receiver<Result<Body, CallError>>, CallError>;

/// Which of a replica's queues an append takes at the receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// In order behind earlier appends.
    Append,
    /// At once: it carries no entries.
    Heartbeat,
}

/// Makes senders for one group.
#[derive(Clone)]
pub(crate) struct NetworkFactory {
    pub(crate) peers: Peers,
    pub(crate) group: u64,
    pub(crate) replica: u64,
    pub(crate) cell: Arc<Cell>,
    pub(crate) told: Arc<Told>,
    pub(crate) fence: Arc<Fence>,
    pub(crate) local_acks: Arc<LocalAcks>,
    pub(crate) cadence: Arc<Cadence>,
    /// How long a reply may take before its stream is given up.
    pub(crate) reply_timeout: Duration,
    pub(crate) transfers: Transfers,
    pub(crate) log: LogHub,
    /// Entries that stay in the log behind a snapshot.
    pub(crate) keep_entries: u64,
}

impl NetworkFactory {
    fn sender(&self, target: u64, member: &Member, lane: Lane) -> Sender {
        Sender {
            peers: self.peers.clone(),
            link: self.peers.link(member.host),
            route: Route::new(self.peers.clone(), member.host),
            host: member.host,
            group: self.group,
            from: self.replica,
            to: target,
            lane,
            cell: self.cell.clone(),
            told: self.told.clone(),
            fence: self.fence.clone(),
            local_acks: self.local_acks.clone(),
            cadence: self.cadence.clone(),
            reply_timeout: self.reply_timeout,
            transfers: self.transfers.clone(),
            log: self.log.clone(),
            keep_entries: self.keep_entries,
            under_way: Mutex::default(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Sender;

    async fn new_client(&mut self, target: u64, member: &Member) -> Sender {
        self.sender(target, member, Lane::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, member: &Member) -> Sender {
        self.sender(target, member, Lane::Heartbeat)
    }
}

/// Sends one group's messages to one replica.
pub(crate) struct Sender {
    peers: Peers,
    link: Link,
    route: Route,
    host: u64,
    group: u64,
    from: u64,
    to: u64,
    lane: Lane,
    cell: Arc<Cell>,
    told: Arc<Told>,
    fence: Arc<Fence>,
    local_acks: Arc<LocalAcks>,
    cadence: Arc<Cadence>,
    reply_timeout: Duration,
    transfers: Transfers,
    log: LogHub,
    keep_entries: u64,
    /// A snapshot between two of its rounds. Never locked: openraft wants a sender that is `Sync`.
    under_way: Mutex<Option<send::OpenCopy>>,
}

impl Sender {
    fn message(&self, body: Body) -> proto::Message {
        proto::Message {
            call: 0,
            group: self.group,
            from_replica: self.from,
            to_replica: self.to,
            body: Some(body),
        }
    }

    async fn append_reply(
        &self,
        slot: Slot<'_>,
        reply: StartedCall,
        last: Option<crate::types::LogId>,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let reply = reply.map_err(rpc_error)?;
        let reply = {
            let _bulk = slot.is_bulk().then(|| self.cadence.count_bulk());
            // openraft purges nothing that a stream has yet to send, so a slow member could fill the disk.
            let fills_wal = || last <= self.cell.position().0 && self.log.is_overfull();
            slot.link()
                .wait_after_delivery(reply, self.reply_timeout, fills_wal)
                .await
        };
        if self.lane == Lane::Append && matches!(reply, Err(CallError::Unreachable { .. })) {
            // Otherwise every group that is led here would retry ten times a second while a host is down.
            drop(Box::pin(tokio::time::timeout(self.reply_timeout, slot.link().connected())).await);
        }
        append_result(reply.map_err(rpc_error)?)
    }

    /// Queues an append or a heartbeat; `None` if it is acknowledged locally instead.
    fn start_append(
        &self,
        slot: &Slot<'_>,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<StartedCall> {
        let body = match self.lane {
            Lane::Append => {
                let append = self.with_first_entry(append_to_proto(request));
                if append.prev.is_none()
                    && !append.entries.is_empty()
                    && let Err(withheld) = self.check_start()
                {
                    return Some(Err(withheld));
                }
                Body::Append(append)
            }
            Lane::Heartbeat
                if self.cadence.is_renewing() && self.link.responds_within(self.cadence.lease) =>
            {
                self.local_acks.note_local_answer();
                return None;
            }
            Lane::Heartbeat if self.cadence.is_muted(request.vote.leader_id().term) => {
                let reason = "the leader hibernates, or has no quorum".to_owned();
                return Some(Err(CallError::Unreachable {
                    host: self.host,
                    reason,
                }));
            }
            Lane::Heartbeat => Body::Heartbeat(append_to_proto(request)),
        };
        let (link, message) = (slot.link(), self.message(body));
        if placement::ShardId(self.group).is_placement() || self.cell.is_voter(self.to) {
            return Some(link.start(message));
        }
        // A new replica that is filled from the log gets its beginning, and then what lies far behind.
        let begins = request.prev_log_id.as_ref().is_none_or(|prev| prev.index() == 0);
        let usage = match begins || slot.is_catching_up() {
            true => Usage::Moves,
            false => Usage::Standbys,
        };
        Some(link.start_as(message, usage))
    }

    /// Whether the replica may be sent what it begins with: a snapshot, or the first entries.
    fn check_start(&self) -> Result<(), CallError> {
        let purged = self
            .log
            .group(LogGroup(self.from))
            .purged()
            .map(|(index, _)| index);
        match self.cell.withholds_start(self.to, purged, self.told.committed()) {
            false => Ok(()),
            true => Err(CallError::Unreachable {
                host: self.host,
                reason: "the log from before a split is still to be purged".to_owned(),
            }),
        }
    }

    /// Sends entry 0 along instead of building upon it. Each first member writes it under its own id, and
    /// would drop it at the conflict: if the leader were lost then, nobody would know the group's members.
    fn with_first_entry(&self, mut append: proto::Append) -> proto::Append {
        if append.prev.is_some_and(|prev| prev.index == 0)
            && let Ok(mut records) = self.log.group(LogGroup(self.from)).read(0..1, usize::MAX)
            && let Some(Ok(first)) = records.pop().map(|record| convert::decode_record(record.payload))
            && append.prev == Some(convert::log_id_to_proto(&first.log_id))
        {
            append.prev = None;
            append.entries.insert(0, convert::entry_to_proto(&first));
        }
        append
    }

    async fn ballot(&self, body: Body, timeout: Duration) -> Result<proto::BallotReply, RpcError> {
        match self
            .link
            .call(self.message(body), timeout)
            .await
            .map_err(rpc_error)?
        {
            Body::BallotReply(reply) => Ok(reply),
            other => Err(unexpected(other)),
        }
    }
}

fn rpc_error(error: CallError) -> RpcError {
    match error {
        CallError::Unreachable { .. } => Unreachable::new(&error).into(),
        CallError::Broken { .. } | CallError::Full { .. } => NetworkError::new(&error).into(),
    }
}

/// A reply of the wrong kind, or a refusal. The replica may not have been made yet, so this backs off and is retried.
fn unexpected(body: Body) -> RpcError {
    let reason = match body {
        Body::Refusal(refusal) => format!("refused: {}", refusal.detail),
        _ => "a reply of the wrong kind".to_owned(),
    };
    Unreachable::from_string(reason).into()
}

pub(crate) fn append_to_proto(request: &AppendEntriesRequest<TypeConfig>) -> proto::Append {
    proto::Append {
        vote: Some(convert::vote_to_proto(&request.vote)),
        prev: request.prev_log_id.as_ref().map(convert::log_id_to_proto),
        entries: request.entries.iter().map(convert::entry_to_proto).collect(),
        commit: request.leader_commit.as_ref().map(convert::log_id_to_proto),
    }
}

pub(crate) fn append_result(body: Body) -> Result<AppendResult<TypeConfig>, RpcError> {
    use proto::append_reply::Result as Reply;
    let Body::AppendReply(reply) = body else {
        return Err(unexpected(body));
    };
    match reply.result {
        Some(Reply::Flushed(id)) => Ok(Ok(Some(convert::log_id_from_proto(&id)))),
        Some(Reply::FlushedNone(_)) => Ok(Ok(None)),
        Some(Reply::Conflict(id)) => Ok(Err(AppendError::Conflict {
            log_id: convert::log_id_from_proto(&id),
            hint: reply
                .hint
                .map(|hint| ConflictHint::new(hint.ids.iter().map(convert::log_id_from_proto).collect())),
        })),
        Some(Reply::Higher(vote)) => Ok(Err(AppendError::HigherVote(convert::vote_from_proto(&vote)))),
        None => Err(NetworkError::from_string("an append reply of an unknown kind").into()),
    }
}

impl NetStreamAppend<TypeConfig> for Sender {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let sender = &*self;
        let start = move |request: AppendEntriesRequest<TypeConfig>| {
            let (last, leader) = (last_of(&request), Leader::from(request.vote.leader_id()));
            if let Some(commit) = &request.leader_commit {
                sender.told.note_committed(commit.index());
            }
            // Queued here, in the order of the input; only the waiting is concurrent.
            let slot = sender.route.occupy(&request);
            let reply = sender.start_append(&slot, &request);
            async move {
                let Some(reply) = reply else { return Ok(Ok(last)) };
                let replied = sender.append_reply(slot, reply, last).await;
                // Seeded bug B14: a replica that did not answer is counted among those that have the entries.
                if seeded_bug::is_on("B14") && replied.is_err() && sender.lane == Lane::Append {
                    return Ok(Ok(last));
                }
                if sender.fence.tracks_holders()
                    && sender.lane == Lane::Append
                    && let Ok(Ok(Some(matched))) = &replied
                {
                    Box::pin(sender.fence.admit_match(leader, sender.to, matched.index())).await;
                    // Reads at holders wait for the commit.
                    sender.cadence.go_direct();
                }
                replied
            }
        };
        let catch_up = CatchUp::new(self.transfers.clone(), self.group, self.to);
        let input = catch_up.held_back(input, self.lane, &*self);
        let input = input.then(move |request| sender.route.admit(request));
        let replies = pipeline(input, self.lane, self.cadence.clone(), IN_FLIGHT_MAX, start);
        // openraft waits for the replies of a closed stream, which would keep the replica's file open.
        let replies = replies.take_until(sender.cell.closed.cancelled()).boxed();
        async move {
            if sender.lane == Lane::Append {
                // Each retry for an unreachable member opens a stream.
                sender.cadence.until_awake().await;
            }
            Ok(replies)
        }
        .boxed()
    }
}

impl OwnHost for &Sender {
    fn is_exempt(&self) -> bool {
        self.log.fill() > LOG_FILL_MAX || self.cell.is_voter(self.to)
    }

    fn appended_bytes(&self) -> u64 {
        self.log.appended_bytes(LogGroup(self.from))
    }
}

impl NetVote<TypeConfig> for Sender {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        // The voter waits for its disk. openraft counts a late vote as long as the election lasts.
        let timeout = option.hard_ttl() * election_pause::LEASES_MAX;
        let asking = self.ballot(Body::Vote(ballot_to_proto(&rpc)), timeout);
        let reply = self.cell.closed.run_until_cancelled(asking).await;
        vote_response(&reply.ok_or_else(|| NetworkError::from_string("the replica is closed"))??)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let reply = self.ballot(Body::PreVote(ballot_to_proto(&rpc)), option.hard_ttl());
        vote_response(&reply.await?)
    }
}

fn vote_response(reply: &proto::BallotReply) -> Result<VoteResponse<TypeConfig>, RpcError> {
    Ok(VoteResponse {
        vote: convert::required_vote(reply.vote).map_err(NetworkError::from_string)?,
        vote_granted: reply.granted,
        last_log_id: reply.last.as_ref().map(convert::log_id_from_proto),
    })
}

fn ballot_to_proto(rpc: &VoteRequest<TypeConfig>) -> proto::Ballot {
    proto::Ballot {
        vote: Some(convert::vote_to_proto(&rpc.vote)),
        last: rpc.last_log_id.as_ref().map(convert::log_id_to_proto),
        leadership_transfer: rpc.leadership_transfer_from.is_some(),
    }
}

impl NetTransferLeader<TypeConfig> for Sender {
    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let body = Body::Transfer(proto::Transfer {
            from_leader: Some(convert::vote_to_proto(req.from_leader())),
            to_replica: *req.to_node_id(),
            last: req.last_log_id().map(convert::log_id_to_proto),
            only_asks: false,
        });
        match self
            .link
            .call(self.message(body), option.hard_ttl())
            .await
            .map_err(rpc_error)?
        {
            Body::TransferReply(reply) if reply.accepted => Ok(Ok(())),
            Body::TransferReply(reply) => Err(NetworkError::from_string(reply.reason).into()),
            other => Err(unexpected(other)),
        }
    }
}

impl NetSnapshot<TypeConfig> for Sender {
    type SnapshotData = SnapshotContent;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        sent: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.check_start()
            .map_err(|withheld| Unreachable::new(&withheld))?;
        // The view is opened now, so it may cover more than the metadata said: its own mark is sent along.
        let transfer = send::Outgoing {
            peers: self.peers.clone(),
            host: self.host,
            group: self.group,
            from: self.from,
            to: self.to,
            vote,
            cell: self.cell.clone(),
            told: self.told.clone(),
            transfers: self.transfers.clone(),
            log: self.log.clone(),
            known: sent.meta.last_log_id,
            keep_entries: self.keep_entries,
            outlives_term: false,
        };
        let under_way = self.under_way.get_mut().expect("it is never locked");
        let sending = self.cadence.until_awake().then(|()| transfer.bring(under_way));
        tokio::select! {
            sent = sending => sent,
            closed = cancel => Err(closed.into()),
        }
    }
}

impl NetBackoff<TypeConfig> for Sender {
    fn backoff(&self) -> Option<Backoff> {
        // A restarted host refuses for as long as it opens its replicas, which may be thousands.
        let pauses_ms = std::iter::repeat_n(100, 10).chain(std::iter::repeat(500));
        Some(Backoff::new(pauses_ms.map(Duration::from_millis)))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::try_join_all;
    use openraft::vote::RaftLeaderId;

    use super::*;
    use crate::Group;
    use crate::peer::incoming::append_reply;
    use crate::test_cluster::{Cluster, Direction, options, until};
    use crate::types::{LeaderId, LogId};

    /// A missing hint must not be taken for the hint of an empty log.
    #[test]
    fn a_conflict_keeps_its_hint_or_the_lack_of_one() {
        let id = |index| LogId::new(LeaderId::new(1, 1), index);
        for ids in [None, Some(vec![]), Some(vec![id(3), id(5)])] {
            let conflict = Err(AppendError::Conflict {
                log_id: id(9),
                hint: ids.map(ConflictHint::new),
            });
            assert_eq!(append_result(append_reply(conflict.clone())).unwrap(), conflict);
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn first_members_never_lose_their_membership() {
        let cluster = Cluster::open_hosts(3, |_, _| options()).await;
        cluster.hold(Some(Direction::Requests));
        cluster.delay(Duration::from_millis(50));
        let (groups, members) = (&cluster.groups, cluster.members());
        try_join_all(groups.iter().map(|group| group.initialize(&members)))
            .await
            .expect("a new group");
        until("all know the members", || {
            groups.iter().all(Group::is_voter).then_some(())
        })
        .await;
        cluster.hold(None);
        until("all apply", || {
            assert!(groups.iter().all(Group::is_voter));
            groups
                .iter()
                .all(|group| group.status().applied.is_some())
                .then_some(())
        })
        .await;
        cluster.end().await;
    }
}
