//! Creation of many entities in one transaction, for imports.
//!
//! An [`EntityTransaction`](super::EntityTransaction) expects its entities to exist, and looks for each in several
//! places. This expects them to be new, and reads only their locators, in one request. The commit validates those reads,
//! so it conflicts with any other creation.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::handle::check_key;
use super::{Entity, EntityError, TxEntity};
use crate::error::Failure;
use crate::proto::action::Act;
use crate::txn::{Contender, Deadline, Retries, Terms};
use crate::{Client, Expiry};

/// An entity with its first keys.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct NewEntity {
    /// Its handle.
    pub entity: Entity,
    /// Keys with their values and expiries.
    pub pairs: Vec<(Bytes, Bytes, Expiry)>,
}

impl Client {
    /// Creates entities with their keys at one instant, in `region` or else in the caller's. Returns for each whether it
    /// was created. One that exists, or that has a tombstone, is left as it is.
    ///
    /// # Errors
    /// The limits of a transaction apply. Each entity takes two writes beside those of its keys.
    #[doc(hidden)]
    pub fn create_entities<'f>(
        &'f self,
        entities: &'f [NewEntity],
        region: Option<&'f str>,
    ) -> BoxFuture<'f, Result<Vec<bool>, EntityError>> {
        Box::pin(async move {
            let deadline = Deadline::new(&self.with_own_passive());
            let (mut guesses, mut slots) = (Vec::new(), Vec::new());
            for NewEntity { entity, pairs } in entities {
                pairs.iter().try_for_each(|(key, ..)| check_key(key))?;
                deadline.client.note_passive(entity);
                let guess = entity.guess().await?;
                guesses.push(guess);
                slots.push(match region {
                    Some(region) => entity.slot_in(region).await?,
                    None => guess.own,
                });
            }
            self.shared().counters.transactions.add(1);
            let created = create(deadline, entities, &slots).await;
            let created = created.map_err(|failure| self.write_failed(failure))?;
            for index in (0..entities.len()).filter(|index| created[*index]) {
                entities[index]
                    .entity
                    .remember(guesses[index], Some(slots[index]));
            }
            Ok(created)
        })
    }
}

async fn create(deadline: Deadline, entities: &[NewEntity], slots: &[u32]) -> Result<Vec<bool>, Failure> {
    let locators = Vec::from_iter(entities.iter().map(|new| new.entity.locator_key()));
    let mut retries = Retries::new(deadline, Contender::Racing);
    loop {
        let attempt = retries.begin().await?;
        let are_new = Vec::from_iter(attempt.all_stored(&locators).await?.iter().map(Option::is_none));
        for index in (0..entities.len()).filter(|index| are_new[*index]) {
            let entity = TxEntity::assume(&attempt, &entities[index].entity, slots[index], false);
            entity.create();
            for (key, value, expiry) in &entities[index].pairs {
                attempt.write(Act::Put(expiry.put(entity.marker.stored(key), value.clone())));
            }
        }
        if !are_new.contains(&true) || retries.commit(&attempt, Terms::default()).await?.is_some() {
            return Ok(are_new);
        }
    }
}
