//! The reads of a detached transaction. Each is an attempt of its own, which ends in a proof.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join};

use super::{Detached, Write};
use crate::KeyRange;
use crate::entity::handle::check_key;
use crate::entity::layout::own_key;
use crate::entity::{Entity, EntityError, TxEntity};
use crate::error::Failure;
use crate::grpc::PageBudget;
use crate::paging::Order;
use crate::proto::{KeyValue, ScanResult};
use crate::txn::{Attempt, Proof, Visit, bytes_of, single};

/// A page ends with the pairs that take it beyond this size.
const PAGE_BYTES: usize = 1 << 20;

/// What to read.
#[derive(Debug, Clone)]
pub enum Selection {
    /// One key.
    Key(Bytes),
    /// The first pairs of a range.
    Page {
        /// The keys.
        range: KeyRange,
        /// The pairs at most; not 0.
        limit: usize,
        /// From the last key to the first.
        reverse: bool,
    },
    /// The number of keys in a range.
    Count(KeyRange),
}

/// A result, which may be stale until a commit has validated its proof.
#[derive(Debug)]
pub struct Proven {
    /// An entity's pairs have no revisions.
    pub page: ScanResult,
    /// For the commit.
    pub proof: Bytes,
}

impl Detached {
    /// Reads plain keys if `entity` is empty, and else that entity's, as they are after `writes`.
    pub fn read<'f>(
        &'f self,
        entity: &'f str,
        selection: &'f Selection,
        writes: &'f [Write],
    ) -> BoxFuture<'f, Result<Proven, EntityError>> {
        Box::pin(async move {
            let writes = Vec::from_iter(writes.iter().filter(|write| write.entity == entity));
            writes.iter().try_for_each(|write| write.check())?;
            if let Selection::Key(key) = selection {
                check_key(key)?;
            }
            let read = match entity {
                "" => self.read_plain(selection, &writes).await,
                name => {
                    let (entity, own) = self.entity(name).await?;
                    self.read_entity(&entity, own, selection, &writes).await
                }
            };
            let (page, proof) = read.map_err(|failure| self.deadline.client.write_failed(failure))?;
            let proof = proof.to_bytes(&self.deadline.client);
            Ok(Proven { page, proof })
        })
    }

    async fn read_plain(
        &self,
        selection: &Selection,
        writes: &[&Write],
    ) -> Result<(ScanResult, Proof), Failure> {
        let attempt = self.ticket.attempt(&self.deadline, true);
        let page = select(&attempt, None, selection, writes).await?;
        Ok((page, Proof::of(&attempt, &self.ticket, None, &[])))
    }

    /// Reads the marker together with the keys, so the right slot takes one round trip.
    async fn read_entity(
        &self,
        entity: &Entity,
        own: u32,
        selection: &Selection,
        writes: &[&Write],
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
            let (marker, page) = join(marker, select(&attempt, Some(&found), selection, writes)).await;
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
    attempt: &Arc<Attempt>,
    entity: Option<&TxEntity>,
    selection: &Selection,
    writes: &[&Write],
) -> Result<ScanResult, Failure> {
    for write in writes {
        if let Some(stored) = write.stored(entity) {
            write.apply(attempt, entity, stored)?;
        }
    }
    let stored = |range: &KeyRange| match entity {
        Some(entity) => entity.marker.stored_range(&range.start, &range.end),
        None => range.clone(),
    };
    let mut page = ScanResult::default();
    match selection {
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

async fn scan(
    attempt: &Attempt,
    range: KeyRange,
    limit: usize,
    reverse: bool,
) -> Result<ScanResult, Failure> {
    let order = if reverse {
        Order::Descending
    } else {
        Order::Ascending
    };
    let mut page = ScanResult {
        pairs: attempt.scan(range.clone(), order, limit, PAGE_BYTES).await?,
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
