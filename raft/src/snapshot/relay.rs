//! Relaying the log behind a snapshot, for a leader that has purged it.
//!
//! Only the sender of a snapshot keeps that log. It sends the entries as ordinary appends, under the vote of the leader that
//! it follows.
//!
//! That is safe because it sends only entries that it has applied, under a vote that it read after applying them. They
//! were committed in that leader's term or before, so that leader has them too (Raft paper, section 5.4, Leader Completeness)
//! and could have sent the same append. No reply to a relayed append counts towards a commit or a lease.

use std::time::Duration;

use openraft::raft::{AppendEntriesRequest, AppendResult};
use storage::log::{GroupLog, LogGroup};
use storage::seeded_bug;
use tokio::time::{Instant, sleep};

use super::growth::Growth;
use super::send::Outgoing;
use crate::convert;
use crate::host::APPEND_REPLY_TIMEOUT;
use crate::meter::Usage;
use crate::peer::network::{append_result, append_to_proto};
use crate::peer::pipeline::{command_bytes, last_of};
use crate::peer::route::Route;
use crate::proto::message::Body;
use crate::types::{Entry, LogId, TypeConfig};

/// Bytes of entries in one append. One is in flight at a time.
const APPEND_BYTES_MAX: usize = 512 << 10;

type Append = AppendEntriesRequest<TypeConfig>;

/// Sends appends to the receiver of a snapshot, outside openraft.
pub(super) struct Relay<'a> {
    outgoing: &'a Outgoing,
    log: GroupLog,
    route: Route,
    growth: Growth,
}

impl<'a> Relay<'a> {
    pub(super) fn new(outgoing: &'a Outgoing) -> Self {
        let log = outgoing.log.group(LogGroup(outgoing.from));
        Self {
            route: Route::new(outgoing.peers.clone(), outgoing.host),
            growth: Growth::begin(outgoing.transfers.uptime(), outgoing.log.appended_bytes(log.id())),
            log,
            outgoing,
        }
    }

    /// Whether this log has all that follows `committed`. Entry 0 differs among the first members, so nothing builds on it.
    pub(super) fn continues(&self, committed: LogId) -> bool {
        committed.index() >= self.log.purged().map_or(0, |(index, _)| index).max(1)
    }

    /// Relays the entries after `prev` and up to `upto`, for about `duration` or until one fails. Returns their bytes.
    pub(super) async fn forward(&self, mut prev: LogId, upto: u64, duration: Duration) -> u64 {
        let (began, mut relayed_bytes) = (Instant::now(), 0);
        while began.elapsed() < duration
            && let Some(append) = self.next_append(prev, upto).await
        {
            let bytes = (command_bytes(&append) + append.entries.len()) as u64;
            let (Some(last), Some(Ok(_))) = (last_of(&append), self.send(append).await) else {
                break;
            };
            (prev, relayed_bytes) = (last, relayed_bytes + bytes);
            sleep(self.pause_after(bytes)).await;
        }
        relayed_bytes
    }

    pub(super) async fn next_append(&self, prev: LogId, upto: u64) -> Option<Append> {
        let Outgoing { cell, told, to, .. } = self.outgoing;
        // In this order, or an entry could be sent in the name of a leader from before its commit.
        let mut applied = cell.position().0?.index();
        let vote = told.vote()?;
        if !vote.is_committed() || vote.leader_id().node_id == *to {
            return None;
        }
        if seeded_bug::is_on("B186") {
            // Seeded bug B186: entries that are not known to be committed are relayed.
            applied = self.log.last_index()?;
        }
        let entries = self.read(prev.index().checked_add(1)?, upto.min(applied)).await?;
        Some(Append {
            vote,
            prev_log_id: Some(prev),
            leader_commit: Some(entries.last()?.log_id),
            entries,
        })
    }

    async fn read(&self, first: u64, last: u64) -> Option<Vec<Entry>> {
        if first > last {
            return None;
        }
        let log = self.log.clone();
        let read = move || log.read(first..last + 1, APPEND_BYTES_MAX);
        let records = self.outgoing.peers.env().background(read).await;
        let group = self.outgoing.group;
        let records = records
            .inspect_err(|error| tracing::warn!(group, %error, "cannot read the log to relay"))
            .ok()?;
        if records.first()?.index != first {
            return None;
        }
        let decoded = records
            .into_iter()
            .map(|record| convert::decode_record(record.payload).ok());
        decoded.collect()
    }

    /// `None` if there is no reply.
    pub(super) async fn send(&self, append: Append) -> Option<AppendResult<TypeConfig>> {
        let append = self.route.admit(append).await;
        let slot = self.route.occupy(&append);
        let message = self.outgoing.message(Body::Append(append_to_proto(&append)));
        let reply = slot.link().start_as(message, Usage::Moves).ok()?;
        let reply = slot
            .link()
            .wait_after_delivery(reply, APPEND_REPLY_TIMEOUT, || false);
        append_result(reply.await.ok()?).ok()
    }

    /// As for a leader's [catch-up](super::catch_up).
    fn pause_after(&self, bytes: u64) -> Duration {
        let Outgoing {
            transfers, group, to, ..
        } = self.outgoing;
        if self.outgoing.cell.is_voter(*to) {
            return Duration::ZERO;
        }
        let appended_bytes = self.outgoing.log.appended_bytes(self.log.id());
        let least = self
            .growth
            .outpaced(transfers.growth_percent(), transfers.uptime(), appended_bytes);
        transfers.catches_up(*group, *to, bytes, least)
    }
}
