//! Receiving a whole state.
//!
//! The frames are written beside the replica's present state, and only a complete, verified import is handed to the group.
//! An import is a task that outlives its connection. It takes each message once and in order, from the sender's latest
//! connection, and acknowledges on all of them.
//!
//! A snapshot whose sender [outlives its term](super::takeover) is installed under the latest leader that either side knows of.
//! That leader is no earlier than the one under which the state was committed, so its log has all of that state (Raft paper,
//! section 5.4, Leader Completeness), and it could have sent the same snapshot.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use openraft::errors::Fatal;
use openraft::storage::Snapshot;
use storage::seeded_bug;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

use super::arrival::Arrival;
use super::connection::cause_of;
use super::delivery::PROGRESS_TIMEOUT;
use super::pieces::Pieces;
use super::transfers::Receiving;
use crate::convert::{self, Malformed, Mark};
use crate::env::Env;
use crate::host::{RaftHost, Registered};
use crate::machine::{Imported, MachineFault};
use crate::proto::refusal::Kind;
use crate::proto::{CopyQuery, CopyState, Refusal, SnapshotAck, SnapshotFrame, SnapshotHead, SnapshotReply};
use crate::state_machine::{SnapshotContent, meta_of};
use crate::types::{TypeConfig, Vote};

/// How often an import that waits for a connection or for a leader looks at the vote.
const VOTE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) type Frames = BoxStream<'static, Result<SnapshotFrame, Status>>;
pub(crate) type Acks = BoxStream<'static, Result<SnapshotAck, Status>>;

/// A replica's latest import. It is kept after its end, for a sender that missed the outcome.
#[derive(Default)]
pub(crate) struct LatestImport(Mutex<Option<Handle>>);

/// Dropping it ends an import that still lacks frames.
#[derive(Clone)]
struct Handle {
    copy_id: u64,
    vote: Vote,
    connections: mpsc::Sender<Frames>,
    acks: watch::Receiver<SnapshotAck>,
    arrival: Option<Arrival>,
}

#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error("{0}")]
    Disconnected(String),
    #[error("a newer snapshot replaces it")]
    Replaced,
    #[error("there is no leader under which to install it")]
    Leaderless,
    #[error("message {0} is missing")]
    Gap(u64),
    #[error("{}", .0.message())]
    Pieces(#[from] Status),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    Machine(#[from] MachineFault),
    #[error(transparent)]
    Stopped(#[from] Fatal<TypeConfig>),
}

/// Begins or resumes an import for a registered replica.
pub(crate) async fn receive(
    host: &RaftHost,
    replica: Arc<Registered>,
    head: SnapshotHead,
    frames: Frames,
) -> Result<Acks, Status> {
    let malformed = |e: Malformed| Status::invalid_argument(e.to_string());
    let vote = convert::required_vote(head.vote).map_err(malformed)?;
    let mark = head
        .mark
        .ok_or_else(|| Status::invalid_argument("a snapshot without its mark"))?;
    let mark = Mark::from_proto(mark).map_err(malformed)?;
    if head.resumes {
        return Ok(replica.import.resume(head.copy_id, vote, frames).await);
    }
    let is_vacant = replica.import.vacate(vote).await;
    let Some(receiving) = is_vacant.then(|| host.transfers().receive(head.group)).flatten() else {
        return Ok(refuse(Refusal {
            kind: Kind::Busy.into(),
            detail: "this host receives as many snapshots as it may".to_owned(),
        }));
    };
    let ((connections, reconnections), (progress, acks)) =
        (mpsc::channel(1), watch::channel(SnapshotAck::default()));
    let arrival = head.outlives_term.then(|| Arrival::begin(head.from_replica));
    *replica.import.lock() = Some(Handle {
        copy_id: head.copy_id,
        vote,
        connections,
        acks: acks.clone(),
        arrival: arrival.clone(),
    });
    let import = Import {
        env: host.env().clone(),
        replica,
        receiving,
        vote,
        mark,
        arrival,
        frames,
        reconnections,
        progress,
    };
    drop(host.env().spawn(import.run(head.group)));
    Ok(WatchStream::new(acks).map(Ok).boxed())
}

/// Answers replica `from`, which asks about the latest copy to this one.
pub(crate) fn copy_state(replica: &Registered, from: u64, query: CopyQuery) -> CopyState {
    let arrival = replica
        .import
        .lock()
        .as_ref()
        .and_then(|known| known.arrival.clone());
    // First, so that an installation which has ended shows in what is applied.
    let state = arrival.map(|arrival| arrival.answer(from, query));
    let committed = replica
        .core
        .see(|seen| seen.local_committed)
        .max(replica.cell.position().0);
    CopyState {
        committed: committed.as_ref().map(convert::log_id_to_proto),
        ..state.unwrap_or_default()
    }
}

pub(crate) fn refuse(refusal: Refusal) -> Acks {
    let reply = Some(SnapshotReply {
        vote: None,
        refusal: Some(refusal),
    });
    stream::iter([Ok(SnapshotAck {
        reply,
        ..SnapshotAck::default()
    })])
    .boxed()
}

impl LatestImport {
    async fn resume(&self, copy_id: u64, vote: Vote, frames: Frames) -> Acks {
        let known = self
            .lock()
            .clone()
            .filter(|known| (known.copy_id, known.vote) == (copy_id, vote));
        let Some(known) = known else {
            let error = "the receiver no longer has the beginning of the snapshot".to_owned();
            return stream::iter([Ok(SnapshotAck {
                error,
                ..SnapshotAck::default()
            })])
            .boxed();
        };
        // An import that has all its frames takes no connection.
        drop(known.connections.send(frames).await);
        WatchStream::new(known.acks).map(Ok).boxed()
    }

    /// Ends a running import and waits until its file is gone. False if it is a later leader's.
    async fn vacate(&self, vote: Vote) -> bool {
        let gives_way = |known: &mut Handle| known.vote <= vote || known.acks.has_changed().is_err();
        let ending = self.lock().take_if(gives_way).map(|known| known.acks);
        if let Some(mut acks) = ending {
            while acks.changed().await.is_ok() {}
        }
        self.lock().is_none()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Handle>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Import {
    env: Env,
    replica: Arc<Registered>,
    receiving: Receiving,
    /// The latest that the sender has named.
    vote: Vote,
    /// Likewise.
    mark: Mark,
    /// `None` if the copy ends with its sender's term.
    arrival: Option<Arrival>,
    frames: Frames,
    reconnections: mpsc::Receiver<Frames>,
    progress: watch::Sender<SnapshotAck>,
}

impl Import {
    async fn run(self, group: u64) {
        let (progress, arrival) = (self.progress.clone(), self.arrival.clone());
        match self.install().await {
            Ok(reply) => {
                arrival.iter().for_each(Arrival::note_installed);
                progress.send_modify(|ack| ack.reply = Some(reply));
            }
            Err(error) => {
                arrival.iter().for_each(Arrival::note_failure);
                tracing::warn!(group, %error, "cannot receive a snapshot");
                progress.send_modify(|ack| ack.error = error.to_string());
            }
        }
    }

    async fn install(mut self) -> Result<SnapshotReply, ReceiveError> {
        let closed = self.replica.cell.closed.clone();
        let imported = closed
            .run_until_cancelled(self.import())
            .await
            .ok_or(MachineFault::Closed)??;
        let snapshot = Snapshot {
            meta: meta_of(&self.mark),
            snapshot: SnapshotContent::Received {
                imported,
                stamp: self.mark.stamp,
            },
        };
        let vote = match self.arrival {
            Some(_) => latest_leader(&self.replica, self.vote).await?,
            None => self.vote,
        };
        let core = self.replica.core.running().await?;
        let response = core.install_full_snapshot(vote, snapshot).await?;
        Ok(SnapshotReply {
            vote: Some(convert::vote_to_proto(&response.vote)),
            refusal: None,
        })
    }

    async fn import(&mut self) -> Result<Imported, ReceiveError> {
        let machine = self.replica.cell.machine().clone();
        let mut sink = self.env.background(move || machine.begin_import()).await?;
        let mut pieces = Pieces::default();
        loop {
            let mut message = self.next_message().await?;
            if let Some(later) = message.later.take() {
                self.mark = Mark::from_proto(later)?;
            }
            if let Some(arrival) = &self.arrival {
                arrival.note_message(message.frame.len());
                // Seeded bug B185: a state is installed under a leader from before its commit.
                if let Some(vote) = message.vote.filter(|_| !seeded_bug::is_on("B185")) {
                    self.vote = later_of(self.vote, convert::vote_from_proto(&vote));
                }
            }
            if message.is_end {
                self.arrival.iter().for_each(Arrival::note_installing);
                self.reconnections.close();
                return Ok(self.env.background(move || sink.finish()).await?);
            }
            if let Some(frame) = pieces.push(message)? {
                sink = self
                    .env
                    .background(move || sink.push(frame).map(|()| sink))
                    .await?;
            }
        }
    }

    /// Waits for the message that is due, and acknowledges it.
    async fn next_message(&mut self) -> Result<SnapshotFrame, ReceiveError> {
        let due = self.progress.borrow().messages;
        loop {
            let next = tokio::select! {
                biased;
                frames = self.reconnections.recv() => {
                    self.frames = frames.ok_or(ReceiveError::Replaced)?;
                    continue;
                }
                next = self.frames.next() => next.unwrap_or_else(|| Err(Status::aborted("the sender ended the stream"))),
            };
            match next {
                // The previous connection delivered it after all.
                Ok(message) if message.sequence < due => {}
                Ok(message) if message.sequence > due => return Err(ReceiveError::Gap(due)),
                Ok(message) => {
                    self.receiving.note(message.frame.len());
                    let is_strained = self.receiving.is_strained();
                    self.progress
                        .send_modify(|ack| (ack.messages, ack.is_strained) = (due + 1, is_strained));
                    return Ok(message);
                }
                Err(status) => self.frames = self.reconnection(cause_of(&status)).await?,
            }
        }
    }

    async fn reconnection(&mut self, cause: String) -> Result<Frames, ReceiveError> {
        let (began, vote) = (Instant::now(), self.vote);
        while began.elapsed() < PROGRESS_TIMEOUT
            && (self.arrival.as_ref().is_some_and(Arrival::is_under_way)
                || !self.replica.core.see(|seen| seen.vote > vote))
        {
            if let Ok(frames) = timeout(VOTE_CHECK_INTERVAL, self.reconnections.recv()).await {
                return frames.ok_or(ReceiveError::Replaced);
            }
        }
        Err(ReceiveError::Disconnected(cause))
    }
}

/// The later of the sender's vote and the replica's own, once that is an elected leader's.
async fn latest_leader(replica: &Registered, senders: Vote) -> Result<Vote, ReceiveError> {
    let began = Instant::now();
    while began.elapsed() < PROGRESS_TIMEOUT && !replica.cell.closed.is_cancelled() {
        let vote = replica.told.vote().map_or(senders, |own| later_of(senders, own));
        if vote.is_committed() {
            let is_another = vote.leader_id().node_id != replica.replica;
            return is_another.then_some(vote).ok_or(ReceiveError::Leaderless);
        }
        sleep(VOTE_CHECK_INTERVAL).await;
    }
    Err(ReceiveError::Leaderless)
}

fn later_of(one: Vote, other: Vote) -> Vote {
    if other > one { other } else { one }
}
