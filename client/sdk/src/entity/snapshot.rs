//! One entity at one instant, as it is stored.

use super::layout::Locator;
use super::{Entity, EntityError};
use crate::txn::Deadline;
use crate::{KeyRange, ReadError, Snapshot};

impl Entity {
    /// A snapshot of the entity, and the stored keys that hold `range` in it; `None` if the entity does not exist.
    /// [`layout::parse`](super::layout::parse) decodes them. It needs rights to this entity only.
    ///
    /// # Errors
    /// Those of [`Client::snapshot`](crate::Client::snapshot).
    pub async fn stored_snapshot(
        &self,
        range: &KeyRange,
    ) -> Result<Option<(Snapshot, KeyRange)>, EntityError> {
        range.check_order().map_err(ReadError::from)?;
        self.client.known_collection(self.collection()).await?;
        let (deadline, mut attempts) = (Deadline::new(&self.client), 0);
        while !deadline.left().is_zero() {
            let found = self.client.get(self.locator_key()).await?;
            let Some(locator) = found.pair.as_ref().and_then(Locator::live) else {
                return Ok(None);
            };
            let marker = self.marker(locator.slot);
            let snapshot = self.client.snapshot(marker.whole()).await?;
            if snapshot.get(marker.key.clone()).await?.pair.is_some() {
                return Ok(Some((snapshot, marker.stored_range(&range.start, &range.end))));
            }
            attempts += 1;
            let checked = self.check_stored(&deadline).await;
            checked.map_err(|failure| self.client.read_failed(failure))?;
        }
        let cause = "the entity was never in the slot that its locator named".to_owned();
        Err(ReadError::Deadline { attempts, cause }.into())
    }
}
