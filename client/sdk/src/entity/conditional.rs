//! Execution of an [`EntityTransaction`].
//!
//! If the likeliest slots and the plain keys lie in one shard, it is one mutation that the markers guard. Otherwise, or
//! after a miss, the client evaluates it like any transaction over shards, and finds the entities in each attempt.

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all, try_join_all};

use super::layout::Marker;
use super::tx::check_plain_write;
use super::{Entity, EntityError, EntityTransaction, Outcome, TxEntity};
use crate::append::{self, as_append};
use crate::error::Failure;
use crate::own_leases::lease_use;
use crate::proto::action::Act;
use crate::proto::{EntityWrite, mutation, reply};
use crate::request::Operation;
use crate::transaction::Counts;
use crate::txn::{
    Attempt, Contender, Deadline, Plan, Retries, Terms, Wait, are_unchanged, check_size, compared_ranges,
    earlier_outcome, is_range, written_by,
};
use crate::{Client, KeyRange};

/// Each costs a read in every attempt.
#[doc(hidden)]
pub const ENTITIES_MAX: usize = 1_000;

impl Client {
    /// Like [`Client::transact`], over up to 1,000 entities and any plain keys.
    pub async fn transact_entities(
        &self,
        mut transaction: EntityTransaction,
    ) -> Result<Outcome, EntityError> {
        let count = transaction.entities.len().max(transaction.ranges.len());
        if count > ENTITIES_MAX {
            let message = format!(
                "the transaction has {count} entities or compared ranges; the limit is {ENTITIES_MAX}"
            );
            return Err(EntityError::invalid(message));
        }
        check_size(transaction.size()).map_err(|failure| self.write_failed(failure))?;
        transaction.check()?;
        self.shared().counters.transactions.add(1);
        let (deadline, mut entities) = (Deadline::new(&self.with_own_passive()), Vec::new());
        for entity in std::mem::take(&mut transaction.entities) {
            let entity = entity.through(&deadline.client);
            let own = entity.guess().await?.own;
            entities.push((entity, own));
        }
        let leased = Vec::from_iter(transaction.acts().filter_map(|(_, act)| lease_use(act)));
        self.grant_own(leased).await?;
        let first_append = transaction.acts().find(|(_, act)| as_append(act).is_some());
        let first_write =
            first_append.or_else(|| transaction.acts().find(|(_, act)| written_by(act).is_some()));
        let owner = first_write.map(|(index, _)| index);
        let owner = owner.or(transaction.destroyed.first().copied().map(Some));
        // Reads can run again, and a replay would lack their results.
        if owner.is_none() {
            transaction.request_id.clear();
        }
        let owner = owner.flatten().filter(|_| !transaction.request_id.is_empty());
        let execution = Execution {
            transaction,
            deadline,
            entities,
            owner,
        };
        execution
            .run()
            .await
            .map_err(|failure| self.write_failed(failure))
    }
}

struct Execution {
    transaction: EntityTransaction,
    deadline: Deadline,
    /// Each with the client's own slot in its collection.
    entities: Vec<(Entity, u32)>,
    /// The entity that keeps the request id: that of the first append or else write in either branch, unless that is a plain one.
    owner: Option<usize>,
}

impl Execution {
    fn run(&self) -> BoxFuture<'_, Result<Outcome, Failure>> {
        Box::pin(async move {
            let plain = self.transaction.acts().filter(|(index, _)| index.is_none());
            plain
                .filter_map(|(_, act)| written_by(act))
                .try_for_each(|keys| check_plain_write(&self.deadline.client, &keys.start))?;
            match self.in_one_shard().await? {
                Some(outcome) => Ok(outcome),
                None => self.over_shards().await,
            }
        })
    }

    /// `None`: nothing was done, or the request id answers for it.
    fn in_one_shard(&self) -> BoxFuture<'_, Result<Option<Outcome>, Failure>> {
        Box::pin(async move {
            if !self.transaction.ranges.is_empty() || !self.transaction.destroyed.is_empty() {
                return Ok(None);
            }
            let checks = self
                .entities
                .iter()
                .map(|(entity, own)| entity.checked(entity.guess_from(*own)));
            let checked = join_all(Vec::from_iter(checks)).await;
            let guesses = Vec::from_iter(self.entities.iter().map(|(entity, _)| entity).zip(checked));
            let markers = Vec::from_iter(guesses.iter().map(|(entity, guess)| entity.marker(guess.best())));
            let mut stored = self.transaction.stored(&markers);
            append::prepare(&mut stored, &self.transaction.request_id)?;
            if stored.compares.iter().any(is_range) || stored.has_client_scans() {
                return Ok(None);
            }
            let deadline = self.deadline.marked(EntityWrite {
                markers: markers.iter().map(|marker| marker.key.clone()).collect(),
                owner: self
                    .owner
                    .map_or_else(Bytes::new, |index| markers[index].key.clone()),
                ..EntityWrite::default()
            });
            let counts = Counts::of(&stored);
            let appends = [false, true].map(|succeeded| append::taken_appends(&stored, succeeded));
            let whole = Operation::Mutation(mutation::Op::Transaction(stored));
            let answer = deadline.send_as(whole, self.transaction.request_id.clone()).await;
            if answer.is_err() {
                guesses
                    .iter()
                    .for_each(|(entity, guess)| entity.remember(*guess, None));
            }
            match answer?.result {
                reply::Result::Transaction(mut result) => {
                    let appends = appends[usize::from(result.succeeded)].clone();
                    // A replay has checked no marker, so the receipts may lie in other slots.
                    if result.replayed && appends.iter().any(|put| put.receipt().is_some()) {
                        return Ok(None);
                    }
                    append::add_keys(&deadline, appends, &mut result).await?;
                    Ok(Some(self.transaction.outcome(&markers, counts, result)))
                }
                reply::Result::Step(_) => Ok(None),
                _ => Err(Failure::misanswered()),
            }
        })
    }

    fn over_shards(&self) -> BoxFuture<'_, Result<Outcome, Failure>> {
        Box::pin(async move {
            let (transaction, deadline) = (&self.transaction, &self.deadline);
            let mut retries = Retries::new(deadline.clone(), Contender::Racing);
            let mut has_changed = false;
            loop {
                let attempt = retries.begin().await?;
                let entities = self.open(&attempt).await?;
                let markers = Vec::from_iter(entities.iter().map(|entity| entity.marker.clone()));
                let mut stored = transaction.stored(&markers);
                append::prepare(&mut stored, &transaction.request_id)?;
                let plan = Plan::new(
                    &deadline.client,
                    &stored,
                    transaction.request_id.clone(),
                    Wait::Commit,
                )?;
                let mut ranges = Vec::from_iter(compared_ranges(deadline, &stored.compares)?.iter().cloned());
                let may_hold = self.add_ranges(&attempt, &markers, &mut ranges).await?;
                // Where ranges overlap, the earlier revision counts.
                ranges.sort_by_key(|(_, revision)| Reverse(*revision));
                let ranges = ranges.into_iter().collect();
                if !has_changed && !are_unchanged(&attempt, attempt.reader(None), &ranges).await? {
                    has_changed = true;
                    // The cut may precede the change.
                    if attempt.has_cut() {
                        continue;
                    }
                }
                let terms = || match self.owner {
                    Some(index) => entities[index].record(&transaction.request_id),
                    None => Terms {
                        request: plan.request.clone(),
                        ..Terms::default()
                    },
                };
                let committing = async {
                    let (succeeded, read) = plan
                        .evaluate(&attempt, may_hold && !has_changed, plan.unchecked_keys())
                        .await?;
                    self.create_and_destroy(&entities, succeeded);
                    let done = retries.commit(&attempt, Terms { succeeded, ..terms() }).await?;
                    Ok(done.map(|done| (done, read)))
                };
                let (mut done, read) = match committing.await {
                    Ok(Some(committed)) => committed,
                    Ok(None) => continue,
                    Err(failure) => {
                        let Terms { request, mark, .. } = terms();
                        let deadline = deadline.marked(mark.unwrap_or_default());
                        (earlier_outcome(&deadline, request, failure).await?, Vec::new())
                    }
                };
                let result = plan.result(deadline, &mut done, read).await?;
                return Ok(transaction.outcome(&markers, Counts::of(&stored), result));
            }
        })
    }

    async fn open(&self, attempt: &Arc<Attempt>) -> Result<Vec<TxEntity>, Failure> {
        let opening = Vec::from_iter(
            self.entities
                .iter()
                .map(|(entity, own)| TxEntity::open(attempt, entity, *own)),
        );
        try_join_all(opening).await
    }

    /// Adds the entities' compared ranges with their revisions. False if one of those comparisons fails anyway.
    async fn add_ranges(
        &self,
        attempt: &Attempt,
        markers: &[Marker],
        ranges: &mut Vec<(KeyRange, u64)>,
    ) -> Result<bool, Failure> {
        for (index, range, token) in &self.transaction.ranges {
            let range = markers[*index].stored_range(&range.start, &range.end);
            if token.revision > 0 && token.slot == markers[*index].slot {
                ranges.push((range, token.revision));
            } else if token.revision > 0 || attempt.count(range).await? > 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn create_and_destroy(&self, entities: &[TxEntity], succeeded: bool) {
        for index in self.transaction.destroyed.iter().filter(|_| succeeded) {
            entities[*index].destroy();
        }
        for (index, action) in self.transaction.branch(succeeded) {
            if let (Some(index), Some(Act::Put(_))) = (index, &action.act) {
                entities[*index].create();
            }
        }
    }
}
