//! The [staged keys](crate::shard::staged) of a commit, decoded and recorded in slices before it takes effect.
//!
//! Once the commit is certain to succeed, the keys that do not exist yet are recorded at its revision. Nobody sees that
//! revision until the commit's own step publishes it.

use std::sync::Arc;

use super::{Stepper, stride};
use crate::shard::command::{Act, Mutation, Operation, Put};
use crate::shard::entity::SHARED_REVISION_KEYS_MAX;
use crate::shard::inputs::Inputs;
use crate::shard::machine::State;
use crate::shard::mvcc::folded::Fetched;
use crate::shard::prefetch::acts_of;
use crate::shard::staged::{CHUNK_BYTES_MAX, CONFLICT, Decoded, Decoder};
use crate::shard::{Entry, OutcomeKind, ReadError, Refusal, ShardStore, StagedKeys};
use crate::slice::BYTES_MAX;

impl ShardStore {
    /// Prepares the staged keys, if the only mutation of the entry has any. `inputs` must have its lists.
    pub(super) async fn let_arrive(
        &self,
        stepper: &Stepper,
        alone: &Entry,
        inputs: &mut Inputs,
    ) -> Result<(), ReadError> {
        let Some(mutation) = &alone.mutations()[0] else {
            return Ok(());
        };
        let entity = mutation.entity.as_ref();
        let Some((marker, staged)) = entity.and_then(|it| Some((&it.owner, it.staged.as_ref()?))) else {
            return Ok(());
        };
        let decoded: Decoded = match self.join_chunks(stepper, staged).await? {
            Some(encoded) => {
                let puts = self.decode_staged(stepper, Decoder::new(marker, encoded)).await;
                puts.map(Arc::new).map_err(OutcomeKind::Refused)
            }
            None => Err(CONFLICT),
        };
        inputs.staged = Some(decoded.clone());
        let Ok(puts) = decoded else { return Ok(()) };
        if !self.may_record_ahead(alone, mutation, inputs)? {
            return Ok(());
        }
        let (mut rest, mut left) = (&puts[..], Vec::new());
        while !rest.is_empty() {
            let (mut count, mut bytes) = (0, 0);
            while count < rest.len().min(stride()) && bytes < BYTES_MAX / 16 {
                bytes += rest[count].key.len() + rest[count].value.len();
                count += 1;
            }
            left.extend(self.record_ahead(&rest[..count])?);
            rest = &rest[count..];
            stepper.count(count, bytes).await;
        }
        inputs.staged = Some(Ok(Arc::new(left)));
        Ok(())
    }

    /// `None` if a chunk has expired, or is none.
    async fn join_chunks(
        &self,
        stepper: &Stepper,
        staged: &StagedKeys,
    ) -> Result<Option<Vec<u8>>, ReadError> {
        let keys = Vec::from_iter(staged.keys());
        let mut encoded = Vec::with_capacity(keys.len() * CHUNK_BYTES_MAX + staged.tail.len());
        for key in keys {
            let Some(chunk) = self.get(&key)?.filter(|it| it.value.len() <= CHUNK_BYTES_MAX) else {
                return Ok(None);
            };
            encoded.extend_from_slice(&chunk.value);
            stepper.count(1, chunk.value.len()).await;
        }
        encoded.extend_from_slice(&staged.tail);
        Ok(Some(encoded))
    }

    async fn decode_staged(&self, stepper: &Stepper, mut decoder: Decoder) -> Result<Vec<Put>, Refusal> {
        while let Some(bytes) = decoder.advance()? {
            stepper.count(1, bytes).await;
        }
        let puts = decoder.into_puts();
        for part in puts.chunks(stride()) {
            self.shared.read().state.check_staged(part)?;
            stepper.count(part.len(), 0).await;
        }
        Ok(puts)
    }

    fn may_record_ahead(
        &self,
        alone: &Entry,
        mutation: &Mutation,
        inputs: &mut Inputs,
    ) -> Result<bool, ReadError> {
        let mut fetched = Fetched::default();
        self.read_compared(alone, inputs, &mut fetched)?;
        self.change_with(&mut fetched, |inner| {
            let state = &mut inner.state;
            alone.operations().all(|it| commutes_with_staged(it, inputs))
                && state.will_unpack(mutation, inputs)
        })
    }

    /// Returns the puts whose keys exist. A hidden version cannot replace those.
    fn record_ahead(&self, puts: &[Put]) -> Result<Vec<Put>, ReadError> {
        let mut fetched = Fetched::default();
        let exist = self.shared.read_index_with(&mut fetched, |inner| {
            let keys = &inner.state.keys;
            Ok(Vec::from_iter(
                puts.iter().map(|put| keys.live(&put.key).is_some()),
            ))
        })?;
        self.change_with(&mut fetched, |inner| {
            let (state, mut left) = (&mut inner.state, Vec::new());
            let published = state.revision;
            for (put, exists) in puts.iter().zip(exist) {
                if exists {
                    left.push(put.clone());
                } else {
                    state.put_at(published + 1, put);
                    state.keys.lists.arrived += 1;
                }
            }
            (state.revision, state.keys.lists.published) = (published, Some(published));
            left
        })
    }
}

impl State {
    /// The size of a mutation's staged keys as they are encoded, counted until it exceeds `enough`.
    pub(super) fn staged_bytes(&self, mutation: &Mutation, enough: u64) -> u64 {
        let Some(staged) = mutation.entity.as_ref().and_then(|it| it.staged.as_ref()) else {
            return 0;
        };
        let mut bytes = staged.tail.len() as u64;
        for key in staged.keys() {
            if bytes > enough {
                break;
            }
            bytes += self.keys.live(&key).map_or(0, |head| u64::from(head.value_len));
        }
        bytes
    }
}

/// Whether staged keys can precede the commit's own writes. They get its last revision, and the deletion of a
/// large entity takes several. They may also raise the numbers of its appends.
fn commutes_with_staged(operation: &Operation, inputs: &Inputs) -> bool {
    let mut ranges = acts_of(operation).filter_map(|act| match act {
        Act::DeleteRange(range) => Some(inputs.list(&range.target())),
        _ => None,
    });
    acts_of(operation).count() <= SHARED_REVISION_KEYS_MAX
        && !acts_of(operation).any(Act::is_append)
        && ranges
            .next()
            .is_none_or(|list| list.is_some_and(|list| list.is_one_piece()))
        && ranges.next().is_none()
}
