//! Staged keys: how an entity arrives that does not fit one log entry.
//!
//! The client encodes the entity's keys as a list of actions, cuts that into *chunks*, and puts each under a hidden key
//! with a TTL. The commit that puts the entity's marker names the chunks. The shard unpacks them at that commit's
//! revision, so readers, watchers and backups see one ordinary transaction. Abandoned chunks expire, unless an
//! erasure deletes them first.
//!
//! Must hold: scans and watches skip hidden keys, and a commit unpacks all of its keys or has no effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use prost::Message;

use super::command::{Act, Action, KeyRun, Put};
use super::entity::{REVISION_BYTES_MAX, REVISION_KEYS_MAX};
use super::inputs::Inputs;
use super::intents::{Part, StepOutcome};
use super::machine::{OutcomeKind, Refusal, State};
use super::mvcc::values::StoredValues;

/// The end of every chunk's key. The SDK has the same bytes.
const HIDDEN_SUFFIX: &[u8] = b"\xff\0godwit-staged";
pub(super) const CHUNK_BYTES_MAX: usize = 64 << 10;
const CHUNKS_MAX: u32 = 1_000;

/// The keys that a commit brings, wire-identical to `godwit.v1.StagedKeys`.
#[derive(Clone, PartialEq, Message)]
pub struct StagedKeys {
    /// What the chunks' keys begin with. It must lie within the entity.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// Their number.
    #[prost(uint32, tag = "2")]
    pub chunks: u32,
    /// Follows the last chunk.
    #[prost(bytes = "bytes", tag = "3")]
    pub tail: Bytes,
}

/// The writes that replace the chunks. All of them have been checked.
pub(super) struct Unpacked {
    puts: Arc<Vec<Put>>,
    chunks: Vec<Bytes>,
}

/// The checked puts in key order, or the outcome of a commit that names their chunks.
pub(crate) type Decoded = Result<Arc<Vec<Put>>, OutcomeKind>;

/// The outcome if the entity's keys are locked, or a chunk has expired or is none.
pub(super) const CONFLICT: OutcomeKind = OutcomeKind::Step(StepOutcome::Conflict { fence: 0 });

/// Applies the encoded actions in order to an empty entity.
pub(super) struct Decoder {
    prefix: Vec<u8>,
    encoded: Bytes,
    puts: BTreeMap<Bytes, Put>,
    put_bytes: usize,
}

/// Whether scans and watches skip this key. Hosts refuse it unless it is a chunk's.
#[must_use]
pub fn is_hidden(key: &[u8]) -> bool {
    key.ends_with(HIDDEN_SUFFIX)
}

/// Whether a pair is a chunk, which holds many values and so is exempt from the limit of one.
pub(super) fn is_chunk(key: &[u8], value_bytes: usize) -> bool {
    is_hidden(key) && value_bytes <= CHUNK_BYTES_MAX
}

/// The [prefix](StagedKeys::prefix) in a chunk's key.
pub(super) fn prefix_of_chunk(key: &[u8]) -> Option<&[u8]> {
    let numbered = key.strip_suffix(HIDDEN_SUFFIX)?;
    Some(&numbered[..numbered.len().saturating_sub(size_of::<u32>())])
}

impl StagedKeys {
    /// The key of a chunk.
    pub fn key(&self, number: u32) -> Bytes {
        [&self.prefix, &number.to_be_bytes()[..], HIDDEN_SUFFIX]
            .concat()
            .into()
    }

    /// The keys whose values the commit needs.
    pub(super) fn keys(&self) -> impl Iterator<Item = Bytes> {
        (0..self.chunks.min(CHUNKS_MAX)).map(|number| self.key(number))
    }
}

impl Decoder {
    pub(super) fn new(marker: &[u8], encoded: Vec<u8>) -> Self {
        Self {
            prefix: [marker, &[0]].concat(),
            encoded: encoded.into(),
            puts: BTreeMap::new(),
            put_bytes: 0,
        }
    }

    /// Applies the next action, and returns its size; `None` after the last.
    pub(super) fn advance(&mut self) -> Result<Option<usize>, Refusal> {
        if self.puts.len() > REVISION_KEYS_MAX {
            return Err(Refusal::TooLarge);
        }
        let before = self.encoded.remaining();
        if before == 0 {
            return (self.put_bytes <= REVISION_BYTES_MAX)
                .then_some(None)
                .ok_or(Refusal::TooLarge);
        }
        let replaced = match Action::decode_length_delimited(&mut self.encoded).map(|action| action.act) {
            Ok(Some(Act::Put(mut put))) if put.lease == 0 && put.add.is_none() && put.append.is_none() => {
                put.key = self.stored_key(&put.key);
                self.put_bytes += put.encoded_len();
                self.puts.insert(put.key.clone(), put)
            }
            Ok(Some(Act::Delete(delete))) => {
                let key = self.stored_key(&delete.key);
                self.puts.remove(&key)
            }
            _ => return Err(Refusal::Invalid),
        };
        self.put_bytes -= replaced.map_or(0, |put| put.encoded_len());
        Ok(Some(before - self.encoded.remaining()))
    }

    /// What is left, in key order.
    pub(super) fn into_puts(self) -> Vec<Put> {
        self.puts.into_values().collect()
    }

    fn stored_key(&self, key: &[u8]) -> Bytes {
        [&self.prefix[..], key].concat().into()
    }
}

impl State {
    /// Decodes and checks the keys of the entity whose `marker` a commit's `part` puts. The error is the commit's outcome.
    pub(super) fn unpack(
        &self,
        staged: &StagedKeys,
        marker: &[u8],
        part: &Part,
        inputs: &Inputs,
    ) -> Result<Unpacked, OutcomeKind> {
        let [start, end] = [0, 1].map(|byte| Bytes::from([marker, &[byte]].concat()));
        let keys = KeyRun { start, end };
        let mut acts = part.writes.iter().filter_map(|action| action.act.as_ref());
        let is_valid = staged.chunks <= CHUNKS_MAX
            && staged.prefix.starts_with(&keys.start)
            && acts.clone().any(|act| matches!(act, Act::Put(put) if put.key == marker))
            // A key changes once in a revision.
            && acts.all(|act| act.keys().intersection(&keys).is_none());
        if !is_valid {
            return Err(OutcomeKind::Refused(Refusal::Invalid));
        }
        let chunks = Vec::from_iter(staged.keys());
        let is_free = self.range.covers(&keys.start, keys.limit()) && !self.blocks_writes(&keys);
        let puts = match &inputs.staged {
            _ if !is_free => return Err(CONFLICT),
            Some(decoded) => decoded.clone()?,
            None => {
                let encoded = self.join(&chunks, &staged.tail, &inputs.stored).ok_or(CONFLICT)?;
                Arc::new(self.last_puts(marker, encoded).map_err(OutcomeKind::Refused)?)
            }
        };
        Ok(Unpacked { puts, chunks })
    }

    /// Call it directly after the commit, whose revision it shares.
    pub(super) fn write_unpacked(&mut self, Unpacked { puts, chunks }: Unpacked) {
        for put in puts.iter() {
            self.put_at(self.revision, put);
        }
        for key in chunks {
            self.remove_at(self.revision, &key);
        }
    }

    /// `None` if a chunk has expired, or is none.
    fn join(&self, chunks: &[Bytes], tail: &[u8], stored: &StoredValues) -> Option<Vec<u8>> {
        let values = chunks.iter().map(|key| {
            let value = self.value(key, stored)?;
            (value.len() <= CHUNK_BYTES_MAX).then_some(&value[..])
        });
        let values: Option<Vec<&[u8]>> = values.chain([Some(tail)]).collect();
        Some(values?.concat())
    }

    fn last_puts(&self, marker: &[u8], encoded: Vec<u8>) -> Result<Vec<Put>, Refusal> {
        let mut decoder = Decoder::new(marker, encoded);
        while decoder.advance()?.is_some() {}
        let puts = decoder.into_puts();
        self.check_staged(&puts).map(|()| puts)
    }

    pub(super) fn check_staged(&self, puts: &[Put]) -> Result<(), Refusal> {
        for put in puts {
            self.check_pair(&put.key, Some(&put.value))?;
            if is_hidden(&put.key) || put.ttl_ms > super::ttl::TTL_MS_MAX {
                return Err(Refusal::Invalid);
            }
        }
        Ok(())
    }
}
