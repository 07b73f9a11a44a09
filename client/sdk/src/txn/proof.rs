//! Proofs: what one read of a detached transaction has seen, in a form that any host can validate.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::cut::pass;
use super::deadline::Deadline;
use super::sealed::{pack, seal, unpack, unseal};
use super::spans::{RangeMap, pieces, single};
use super::ticket::Ticket;
use super::tx::Attempt;
use crate::Client;
use crate::error::Failure;
use crate::proto::Hold;

const KIND: &str = "proof";

pub(crate) struct Proof {
    pub(crate) visit: Option<Visit>,
    /// The marker and locator, on which `visit` rests.
    place: RangeMap<u64>,
    keys: RangeMap<u64>,
    /// Of the cut at which all of it was read; 0: none.
    cut_id: u64,
    is_confirmed: bool,
}

/// Where a read found its entity, or would create it.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Visit {
    #[prost(string, tag = "1")]
    pub(crate) entity: String,
    #[prost(uint32, tag = "2")]
    pub(crate) slot: u32,
    #[prost(bool, tag = "3")]
    pub(crate) exists: bool,
}

#[derive(Clone, PartialEq, Message)]
struct Encoded {
    #[prost(message, optional, tag = "1")]
    visit: Option<Visit>,
    #[prost(bytes = "bytes", tag = "2")]
    place: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    keys: Bytes,
    #[prost(fixed64, tag = "4")]
    cut_id: u64,
    #[prost(bool, tag = "5")]
    is_confirmed: bool,
}

impl Proof {
    /// Of the attempt's reads, among which `place_keys` led to `visit`. Keys that the attempt has replaced are left
    /// out, since no result shows them.
    pub(crate) fn of(attempt: &Attempt, ticket: &Ticket, visit: Option<Visit>, place_keys: &[Bytes]) -> Self {
        let (mut keys, mut place) = (attempt.reads(), RangeMap::default());
        for key in place_keys {
            if let Some((_, revision)) = keys.at(key) {
                place.insert(single(key), *revision);
            }
            keys.remove(&single(key));
        }
        attempt.replaced().iter().for_each(|range| keys.remove(range));
        Self {
            visit,
            place,
            keys,
            cut_id: if attempt.is_at_cut() { ticket.cut_id } else { 0 },
            is_confirmed: ticket.is_confirmed,
        }
    }

    pub(crate) fn to_bytes(&self, client: &Client) -> Bytes {
        let packed = |spans: &RangeMap<u64>| pack(spans.iter().map(|(range, revision)| (range, *revision)));
        let encoded = Encoded {
            visit: self.visit.clone(),
            place: packed(&self.place),
            keys: packed(&self.keys),
            cut_id: self.cut_id,
            is_confirmed: self.is_confirmed,
        };
        seal(client, KIND, &encoded)
    }

    /// Takes its ranges from `room`.
    pub(crate) fn from_bytes(client: &Client, bytes: &Bytes, room: &mut usize) -> Result<Self, Failure> {
        let encoded: Encoded = unseal(client, KIND, bytes)?;
        Ok(Self {
            visit: encoded.visit,
            place: unpack(encoded.place, room)?,
            keys: unpack(encoded.keys, room)?,
            cut_id: encoded.cut_id,
            is_confirmed: encoded.is_confirmed,
        })
    }

    /// An attempt that has made the reads of all `proofs`.
    pub(crate) fn join(proofs: &[Self], deadline: &Deadline, ticket: &Ticket) -> Arc<Attempt> {
        let attempt = ticket.attempt(deadline, proofs.iter().all(|proof| proof.is_confirmed));
        for proof in proofs {
            let is_at_cut = proof.cut_id != 0 && proof.cut_id == ticket.cut_id;
            for (range, revision) in proof.place.iter().chain(proof.keys.iter()) {
                attempt.note_read(range.clone(), *revision, is_at_cut.then_some(*revision));
            }
        }
        attempt
    }

    /// Makes an attempt rest on [`Self::visit`].
    pub(crate) fn note_place(&self, attempt: &Attempt) {
        for (range, revision) in self.place.iter() {
            attempt.note_read(range.clone(), *revision, None);
        }
    }

    /// The requests that [`Self::is_stale`] takes at most.
    pub(crate) fn requests_max(&self, client: &Client) -> usize {
        let table = client.cluster.routes.table();
        let spans = self.place.iter().chain(self.keys.iter());
        let mut shards = Vec::from_iter(
            spans
                .flat_map(|(range, _)| pieces(&table, range))
                .map(|(shard, _)| shard),
        );
        shards.dedup();
        shards.len()
    }

    /// Whether a home reports that the read has changed, or is being changed. Only for the caller's information.
    pub(crate) async fn is_stale(&self, deadline: &Deadline) -> bool {
        let reads = RangeMap::from_iter(self.place.iter().chain(self.keys.iter()).cloned());
        let found = pass(&deadline.unconfirmed(), &reads, 0, Hold::Nothing).await;
        found.is_ok_and(|found| !found.is_current)
    }
}
