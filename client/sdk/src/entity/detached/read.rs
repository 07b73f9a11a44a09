//! The reads of a detached transaction. Each is an attempt of its own, which ends in a proof.

use bytes::Bytes;
use futures_util::future::{BoxFuture, join};
use tokio::task::coop::consume_budget;

use super::Detached;
use super::plan::{PlannedRead, Selection, order_of};
use crate::KeyRange;
use crate::entity::layout::own_key;
use crate::entity::transaction::stored_act;
use crate::entity::{Entity, EntityError, TxEntity};
use crate::error::Failure;
use crate::grpc::PageBudget;
use crate::proto::action::Act;
use crate::proto::{DeleteRange, KeyValue, ScanResult};
use crate::txn::{Attempt, Proof, Visit, bytes_of, single};

/// A page ends with the pairs that take it beyond this size.
const PAGE_BYTES: usize = 1 << 20;

/// A result, which may be stale until a commit has validated its proof.
#[derive(Debug)]
pub struct Proven {
    /// An entity's pairs have no revisions.
    pub page: ScanResult,
    /// For the commit.
    pub proof: Bytes,
}

impl Detached {
    /// Makes one of the reads that [`Self::plan`] has returned. It may be repeated.
    pub fn read<'f>(&'f self, read: &'f PlannedRead) -> BoxFuture<'f, Result<Proven, EntityError>> {
        Box::pin(async move {
            let found = match &read.entity {
                None => self.read_plain(read).await,
                Some((entity, own)) => self.read_entity(entity, *own, read).await,
            };
            let (page, proof) = found.map_err(|failure| self.deadline.client.write_failed(failure))?;
            let proof = proof.to_bytes(&self.deadline.client);
            Ok(Proven { page, proof })
        })
    }

    async fn read_plain(&self, read: &PlannedRead) -> Result<(ScanResult, Proof), Failure> {
        let attempt = self.ticket.attempt(&self.deadline, true);
        let page = select(&attempt, None, read).await?;
        Ok((page, Proof::of(&attempt, &self.ticket, None, &[])))
    }

    /// Reads the marker together with the keys, so the right slot takes one round trip.
    async fn read_entity(
        &self,
        entity: &Entity,
        own: u32,
        read: &PlannedRead,
    ) -> Result<(ScanResult, Proof), Failure> {
        let guess = entity.checked(entity.guess_from(own)).await;
        let mut attempt = self.ticket.attempt(&self.deadline, true);
        let (mut found, mut is_guess) = (TxEntity::assume(&attempt, entity, guess.best(), true), true);
        loop {
            let visit = Visit {
                entity: entity.name().to_owned(),
                slot: found.marker.slot,
                exists: found.is_present(),
            };
            let marker = attempt.stored(found.marker.key.clone());
            let (marker, page) = join(marker, select(&attempt, Some(&found), read)).await;
            let has_marker = marker.inspect_err(|_| entity.remember(guess, None))?.is_some();
            if is_guess && !has_marker {
                attempt = self.ticket.attempt(&self.deadline, true);
                (found, is_guess) = (TxEntity::look_up(&attempt, entity, own).await?, false);
                continue;
            }
            entity.remember(guess, has_marker.then_some(visit.slot));
            // The marker alone shows where the entity is, and spares the commit the directory's shard. If the two
            // disagree, one has changed since, and the commit will conflict.
            if has_marker && visit.exists {
                attempt.forget_read(&single(&entity.locator_key()));
            }
            let place_keys = [found.marker.key.clone(), entity.locator_key()];
            return Ok((page?, Proof::of(&attempt, &self.ticket, Some(visit), &place_keys)));
        }
    }
}

async fn select(
    attempt: &Attempt,
    entity: Option<&TxEntity>,
    read: &PlannedRead,
) -> Result<ScanResult, Failure> {
    for write in read.met() {
        consume_budget().await;
        let act = net_effect(write);
        attempt.write(match entity {
            Some(entity) => stored_act(&entity.marker, act),
            None => act,
        });
    }
    let stored = |range: &KeyRange| match entity {
        Some(entity) => entity.marker.stored_range(&range.start, &range.end),
        None => range.clone(),
    };
    let mut page = ScanResult::default();
    match &read.selection {
        Selection::Key(key) => {
            let key = entity.map_or_else(|| key.clone(), |entity| entity.marker.stored(key));
            page.pairs.extend(attempt.get_unless_replaced(key).await?);
        }
        Selection::Count(range) | Selection::Page { range, .. } if !range.contains(&range.start) => {}
        Selection::Count(range) => page.count = attempt.count(stored(range)).await?,
        Selection::Page {
            range,
            limit,
            reverse,
        } => {
            page = scan(attempt, stored(range), *limit, *reverse).await?;
        }
    }
    attempt.check_sums(&page.pairs).await?;
    if entity.is_some() {
        page.next = own_key(&page.next);
        for pair in &mut page.pairs {
            *pair = KeyValue {
                key: own_key(&pair.key),
                value: pair.value.clone(),
                expires_at_ms: pair.expires_at_ms,
                ..KeyValue::default()
            };
        }
    }
    Ok(page)
}

/// Later writes may have narrowed a deleted range.
fn net_effect((keys, act): &(KeyRange, Act)) -> Act {
    match act {
        Act::DeleteRange(_) => Act::DeleteRange(DeleteRange {
            start: keys.start.clone(),
            end: keys.end.clone(),
        }),
        other => other.clone(),
    }
}

async fn scan(
    attempt: &Attempt,
    range: KeyRange,
    limit: usize,
    reverse: bool,
) -> Result<ScanResult, Failure> {
    let mut page = ScanResult {
        pairs: attempt
            .scan_unless_replaced(range.clone(), order_of(reverse), limit, PAGE_BYTES)
            .await?,
        reverse,
        ..ScanResult::default()
    };
    let may_have_more =
        page.pairs.len() == limit || page.pairs.iter().map(bytes_of).sum::<usize>() > PAGE_BYTES;
    if let Some(last) = page.pairs.last().filter(|_| may_have_more) {
        page.next = match reverse {
            true => Some(last.key.clone()).filter(|end| *end > range.start),
            false => Some(single(&last.key).end).filter(|start| range.contains(start)),
        }
        .unwrap_or_default();
    }
    PageBudget::default().truncate(&mut page);
    Ok(page)
}
