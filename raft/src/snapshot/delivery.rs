//! Delivery of a snapshot's frames, over as many connections as it takes.
//!
//! Messages are numbered, and kept until the receiver acknowledges them: a [`Window`] and one frame at most. After a
//! broken connection the receiver says how many it has, and the rest are sent again. Only acknowledgements count as
//! progress, since a receiver that is stuck still answers pings.

use std::collections::VecDeque;
use std::time::Duration;

use storage::log::LogGroup;
use storage::seeded_bug;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::transport::Channel;

use super::connection::{Broken, Call, connect, next_ack};
use super::growth::Growth;
use super::pieces;
use super::send::Outgoing;
use super::transfers::Sending;
use super::window::Window;
use crate::proto::{SnapshotAck, SnapshotFrame, SnapshotHead, SnapshotReply};

/// How long a transfer may make no progress, with or without a connection.
pub(super) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(120);
/// How long installing may take, beside the time for reading everything back at [`INSTALL_BYTES_PER_S`].
pub(super) const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);
const INSTALL_BYTES_PER_S: u64 = 4 << 20;
const RECONNECT_PAUSE_MIN: Duration = Duration::from_millis(20);
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum DeliveryError {
    #[error(transparent)]
    Broken(#[from] Broken),
    #[error("the receiver makes no progress")]
    Stuck,
    #[error("{0}")]
    Receiver(String),
    #[error("the receiver acknowledges other messages than were sent")]
    Miscounted,
}

pub(super) struct Delivery {
    outgoing: Outgoing,
    head: SnapshotHead,
    sending: Sending,
    growth: Growth,
    /// Whole frames, and then the end.
    frames: mpsc::Receiver<SnapshotFrame>,
    /// The messages after the first `acked`.
    unacked: VecDeque<SnapshotFrame>,
    acked: u64,
    is_installing: bool,
    /// For the next sign of progress.
    deadline: Instant,
    timeout_factor: u32,
}

impl Delivery {
    pub(super) fn new(
        outgoing: Outgoing,
        head: SnapshotHead,
        sending: Sending,
        frames: mpsc::Receiver<SnapshotFrame>,
    ) -> Self {
        let timeout_factor = outgoing
            .transfers
            .failures()
            .timeout_factor(outgoing.group, outgoing.host);
        Self {
            growth: Growth::begin(
                outgoing.transfers.uptime(),
                outgoing.log.appended_bytes(LogGroup(outgoing.from)),
            ),
            outgoing,
            head,
            sending,
            frames,
            unacked: VecDeque::new(),
            acked: 0,
            is_installing: false,
            deadline: Instant::now() + PROGRESS_TIMEOUT * timeout_factor,
            timeout_factor,
        }
    }

    pub(super) async fn run(mut self, channel: Channel) -> Result<SnapshotReply, DeliveryError> {
        let opened = timeout_at(self.deadline, Call::open(channel, self.head.clone())).await;
        let mut call = opened.map_err(|_| DeliveryError::Stuck)??;
        let (group, host) = (self.outgoing.group, self.outgoing.host);
        loop {
            let cause = match self.send_on(call).await {
                Err(DeliveryError::Broken(cause)) => cause,
                outcome => return outcome,
            };
            let deadline = self.deadline.min(Instant::now() + PROGRESS_TIMEOUT);
            call = timeout_at(deadline, self.reconnect())
                .await
                .map_err(|_| cause.clone())?;
            tracing::info!(group, host, %cause, bytes = self.sending.sent_bytes(), "resuming a snapshot");
        }
    }

    async fn reconnect(&mut self) -> Call {
        self.head.resumes = true;
        let (peers, host) = (&self.outgoing.peers, self.outgoing.host);
        let mut attempt = 0;
        loop {
            attempt += 1;
            sleep(RECONNECT_PAUSE_MAX.min(RECONNECT_PAUSE_MIN * attempt * attempt)).await;
            if let Ok(channel) = connect(peers, host).await {
                if !self.is_installing {
                    self.sending.retake_slot();
                }
                if let Ok(call) = Call::open(channel, self.head.clone()).await {
                    return call;
                }
            }
            // Transfers to other hosts must not wait for this one's return.
            self.sending.release_slot();
        }
    }

    async fn send_on(&mut self, mut call: Call) -> Result<SnapshotReply, DeliveryError> {
        let mut window = Window::new(call.round_trip);
        // When the next message may leave, once the rate limits have counted it.
        let mut due = None;
        loop {
            let next = self
                .unacked
                .get(window.messages_in_flight())
                .map(|message| message.frame.len());
            if let Some(bytes) = next.filter(|_| due.is_none() && window.is_open()) {
                window.required_bytes_per_s = self.required_bytes_per_s();
                due = Some(self.reserve(bytes, window.required_bytes_per_s));
            }
            let room = async {
                if let Some(due) = due.filter(|due| *due > Instant::now()) {
                    sleep_until(due).await;
                }
                call.messages.reserve().await
            };
            tokio::select! {
                biased;
                ack = next_ack(&mut call.acks) => if let Some(reply) = self.take_ack(ack?, &mut window)? {
                    return Ok(reply);
                },
                Ok(room) = room, if due.is_some() && next.is_some() => {
                    due = None;
                    room.send(self.next_message(&mut window));
                }
                Some(frame) = self.frames.recv(), if next.is_none() => {
                    self.extend_deadline(PROGRESS_TIMEOUT);
                    self.unacked.extend(pieces::split(frame));
                }
                () = sleep_until(self.deadline), if self.is_installing || !self.unacked.is_empty() => {
                    return Err(DeliveryError::Stuck);
                }
            }
        }
    }

    /// The rate that outruns the shard's writers.
    fn required_bytes_per_s(&self) -> u64 {
        let Outgoing {
            transfers, log, from, ..
        } = &self.outgoing;
        let (percent, appended_bytes) = (transfers.growth_percent(), log.appended_bytes(LogGroup(*from)));
        self.growth.kept_up(
            percent,
            transfers.uptime(),
            appended_bytes,
            self.sending.sent_bytes(),
        )
    }

    /// When a message of this size may leave.
    fn reserve(&mut self, bytes: usize, required_bytes_per_s: u64) -> Instant {
        let wait = self.sending.reserve(bytes, required_bytes_per_s);
        self.deadline += wait;
        Instant::now() + wait
    }

    fn next_message(&self, window: &mut Window) -> SnapshotFrame {
        let mut message = self.unacked[window.messages_in_flight()].clone();
        message.sequence = self.acked + window.messages_in_flight() as u64;
        if seeded_bug::is_on("B81") && self.head.resumes {
            // Seeded bug B81: a resumed copy is said to hold what was applied in the meantime.
            message.later = Some(self.outgoing.cell.mark().to_proto());
        }
        window.note_sent(self.outgoing.transfers.uptime(), message.frame.len() as u64);
        message
    }

    fn take_ack(
        &mut self,
        ack: SnapshotAck,
        window: &mut Window,
    ) -> Result<Option<SnapshotReply>, DeliveryError> {
        if !ack.error.is_empty() {
            return Err(DeliveryError::Receiver(ack.error));
        }
        while self.acked < ack.messages {
            self.acknowledge(window)?;
        }
        if ack.is_strained {
            self.outgoing.transfers.note_strained_receiver();
        }
        Ok(ack.reply)
    }

    /// Forgets the oldest message.
    fn acknowledge(&mut self, window: &mut Window) -> Result<(), DeliveryError> {
        let message = self.unacked.pop_front().ok_or(DeliveryError::Miscounted)?;
        self.acked += 1;
        window.note_acked(self.outgoing.transfers.uptime());
        self.sending.note_delivered(message.frame.len());
        self.extend_deadline(PROGRESS_TIMEOUT);
        if message.is_end {
            self.is_installing = true;
            self.sending.ends();
            self.extend_deadline(install_timeout(self.sending.sent_bytes()));
        }
        Ok(())
    }

    fn extend_deadline(&mut self, timeout: Duration) {
        self.deadline = self.deadline.max(Instant::now() + timeout * self.timeout_factor);
    }
}

pub(super) fn install_timeout(snapshot_bytes: u64) -> Duration {
    INSTALL_TIMEOUT + Duration::from_secs(snapshot_bytes / INSTALL_BYTES_PER_S)
}
