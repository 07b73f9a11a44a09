//! Sending a whole state.
//!
//! A transfer has a connection of its own. The sender reads its last checkpoint frame by frame on the blocking executor and
//! never holds the whole in memory. [`Delivery`] takes the frames to the receiver.
//!
//! A state that is written to meanwhile is followed from checkpoint to checkpoint ([`SnapshotSource::follow`]), so that little log
//! is left behind it. openraft goes on with the log behind the snapshot that it named when it called, whatever arrived. So each
//! round is a call of its own: one that ends at a later checkpoint fails and leaves its stream open ([`OpenCopy`]), and openraft
//! calls again with the later snapshot.
//!
//! What must hold: no call succeeds unless the state that arrived covers the snapshot that it named.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::StorageError;
use openraft::errors::{NetworkError, StreamingError, Unreachable};
use openraft::raft::SnapshotResponse;
use storage::log::LogHub;
use storage::seeded_bug;
use tokio::sync::{Mutex, OwnedMutexGuard, mpsc};

use super::connection::connect;
use super::delivery::Delivery;
use crate::convert::{self, Mark};
use crate::log_store::Told;
use crate::machine::{MachineFault, SnapshotSource};
use crate::peer::Peers;
use crate::proto;
use crate::proto::refusal::Kind;
use crate::snapshot::transfers::{Sending, Transfer, Transfers};
use crate::state_machine::Cell;
use crate::types::{LogId, TypeConfig, Vote};

/// How long to leave a receiver alone that has its hands full.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct Outgoing {
    pub(crate) peers: Peers,
    pub(crate) host: u64,
    pub(crate) group: u64,
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) vote: Vote,
    pub(crate) cell: Arc<Cell>,
    pub(crate) told: Arc<Told>,
    pub(crate) transfers: Transfers,
    pub(crate) log: LogHub,
    /// The last entry of the snapshot as openraft knows it: it goes on with the log behind that.
    pub(crate) known: Option<LogId>,
    /// Entries that stay in the log behind a snapshot.
    pub(crate) keep_entries: u64,
    /// The receiver is known to install a snapshot under a later leader.
    pub(crate) outlives_term: bool,
}

pub(super) type SendError = StreamingError<TypeConfig>;

/// A stream of frames that is open. Dropping it abandons the transfer.
struct UnderWay {
    transfer: Arc<Transfer>,
    feed: Feed,
    reply: BoxFuture<'static, Result<proto::SnapshotReply, SendError>>,
}

/// Where frames come from, and where they go.
struct Feed {
    source: Box<dyn SnapshotSource>,
    frames: mpsc::Sender<proto::SnapshotFrame>,
}

/// What a source has next.
enum Next {
    Frame(Bytes),
    Later,
    End,
}

impl Next {
    fn of(source: &mut dyn SnapshotSource) -> Result<Self, MachineFault> {
        if source.can_follow()? {
            return Ok(Self::Later);
        }
        Ok(source.next_frame()?.map_or(Self::End, Self::Frame))
    }
}

/// How a round ended.
enum Round {
    /// There is a later checkpoint to go on with.
    Overtaken(Feed),
    /// No more frames are sent. They were of the state up to this entry.
    Last(Option<LogId>),
}

/// The rounds of a copy that are left. Dropping it abandons the transfer.
#[derive(Default)]
pub(crate) struct Rounds {
    /// The round in progress, or the next one, which has not been polled.
    round: Option<BoxFuture<'static, Result<Outcome, SendError>>>,
    has_arrived: bool,
}

/// openraft's hold on a copy. Once it is dropped, the sender may [go on alone](super::takeover).
pub(crate) type OpenCopy = OwnedMutexGuard<Rounds>;

enum Outcome {
    Next(BoxFuture<'static, Result<Self, SendError>>),
    Arrived(Arrived),
}

/// The receiver's response, and the last entry of the state that it has got.
type Arrived = (SnapshotResponse<TypeConfig>, Option<LogId>);

impl Rounds {
    pub(super) fn is_open(&self) -> bool {
        self.round.is_some()
    }

    pub(super) fn has_arrived(&self) -> bool {
        self.has_arrived
    }

    /// Sends a round; `None` if another follows. Cancelling loses no progress.
    pub(super) async fn send_next(&mut self) -> Result<Option<Arrived>, SendError> {
        let round = self.round.as_mut();
        let outcome = round
            .ok_or_else(|| NetworkError::from_string("the copy has ended"))?
            .await;
        self.round = None;
        match outcome? {
            Outcome::Next(round) => {
                self.round = Some(round);
                Ok(None)
            }
            Outcome::Arrived(arrived) => {
                self.has_arrived = true;
                Ok(Some(arrived))
            }
        }
    }
}

impl Outgoing {
    /// Sends a round: the first, or the next of what an earlier call left `open`.
    pub(super) async fn send(
        self,
        open: &mut Option<OpenCopy>,
    ) -> Result<SnapshotResponse<TypeConfig>, SendError> {
        let rounds = match open {
            Some(rounds) => rounds,
            None => open.insert(self.open_copy().await?),
        };
        let outcome = rounds.send_next().await;
        open.take_if(|rounds| !rounds.is_open());
        match outcome? {
            Some((response, sent)) if sent >= self.known => Ok(response),
            Some(_) => Err(NetworkError::from_string("an earlier snapshot has arrived").into()),
            None => Err(NetworkError::from_string("it goes on with a later snapshot").into()),
        }
    }

    async fn open_copy(&self) -> Result<OpenCopy, SendError> {
        let under_way = self.begin().await?;
        let rounds = Arc::new(Mutex::new(Rounds {
            round: Some(self.clone().round(under_way)),
            has_arrived: false,
        }));
        let open = rounds.clone().lock_owned().await;
        if self.outlives_term {
            self.clone().spawn_escort(rounds);
        }
        Ok(open)
    }

    fn round(self, under_way: UnderWay) -> BoxFuture<'static, Result<Outcome, SendError>> {
        Box::pin(async move {
            let UnderWay {
                transfer,
                feed,
                mut reply,
            } = under_way;
            let (reply, sent) = tokio::select! {
                biased;
                round = self.send_round(feed, &transfer) => match round? {
                    Round::Last(sent) => (reply.await?, sent),
                    Round::Overtaken(feed) => {
                        let (transfer, outgoing) = (transfer.clone(), self.clone());
                        return Ok(Outcome::Next(outgoing.round(UnderWay { transfer, feed, reply })));
                    }
                },
                refused = &mut reply => (refused?, None),
            };
            let response = heed(reply, &transfer).await?;
            self.transfers.failures().clear(self.group, self.host);
            Ok(Outcome::Arrived((response, sent)))
        })
    }

    /// Waits for its turn, and opens the stream.
    async fn begin(&self) -> Result<UnderWay, SendError> {
        let is_voter = self.cell.mark().is_voter(self.to);
        let transfer = Arc::new(self.transfers.announce(self.group, self.to, is_voter));
        let were_put_off = self.transfers.is_bringing(self.group);
        let sending = transfer.begin().await;
        // From here on no snapshot is taken for its policy; behind one that is being taken, the log will be gone.
        self.cell.settled().await;
        if !were_put_off && self.is_in_vain() {
            transfer.comes_again();
            return Err(NetworkError::from_string("a later snapshot was taken meanwhile").into());
        }
        self.open(transfer, sending).await
    }

    /// Whether the log behind the snapshot that openraft knows is purged already, or about to be: all would be sent again.
    fn is_in_vain(&self) -> bool {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index());
        let durable = self.cell.durable().and_then(|mark| mark.applied);
        index(durable) > index(self.known) + self.keep_entries
    }

    async fn open(&self, transfer: Arc<Transfer>, sending: Sending) -> Result<UnderWay, SendError> {
        let channel = connect(&self.peers, self.host)
            .await
            .inspect_err(|error| {
                // A host that is down has an alarm of its own.
                if self.peers.is_connected(self.host) {
                    if !self.transfers.failures().is_known(self.group, self.host, error) {
                        tracing::warn!(
                            group = self.group,
                            host = self.host,
                            error,
                            "cannot connect for a snapshot"
                        );
                    }
                    self.transfers.note_failure(self.group, self.host, error);
                }
            })
            .map_err(Unreachable::from_string)?;
        let machine = self.cell.machine().clone();
        let opened = self.peers.env().background(move || machine.export()).await;
        let (group, host) = (self.group, self.host);
        let opened = opened.inspect_err(|error| self.note_unreadable(error));
        let source = match opened {
            Ok(source) => source,
            // openraft would stop the replica for a storage error. After this one it backs off and repeats.
            Err(fault @ MachineFault::Storage(_)) => return Err(Unreachable::new(&fault).into()),
            Err(fault) => {
                let error = StorageError::read_snapshot(None, storage_source(&fault));
                return Err(SendError::StorageError(error));
            }
        };
        tracing::debug!(
            group = self.group,
            to = self.to,
            host = self.host,
            "sending a snapshot"
        );
        let (frames, rest) = mpsc::channel(1);
        let delivery = Delivery::new(self.clone(), self.head(source.as_ref())?, sending, rest);
        let transfers = self.transfers.clone();
        let reply = async move {
            delivery.run(channel).await.map_err(|error| {
                let error = error.to_string();
                if !transfers.failures().is_known(group, host, &error) {
                    tracing::warn!(group, host, error, "cannot send a snapshot");
                }
                transfers.note_failure(group, host, &error);
                NetworkError::from_string(error).into()
            })
        };
        let feed = Feed { source, frames };
        Ok(UnderWay {
            transfer,
            feed,
            reply: reply.boxed(),
        })
    }

    fn note_unreadable(&self, error: &MachineFault) {
        tracing::error!(group = self.group, %error, "cannot read a snapshot");
        self.transfers
            .note_failure(self.group, self.host, &error.to_string());
    }

    fn mark_of(&self, source: &dyn SnapshotSource) -> Result<Mark, SendError> {
        let mut mark = Mark::decode(source.mark()).map_err(|e| NetworkError::new(&e))?;
        if seeded_bug::is_on("B11") {
            // Seeded bug B11: the copy is said to hold what was applied after it was made.
            mark = self.cell.mark();
        }
        Ok(mark)
    }

    fn head(&self, source: &dyn SnapshotSource) -> Result<proto::SnapshotHead, SendError> {
        Ok(proto::SnapshotHead {
            hello: Some(self.peers.hello(self.host)),
            group: self.group,
            from_replica: self.from,
            to_replica: self.to,
            vote: Some(convert::vote_to_proto(&self.vote)),
            mark: Some(self.mark_of(source)?.to_proto()),
            copy_id: self.peers.env().context.next_u64().max(1),
            resumes: false,
            outlives_term: self.outlives_term,
        })
    }

    /// Sends frames until there is a later checkpoint to go on with, or to the last.
    async fn send_round(&self, feed: Feed, transfer: &Transfer) -> Result<Round, SendError> {
        // Not before openraft has named its snapshot: a checkpoint in between would be named, and perhaps never sent.
        let (mut feed, ()) = self.read(feed, |source| source.follow()).await?;
        let mark = self.mark_of(feed.source.as_ref())?;
        let mut later = Some(mark.to_proto());
        // After the mark, so that all of the state was committed under this vote or an earlier one.
        let mut vote = self.told.vote().as_ref().map(convert::vote_to_proto);
        transfer.note_size(feed.source.expected_bytes());
        while let Ok(room) = feed.frames.clone().reserve_owned().await {
            let next;
            (feed, next) = self.read(feed, Next::of).await?;
            let (frame, is_end) = match next {
                Next::Frame(frame) => (frame, false),
                Next::Later => return Ok(Round::Overtaken(feed)),
                Next::End => (Bytes::new(), true),
            };
            room.send(proto::SnapshotFrame {
                frame,
                is_end,
                later: later.take(),
                vote: vote.take(),
                ..Default::default()
            });
            if is_end {
                return Ok(Round::Last(mark.applied));
            }
        }
        // The reply says why nobody takes more.
        Ok(Round::Last(None))
    }

    /// Asks the source for something in the background.
    async fn read<T: Send + 'static>(
        &self,
        mut feed: Feed,
        ask: fn(&mut dyn SnapshotSource) -> Result<T, MachineFault>,
    ) -> Result<(Feed, T), SendError> {
        let mut source = feed.source;
        let reading = self
            .peers
            .env()
            .background(move || (ask(source.as_mut()), source));
        let (read, source) = reading.await;
        feed.source = source;
        let read = read.inspect_err(|error| self.note_unreadable(error));
        Ok((feed, read.map_err(|e| NetworkError::new(&e))?))
    }
}

/// What the receiver's reply means for openraft, and for the transfer.
async fn heed(
    reply: proto::SnapshotReply,
    transfer: &Transfer,
) -> Result<SnapshotResponse<TypeConfig>, SendError> {
    match (reply.vote, reply.refusal) {
        (Some(vote), None) => {
            transfer.arrives();
            Ok(SnapshotResponse::new(convert::vote_from_proto(&vote)))
        }
        (_, Some(refusal)) => {
            // Its turn is over by now, and another may have it: this one waits.
            if refusal.kind() == Kind::Busy {
                transfer.waits();
                tokio::time::sleep(BUSY_PAUSE).await;
            }
            Err(Unreachable::from_string(refusal.detail).into())
        }
        (None, None) => Err(NetworkError::from_string("an empty snapshot reply").into()),
    }
}

fn storage_source(fault: &MachineFault) -> openraft::impls::BoxedErrorSource {
    <openraft::impls::BoxedErrorSource as openraft::errors::ErrorSource>::from_string(fault)
}
