//! Tickets: the state of a detached transaction's [`Retries`] between two calls.
//!
//! A failed commit leaves the transaction's places and gates standing, and describes them in the ticket. The next call,
//! at any host, continues from there. If none comes, they expire within two seconds.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::cut::Cut;
use super::deadline::Deadline;
use super::queue::Footprint;
use super::run::{Failed, Retries, Standing};
use super::sealed::{SPANS_MAX, pack, seal, unpack, unseal};
use super::spans::RangeMap;
use super::tx::Attempt;
use crate::error::Failure;
use crate::{Client, KeyRange};

const KIND: &str = "ticket";

/// The default is that of a first attempt.
#[derive(Default)]
pub(crate) struct Ticket {
    standing: Standing,
    /// The last attempt that has failed.
    failed: Failed,
    /// The next attempt has yet to wait for its turn.
    must_wait: bool,
    cut: Arc<Cut>,
    pub(super) cut_id: u64,
    /// The attempt's reads ask the quorum.
    pub(super) is_confirmed: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Encoded {
    #[prost(message, required, tag = "1")]
    standing: Standing,
    #[prost(bytes = "bytes", tag = "2")]
    reads: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    writes: Bytes,
    #[prost(bool, tag = "4")]
    has_writes: bool,
    #[prost(uint32, tag = "5")]
    took_ms: u32,
    #[prost(bool, tag = "6")]
    must_wait: bool,
    #[prost(bytes = "bytes", tag = "7")]
    cut: Bytes,
    #[prost(fixed64, tag = "8")]
    cut_id: u64,
    #[prost(bool, tag = "9")]
    is_confirmed: bool,
}

impl Ticket {
    /// For the attempt after one that has conflicted.
    pub(crate) fn after(&self, mut retries: Retries, failed: &Attempt, took: Duration) -> Self {
        let failed = Failed::of(failed, took);
        retries.narrow(&self.failed.keys, &failed.keys);
        Self {
            standing: retries.suspend(),
            failed,
            must_wait: true,
            ..Self::default()
        }
    }

    /// Waits until the next attempt may begin.
    pub(crate) async fn wait_for_turn(&mut self, deadline: &Deadline) -> Result<(), Failure> {
        if self.must_wait {
            let mut retries = self.resume(deadline);
            let (cut, is_confirmed) = retries.admit(Some(&self.failed)).await?;
            (self.cut, self.is_confirmed) = (cut.into(), is_confirmed);
            (self.standing, self.must_wait) = (retries.suspend(), false);
            self.cut_id = deadline.client.shared().random() | 1;
        }
        Ok(())
    }

    /// Dropping the result gives up the places and gates.
    pub(crate) fn resume(&self, deadline: &Deadline) -> Retries {
        Retries::resume(deadline.clone(), &self.standing, &self.failed.keys)
    }

    /// A new log of reads and writes. `may_be_confirmed` is false if it will get reads that did not ask the quorum.
    pub(crate) fn attempt(&self, deadline: &Deadline, may_be_confirmed: bool) -> Arc<Attempt> {
        match self.is_confirmed && may_be_confirmed {
            true => Attempt::new(deadline.clone(), Arc::clone(&self.cut)),
            false => Attempt::unconfirmed(deadline.clone(), Arc::clone(&self.cut), None),
        }
    }

    /// The pieces of its cut in a range, each of which takes a request of its own.
    pub(crate) fn pieces_in(&self, range: &KeyRange) -> impl Iterator<Item = &KeyRange> {
        self.cut.0.within(range).map(|(piece, _)| piece)
    }

    pub(crate) fn to_bytes(&self, client: &Client) -> Bytes {
        // A ticket only makes the next attempt likelier to succeed, so it may leave keys out.
        let kept = SPANS_MAX / 3;
        let packed = |keys: &RangeMap<()>| pack(keys.iter().take(kept).map(|(range, ())| (range, 0)));
        let cut = self.cut.0.iter().take(kept);
        let encoded = Encoded {
            standing: self.standing.clone(),
            reads: packed(&self.failed.keys.reads),
            writes: packed(&self.failed.keys.writes),
            has_writes: self.failed.has_writes,
            took_ms: self.failed.took.as_millis().try_into().unwrap_or(u32::MAX),
            must_wait: self.must_wait,
            cut: pack(cut.map(|(range, revision)| (range, *revision))),
            cut_id: self.cut_id,
            is_confirmed: self.is_confirmed,
        };
        seal(client, KIND, &encoded)
    }

    /// No bytes stand for a first attempt.
    pub(crate) fn from_bytes(client: &Client, bytes: &Bytes) -> Result<Self, Failure> {
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let (encoded, mut room) = (unseal::<Encoded>(client, KIND, bytes)?, SPANS_MAX);
        let keys = |spans: RangeMap<u64>| spans.iter().map(|(range, _)| (range.clone(), ())).collect();
        Ok(Self {
            standing: encoded.standing,
            failed: Failed {
                keys: Footprint {
                    reads: keys(unpack(encoded.reads, &mut room)?),
                    writes: keys(unpack(encoded.writes, &mut room)?),
                },
                has_writes: encoded.has_writes,
                took: Duration::from_millis(encoded.took_ms.into()),
            },
            must_wait: encoded.must_wait,
            cut: Cut(unpack(encoded.cut, &mut room)?).into(),
            cut_id: encoded.cut_id,
            is_confirmed: encoded.is_confirmed,
        })
    }
}
