//! Passive calls, which hosts do not count as the use of an entity.
//!
//! One request of a transaction can touch several entities, so it names those for which it is passive.

use std::sync::{Arc, Mutex, MutexGuard};

use super::{Entity, layout};
use crate::Client;

/// The hashes of the entities' names. A transaction adds to them as it runs.
#[derive(Debug, Default)]
pub(crate) struct Passive(Mutex<Vec<u32>>);

impl Passive {
    pub(crate) fn hashes(&self) -> Vec<u32> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<u32>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Entity {
    /// A handle whose calls do not count as a use of the entity, so that they cannot make it move. Use it for jobs, and
    /// for what one user does to another's data. A transaction is passive for an entity once it has used such a handle.
    #[must_use]
    pub fn passive(&self) -> Self {
        let mut entity = self.clone();
        (entity.client, entity.is_passive) = (self.client.with_own_passive(), true);
        entity.client.note_passive(&entity);
        entity
    }
}

impl Client {
    /// A handle that is passive for the entities that are noted from now on.
    pub(crate) fn with_own_passive(&self) -> Self {
        let mut client = self.clone();
        client.passive = Some(Arc::default());
        client
    }

    pub(super) fn note_passive(&self, entity: &Entity) {
        if let Some(passive) = self.passive.as_ref().filter(|_| entity.is_passive) {
            let (mut hashes, hash) = (
                passive.lock(),
                layout::name_hash(entity.collection(), entity.id()),
            );
            if !hashes.contains(&hash) {
                hashes.push(hash);
            }
        }
    }
}
