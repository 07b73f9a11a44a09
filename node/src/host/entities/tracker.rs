//! Classifies and counts the accesses to entities. Without collections, a request reads one flag.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use client::entity::layout::{self, KeyKind, StoredKey};
use client::proto::{CollectionRoute, CollectionUsage, MoverRule};
use godwit_control::proto::DesertedSlot;
use ml::entities::{MoveRule, UNPROVEN_MAX};
use placement::MoverChoice;
use tokio::sync::Notify;

use super::table::{Arrival, Now, Source, Stored, Table};
use crate::host::{AccessOf, Host, ShardMap};

/// A host remembers up to twice this many entities, in about a thirtieth of its memory at most.
const GENERATION_ENTRIES_MAX: u64 = 450_000;
const MEMORY_BYTES_PER_ENTRY: u64 = 16 << 10;

#[derive(Default)]
pub(in crate::host) struct State {
    has_collections: AtomicBool,
    tracker: Mutex<Tracker>,
    pub(super) queued: Notify,
}

#[derive(Default)]
pub(super) struct Tracker {
    pub(super) table: Table,
    /// In the order of the map's collections.
    pub(super) usage: Vec<CollectionUsage>,
    map: Arc<ShardMap>,
    /// By zone.
    regions: BTreeMap<String, String>,
}

impl Host {
    pub(crate) fn has_collections(&self) -> bool {
        self.shared.entities.has_collections.load(Ordering::Acquire)
    }

    /// One row for each collection that this host knows.
    pub(crate) fn collection_usage(&self) -> Vec<CollectionUsage> {
        self.tracker().usage.clone()
    }

    /// Why an entity that is led here stays or moves, and the slot that it tends to with the accesses for that.
    pub(crate) fn judge_entity(&self, entity: Stored<'_>) -> (String, Option<(u32, u32)>) {
        let (tracker, now_ms) = (self.tracker(), self.uptime_ms());
        let mut reason = tracker.table.reason(entity, now_ms);
        if let Some(Arrival {
            from,
            accesses,
            at_ms,
        }) = tracker.table.arrival(entity)
        {
            let from = region_of(&tracker.map, entity.collection, from.into());
            let ago = humantime::format_duration(Duration::from_secs(now_ms.saturating_sub(at_ms) / 1_000));
            let plural = if accesses == 1 { "" } else { "es" };
            reason = format!(
                "it moved from {from} {ago} ago, after {accesses} access{plural} from this region; {reason}"
            );
        }
        (reason, tracker.table.lead(entity))
    }

    /// The slots whose clients had failed over when this host last led them.
    pub(crate) fn deserted_slots(&self) -> Vec<DesertedSlot> {
        let tracker = self.tracker();
        let slots = tracker
            .map
            .collections
            .iter()
            .flat_map(|route| (0..route.slots.len() as u32).map(move |slot| (&route.name, slot)));
        slots
            .filter(|(name, slot)| tracker.table.failover_ms(name, *slot).is_some())
            .map(|(name, slot)| DesertedSlot {
                collection: name.clone(),
                slot,
            })
            .collect()
    }

    /// Call after each new map.
    pub(in crate::host) fn follow_collections(&self) {
        let map = self.map();
        let (flag, has_any) = (&self.shared.entities.has_collections, !map.collections.is_empty());
        if flag.swap(has_any, Ordering::AcqRel) || has_any {
            self.tracker().follow(map, self.memory_sizes().limit_bytes);
        }
    }

    pub(in crate::host) fn record_entity_access(&self, access: &AccessOf<'_>, workload_ms: u64) {
        if let Some(StoredKey {
            collection,
            id,
            kind: KeyKind::Data { slot, .. },
        }) = layout::parse(access.key)
        {
            self.tracker()
                .record(self, Stored { collection, slot, id }, access, workload_ms);
        }
    }

    pub(super) fn tracker(&self) -> MutexGuard<'_, Tracker> {
        crate::sync::lock(&self.shared.entities.tracker)
    }

    pub(super) fn uptime_ms(&self) -> u64 {
        self.uptime().as_millis() as u64
    }
}

impl Tracker {
    fn follow(&mut self, map: Arc<ShardMap>, memory_bytes: u64) {
        let usage = map.collections.iter().map(|route| {
            let known = self.usage.iter().find(|usage| usage.name == route.name);
            CollectionUsage {
                name: route.name.clone(),
                rule: rule_status(map.mover_choices.get(&route.name)).description,
                ..known.cloned().unwrap_or_default()
            }
        });
        self.usage = usage.collect();
        // Like the SDK, take a zone's region from its first host.
        let hosts = map.hosts.values().rev();
        self.regions = hosts
            .map(|host| (host.zone.clone(), host.region.clone()))
            .collect();
        self.table.is_paused = map.is_mover_paused;
        self.table.generation_entries = match memory_bytes / MEMORY_BYTES_PER_ENTRY {
            0 => GENERATION_ENTRIES_MAX,
            entries => entries.min(GENERATION_ENTRIES_MAX),
        } as usize;
        let mut known = std::mem::take(&mut self.table.collections);
        for route in &map.collections {
            let (mut collection, slots) = (
                known.remove(&route.name).unwrap_or_default(),
                0..route.slots.len() as u32,
            );
            collection.choice = map.mover_choices.get(&route.name).cloned().unwrap_or_default();
            collection.closed_slots = slots.clone().filter(|slot| is_closed(route, *slot)).collect();
            for to in slots.filter(|_| collection.choice.weights.is_some()) {
                collection.unproven.entry(to).or_default().0 =
                    (UNPROVEN_MAX / senders(&map, route, to)).max(1);
            }
            self.table.collections.insert(route.name.clone(), collection);
        }
        self.map = map;
    }

    fn record(&mut self, host: &Host, entity: Stored<'_>, access: &AccessOf<'_>, workload_ms: u64) {
        let mut collections = self.map.collections.iter().zip(&mut self.usage);
        let Some((route, usage)) = collections.find(|(route, _)| route.name == entity.collection) else {
            return;
        };
        let entity = Stored {
            slot: route.region_slot(entity.slot, entity.id),
            ..entity
        };
        let (origin, here) = (self.regions.get(access.origin), &host.config().region);
        match origin == Some(here) {
            true => usage.local_accesses += 1,
            false => usage.remote_accesses += 1,
        }
        // A follower sees only some of the reads.
        let is_home = self
            .map
            .route(access.shard)
            .is_some_and(|shard| shard.home == host.id().0);
        let source = origin.map_or(Source::Other, |origin| source(route, entity.slot, origin, here));
        if is_closed(route, entity.slot) {
            self.table.forget_absence(entity);
        }
        let now = Now {
            uptime_ms: host.uptime_ms(),
            workload_ms,
        };
        if is_home && self.table.record(entity, source, now) {
            host.shared.entities.queued.notify_one();
        }
    }
}

/// Classifies an access from the region `origin` to a slot that is led in the region `here`.
pub(super) fn source(route: &CollectionRoute, slot: u32, origin: &str, here: &str) -> Source {
    match route.slot_of(origin) {
        Some(own) if own == slot => Source::Native,
        // Wherever a closed slot is led now, it will not stay with these users.
        Some(own) if is_closed(route, slot) => Source::Slot(own),
        Some(own) if origin != here && route.slots[own as usize].home_region == origin => Source::Slot(own),
        _ => Source::Other,
    }
}

/// Empty if there is no such slot.
pub(super) fn region_of<'m>(map: &'m ShardMap, collection: &str, slot: u32) -> &'m str {
    let route = map.collections.iter().find(|route| route.name == collection);
    route
        .and_then(|route| route.slots.get(slot as usize))
        .map_or("", |slot| &slot.region)
}

fn is_closed(route: &CollectionRoute, slot: u32) -> bool {
    route.slots.get(slot as usize).is_some_and(|slot| slot.closed)
}

/// The hosts that can send entities to a slot: the homes of the others.
fn senders(map: &ShardMap, route: &CollectionRoute, to: u32) -> usize {
    let [first, target, after, end] =
        [0, to, to + 1, route.slots.len() as u32].map(|slot| layout::slot_prefix(&route.name, slot));
    let from = map
        .shards
        .partition_point(|shard| shard.start <= first)
        .saturating_sub(1);
    let shards = map.shards[from..].iter().take_while(|shard| shard.start < end);
    let others = shards.filter(|shard| shard.start < target || shard.end.is_empty() || shard.end > after);
    BTreeSet::from_iter(others.map(|shard| shard.home)).len().max(1)
}

/// A collection's rule and what it saves, for operators.
pub(crate) fn rule_status(choice: Option<&MoverChoice>) -> MoverRule {
    let choice = choice.cloned().unwrap_or_default();
    let (rule, entities) = (MoveRule::from(choice.weights), choice.entities);
    let [latency_ms, fixed_ms] =
        [choice.latency_micros, choice.fixed_latency_micros].map(|it| it as f64 / 1e3);
    let evidence = match rule {
        MoveRule::Fixed if entities == 0 => "nothing is learned yet".to_owned(),
        MoveRule::Fixed => format!("no other criterion is clearly better for {entities} sampled entities"),
        MoveRule::Weighted(_) => format!(
            "{entities} sampled entities would wait {latency_ms:.1} ms on average, and {fixed_ms:.1} ms under the fixed criterion"
        ),
    };
    MoverRule {
        name: rule.to_string(),
        description: format!("{rule}: an entity {}; {evidence}", rule.describe(None)),
        learned: rule != MoveRule::Fixed,
        sampled_entities: entities,
        latency_micros: choice.latency_micros,
        fixed_latency_micros: choice.fixed_latency_micros,
    }
}
