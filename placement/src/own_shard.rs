//! Entities that have a shard of their own, because they are too large or too busy to be copied into another slot.
//!
//! Such an entity keeps its keys. Its two ends are bounds, so repair splits it off, and its shard then counts as a part
//! of another region's slot. The entity's locator decides which one, and the controller copies that into the record here.
//!
//! Must hold: an entity has at most one record, and a record acts only on a shard that holds nothing else.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::fact::Fact;
use crate::{
    CollectionError, Collections, HostId, KeyRange, MigrationId, MigrationState, Placement, Region,
    SHARDS_MAX, Shard,
};

/// Of all collections together. Each splits its slot twice.
pub const OWN_SHARDS_MAX: usize = 256;
/// What one holder gets if it is alone. No reservation is refused while fewer are taken.
pub const OWN_SHARDS_SHARE: usize = OWN_SHARDS_MAX / (SHARE_WEIGHT + 1) * SHARE_WEIGHT;
/// A holder may have so many times what is free.
const SHARE_WEIGHT: usize = 7;

/// Whether a collection or a user that has `held` of the `taken` own shards gets another. Hosts ask before
/// they propose.
pub fn may_take_own_shard(held: usize, taken: usize) -> bool {
    held < SHARE_WEIGHT * OWN_SHARDS_MAX.saturating_sub(taken)
}

/// The record of one entity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnShard {
    /// The collection's name.
    pub collection: String,
    /// The entity's id.
    pub id: String,
    /// The slot that holds its keys.
    pub slot: usize,
    /// The slot in whose region it lives.
    pub region_slot: usize,
    /// Whether its home and quorum have yet to get there. Afterwards only the home is held, as a slot's is.
    pub is_on_its_way: bool,
    /// When a client last announced a move.
    pub reserved_ms: u64,
}

/// A change of one entity's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OwnShardChange {
    /// Precedes a change of the locator. It moves nothing yet.
    Reserve,
    /// The locator names this slot's region.
    Send(usize),
    /// The shard has reached its region.
    Arrive,
    /// The locator needs no record. Without effect unless this is still the time of the last reservation.
    Release(u64),
}

/// By the entity's marker.
pub(crate) type OwnShards = BTreeMap<String, OwnShard>;

impl OwnShard {
    /// The entity's marker and all keys below it.
    pub fn range(&self) -> KeyRange {
        let start = marker(&self.collection, self.slot, &self.id).into_bytes();
        KeyRange {
            end: Some([&start[..], &[1]].concat()),
            start,
        }
    }
}

impl Placement {
    /// The entities that have a shard of their own, or are about to get one.
    pub fn own_shards(&self) -> impl Iterator<Item = &OwnShard> {
        self.own_shards.values()
    }

    /// The record of the entity that is all of a shard.
    pub fn own_shard(&self, shard: &Shard) -> Option<&OwnShard> {
        let is_one_entity = shard.range.end.as_ref()?.strip_suffix(&[1]) == Some(&shard.range.start[..]);
        let marker = str::from_utf8(&shard.range.start)
            .ok()
            .filter(|_| is_one_entity)?;
        self.own_shards.get(marker)
    }

    /// The collection and the slot whose region a shard belongs to.
    pub fn slot_of(&self, shard: &Shard) -> Option<(&str, usize)> {
        let (name, slot) = self.collections().slot_at(&shard.range.start)?;
        Some((name, self.own_shard(shard).map_or(slot, |own| own.region_slot)))
    }

    /// Whether an entity is split off, and has its home and as much of its quorum in its region as the rules allow.
    pub fn has_arrived(&self, own: &OwnShard) -> bool {
        let range = own.range();
        self.native_shards().any(|shard| {
            shard.range == range
                && shard.active.is_none()
                && self.is_in_place(shard)
                && !self.may_gather(shard)
        })
    }

    /// The copy for balance that an entity on its way waits for. A shard has one migration at a time, and these can
    /// take minutes.
    pub fn obstacle_to(&self, own: &OwnShard) -> Option<MigrationId> {
        let marker = own.is_on_its_way.then(|| own.range().start)?;
        let shard = self.native_shards().find(|shard| shard.range.contains(&marker))?;
        let active = self.migration(shard.active?)?;
        let may_take_long = matches!(
            active.state,
            MigrationState::Proposed | MigrationState::Adding | MigrationState::CatchingUp
        );
        (may_take_long && active.is_balancing()).then_some(active.id)
    }

    /// The region of an entity's shard that is on its way, if less than a majority of its voters is there.
    pub(crate) fn gathers_in<'a>(&'a self, shard: &'a Shard) -> Option<&'a Region> {
        self.own_shard(shard).filter(|own| own.is_on_its_way)?;
        let region = self.rule_of(shard).home?;
        let voters = shard.voters().filter_map(|(_, host)| self.host(host));
        (2 * voters.filter(|host| host.region == *region).count() <= shard.voter_count()).then_some(region)
    }

    /// Whether a voter could move there at no higher misfit, were all hosts up and had room.
    fn may_gather(&self, shard: &Shard) -> bool {
        let (Some(region), voters) = (self.gathers_in(shard), shard.voter_hosts()) else {
            return false;
        };
        let is_there = |host: &HostId| self.host(*host).is_some_and(|host| host.region == *region);
        let before = self.misfit(shard, &voters);
        let hosts = self.hosts.values().filter(|host| host.stays());
        let mut free = hosts.filter(|host| is_there(&host.id) && !voters.contains(&host.id));
        free.any(|to| {
            voters.iter().filter(|from| !is_there(from)).any(|from| {
                let after = voters.iter().map(|host| if host == from { to.id } else { *host });
                self.misfit(shard, &Vec::from_iter(after)).is_within(before)
            })
        })
    }

    pub(crate) fn is_end_of_own_shard(&self, key: &[u8]) -> bool {
        let marker = str::from_utf8(key.strip_suffix(&[1]).unwrap_or(key));
        marker.is_ok_and(|marker| self.own_shards.contains_key(marker))
    }

    /// An end of an entity with a record, at which `range` must be split.
    pub(crate) fn own_shard_end_within(&self, range: &KeyRange) -> Option<Vec<u8>> {
        let mut markers = self.own_shards.keys().map(String::as_bytes);
        markers.find_map(|marker| match marker == range.start {
            true => Some([marker, &[1]].concat()).filter(|end| range.contains(end)),
            false => range.contains(marker).then(|| marker.to_vec()),
        })
    }

    /// Returns what the history should say. It names no entity, since viewers read it.
    pub(crate) fn change_own_shard(
        &mut self,
        now_ms: u64,
        (name, slot, id): (String, usize, String),
        change: OwnShardChange,
    ) -> Result<Option<Fact>, CollectionError> {
        let slots = self.splitting.collections.0.get(&name);
        let slots = slots.ok_or_else(|| CollectionError::Unknown(name.clone()))?;
        let key = marker(&name, slot, &id);
        let fact = match (change, self.own_shards.get_mut(&key)) {
            (OwnShardChange::Reserve, Some(own)) => {
                own.reserved_ms = now_ms;
                return Ok(None);
            }
            (OwnShardChange::Reserve, None) => {
                if slot >= slots.len() || id.is_empty() || id.bytes().any(|byte| byte.is_ascii_control()) {
                    return Err(CollectionError::NoSlot);
                }
                let is_other = |own: &OwnShard| own.collection != name || own.id != id;
                let others = self.own_shards.values().filter(|own| is_other(own)).count();
                if others >= OWN_SHARDS_MAX || self.shards.len() + 1 > SHARDS_MAX {
                    return Err(CollectionError::TooManyOwnShards);
                }
                // It has been copied out of the slot of an earlier record.
                self.own_shards.retain(|_, own| is_other(own));
                let own = OwnShard {
                    collection: name.clone(),
                    id,
                    slot,
                    region_slot: slot,
                    is_on_its_way: false,
                    reserved_ms: now_ms,
                };
                self.own_shards.insert(key, own);
                Some(Fact::OwnShardReserved { name })
            }
            (OwnShardChange::Send(to), Some(own)) if own.region_slot != to => {
                let region = slots.get(to).ok_or(CollectionError::NoSlot)?.region.clone();
                (own.region_slot, own.is_on_its_way) = (to, true);
                Some(Fact::OwnShardSent { name, region })
            }
            (OwnShardChange::Arrive, Some(own)) if own.is_on_its_way => {
                own.is_on_its_way = false;
                None
            }
            (OwnShardChange::Release(reserved_ms), Some(own)) if own.reserved_ms == reserved_ms => {
                self.own_shards.remove(&key);
                Some(Fact::OwnShardReleased { name })
            }
            _ => return Ok(None),
        };
        self.map_version += 1;
        Ok(fact)
    }
}

fn marker(name: &str, slot: usize, id: &str) -> String {
    String::from_utf8_lossy(&Collections::slot_range(name, slot).start).into_owned() + id
}
