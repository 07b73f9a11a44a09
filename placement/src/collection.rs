//! Collections of entities, and their slots.
//!
//! A collection has one *slot* for each region: the key range `NAME/at/NUMBER/`. A slot acts like a prefix rule with
//! a home region, so repair splits it off and brings its home there, and no merge or plan undoes that. The placement
//! state knows only the entities that have a shard of their own. The SDK defines the key layout, of which this file
//! mirrors the bounds.
//!
//! Must hold: slots are only appended, since stored keys contain their numbers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{ClusterVersion, KeyRange, OWN_SHARDS_MAX, Placement, Region, Shard};

pub(crate) const COLLECTIONS_MAX: usize = 64;
pub(crate) const SLOTS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 64;

/// The slots of each collection, by name. A slot's number is its position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collections(pub(crate) BTreeMap<String, Vec<RegionSlot>>);

/// The key range that holds the entities of one region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RegionSlot {
    /// Whose users it holds.
    pub region: Region,
    /// Where its shards should be led. It differs from `region` after a failover.
    pub home: Region,
    /// Whether the region has no hosts, or a rule excludes it. The slot then takes no entities and has no fixed home.
    pub is_closed: bool,
}

/// The rule by which a collection's entities move, and the replay that chose it. `ml::entities` interprets it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoverChoice {
    /// `None` is the fixed rule.
    pub weights: Option<[u16; 3]>,
    /// Between the slots' regions.
    pub round_trips_ms: Vec<Vec<u16>>,
    /// The sampled entities that had remote accesses.
    pub entities: u64,
    /// Their mean latency under this rule, beyond that of a local access.
    pub latency_micros: u64,
    /// The same under the fixed rule.
    pub fixed_latency_micros: u64,
}

/// A change of the collections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CollectionChange {
    /// Creates one. The proposer checks that its prefix holds no plain keys.
    Create(String),
    /// Deletes one. The proposer checks that it has no entities.
    Delete(String),
    /// Adds, opens and closes slots to match the hosts and the rules.
    Refresh,
    /// Stops or resumes the automatic moves of entities.
    PauseMover(bool),
    /// Has a slot led from another region, or from its own again.
    Rehome {
        /// The collection.
        name: String,
        /// The slot's number.
        slot: usize,
        /// A region with an open slot.
        home: Region,
    },
    /// Sets the rule by which its entities move.
    ChooseRule {
        /// The collection.
        name: String,
        /// The rule.
        choice: MoverChoice,
    },
    /// Undoes a deletion. `Create` would number the slots anew.
    Reinstate {
        /// The collection.
        name: String,
        /// The slots that it had.
        slots: Vec<RegionSlot>,
    },
    /// Changes the record of an entity's own shard.
    OwnShard {
        /// The collection.
        name: String,
        /// The slot that holds the entity's keys.
        slot: usize,
        /// The entity.
        id: String,
        /// The change.
        change: crate::OwnShardChange,
    },
}

/// Why a [`CollectionChange`] is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum CollectionError {
    #[error("a collection's name must be 1 to {NAME_BYTES_MAX} ASCII letters, digits, '_', '.' or '-'")]
    Name,
    #[error("the collection {0} already exists")]
    Exists(String),
    #[error("there is no collection {0}")]
    Unknown(String),
    #[error("there can be at most {COLLECTIONS_MAX} collections")]
    TooMany,
    #[error("no host is in a region that the rules allow for the collection")]
    NoRegion,
    #[error("the collection has no such open slot")]
    NoSlot,
    #[error("a shard boundary would divide the entity at \"{}\"", .0.escape_ascii())]
    DividesEntity(Vec<u8>),
    #[error("the prefix {0}/ holds plain keys; delete them or choose another name")]
    HasKeys(String),
    #[error("the collection {0} still has entities")]
    HasEntities(String),
    #[error("at most {OWN_SHARDS_MAX} entities can have a shard of their own, within the limit of shards")]
    TooManyOwnShards,
}

impl Collections {
    /// Checks the name of a collection.
    ///
    /// # Errors
    /// [`CollectionError::Name`].
    pub fn check_name(name: &str) -> Result<(), CollectionError> {
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte));
        is_valid.then_some(()).ok_or(CollectionError::Name)
    }

    /// The keys of a slot. Those of the next one follow without a gap.
    pub fn slot_range(name: &str, slot: usize) -> KeyRange {
        KeyRange {
            start: slot_start(name, slot),
            end: Some(slot_start(name, slot + 1)),
        }
    }

    /// Whether there is no collection.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The names and slots, in order of name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &[RegionSlot])> {
        self.0
            .iter()
            .map(|(name, slots)| (name.as_str(), slots.as_slice()))
    }

    /// The change that brings a collection back as it is now, once it has been deleted.
    pub fn reinstatement(&self, name: &str) -> CollectionChange {
        CollectionChange::Reinstate {
            name: name.to_owned(),
            slots: self.0.get(name).cloned().unwrap_or_default(),
        }
    }

    /// The collection under whose prefix a key lies.
    pub fn owner_of(&self, key: &[u8]) -> Option<&str> {
        let name = &key[..key.iter().position(|byte| *byte == b'/')?];
        Some(self.0.get_key_value(str::from_utf8(name).ok()?)?.0)
    }

    /// The collection and the number of the slot that holds a key.
    pub fn slot_at(&self, key: &[u8]) -> Option<(&str, usize)> {
        let name = self.owner_of(key)?;
        let rest = key[name.len()..].strip_prefix(b"/at/")?;
        let count = self.0[name].len();
        // A shard may start at any key, also at one without a number.
        let slot = parse_slot(rest)
            .or_else(|| (0..count).find(|slot| Self::slot_range(name, *slot).contains(key)))?;
        (slot < count).then_some((name, slot))
    }

    /// The first key of the entity that a boundary at `key` would divide.
    pub fn entity_divided_at<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        let is_in_slots = key[self.owner_of(key)?.len()..].starts_with(b"/at/");
        let id_end = key.iter().position(|byte| *byte == 0)?;
        is_in_slots.then(|| &key[..id_end])
    }

    /// Whether a range lies wholly under one collection's prefix.
    pub fn covers(&self, range: &KeyRange) -> bool {
        let owner = self.owner_of(&range.start).zip(range.end.as_ref());
        owner.is_some_and(|(name, end)| *end <= end_of(name))
    }

    /// Of each slot, and of the locators after them. A collection with a single slot needs no shard of its own.
    fn bounds(&self) -> impl Iterator<Item = Vec<u8>> {
        let regional = self.iter().filter(|(_, slots)| slots.len() > 1);
        regional.flat_map(|(name, slots)| {
            (0..=slots.len())
                .map(move |slot| slot_start(name, slot))
                .chain([end_of(name)])
        })
    }
}

impl Placement {
    /// The collections of entities.
    pub fn collections(&self) -> &Collections {
        self.splitting.collections()
    }

    /// Whether hosts must leave entities where they are.
    pub fn is_mover_paused(&self) -> bool {
        self.is_mover_paused
    }

    /// By collection. One that has learned nothing yet is absent.
    pub fn mover_choices(&self) -> &BTreeMap<String, MoverChoice> {
        &self.mover_choices
    }

    /// Whether a prefix rule, a slot or an entity's own shard begins or ends at `key`.
    pub fn is_bound(&self, key: &[u8]) -> bool {
        self.intent.is_bound(key)
            || self.collections().bounds().any(|bound| bound == key)
            || self.is_end_of_own_shard(key)
    }

    /// Whether a shard lies under one rule and in at most one slot, and is held and led where they ask.
    pub fn is_in_place(&self, shard: &Shard) -> bool {
        self.bound_within(&shard.range).is_none()
            && shard.home_host().is_some_and(|home| self.may_lead(shard, home))
            && shard.replicas.values().all(|it| self.may_hold(shard, it.host))
    }

    /// Whether a shard holds locators for three or more regions. Each of them needs it for new and for distant users, so
    /// it must outlast any one.
    pub(crate) fn is_shared_directory(&self, shard: &Shard) -> bool {
        self.supports(ClusterVersion::LARGE_ENTITIES)
            && self
                .collections()
                .owner_of(&shard.range.start)
                .is_some_and(|name| {
                    let slots = &self.collections().0[name];
                    slots.iter().filter(|slot| !slot.is_closed).count() >= 3
                        && shard.range.start >= slot_start(name, slots.len())
                })
    }

    /// Whether [`CollectionChange::Refresh`] would change anything.
    pub fn has_outdated_slots(&self) -> bool {
        let mut collections = self.collections().iter();
        collections.any(|(name, slots)| self.refreshed_slots(name, slots) != slots)
    }

    /// A key at which `range` must be split for a prefix rule, a slot or an entity's own shard.
    pub fn bound_within(&self, range: &KeyRange) -> Option<Vec<u8>> {
        let is_within = |bound: &Vec<u8>| *bound != range.start && range.contains(bound);
        self.intent
            .bound_within(range)
            .or_else(|| self.collections().bounds().find(is_within))
            .or_else(|| self.own_shard_end_within(range))
    }

    /// The region that should lead a shard because of its slot.
    pub(crate) fn slot_home(&self, shard: &Shard) -> Option<&Region> {
        let (name, number) = self.slot_of(shard)?;
        let slots = &self.collections().0[name];
        let slot = slots.get(number)?;
        (slots.len() > 1 && !slot.is_closed).then_some(&slot.home)
    }

    pub(crate) fn refreshed_slots(&self, name: &str, slots: &[RegionSlot]) -> Vec<RegionSlot> {
        let rule = self.intent.rule_at(&slot_start(name, 0));
        let hosts = self.hosts.values().filter(|host| host.stays());
        let regions = BTreeSet::from_iter(hosts.map(|host| &host.region));
        let is_open = |region: &Region| regions.contains(region) && rule.allows_home(region);
        let mut slots = slots.to_vec();
        for &region in regions.iter().filter(|region| is_open(region)) {
            if slots.len() < SLOTS_MAX && slots.iter().all(|slot| slot.region != *region) {
                slots.push(RegionSlot {
                    region: region.clone(),
                    home: region.clone(),
                    is_closed: false,
                });
            }
        }
        for slot in &mut slots {
            slot.is_closed = !is_open(&slot.region);
            if slot.is_closed || !is_open(&slot.home) {
                slot.home = slot.region.clone();
            }
        }
        slots
    }
}

fn slot_start(name: &str, slot: usize) -> Vec<u8> {
    format!("{name}/at/{slot:03}/").into_bytes()
}

/// Reads three digits that are followed by `/`.
fn parse_slot(text: &[u8]) -> Option<usize> {
    let digits = text.get(..4)?.strip_suffix(b"/")?;
    let push = |slot: usize, digit: &u8| Some(slot * 10 + char::from(*digit).to_digit(10)? as usize);
    digits.iter().try_fold(0, push)
}

/// The first key after the prefix `name/`.
fn end_of(name: &str) -> Vec<u8> {
    format!("{name}0").into_bytes()
}
