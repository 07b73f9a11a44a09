//! Pages and counts of one instant, over any shards.
//!
//! One shard answers a page with one read. Over several, the page is joined from their *parts*, and validated
//! as a read-only transaction is: each shard confirms that its part is unchanged and free of write locks. If
//! one does not, the page is read again in a snapshot of its keys.
//!
//! In that snapshot the page may have fewer pairs, and continue beyond it. It is then validated again, and
//! each further snapshot reaches to the end of another shard. So a page ends however busy its keys are, and
//! covers no shard after the one that fills it.

use std::task::{Context, Poll, ready};

use tokio::task::JoinSet;

use super::page::{At, Content, Order, Page};
use super::pager::{Pager, flatten};
use crate::client::Client;
use crate::config::ReadMode;
use crate::error::{End, Failure};
use crate::operation::KeyRange;
use crate::seeded_bug;
use crate::setback::Refusal;
use crate::txn::{RangeMap, Snapshot, between, validate_or_snapshot};
use crate::watch::common;

/// The default limit of a host's page.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// How often a page starts again because what it was reading has been compacted.
const COMPACTIONS_MAX: u32 = 3;

/// The page that is being read.
#[derive(Default)]
pub(crate) struct Joiner {
    /// Without gaps, in the order of the scan.
    parts: Vec<Page>,
    /// The keys and bytes of `parts`.
    size: (usize, usize),
    /// A task, so that a caller that pauses keeps no gate closed.
    validating: JoinSet<Result<Option<Snapshot>, Failure>>,
    /// Keeps the page's snapshot from compaction, if it has one.
    keeping: Option<JoinSet<()>>,
    compactions: u32,
}

impl Joiner {
    /// `None` if the client's reads may be stale, which no shard could validate.
    pub(crate) fn for_client(client: &Client) -> Option<Self> {
        let may_be_stale = client.is_unconfirmed || matches!(client.read_mode(), ReadMode::Stale(_));
        (!may_be_stale).then(Self::default)
    }

    /// The parts of the next page, which all held at one instant; none after the last. After an error it
    /// continues.
    pub(crate) fn poll_next(
        &mut self,
        pager: &mut Pager,
        cx: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<Result<Vec<Page>, Failure>> {
        loop {
            if self.validating.is_empty() {
                ready!(self.poll_parts(pager, cx, wanted))?;
                if self.is_of_one_instant() {
                    break;
                }
                let (client, reads, keys) = (pager.client.clone(), self.reads(), self.snapshot_keys(pager));
                self.validating.spawn(validate_or_snapshot(client, reads, keys));
            }
            let outcome = ready!(self.validating.poll_join_next(cx));
            match flatten(outcome.expect("the set has a task"))? {
                Some(snapshot) => self.restart_in(&snapshot, pager),
                None => break,
            }
        }
        if self.keeping.is_some() {
            pager.leave_cut();
        }
        Poll::Ready(Ok(std::mem::take(self).parts))
    }

    pub(super) fn push(&mut self, part: Page) {
        self.size = (self.size.0 + part.count as usize, self.size.1 + part.bytes());
        self.parts.push(part);
    }

    /// Gives an unfinished page back to the pager.
    pub(crate) fn reset(&mut self, pager: &mut Pager) {
        pager.leave_cut();
        if let Some(keys) = self.covered(pager.order()) {
            pager.rewind(&keys, [(keys.clone(), At::Present)]);
        }
        *self = Self::default();
    }

    fn restart_in(&mut self, snapshot: &Snapshot, pager: &mut Pager) {
        pager.leave_cut();
        pager.rewind(snapshot.range(), snapshot.pieces());
        *self = Self {
            keeping: Some(snapshot.keep_reading()),
            compactions: self.compactions,
            ..Self::default()
        };
    }

    /// Reads until the page has what one shard would have put into it.
    fn poll_parts(
        &mut self,
        pager: &mut Pager,
        cx: &mut Context<'_>,
        wanted: usize,
    ) -> Poll<Result<(), Failure>> {
        let bytes_max = pager.client.page_bytes().min(PAGE_BYTES_MAX);
        let keys_max = match pager.content() {
            Content::Count => wanted,
            Content::Pairs | Content::Keys => wanted.min(pager.page_pairs()),
        };
        while self.size.0 < keys_max && self.size.1 < bytes_max && !self.is_ended_by_host(pager.content()) {
            // An unlimited scan stays so, since it reads further ahead.
            let keys_left = if wanted == usize::MAX {
                wanted
            } else {
                wanted - self.size.0
            };
            pager.needed_bytes_max = match self.parts.is_empty() {
                true => usize::MAX,
                false => bytes_max - self.size.1,
            };
            match ready!(pager.poll_next(cx, keys_left)) {
                Ok(Some(part)) => self.push(part),
                Ok(None) => break,
                Err(failure) if self.leaves_compacted(&failure, pager) => {}
                Err(failure) => return Poll::Ready(Err(failure)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Whether the first shard was asked for a whole page, and has more than it sent.
    fn is_ended_by_host(&self, content: Content) -> bool {
        let [only] = &self.parts[..] else {
            return false;
        };
        content != Content::Count && !only.ends_shard && !only.is_ahead && only.at_cut.is_none()
    }

    /// Continues in the present if this failure says that a revision is gone. The validation then finds the
    /// change.
    fn leaves_compacted(&mut self, failure: &Failure, pager: &mut Pager) -> bool {
        let is_compacted = failure.end == End::Refused(Refusal::Compacted);
        self.compactions += u32::from(is_compacted);
        is_compacted && pager.leave_cut() && self.compactions <= COMPACTIONS_MAX
    }

    /// Whether the parts need no validation: they are of one snapshot, or of one revision of one shard.
    fn is_of_one_instant(&self) -> bool {
        let is_in_snapshot = |part: &Page| part.at_cut.is_some();
        // Seeded bug B190: the parts of a page are not validated.
        // Seeded bug B191: a page that is short in its snapshot is filled from the present.
        if seeded_bug::is_on("B190") || seeded_bug::is_on("B191") && self.keeping.is_some() {
            return true;
        }
        let state = |part: &Page| (part.shard_version(), part.read_at());
        self.parts.iter().all(is_in_snapshot) || self.parts.array_windows().all(|[a, b]| state(a) == state(b))
    }

    /// What to validate. If the last part was requested after the others had arrived, its read is the page's
    /// instant.
    fn reads(&self) -> RangeMap<u64> {
        let parts = match &self.parts[..] {
            [earlier @ .., last] if !last.is_ahead && last.at_cut.is_none() => earlier,
            all => all,
        };
        parts
            .iter()
            .map(|part| (part.covered.clone(), part.read_at()))
            .collect()
    }

    /// The keys of the parts. If a snapshot was too short before, also the scan's other keys in the last
    /// part's shard.
    fn snapshot_keys(&self, pager: &Pager) -> KeyRange {
        let covered = self.covered(pager.order()).expect("several parts are validated");
        let last_shard = self.parts.last().and_then(|part| part.shard.as_ref());
        let further = last_shard
            .filter(|_| self.keeping.is_some())
            .zip(pager.remaining())
            .and_then(|(shard, remaining)| common(&between(&shard.start, &shard.end), &remaining));
        pager.order().span(&covered, further.as_ref().unwrap_or(&covered))
    }

    fn covered(&self, order: Order) -> Option<KeyRange> {
        Some(order.span(&self.parts.first()?.covered, &self.parts.last()?.covered))
    }
}
