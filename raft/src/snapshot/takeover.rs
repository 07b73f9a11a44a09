//! A copy that outlives its sender's term.
//!
//! When openraft lets go of a copy, a task of the sender finishes it, and then keeps the log behind it until the receiver has
//! caught up. A leader asks the receiver before it sends a snapshot. If another's copy is [under way](super::arrival), it names the
//! entry that it needs the receiver to have, and waits while the sender [relays](super::relay) the log up to there. The two
//! speak only to the receiver.
//!
//! What must hold: a leader counts an entry as replicated only after the receiver has accepted an append of its own that builds on it.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::{NetworkError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::arrival::SILENCE_MAX;
use super::relay::Relay;
use super::send::{OpenCopy, Outgoing, Rounds, SendError};
use super::transfers::{SnapshotProgress, Transfer};
use crate::convert::{log_id_from_proto, log_id_to_proto};
use crate::proto::message::Body;
use crate::proto::{self, CopyQuery, CopyState};
use crate::types::{LogId, TypeConfig};

const POLL_PAUSE: Duration = Duration::from_millis(500);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// A receiver has caught up once it commits an entry within this time after the sender has applied it.
const LAG_MAX: Duration = Duration::from_secs(10);

type Response = SnapshotResponse<TypeConfig>;

#[derive(Debug, thiserror::Error)]
enum QueryError {
    #[error("the receiver's answer is of another kind")]
    Unexpected,
    #[error("{0}")]
    Unanswered(String),
}

/// The leader's side.
impl Outgoing {
    /// Brings the receiver to the snapshot that openraft has named: by a copy that is under way, or else by a new one.
    pub(crate) async fn bring(mut self, open: &mut Option<OpenCopy>) -> Result<Response, SendError> {
        if open.is_none()
            && let Some(known) = self.known
        {
            match self.ask_for(known).await {
                Ok(state) if state.is_under_way || self.can_continue(&state) => {
                    return self.take_over(known, state).await;
                }
                Ok(_) => self.outlives_term = true,
                Err(error) => return Err(Unreachable::new(&error).into()),
            }
        }
        self.send(open).await
    }

    fn can_continue(&self, state: &CopyState) -> bool {
        committed(state).is_some_and(|committed| Relay::new(self).continues(committed))
    }

    async fn take_over(&self, known: LogId, mut state: CopyState) -> Result<Response, SendError> {
        let is_voter = self.cell.is_voter(self.to);
        let transfer = self.transfers.announce(self.group, self.to, is_voter);
        let (relay, before) = (Relay::new(self), state.bytes);
        let (mut relayed_bytes, mut progress_at, mut is_first) = (0, Instant::now(), true);
        loop {
            // Only what arrives from now on: a migration is aborted if a copy that starts again is slow to beat the record.
            let bytes = (state.bytes.saturating_sub(before) + relayed_bytes).max(1);
            transfer.note_awaited(match state.is_installing && !is_first {
                true => SnapshotProgress::Installing {
                    since: self.transfers.uptime(),
                },
                false => SnapshotProgress::Sending { bytes },
            });
            let bytes = match committed(&state).filter(|_| !state.is_installing) {
                Some(committed) if committed >= known => return self.confirm(known, &relay, &transfer).await,
                Some(committed) if relay.continues(committed) => {
                    relay.forward(committed, known.index(), POLL_PAUSE).await
                }
                _ if state.is_under_way => 0,
                _ => return Err(NetworkError::from_string("the awaited copy has ended").into()),
            };
            if bytes == 0 {
                sleep(POLL_PAUSE).await;
            }
            let answer = self.ask_for(known).await.ok();
            if bytes > 0 || answer.is_some_and(|state| state.is_under_way) {
                progress_at = Instant::now();
            } else if progress_at.elapsed() >= SILENCE_MAX {
                return Err(Unreachable::from_string("the receiver takes no entries").into());
            }
            (state, relayed_bytes, is_first) = (answer.unwrap_or(state), relayed_bytes + bytes, false);
        }
    }

    /// Succeeds only if the receiver follows this leader, and has its log durably up to `known`.
    async fn confirm(
        &self,
        known: LogId,
        relay: &Relay<'_>,
        transfer: &Transfer,
    ) -> Result<Response, SendError> {
        let check = AppendEntriesRequest {
            vote: self.vote,
            prev_log_id: Some(known),
            entries: Vec::new(),
            leader_commit: Some(known),
        };
        match relay.send(check).await {
            Some(Ok(_)) => {
                transfer.arrives();
                self.transfers.failures().clear(self.group, self.host);
                Ok(Response::new(self.vote))
            }
            Some(Err(AppendError::HigherVote(higher))) => Ok(Response::new(higher)),
            _ => Err(Unreachable::from_string("the receiver has not confirmed its log").into()),
        }
    }

    async fn ask_for(&self, wanted: LogId) -> Result<CopyState, QueryError> {
        self.ask(CopyQuery {
            wanted: Some(log_id_to_proto(&wanted)),
            relayed_bytes: 0,
        })
        .await
    }
}

/// The sender's side.
impl Outgoing {
    /// Starts the task that gets the copy when openraft drops its guard. It ends with the replica at the latest.
    pub(super) fn spawn_escort(self, rounds: Arc<Mutex<Rounds>>) {
        let (env, closed) = (self.peers.env().clone(), self.cell.closed.clone());
        let escorting = async move {
            let rounds = std::mem::take(&mut *rounds.lock().await);
            if self.finish(rounds).await {
                self.offer_log().await;
            }
        };
        drop(env.spawn(closed.run_until_cancelled_owned(escorting)));
    }

    /// Sends the rest of the snapshot. Whether the receiver may still need the log.
    async fn finish(&self, mut rounds: Rounds) -> bool {
        if !rounds.is_open() || !self.transfers.has_delivered(self.group, self.to) {
            return rounds.has_arrived();
        }
        tracing::info!(
            group = self.group,
            host = self.host,
            "finishing a snapshot after a change of leader or members"
        );
        let sending = async {
            while matches!(rounds.send_next().await, Ok(None)) {}
            rounds.has_arrived()
        };
        let is_superseded = |state: CopyState| !state.is_installing && committed(&state) >= self.known;
        let watching = async {
            while self.are_members() {
                self.transfers.hold_log(self.group);
                sleep(POLL_PAUSE).await;
                // The new leader may have had the log that the receiver lacked.
                if self.ask(CopyQuery::default()).await.is_ok_and(is_superseded) {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            biased;
            has_arrived = sending => has_arrived,
            is_needed = watching => is_needed,
        }
    }

    /// Keeps the log, and relays what a leader waits for, until the receiver has caught up or stands still.
    async fn offer_log(&self) {
        let relay = Relay::new(self);
        let milestone = || (self.cell.position().0, Instant::now());
        let (mut goal, mut best, mut relayed_bytes) = (milestone(), (None, Instant::now()), 0);
        while self.are_members() && best.1.elapsed() < SILENCE_MAX {
            let offer = CopyQuery {
                wanted: None,
                relayed_bytes: std::mem::take(&mut relayed_bytes),
            };
            if let Ok(state) = self.ask(offer).await {
                let Some(committed) = committed(&state).filter(|committed| relay.continues(*committed))
                else {
                    return;
                };
                if Some(committed) >= goal.0 {
                    if goal.1.elapsed() < LAG_MAX {
                        return;
                    }
                    goal = milestone();
                }
                if Some(committed) > best.0 {
                    best = (Some(committed), Instant::now());
                    self.transfers.hold_log(self.group);
                }
                let wanted = state.wanted.map_or(0, |id| id.index);
                relayed_bytes = relay.forward(committed, wanted, POLL_PAUSE).await;
            }
            if relayed_bytes == 0 {
                sleep(POLL_PAUSE).await;
            }
        }
    }

    /// A replica that was removed, perhaps for a rule of residency, is sent nothing more.
    fn are_members(&self) -> bool {
        let mark = self.cell.mark();
        let is_member = |replica| mark.membership.membership().get_node(replica).is_some();
        is_member(&self.from) && is_member(&self.to)
    }

    async fn ask(&self, query: CopyQuery) -> Result<CopyState, QueryError> {
        let (link, message) = (self.peers.link(self.host), self.message(Body::CopyQuery(query)));
        match link.call(message, QUERY_TIMEOUT).await {
            Ok(Body::CopyState(state)) => Ok(state),
            Ok(Body::Refusal(refusal)) => Err(QueryError::Unanswered(refusal.detail)),
            Ok(_) => Err(QueryError::Unexpected),
            Err(error) => Err(QueryError::Unanswered(error.to_string())),
        }
    }

    pub(super) fn message(&self, body: Body) -> proto::Message {
        proto::Message {
            call: 0,
            group: self.group,
            from_replica: self.from,
            to_replica: self.to,
            body: Some(body),
        }
    }
}

fn committed(state: &CopyState) -> Option<LogId> {
    state.committed.as_ref().map(log_id_from_proto)
}
