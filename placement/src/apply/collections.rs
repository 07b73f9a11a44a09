//! Creating and deleting collections, and changing their slots.

use super::Outcome;
use crate::collection::{COLLECTIONS_MAX, SLOTS_MAX};
use crate::fact::Fact;
use crate::state::{About, Stamp};
use crate::{
    Accepted, CollectionChange, CollectionError, Collections, EventKind, Placement, Refusal, Region,
    RegionSlot,
};

impl Placement {
    pub(super) fn change_collection(&mut self, stamp: Stamp, change: CollectionChange) -> Outcome {
        let detail = match change {
            CollectionChange::Create(name) => {
                self.add_collection(&name, &[])?;
                Fact::CollectionCreated { name }
            }
            CollectionChange::Delete(name) => match self.splitting.collections.0.remove(&name) {
                Some(_) => {
                    self.mover_choices.remove(&name);
                    self.own_shards.retain(|_, own| own.collection != name);
                    Fact::CollectionDeleted { name }
                }
                None => return Err(CollectionError::Unknown(name).into()),
            },
            CollectionChange::Reinstate { name, slots } => {
                self.add_collection(&name, &slots)?;
                Fact::CollectionReinstated { name }
            }
            CollectionChange::Refresh => {
                let refreshed =
                    |(name, slots): (&str, _)| (name.to_owned(), self.refreshed_slots(name, slots));
                self.splitting.collections = Collections(self.collections().iter().map(refreshed).collect());
                Fact::SlotsRefreshed
            }
            CollectionChange::PauseMover(is_paused) => {
                self.is_mover_paused = is_paused;
                if is_paused {
                    Fact::MoverPaused
                } else {
                    Fact::MoverResumed
                }
            }
            CollectionChange::ChooseRule { name, choice } => {
                if !self.collections().0.contains_key(&name) {
                    return Err(CollectionError::Unknown(name).into());
                }
                let weights = choice.weights;
                let before = self.mover_choices.insert(name.clone(), choice);
                match weights {
                    // Only the figures have changed.
                    _ if weights == before.and_then(|it| it.weights) => {
                        self.map_version += 1;
                        return Ok(Accepted::Applied);
                    }
                    Some(_) => Fact::MoverRuleLearned { name },
                    None => Fact::MoverRuleFixed { name },
                }
            }
            CollectionChange::OwnShard {
                name,
                slot,
                id,
                change,
            } => {
                if let Some(fact) = self.change_own_shard(stamp.now_ms, (name, slot, id), change)? {
                    self.record(stamp, EventKind::RulesSet, About::default(), fact);
                }
                return Ok(Accepted::Applied);
            }
            CollectionChange::Rehome { name, slot, home } => {
                let RegionSlot { region, home, .. } =
                    self.rehome(&name, slot, home).ok_or(CollectionError::NoSlot)?;
                Fact::SlotRehomed {
                    region: region.clone(),
                    home: home.clone(),
                    name,
                }
            }
        };
        self.map_version += 1;
        self.record(stamp, EventKind::RulesSet, About::default(), detail);
        Ok(Accepted::Applied)
    }

    /// Saved slots keep their numbers, and are closed if this cluster lacks their regions.
    pub(super) fn restore_collections(&mut self, saved: &Collections) -> Result<(), Refusal> {
        for (name, slots) in saved.iter() {
            self.splitting.collections.0.remove(name);
            self.mover_choices.remove(name);
            self.add_collection(name, slots)?;
            self.map_version += 1;
        }
        Ok(())
    }

    fn add_collection(&mut self, name: &str, slots: &[RegionSlot]) -> Result<(), Refusal> {
        Collections::check_name(name)?;
        let slots = &slots[..slots.len().min(SLOTS_MAX)];
        let (mut next, slots) = (self.splitting.clone(), self.refreshed_slots(name, slots));
        if slots.is_empty() {
            return Err(CollectionError::NoRegion.into());
        }
        if next.collections.0.insert(name.to_owned(), slots).is_some() {
            return Err(CollectionError::Exists(name.to_owned()).into());
        }
        if next.collections.0.len() > COLLECTIONS_MAX {
            return Err(CollectionError::TooMany.into());
        }
        for shard in self.native_shards() {
            if let Some(entity) = next.collections.entity_divided_at(&shard.range.start) {
                return Err(CollectionError::DividesEntity(entity.to_vec()).into());
            }
        }
        next.check_against(&self.intent).map_err(Refusal::InvalidRules)?;
        self.splitting = next;
        Ok(())
    }

    fn rehome(&mut self, name: &str, number: usize, home: Region) -> Option<&RegionSlot> {
        let slots = self.splitting.collections.0.get_mut(name)?;
        slots.iter().find(|slot| slot.region == home && !slot.is_closed)?;
        let slot = slots.get_mut(number).filter(|slot| !slot.is_closed)?;
        slot.home = home;
        Some(slot)
    }
}
