//! The incoming side: one stream from each peer, spread over the replicas of this host.
//!
//! Appends of one sender to one replica stay in order: each pair has a feed into openraft's pipelined receiver.
//! Whatever else may wait is answered by a task of its own, so a slow group holds up nobody. Tasks run in any
//! order, so a leader's messages wake and hibernate a replica as they are read.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::StreamExt;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use placement::HostId;
use storage::seeded_bug;
use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use wire::{Reader, Writer};

use super::link::SIGN_OF_LIFE;
use super::service::{absence, check, member};
use super::{MESSAGE_BYTES_MAX, batch};
use crate::confirm;
use crate::convert::{self, Malformed};
use crate::disk_health::{DiskHealth, HUNG, until_hung};
use crate::env::IoStream;
use crate::found;
use crate::handover::UNAPPLIED_MAX;
use crate::hibernation;
use crate::host::{Lookup, RaftHost, Registered};
use crate::keepalive;
use crate::lease::exchange;
use crate::proto;
use crate::proto::message::Body;
use crate::proto::refusal::Kind;
use crate::read::answer_read_index;
use crate::snapshot::receive::copy_state;
use crate::types::{TypeConfig, Vote};

/// Replies waiting to be sent on one stream.
const REPLIES_MAX: usize = 16 * 1024;
/// Appends of one sender waiting in front of one replica; a sender keeps fewer in flight.
const FEED_MAX: usize = 64;
/// Longer commands stay slices of the read buffer.
const DETACHED_BYTES_MAX: usize = 8 << 10;
/// A peer is given up that has said nothing for this long.
pub(super) const PATIENCE: Duration = Duration::from_secs(10);
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);

type Replies = mpsc::Sender<proto::Message>;

/// Serves one peer's stream, of which the first byte ([`wire::PEER_STREAM`]) was read, until it ends. A
/// stream is refused unless it names this cluster, this host and this protocol; while this host belongs to no cluster, every one is.
pub async fn serve_peer(host: &OnceLock<RaftHost>, stream: impl IoStream) {
    let (source, sink) = split(stream);
    let (mut reader, mut writer) = (
        Reader::new(source, MESSAGE_BYTES_MAX),
        Writer::new(sink, MESSAGE_BYTES_MAX),
    );
    match greet(host, &mut reader, &mut writer).await {
        Ok(Some((host, hello))) => {
            let ended = converse(&host, hello.from_host, reader, writer).await;
            tracing::debug!(peer = hello.from_host, reason = %ended, "stream of a peer ended");
            if !hello.is_bulk {
                host.peer_lost(hello.from_host);
            }
        }
        Ok(None) => {}
        Err(error) => tracing::debug!(%error, "a peer did not greet"),
    }
}

/// Which host calls, once it is known to mean this one; `None` if it was refused.
async fn greet(
    host: &OnceLock<RaftHost>,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> io::Result<Option<(RaftHost, proto::Hello)>> {
    let hello: Option<proto::Hello> = tokio::time::timeout(GREETING_TIMEOUT, reader.next()).await??;
    let checked = member(host).and_then(|host| check(&host, hello).map(|hello| (host, hello)));
    let refused = checked.as_ref().err().map(|status| status.message().to_owned());
    let reply = proto::HelloReply {
        refused: refused.unwrap_or_default(),
        lease_ms: host
            .get()
            .map_or(0, |host| host.options().lease().as_millis() as u64),
    };
    writer.push(&reply).await?;
    writer.send().await?;
    Ok(checked.ok())
}

/// Answers a peer until its stream ends, and says why it did.
async fn converse(
    host: &RaftHost,
    from_host: u64,
    reader: Reader<impl AsyncRead + Unpin>,
    writer: Writer<impl AsyncWrite + Unpin>,
) -> io::Error {
    let (replies, queue) = mpsc::channel(REPLIES_MAX);
    let incoming = Incoming {
        host: host.clone(),
        from: HostId(from_host),
        replies: replies.clone(),
        feeds: BTreeMap::new(),
    };
    let pulse = reader.pulse();
    // The answer to no call. If the queue is full, there is enough to say.
    let say = |heard: bool| {
        if heard {
            drop(replies.try_send(proto::Message::default()));
        }
    };
    tokio::select! {
        ended = incoming.run(reader) => ended,
        ended = send_replies(queue, writer) => ended,
        () = until_hung(host.disk_healths()) => io::Error::other(HUNG),
        () = wire::silence(&pulse, SIGN_OF_LIFE, PATIENCE, say) => {
            io::Error::new(io::ErrorKind::TimedOut, format!("host {from_host} is silent"))
        }
    }
}

async fn send_replies(
    mut queue: mpsc::Receiver<proto::Message>,
    mut writer: Writer<impl AsyncWrite + Unpin>,
) -> io::Error {
    let mut messages = Vec::new();
    loop {
        batch::collect(&mut queue, &mut messages).await;
        tracing::trace!(target: "godwit::steps", count = messages.len() as u64, "peer replies sent");
        if let Err(error) = writer.send_all(messages.drain(..)).await {
            return error;
        }
    }
}

/// One peer's stream.
struct Incoming {
    host: RaftHost,
    from: HostId,
    replies: Replies,
    feeds: BTreeMap<(u64, u64, u64), Feed>,
}

impl Incoming {
    async fn run(mut self, mut reader: Reader<impl AsyncRead + Unpin>) -> io::Error {
        loop {
            match reader.next::<proto::Message>().await {
                Ok(Some(message)) => {
                    tracing::trace!(target: "godwit::steps", count = 1_u64, "peer frame received");
                    self.dispatch(message);
                }
                Ok(None) => return io::ErrorKind::UnexpectedEof.into(),
                Err(error) => return error,
            }
        }
    }

    fn dispatch(&mut self, message: proto::Message) {
        let to = ReplyTo {
            call: message.call,
            replies: self.replies.clone(),
        };
        if let Some(Body::Claims(claims)) = message.body {
            return to.send(Body::ClaimsReply(match claims.claims.is_empty() {
                true => self.host.answer_ping(self.from, claims),
                false => confirm::check(&self.host, &claims),
            }));
        }
        if let Some(Body::Keepalives(batch)) = &message.body {
            return to.send(Body::KeepalivesReply(keepalive::receive(&self.host, batch)));
        }
        if let Some(Body::LeaseRequests(batch)) = message.body {
            let host = self.host.clone();
            let granting = async move {
                let grants = exchange::grant_all(&host, batch).await;
                to.send(Body::LeaseGrants(grants));
            };
            return drop(self.host.env().spawn(granting));
        }
        if let Some(Body::Vote(ballot)) = message.body
            && found::is_first(&ballot)
        {
            let (host, group, replica) = (self.host.clone(), message.group, message.to_replica);
            return drop(self.host.env().spawn(async move {
                match found::await_replica(&host, group, replica).await {
                    Lookup::Here(replica) => answer(host, group, replica, Body::Vote(ballot), to).await,
                    absent => to.send(Body::Refusal(absence(&absent))),
                }
            }));
        }
        let replica = match self.host.lookup(message.group, message.to_replica) {
            Lookup::Here(replica) => replica,
            absent => return to.send(Body::Refusal(absence(&absent))),
        };
        let key = (message.group, message.from_replica, message.to_replica);
        match message.body {
            Some(Body::Append(append)) => self.append(key, replica, append, to),
            Some(Body::Heartbeat(append)) => self.heartbeat(replica, append, to),
            Some(Body::Hibernate(order)) => to.send(self.hibernate(key, &replica, &order)),
            Some(Body::CopyQuery(query)) => {
                to.send(Body::CopyState(copy_state(&replica, message.from_replica, query)));
            }
            Some(body) => {
                let answering = answer(self.host.clone(), message.group, replica, body, to);
                drop(self.host.env().spawn(answering));
            }
            None => to.send(refusal(Kind::Malformed, "a message of an unknown kind")),
        }
    }

    fn hibernate(&mut self, key: (u64, u64, u64), replica: &Registered, order: &proto::Hibernate) -> Body {
        if self.feeds.get(&key).is_some_and(Feed::is_idle) {
            self.feeds.remove(&key);
        }
        match hibernation::follow(&self.host, replica, order) {
            Ok(stopped) => Body::HibernateReply(proto::HibernateReply { stopped }),
            Err(e) => refusal(Kind::Malformed, &e.to_string()),
        }
    }

    fn heartbeat(&self, replica: Arc<Registered>, append: proto::Append, to: ReplyTo) {
        let request = match hear(&replica, append) {
            Ok(request) => request,
            Err(e) => return to.send(refusal(Kind::Malformed, &e.to_string())),
        };
        drop(self.host.env().spawn(async move {
            let result = replica.core.for_leader().append_entries(request).await;
            to.send(result.map_or_else(|e| refusal(Kind::Stopped, &e.to_string()), append_reply));
        }));
    }

    fn append(&mut self, key: (u64, u64, u64), replica: Arc<Registered>, append: proto::Append, to: ReplyTo) {
        let request = match hear(&replica, append) {
            Ok(request) => request,
            Err(e) => return to.send(refusal(Kind::Malformed, &e.to_string())),
        };
        replica.cell.note_received(replica.replica, &request.entries);
        let feed = self
            .feeds
            .entry(key)
            .or_insert_with(|| Feed::open(&self.host, &replica));
        if !feed.serves(&replica) {
            *feed = Feed::open(&self.host, &replica);
        }
        if let Err(refused) = feed.push(request, to) {
            let (request, to) = *refused;
            // The feed ended with a conflict or a higher vote: what follows starts a new one.
            *feed = Feed::open(&self.host, &replica);
            if let Err(refused) = feed.push(request, to) {
                refused
                    .1
                    .send(refusal(Kind::Stopped, "the replica takes no appends now"));
            }
        }
    }
}

/// Where a reply goes.
struct ReplyTo {
    call: u64,
    replies: Replies,
}

impl ReplyTo {
    /// A reply that does not fit is dropped with a warning: its caller times out and retries.
    fn send(self, body: Body) {
        let message = proto::Message {
            call: self.call,
            body: Some(body),
            ..Default::default()
        };
        if let Err(mpsc::error::TrySendError::Full(_)) = self.replies.try_send(message) {
            tracing::warn!("too many replies queued for a peer; dropping one");
        }
    }
}

/// Appends of one sender on their way into one replica.
struct Feed {
    /// Not held: it may leave this host, and its sender has nothing more to say to it then.
    replica: Weak<Registered>,
    requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    waiting: Arc<Waiting>,
}

/// Replies owed for appends in flight, in order; `None` once the feed has ended.
struct Waiting(Mutex<Option<VecDeque<ReplyTo>>>);

impl Waiting {
    fn pop(&self) -> Option<ReplyTo> {
        self.0
            .lock()
            .expect("no panic under this lock")
            .as_mut()?
            .pop_front()
    }

    fn end(&self) -> VecDeque<ReplyTo> {
        self.0
            .lock()
            .expect("no panic under this lock")
            .take()
            .unwrap_or_default()
    }
}

impl Feed {
    fn open(host: &RaftHost, replica: &Arc<Registered>) -> Self {
        let (requests, queue) = mpsc::channel(FEED_MAX);
        let waiting = Arc::new(Waiting(Mutex::new(Some(VecDeque::new()))));
        let (answers, called) = (waiting.clone(), replica.clone());
        drop(host.env().spawn(async move {
            let results = called.core.for_leader().stream_append(ReceiverStream::new(queue));
            let answering = async {
                let mut results = std::pin::pin!(results);
                while let Some(Ok(result)) = results.next().await {
                    if let Some(to) = answers.pop() {
                        to.send(append_reply(result));
                    }
                }
            };
            // Dropping the results also ends the task that reads the queue.
            called.core.ended().run_until_cancelled(answering).await;
            for to in answers.end() {
                to.send(refusal(Kind::Stopped, "void: an earlier append failed"));
            }
        }));
        Self {
            replica: Arc::downgrade(replica),
            requests,
            waiting,
        }
    }

    /// Whether all that came was answered.
    fn is_idle(&self) -> bool {
        let waiting = self.waiting.0.lock().expect("no panic under this lock");
        waiting.as_ref().is_none_or(VecDeque::is_empty)
    }

    fn serves(&self, replica: &Arc<Registered>) -> bool {
        std::ptr::eq(self.replica.as_ptr(), Arc::as_ptr(replica))
    }

    fn push(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
        to: ReplyTo,
    ) -> Result<(), Box<(AppendEntriesRequest<TypeConfig>, ReplyTo)>> {
        // The reply is queued under the same lock as its request is sent, so both queues have one order.
        let mut waiting = self.waiting.0.lock().expect("no panic under this lock");
        let Some(waiting) = waiting.as_mut() else {
            return Err(Box::new((request, to)));
        };
        match self.requests.try_send(request) {
            Ok(()) => {
                waiting.push_back(to);
                Ok(())
            }
            Err(mpsc::error::TrySendError::Full(request) | mpsc::error::TrySendError::Closed(request)) => {
                Err(Box::new((request, to)))
            }
        }
    }
}

async fn answer(host: RaftHost, group: u64, replica: Arc<Registered>, body: Body, to: ReplyTo) {
    let reply = match body {
        Body::Vote(ballot) => Box::pin(vote(&host, group, &replica, ballot, false)).await,
        Body::PreVote(ballot) => Box::pin(vote(&host, group, &replica, ballot, true)).await,
        Body::Transfer(transfer) => Box::pin(accept_transfer(&host, &replica, transfer)).await,
        Body::ReadIndex(proto::ReadIndex {}) => Ok(Body::ReadIndexReply(
            Box::pin(answer_read_index(&host, group, &replica)).await,
        )),
        Body::Recall(proto::Recall {}) => Ok(Body::RecallReply(exchange::give_back(&replica))),
        Body::Rouse(proto::Rouse {}) => Ok(Body::RouseReply(proto::RouseReply {
            leads: hibernation::speak(&replica).await,
        })),
        _ => Ok(refusal(Kind::Malformed, "a reply where a request was expected")),
    };
    to.send(reply.unwrap_or_else(|e| refusal(Kind::Stopped, &e)));
}

/// Decodes an append or a heartbeat, and notes that its leader has spoken.
fn hear(replica: &Registered, append: proto::Append) -> Result<AppendEntriesRequest<TypeConfig>, Malformed> {
    let request = as_of_present_leader(replica, append_from_proto(append)?);
    replica.core.heard(&request.vote);
    Ok(request)
}

async fn vote(
    host: &RaftHost,
    group: u64,
    replica: &Registered,
    ballot: proto::Ballot,
    pre_vote: bool,
) -> Result<Body, String> {
    let core = replica.core.running().await.map_err(|e| e.to_string())?;
    if !replica.core.may_vote() {
        return Ok(refusal(
            Kind::Stopped,
            "restarted a moment ago: it does not vote yet",
        ));
    }
    if !ballot.leadership_transfer && hibernation::has_leader_speak(host, group, replica).await {
        return Ok(refusal(Kind::Stopped, "its leader had no reason to speak"));
    }
    // openraft's own lease knows nothing of keepalives.
    if !ballot.leadership_transfer && replica.core.has_heard_within(host.lease()) {
        return Ok(refusal(Kind::Stopped, "its leader's lease holds"));
    }
    let mut request = VoteRequest::<TypeConfig>::new(
        convert::required_vote(ballot.vote).map_err(|e| e.to_string())?,
        ballot.last.as_ref().map(convert::log_id_from_proto),
    );
    // The ballot may overtake the order. The candidate's last entry is of the leader that gave it.
    if let Some(last) = request.last_log_id.filter(|_| ballot.leadership_transfer) {
        let leader = last.committed_leader_id();
        request.leadership_transfer_from = Some(Vote::new_committed(leader.term, leader.node_id));
        replica.fence.release(leader);
    }
    let response = match pre_vote {
        true => core.pre_vote(request).await,
        false => core.vote(request).await,
    };
    let response = response.map_err(|e| e.to_string())?;
    Ok(Body::BallotReply(proto::BallotReply {
        vote: Some(convert::vote_to_proto(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(convert::log_id_to_proto),
    }))
}

async fn accept_transfer(
    host: &RaftHost,
    replica: &Registered,
    transfer: proto::Transfer,
) -> Result<Body, String> {
    let core = replica.core.running().await.map_err(|e| e.to_string())?;
    let committed = replica
        .core
        .see(|seen| seen.local_committed.map_or(0, |id| id.index()));
    let applied = replica.cell.position().0.map_or(0, |id| id.index());
    let unapplied = committed.saturating_sub(applied);
    let obstacle = if !replica.core.may_vote() {
        Some("restarted a moment ago: it does not campaign yet".to_owned())
    } else if transfer.only_asks && host.disk_health() != DiskHealth::Sound {
        Some("it is degraded, or its disk is slow".to_owned())
    } else if transfer.only_asks && unapplied > UNAPPLIED_MAX {
        Some(format!("it has {unapplied} entries to apply"))
    } else {
        None
    };
    if obstacle.is_some() || transfer.only_asks {
        return Ok(Body::TransferReply(proto::TransferReply {
            accepted: obstacle.is_none(),
            reason: obstacle.unwrap_or_default(),
        }));
    }
    let request = openraft::raft::TransferLeaderRequest::<TypeConfig>::new(
        convert::required_vote(transfer.from_leader).map_err(|e| e.to_string())?,
        transfer.to_replica,
        transfer.last.as_ref().map(convert::log_id_from_proto),
    );
    replica.fence.release(request.from_leader().leader_id());
    let response = core.handle_transfer_leader(request).await;
    let response = response.map_err(|e| e.to_string())?;
    let (accepted, reason) = match response {
        Ok(()) => (true, String::new()),
        Err(e) => (false, e.to_string()),
    };
    Ok(Body::TransferReply(proto::TransferReply { accepted, reason }))
}

/// Copies a small command out of the stream's read buffer. A quiet shard holds its values until its next
/// checkpoint, and a slice would keep the whole buffer alive for as long.
fn detach_small_command(mut entry: proto::Entry) -> proto::Entry {
    if let Some(command) = &mut entry.command
        && command.len() <= DETACHED_BYTES_MAX
    {
        *command = bytes::Bytes::copy_from_slice(command);
    }
    entry
}

fn append_from_proto(append: proto::Append) -> Result<AppendEntriesRequest<TypeConfig>, Malformed> {
    let entries: Result<Vec<_>, Malformed> = append
        .entries
        .into_iter()
        .map(detach_small_command)
        .map(convert::entry_from_proto)
        .collect();
    Ok(AppendEntriesRequest {
        vote: convert::required_vote(append.vote)?,
        prev_log_id: append.prev.as_ref().map(convert::log_id_from_proto),
        entries: entries?,
        leader_commit: append.commit.as_ref().map(convert::log_id_from_proto),
    })
}

/// Seeded bug B16: an append is taken whoever sent it, as if the present leader had: a stale leader's too.
fn as_of_present_leader(
    replica: &Registered,
    request: AppendEntriesRequest<TypeConfig>,
) -> AppendEntriesRequest<TypeConfig> {
    if !seeded_bug::is_on("B16") {
        return request;
    }
    let present = replica.core.see(|metrics| metrics.vote);
    let outdated = request.vote < present && present.is_committed();
    let follows = present.leader_id().node_id != replica.replica;
    match outdated && follows {
        true => AppendEntriesRequest {
            vote: present,
            ..request
        },
        false => request,
    }
}

pub(super) fn append_reply(result: AppendResult<TypeConfig>) -> Body {
    use proto::append_reply::Result as Reply;
    let (result, hint) = match result {
        Ok(Some(id)) => (Reply::Flushed(convert::log_id_to_proto(&id)), None),
        Ok(None) => (Reply::FlushedNone(true), None),
        Err(AppendError::Conflict { log_id, hint }) => {
            (Reply::Conflict(convert::log_id_to_proto(&log_id)), hint)
        }
        Err(AppendError::HigherVote(vote)) => (Reply::Higher(convert::vote_to_proto(&vote)), None),
    };
    Body::AppendReply(proto::AppendReply {
        result: Some(result),
        hint: hint.map(|hint| proto::ConflictHint {
            ids: hint.log_ids.iter().map(convert::log_id_to_proto).collect(),
        }),
    })
}

fn refusal(kind: Kind, detail: &str) -> Body {
    Body::Refusal(proto::Refusal {
        kind: kind.into(),
        detail: detail.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use placement::{ReplicaId, ShardId};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::Instant;

    use super::*;
    use crate::RaftOptions;
    use crate::conformance::{Stores, test_env};
    use crate::env::{Connecting, Connector, Env};
    use crate::host::{HostIdentity, StartGroup};
    use crate::peer::Peers;

    /// What the link carries in a second.
    const RATE: usize = 1 << 20;

    /// Reaches this host over a slow link.
    struct Slow(Arc<OnceLock<RaftHost>>);

    impl Connector for Slow {
        fn connect(&self, _: String) -> Connecting {
            let ((near, here), (there, far)) = (duplex(RATE), duplex(RATE));
            let (from_near, to_near) = split(here);
            let (from_far, to_far) = split(there);
            tokio::spawn(carry(from_near, to_far));
            tokio::spawn(carry(from_far, to_near));
            let host = self.0.clone();
            tokio::spawn(async move {
                let mut far: DuplexStream = far;
                far.read_u8().await.expect("the kind of the stream");
                serve_peer(&host, far).await;
            });
            Box::pin(async { Ok(Box::new(near) as Box<dyn IoStream>) })
        }
    }

    async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let mut piece = vec![0; RATE / 10];
        while let Ok(count @ 1..) = from.read(&mut piece).await {
            tokio::time::sleep(Duration::from_secs(1) * count as u32 / RATE as u32).await;
            if to.write_all(&piece[..count]).await.is_err() {
                return;
            }
        }
    }

    /// Host 2, and how host 1 reaches it.
    fn called(stores: &Stores) -> (RaftHost, Peers) {
        let identity = |host| HostIdentity {
            cluster_id: "c".into(),
            host,
        };
        let called = RaftHost::new(identity(2), RaftOptions::default(), test_env(), stores.hub());
        let env = Env {
            connector: Arc::new(Slow(Arc::new(OnceLock::from(called.clone())))),
            ..test_env()
        };
        let peers = Peers::new(identity(1), env);
        peers.set_address(2, "anywhere:1".into());
        (called, peers)
    }

    /// One replica that catches up would otherwise break the stream for all groups, again and again.
    #[tokio::test(start_paused = true)]
    async fn what_takes_long_to_send_arrives() {
        let (stores, _writer) = Stores::idle();
        let (_called, peers) = called(&stores);
        let link = peers.link(2);
        let started = Instant::now();
        let entry = proto::Entry {
            command: Some(vec![0; 30 * RATE].into()),
            ..Default::default()
        };
        let large = proto::Message {
            group: 7,
            body: Some(Body::Append(proto::Append {
                entries: vec![entry],
                ..Default::default()
            })),
            ..Default::default()
        };
        let answer = link
            .call(large, Duration::from_secs(600))
            .await
            .expect("an answer");
        assert!(matches!(answer, Body::Refusal(_)), "it has no such group");
        assert!(
            started.elapsed() > Duration::from_secs(20),
            "{:?}",
            started.elapsed()
        );
    }

    /// Its state would stay in memory, and its deleted file on the disk, until the leader's host stops.
    #[tokio::test]
    async fn a_replica_that_leaves_is_not_held_by_the_stream_of_its_leader() {
        let stores = Stores::new();
        let (called, peers) = called(&stores);
        let (group, replica, machine) = (ShardId(7), ReplicaId(3), stores.shard());
        let held = Arc::downgrade(&machine);
        let start = StartGroup {
            group,
            replica,
            machine,
        };
        drop(called.open_group(start).await.expect("it opens"));
        let vote = proto::Vote {
            term: 1,
            replica: 1,
            committed: true,
        };
        let append = proto::Message {
            group: group.0,
            from_replica: 1,
            to_replica: replica.0,
            body: Some(Body::Append(proto::Append {
                vote: Some(vote),
                ..Default::default()
            })),
            ..Default::default()
        };
        let answer = peers.link(2).call(append, PATIENCE).await.expect("an answer");
        assert!(matches!(answer, Body::AppendReply(_)), "{answer:?}");

        called.close_group(group).await;
        let released = async {
            // Tasks end a moment after they are told to.
            while held.strong_count() > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let released = tokio::time::timeout(PATIENCE, released).await;
        released.expect("nobody holds it");
        assert!(peers.take_lost().is_empty(), "the stream goes on");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_end_of_a_main_stream_schedules_a_campaign() {
        let cluster = crate::test_cluster::Cluster::start_with(crate::test_cluster::roomy_options()).await;
        let [leader, follower, _] = cluster.by_role().await;
        for is_bulk in [true, false] {
            cluster.write(leader).await;
            follower.read_index_here().await.unwrap();
            let hello = proto::Hello {
                is_bulk,
                ..leader.raft_host().peers().hello(follower.replica().0)
            };
            let (mut near, far) = duplex(1 << 10);
            let mut writer = Writer::new(&mut near, MESSAGE_BYTES_MAX);
            writer.send_all([hello].into_iter()).await.unwrap();
            near.shutdown().await.unwrap();
            serve_peer(&OnceLock::from(follower.raft_host().clone()), far).await;
            assert_eq!(follower.registered().campaigns.is_queued(), !is_bulk);
        }
        cluster.end().await;
    }
}
