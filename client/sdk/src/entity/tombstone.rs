//! Removing a destroyed entity's tombstone before it expires, since its key has the entity's id.

use futures_util::future::BoxFuture;

use super::layout::{Locator, State};
use super::{Entity, EntityError, carry_request_ids};
use crate::error::Failure;
use crate::proto::action::Act;
use crate::proto::{Delete, EntityWrite};
use crate::txn::{Contender, Deadline, Retries, Terms};

impl Entity {
    /// For hosts: deletes the tombstone, unless it leads retries to request ids. Returns whether there is none.
    #[doc(hidden)]
    pub fn drop_tombstone(&self) -> BoxFuture<'_, Result<bool, EntityError>> {
        Box::pin(async move {
            let dropped = self.commit_drop().await;
            dropped.map_err(|failure| self.client.write_failed(failure))
        })
    }

    async fn commit_drop(&self) -> Result<bool, Failure> {
        let mut retries = Retries::new(Deadline::new(&self.client), Contender::Queuing);
        loop {
            let attempt = retries.begin().await?;
            let locator = attempt.stored(self.locator_key()).await?;
            let locator = locator.as_ref().and_then(Locator::decode);
            let Some(Locator { slot, .. }) = locator.filter(|it| it.state == State::Deleted) else {
                return Ok(true);
            };
            // Outside a collection it may be an application's key, so it is left to expire.
            if self.client.known_collection(self.collection()).await.is_err()
                || self.has_request_ids(slot).await?
            {
                return Ok(false);
            }
            attempt.write(Act::Delete(Delete {
                key: self.locator_key(),
                return_previous: false,
            }));
            let terms = Terms {
                mark: Some(EntityWrite::default()),
                ..Terms::default()
            };
            if retries.commit(&attempt, terms).await?.is_some() {
                return Ok(true);
            }
        }
    }

    async fn has_request_ids(&self, slot: u32) -> Result<bool, Failure> {
        let keys = self.marker(slot).stored_range(b"", b"");
        let deadline = carry_request_ids(&Deadline::new(&self.client), keys).await?;
        let mark = deadline.client.entity_write.as_deref();
        Ok(mark.is_some_and(|mark| !mark.request_ids.is_empty()))
    }
}
