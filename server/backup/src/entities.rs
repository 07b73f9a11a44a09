//! Restoring over entities that have moved since the backup.
//!
//! Their pairs are written under the slot that they were saved in. An entity that is now in another slot would exist
//! twice, so it is first moved back.

use client::Client;
use client::entity::layout::{self, KeyKind, StoredKey};
use client::entity::{Entity, EntityError, Moved};
use futures_util::{TryStreamExt, stream};

use crate::chain::Chain;
use crate::merge::Merged;
use crate::restore::RestoreError;

const ENTITIES_AT_ONCE: usize = 64;

pub(crate) async fn move_back(client: &Client, chain: &Chain) -> Result<(), RestoreError> {
    for shard in 0..chain.shards().len() {
        let saved = Merged::open(chain, shard)?
            .filter_map(|pair| pair.map(|pair| entity_at(client, &pair.key)).transpose());
        stream::iter(saved)
            .err_into()
            .try_for_each_concurrent(ENTITIES_AT_ONCE, |(entity, slot)| move_to(entity, slot))
            .await?;
    }
    Ok(())
}

fn entity_at(client: &Client, key: &[u8]) -> Option<(Entity, u32)> {
    let StoredKey {
        collection,
        id,
        kind: KeyKind::Marker { slot },
    } = layout::parse(key)?
    else {
        return None;
    };
    Some((client.entity(collection, id).ok()?, slot))
}

async fn move_to(entity: Entity, slot: u32) -> Result<(), RestoreError> {
    let now = match entity.locate().await {
        Ok(Some(now)) if now.slot != slot => now.slot,
        Ok(_) | Err(EntityError::UnknownCollection { .. }) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    match entity.move_between(now, slot).await? {
        Moved::Done | Moved::AlreadyThere => Ok(()),
        Moved::Absent | Moved::Pinned | Moved::TooLarge => Err(RestoreError::EntityElsewhere {
            name: entity.name().to_owned(),
        }),
    }
}
