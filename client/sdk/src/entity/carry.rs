//! Carrying an entity's keys, TTLs and request ids to another marker, in one transaction.
//!
//! A small entity travels in the transaction itself, and a large or busy one as a [staged copy](super::staged).
//! So does one whose transaction a cluster with lower limits refuses.

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::layout::{Marker, own_key};
use super::staged::StagedCopy;
use crate::client::misread;
use crate::error::{End, Failure};
use crate::paging::Order;
use crate::proto::action::Act;
use crate::proto::{DeleteRange, EntityWrite, KeyValue, Put, ReadSpan, Validate, reply};
use crate::request::Operation;
use crate::setback::Refusal;
use crate::txn::{Attempt, Contender, Deadline, Retries, Terms, bytes_of, single};
use crate::{Client, Expiry, KeyRange};

/// By default a shard takes 128 writes, and may also get the marker, the locator and the deletion of the
/// source.
const INLINE_KEYS_MAX: usize = 125;
const INLINE_BYTES_MAX: usize = 1 << 20;
/// A copy is in vain if another client moves the entity meanwhile.
const COPIES_MAX: u32 = 3;
/// Each write to the entity spoils an attempt that has read its keys. A staged copy reads the last ones under the lock.
const INLINE_CONFLICTS_MAX: u32 = 2;

/// The attempts of one transaction that may carry an entity, and the copy that they share.
pub(super) struct Carrier {
    client: Client,
    pub(super) retries: Retries,
    /// Discarded on drop, unless it has been unpacked.
    copy: Option<StagedCopy>,
    copies: u32,
    conflicts: u32,
    /// A transaction with the keys in it was refused as too large.
    exceeds_limits: bool,
}

impl Carrier {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            retries: Retries::new(Deadline::new(client), Contender::Queuing),
            copy: None,
            copies: 0,
            conflicts: 0,
            exceeds_limits: false,
        }
    }

    /// Buffers the writes, and returns the terms of their commit. `None`: it has made a copy first, so the attempt is
    /// outdated, and the next one has a new deadline.
    pub(super) async fn carry(
        &mut self,
        attempt: &Attempt,
        source: &Marker,
        target: &Marker,
    ) -> Result<Option<Terms>, Failure> {
        let staged = self.copy.clone().filter(|copy| copy.is_of(source, target));
        let must_stage = self.exceeds_limits || self.conflicts >= INLINE_CONFLICTS_MAX;
        if staged.is_none() && (must_stage || !copy_inline(attempt, source, target).await?) {
            return self.stage(source, target).await.map(|()| None);
        }
        attempt.write(Act::Put(Expiry::Never.put(target.key.clone(), Bytes::new())));
        let KeyRange { start, end } = source.whole();
        attempt.write(Act::DeleteRange(DeleteRange { start, end }));
        let mut terms = Terms::owned_by(&target.key, Bytes::new());
        terms.mark.get_or_insert_default().carries = true;
        Ok(Some(Terms { staged, ..terms }))
    }

    /// False: the attempt had no effect, and another must follow.
    pub(super) async fn commit(&mut self, attempt: &Attempt, terms: Terms) -> Result<bool, Failure> {
        let load = match terms.staged.is_some() {
            true => Load::Staged,
            false if terms.mark.as_ref().is_some_and(|mark| mark.carries) => Load::Inline,
            false => Load::Nothing,
        };
        let is_done = match self.retries.commit(attempt, terms).await {
            Ok(committed) => committed.is_some(),
            Err(failure) => {
                load.fall_back(failure)?;
                self.exceeds_limits = true;
                self.retries = Retries::new(Deadline::new(&self.client), Contender::Queuing);
                false
            }
        };
        self.conflicts += u32::from(!is_done);
        self.copy.take_if(|_| is_done && load == Load::Staged);
        Ok(is_done)
    }

    async fn stage(&mut self, source: &Marker, target: &Marker) -> Result<(), Failure> {
        if self.copies == COPIES_MAX {
            return Err(Failure {
                end: End::Conflict,
                attempts: self.copies,
                cause: "other clients moved the entity during each copy".to_owned(),
            });
        }
        self.copies += 1;
        // Others must not wait behind its place in the queues, or behind its gates.
        self.retries = Retries::new(Deadline::new(&self.client), Contender::Queuing);
        self.discard();
        let copy = self.copy.insert(StagedCopy::new(&self.client, source, target));
        copy.fill().await?;
        self.retries = Retries::new(Deadline::new(&self.client), Contender::Queuing);
        Ok(())
    }

    fn discard(&mut self) {
        if let Some(copy) = self.copy.take() {
            copy.discard();
        }
    }
}

impl Drop for Carrier {
    fn drop(&mut self) {
        self.discard();
    }
}

/// How a transaction carries an entity's keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    Nothing,
    Inline,
    Staged,
}

impl Load {
    /// Takes the failure of a commit. `Ok`: a staged copy may succeed instead.
    fn fall_back(self, failure: Failure) -> Result<(), Failure> {
        match self {
            Self::Inline if is_too_large(&failure) => Ok(()),
            // The entity has outgrown one revision during the copy, or its source has no memory to delete it.
            Self::Staged => Err(uncopyable_if_too_large(failure)),
            Self::Inline | Self::Nothing => Err(failure),
        }
    }
}

fn uncopyable_if_too_large(failure: Failure) -> Failure {
    match is_too_large(&failure) {
        true => Failure {
            end: End::Uncopyable,
            ..failure
        },
        false => failure,
    }
}

fn is_too_large(failure: &Failure) -> bool {
    matches!(
        failure.end,
        End::Refused(Refusal::TooLarge | Refusal::ResultsTooLarge)
    )
}

/// False if the keys do not fit.
async fn copy_inline(attempt: &Attempt, source: &Marker, target: &Marker) -> Result<bool, Failure> {
    let keys = source.stored_range(b"", b"");
    let pairs = attempt
        .scan(keys, Order::Ascending, INLINE_KEYS_MAX + 1, INLINE_BYTES_MAX)
        .await?;
    if pairs.len() > INLINE_KEYS_MAX || pairs.iter().map(bytes_of).sum::<usize>() > INLINE_BYTES_MAX {
        return Ok(false);
    }
    for (pair, put) in with_ttls(&attempt.deadline, pairs).await? {
        let key = target.stored(&own_key(&pair.key));
        attempt.write(Act::Put(Put { key, ..put }));
    }
    Ok(true)
}

/// Each pair with the put that stores it again, for no less than what is left of its TTL.
pub(super) async fn with_ttls(
    deadline: &Deadline,
    pairs: Vec<KeyValue>,
) -> Result<Vec<(KeyValue, Put)>, Failure> {
    let calls = Vec::from_iter(pairs.iter().map(|pair| ttl_left_ms(deadline, pair)));
    let ttls_ms = try_join_all(calls).await?;
    let with_put = |(pair, ttl_ms): (KeyValue, u64)| {
        let put = pair.expiry().put(pair.key.clone(), pair.value.clone());
        (pair, Put { ttl_ms, ..put })
    };
    Ok(pairs.into_iter().zip(ttls_ms).map(with_put).collect())
}

/// What the source's home has measured, or 0. The expiry time alone would depend on wall clocks.
/// If the key has changed since it was read, the move does not commit this version.
async fn ttl_left_ms(deadline: &Deadline, pair: &KeyValue) -> Result<u64, Failure> {
    if pair.expiry() == Expiry::Never {
        return Ok(0);
    }
    let KeyRange { start, end } = single(&pair.key);
    let request = Operation::Validate(Validate {
        spans: vec![ReadSpan {
            start,
            end,
            revision: pair.mod_revision,
        }],
        with_ttl: true,
        ..Validate::default()
    });
    match deadline.send(request).await?.result {
        reply::Result::Validate(result) => Ok(result.ttl_ms),
        _ => Err(misread()),
    }
}

/// The deadline for a move's commit, with the request ids of its source. Call it only once the source is prepared.
/// If the source is in the anchor's shard instead, its ids are there already.
pub(crate) async fn carry_request_ids(
    deadline: &Deadline,
    KeyRange { start, end }: KeyRange,
) -> Result<Deadline, Failure> {
    let export = Operation::Validate(Validate {
        spans: vec![ReadSpan {
            start,
            end,
            revision: 0,
        }],
        with_request_ids: true,
        ..Validate::default()
    });
    let exported = deadline.send(export).await.map_err(uncopyable_if_too_large);
    let reply::Result::RequestIds(request_ids) = exported?.result else {
        return Err(misread());
    };
    let mark = deadline
        .client
        .entity_write
        .as_deref()
        .cloned()
        .unwrap_or_default();
    Ok(deadline.marked(EntityWrite { request_ids, ..mark }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_staged_copy_that_is_too_large_leads_to_an_own_shard() {
        let end = |load: Load, refusal| {
            let outcome = load.fall_back(Failure::refused(refusal, "refused"));
            outcome.err().map(|failure| failure.end)
        };
        assert_eq!(end(Load::Inline, Refusal::TooLarge), None);
        assert_eq!(end(Load::Staged, Refusal::TooLarge), Some(End::Uncopyable));
        for (load, refusal) in [
            (Load::Nothing, Refusal::TooLarge),
            (Load::Inline, Refusal::Denied),
            (Load::Staged, Refusal::Denied),
        ] {
            assert_eq!(end(load, refusal), Some(End::Refused(refusal)));
        }
    }
}
