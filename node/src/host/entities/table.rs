//! Which entities should move: a pure, bounded table of those that have been used from another region.
//!
//! The rules are in `ml::entities`. The table adds what only a cluster has: pauses, failovers, obstacles and a queue.
//! Entities are kept by hash, in two generations. A collision can only cause or delay a move.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use client::entity::Moved;
use ml::entities::{MoveRule, Record, Sample, Unproven};
use placement::{HostId, MoverChoice};
use serde::{Deserialize, Serialize};

use super::absence::{Absence, NEWS_MAX};

/// The pause after an entity was found pinned or too large.
pub(super) const RETRY_MS: u64 = 60_000;
/// An entity or a slot without a remote access for this long is settled.
pub(super) const IDLE_MS: u64 = 20 * 60_000;
/// An entity that finds the queue full tries again at its next access.
pub(super) const QUEUED_MAX: usize = 4_096;
pub(super) const MOVING_MAX: usize = 128;
/// Of all collections' samples together, and of one.
const VISITS_MAX: [usize; 2] = [1 << 18, 1 << 17];

/// An entity in a slot. One with a shard of its own counts as in the slot of its region.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Stored<'a> {
    pub(crate) collection: &'a str,
    pub(crate) slot: u32,
    pub(crate) id: &'a str,
}

/// Where an access came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The region of the entity's slot.
    Native,
    /// A region that this other slot would serve better.
    Slot(u32),
    /// A region that no move would help.
    Other,
}

/// The time of an access.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub(super) uptime_ms: u64,
    /// For the rules and the samples, which a replay speeds up.
    pub(super) workload_ms: u64,
}

/// A move to make, and then to [`Table::finish`].
#[derive(Debug)]
pub(crate) struct Move {
    pub(crate) collection: String,
    pub(crate) id: String,
    pub(crate) from: u32,
    pub(crate) to: u32,
}

/// What one home tells another about an entity.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Notice {
    pub(super) collection: String,
    /// The destination of its move.
    pub(super) slot: u32,
    digest: u64,
    news: News,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum News {
    /// It is about to arrive.
    Arrival {
        record: Record,
        is_unproven: bool,
        /// The slot that it leaves, and the accesses that made it move.
        cause: Option<(u8, u16)>,
    },
    /// It was used again after an unproven move.
    Proven,
}

/// The move that brought an entity to its slot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Arrival {
    pub(super) from: u8,
    pub(super) accesses: u16,
    /// This host's uptime.
    pub(super) at_ms: u64,
}

/// Why an entity is where it is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Verdict {
    Settled,
    Pinned,
    TooLarge,
    Paused,
    Failover,
    Gathering,
    Capped,
    Due,
}

/// What the table knows of a collection.
#[derive(Default)]
pub(super) struct Collection {
    pub(super) choice: MoverChoice,
    /// Their entities leave by the fixed rule, whatever their habits.
    pub(super) closed_slots: Vec<u32>,
    /// By destination, this host's part of the cap, and what it has used of that.
    pub(super) unproven: BTreeMap<u32, (usize, Unproven)>,
    pub(super) sample: Sample,
}

#[derive(Default)]
pub(super) struct Table {
    pub(super) is_paused: bool,
    /// A generation ends at this size.
    pub(super) generation_entries: usize,
    pub(super) collections: BTreeMap<String, Collection>,
    /// For the hosts that have sent entities here.
    pub(super) proofs: Vec<(HostId, Notice)>,
    /// An entry returns to the young generation with each remote access.
    young: HashMap<u64, Entry>,
    old: HashMap<u64, Entry>,
    slots: HashMap<u64, Absence>,
    queue: VecDeque<Move>,
    moving: usize,
    /// Of the latest access.
    workload_ms: u64,
}

struct Entry {
    record: Record,
    /// The uptime of its last remote access.
    last_ms: u64,
    /// What it has added to its slot's [`Absence`] since its last native access.
    news: u8,
    is_queued: bool,
    /// It has counted among the entities that its slot's absent users came back to.
    has_returned: bool,
    /// What kept it from moving, and when to try again.
    obstacle: Option<(Verdict, u64)>,
    /// The host that waits to hear that it was used again.
    sender: Option<HostId>,
    arrival: Option<Arrival>,
}

impl Table {
    /// Takes in an access that this host served as the home. Returns whether it left work for the mover.
    pub(super) fn record(&mut self, entity: Stored<'_>, source: Source, now: Now) -> bool {
        let digest = entity.digest();
        let key = hash((entity.collection, entity.slot, digest));
        self.workload_ms = now.workload_ms;
        let Source::Slot(to) = source else {
            if let Some(absence) = self.slots.get_mut(&entity.slot_key()) {
                absence.record(source, 0, false, now.uptime_ms);
            }
            return self.record_staying(entity, source, key, digest);
        };
        let entry = self.refreshed(key, || Entry::of(Record::new(entity.slot as u8)));
        let is_counted = entry.record.note(to as u8, entity.slot as u8, now.workload_ms);
        if now.uptime_ms >= entry.last_ms + IDLE_MS {
            (entry.news, entry.has_returned) = (0, false);
        }
        let news = u8::from(is_counted && entry.news < NEWS_MAX);
        let returns = entry.record.is_sustained() && !std::mem::replace(&mut entry.has_returned, true);
        (entry.news, entry.last_ms) = (entry.news + news, now.uptime_ms);
        let may_queue = !entry.is_queued && self.queue.len() < QUEUED_MAX;
        let absence = self.slots.entry(entity.slot_key()).or_default();
        absence.record(source, news, returns, now.uptime_ms);
        if is_counted {
            self.sample(entity, digest, to);
        }
        let is_due = may_queue && self.judge(entity, now.uptime_ms) == (Verdict::Due, Some(to));
        if is_due {
            self.young.entry(key).and_modify(|entry| entry.is_queued = true);
            self.queue.push_back(Move {
                collection: entity.collection.to_owned(),
                id: entity.id.to_owned(),
                from: entity.slot,
                to,
            });
        }
        is_due
    }

    /// An access that speaks against any move.
    fn record_staying(&mut self, entity: Stored<'_>, source: Source, key: u64, digest: u64) -> bool {
        let (slot, workload_ms) = (entity.slot, self.workload_ms);
        let Some(entry) = self.entry_mut(key) else {
            return false;
        };
        if source == Source::Other {
            entry.record.note_elsewhere();
            return false;
        }
        (entry.news, entry.has_returned) = (0, false);
        if !entry.record.note(slot as u8, slot as u8, workload_ms) {
            return false;
        }
        let sender = entry.sender.take_if(|_| entry.record.is_proven());
        self.sample(entity, digest, slot);
        let sender = sender.filter(|_| self.proofs.len() < QUEUED_MAX);
        self.proofs
            .extend(sender.map(|host| (host, Notice::of(entity, slot, News::Proven))));
        sender.is_some()
    }

    fn sample(&mut self, entity: Stored<'_>, digest: u64, region: u32) {
        let visits_max = self.visits_max();
        if let Some(Collection { sample, .. }) = self.collections.get_mut(entity.collection) {
            sample.note(
                digest,
                region as u8,
                entity.slot as u8,
                self.workload_ms,
                visits_max,
            );
        }
    }

    /// For each collection's sample.
    pub(super) fn visits_max(&self) -> usize {
        (VISITS_MAX[0] / self.collections.len().max(1)).min(VISITS_MAX[1])
    }

    /// Also returns the slot that the entity tends to.
    fn judge(&self, entity: Stored<'_>, now_ms: u64) -> (Verdict, Option<u32>) {
        let (Some(collection), Some(entry)) =
            (self.collections.get(entity.collection), self.entry(entity.key()))
        else {
            return (Verdict::Settled, None);
        };
        let (rule, slot) = (collection.rule_in(entity.slot), entity.slot as u8);
        let candidate = rule.candidate(&entry.record, slot);
        let Some((to, _)) = candidate.filter(|_| now_ms < entry.last_ms + IDLE_MS) else {
            return (Verdict::Settled, None);
        };
        let absence = self.slots.get(&entity.slot_key());
        let has_room = || {
            let unproven = collection.unproven.get(&to.into());
            unproven.is_some_and(|(limit, unproven)| unproven.has_room(*limit, self.workload_ms))
        };
        let verdict = match entry.obstacle {
            Some((obstacle, retry_ms)) if entry.last_ms < retry_ms => obstacle,
            _ if self.is_paused => Verdict::Paused,
            _ if absence.is_some_and(|it| it.holds(now_ms)) => Verdict::Failover,
            _ if rule
                .destination(&entry.record, slot, &collection.choice.round_trips_ms)
                .is_none() =>
            {
                Verdict::Gathering
            }
            _ if entry.is_unproven(rule) && !has_room() => Verdict::Capped,
            _ => Verdict::Due,
        };
        (verdict, Some(to.into()))
    }

    pub(super) fn verdict(&self, entity: Stored<'_>, now_ms: u64) -> Verdict {
        self.judge(entity, now_ms).0
    }

    /// The verdict for people.
    pub(super) fn reason(&self, entity: Stored<'_>, now_ms: u64) -> String {
        match (self.verdict(entity, now_ms), self.evidence(entity)) {
            (Verdict::Gathering, Some((rule, record))) => format!("it {}", rule.describe(Some(record))),
            (verdict, _) => verdict.to_string(),
        }
    }

    /// `None` for an entity that did not follow its accesses here, or has been forgotten since.
    pub(super) fn arrival(&self, entity: Stored<'_>) -> Option<Arrival> {
        self.entry(entity.key())?.arrival
    }

    /// Since when a slot's own region has been silent while many of its entities are used repeatedly from others.
    pub(super) fn failover_ms(&self, collection: &str, slot: u32) -> Option<u64> {
        self.slots.get(&hash((collection, slot)))?.confirmed_ms()
    }

    /// For a closed slot, whose shards follow no clients: its entities must leave one by one.
    pub(super) fn forget_absence(&mut self, entity: Stored<'_>) {
        self.slots.remove(&entity.slot_key());
    }

    /// The slot that an entity tends to, and the accesses that count for it.
    pub(super) fn lead(&self, entity: Stored<'_>) -> Option<(u32, u32)> {
        let (rule, record) = self.evidence(entity)?;
        let (to, accesses) = rule.candidate(record, entity.slot as u8)?;
        Some((to.into(), accesses.into()))
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty() || !self.proofs.is_empty()
    }

    /// The next move that is still due, unless too many are in progress, and the notice for its destination's home.
    pub(super) fn start(&mut self, now_ms: u64) -> Option<(Move, Notice)> {
        while self.moving < MOVING_MAX {
            let next = self.queue.pop_front()?;
            let (entity, workload_ms) = (next.entity(), self.workload_ms);
            let is_due = self.judge(entity, now_ms) == (Verdict::Due, Some(next.to));
            let rule = self.evidence(entity).map(|(rule, _)| rule).unwrap_or_default();
            let cause = self
                .lead(entity)
                .map(|(_, accesses)| (next.from as u8, accesses as u16));
            let Some(entry) = self.entry_mut(entity.key()) else {
                continue;
            };
            entry.is_queued = is_due;
            if is_due {
                let (mut record, is_unproven) = (entry.record, entry.is_unproven(rule));
                record.note_move();
                if let Some(unproven) = self.unproven(entity.collection, next.to).filter(|_| is_unproven) {
                    unproven.insert(entity.digest(), workload_ms);
                }
                self.moving += 1;
                let notice = Notice::of(
                    entity,
                    next.to,
                    News::Arrival {
                        record,
                        is_unproven,
                        cause,
                    },
                );
                return Some((next, notice));
            }
        }
        None
    }

    /// `None` is a failure, after which the entity needs new evidence.
    pub(super) fn finish(&mut self, started: &Move, outcome: Option<Moved>, now_ms: u64) {
        self.moving -= 1;
        let (entity, key) = (started.entity(), started.entity().key());
        let is_used_again = self.entry(key).is_some_and(|entry| entry.record.is_used_again());
        let may_have_moved = matches!(outcome, Some(Moved::Done) | None);
        if (is_used_again || !may_have_moved)
            && let Some(unproven) = self.unproven(entity.collection, started.to)
        {
            unproven.remove(entity.digest());
        }
        // An entity that is back already has a new entry, which is not queued.
        let Some(entry) = self.entry_mut(key).filter(|entry| entry.is_queued) else {
            return;
        };
        entry.is_queued = false;
        match outcome {
            Some(Moved::Pinned) => entry.obstacle = Some((Verdict::Pinned, now_ms + RETRY_MS)),
            Some(Moved::TooLarge) => entry.obstacle = Some((Verdict::TooLarge, now_ms + RETRY_MS)),
            Some(Moved::Done) => drop(self.young.remove(&key).or_else(|| self.old.remove(&key))),
            Some(Moved::AlreadyThere | Moved::Absent) | None => entry.record.note_failure(),
        }
    }

    pub(super) fn receive(&mut self, from: HostId, notice: &Notice, now_ms: u64) {
        match notice.news {
            News::Arrival {
                record,
                is_unproven,
                cause,
            } => {
                let key = hash((notice.collection.as_str(), notice.slot, notice.digest));
                *self.refreshed(key, || Entry::of(record)) = Entry {
                    sender: is_unproven.then_some(from),
                    arrival: cause.map(|(from, accesses)| Arrival {
                        from,
                        accesses,
                        at_ms: now_ms,
                    }),
                    ..Entry::of(record)
                };
            }
            News::Proven => {
                if let Some(unproven) = self.unproven(&notice.collection, notice.slot) {
                    unproven.remove(notice.digest);
                }
            }
        }
    }

    fn unproven(&mut self, collection: &str, to: u32) -> Option<&mut Unproven> {
        Some(&mut self.collections.get_mut(collection)?.unproven.get_mut(&to)?.1)
    }

    fn evidence(&self, entity: Stored<'_>) -> Option<(MoveRule, &Record)> {
        let rule = self.collections.get(entity.collection)?.rule_in(entity.slot);
        Some((rule, &self.entry(entity.key())?.record))
    }

    /// The entry, now in the young generation.
    fn refreshed(&mut self, key: u64, new: impl FnOnce() -> Entry) -> &mut Entry {
        if self.young.len() >= self.generation_entries {
            self.old = std::mem::take(&mut self.young);
        }
        let entry = self.young.entry(key);
        entry.or_insert_with(|| self.old.remove(&key).unwrap_or_else(new))
    }

    fn entry(&self, key: u64) -> Option<&Entry> {
        self.young.get(&key).or_else(|| self.old.get(&key))
    }

    fn entry_mut(&mut self, key: u64) -> Option<&mut Entry> {
        self.young.get_mut(&key).or_else(|| self.old.get_mut(&key))
    }
}

impl Collection {
    fn rule_in(&self, slot: u32) -> MoveRule {
        self.choice
            .weights
            .filter(|_| !self.closed_slots.contains(&slot))
            .into()
    }
}

impl Entry {
    fn of(record: Record) -> Self {
        Self {
            record,
            last_ms: 0,
            news: 0,
            is_queued: false,
            has_returned: false,
            obstacle: None,
            sender: None,
            arrival: None,
        }
    }

    fn is_unproven(&self, rule: MoveRule) -> bool {
        rule != MoveRule::Fixed && !self.record.is_used_again()
    }
}

impl Notice {
    fn of(entity: Stored<'_>, slot: u32, news: News) -> Self {
        Self {
            collection: entity.collection.to_owned(),
            slot,
            digest: entity.digest(),
            news,
        }
    }
}

impl Stored<'_> {
    /// The same on all hosts. Samples go by its high bits, which the product makes depend on the last byte.
    fn digest(&self) -> u64 {
        ml::digest(self.id.as_bytes()).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn key(&self) -> u64 {
        hash((self.collection, self.slot, self.digest()))
    }

    fn slot_key(&self) -> u64 {
        hash((self.collection, self.slot))
    }
}

impl Move {
    fn entity(&self) -> Stored<'_> {
        Stored {
            collection: &self.collection,
            slot: self.from,
            id: &self.id,
        }
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Settled => "no other region would serve its recent accesses better",
            Self::Pinned => "it was pinned when a move was last tried",
            Self::TooLarge => "it is used from another region, but is too large to move by a copy, and no shard of its own was to be had",
            Self::Paused => "it is used from another region, but automatic moves are paused",
            Self::Failover => "its whole region's clients have left, so its shard follows them instead",
            Self::Due => "it is used from another region, and is due to move there",
            Self::Gathering => "it is used from another region, but not enough to move yet",
            Self::Capped => {
                "it moves if it is used again; many others have moved there at their first access, in vain"
            }
        })
    }
}

/// Unkeyed, so that simulations repeat.
fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
