//! Creating, listing and destroying many entities in one transaction, as a backup has them.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::layout::Locator;
use super::{Entity, EntityError, TxEntity};
use crate::error::Failure;
use crate::proto::action::Act;
use crate::setback::Refusal;
use crate::txn::{Contender, Deadline, Retries, Terms};
use crate::{Client, Expiry};

/// What a restore wants of an entity, apart from its keys.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct RestoredEntity {
    /// Its handle.
    pub entity: Entity,
    /// The slot of its marker. `None`: it must not exist.
    pub slot: Option<u32>,
    /// The value of its locator, which must name that slot. `None`: any will do.
    pub locator: Option<Bytes>,
}

impl Client {
    /// Makes all of that so at one instant. An entity that it creates has no keys.
    ///
    /// # Errors
    /// It refuses an entity that is in another slot. The limits of a transaction apply, and each entity takes
    /// two writes.
    #[doc(hidden)]
    pub fn restore_entities<'f>(
        &'f self,
        entities: &'f [RestoredEntity],
    ) -> BoxFuture<'f, Result<(), EntityError>> {
        Box::pin(async move {
            let restored = restore(Deadline::new(self), entities).await;
            restored.map_err(|failure| self.write_failed(failure))
        })
    }
}

async fn restore(deadline: Deadline, entities: &[RestoredEntity]) -> Result<(), Failure> {
    let keys = Vec::from_iter(entities.iter().map(|wanted| wanted.entity.locator_key()));
    let mut retries = Retries::new(deadline, Contender::Racing);
    loop {
        let attempt = retries.begin().await?;
        for (wanted, stored) in entities.iter().zip(attempt.all_stored(&keys).await?) {
            let listed = stored.as_ref().and_then(Locator::live).map(|it| it.slot);
            let Some(slot) = listed.or(wanted.slot) else {
                continue;
            };
            let entity = TxEntity::assume(&attempt, &wanted.entity, slot, listed.is_some());
            match wanted.slot {
                None => entity.remove(),
                Some(saved) if saved == slot => entity.create(),
                Some(_) => {
                    let cause = format!("the entity {} has moved during the restore", wanted.entity.name());
                    return Err(Failure::refused(Refusal::Invalid, cause));
                }
            }
            let is_stored = |value: &Bytes| stored.as_ref().is_some_and(|pair| pair.value == *value);
            if let Some(value) = wanted.locator.clone().filter(|value| !is_stored(value)) {
                attempt.write(Act::Put(Expiry::Never.put(wanted.entity.locator_key(), value)));
            }
        }
        if retries.commit(&attempt, Terms::default()).await?.is_some() {
            return Ok(());
        }
    }
}
