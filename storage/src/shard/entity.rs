//! What a shard does for entities: it checks their markers, and hands over their request ids.
//!
//! A marker is an ordinary key that exists while its entity is here. It needs no lock check of its own: a
//! transaction that removes it locks all of the entity's keys.

use bytes::Bytes;
use prost::Message;

use super::machine::State;
use super::store::ShardStore;

/// Accompanies every write to entities.
#[derive(Clone, PartialEq, Message)]
pub struct EntityWrite {
    /// The mutation conflicts unless all of these keys exist.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub markers: Vec<Bytes>,
    /// For the host: the marker of the entity that the request ids belong to.
    #[prost(bytes = "bytes", tag = "2")]
    pub owner: Bytes,
    /// From [`ShardStore::export_request_ids`]. The shard adopts them if the transaction is executed.
    #[prost(bytes = "bytes", tag = "3")]
    pub request_ids: Bytes,
}

impl State {
    /// Whether the marker exists, and did at `revision`.
    pub(super) fn has_marker(&self, marker: &[u8], revision: u64) -> bool {
        self.range.contains(marker)
            && self
                .keys
                .live(marker)
                .is_some_and(|head| head.create_revision <= revision)
    }
}

impl ShardStore {
    /// Whether the marker has existed ever since a read at `revision`.
    pub fn has_marker(&self, marker: &[u8], revision: u64) -> bool {
        self.shared.read().state.has_marker(marker, revision)
    }

    /// The request ids that begin with `prefix`, with their outcomes; `None` if there are more than
    /// [`EXPORTED_IDS_MAX`](super::EXPORTED_IDS_MAX).
    pub fn export_request_ids(&self, prefix: [u8; 8]) -> Option<Bytes> {
        let state = &self.shared.read().state;
        state
            .request_ids
            .export(prefix, state.request_clock_ms())
            .map(Bytes::from)
    }
}
