//! Which entities should move: a pure, bounded table of those that are used from another region.
//!
//! A remote access wastes one round trip and a move costs a few of the same, so the distance cancels out and the
//! table counts accesses. Each entity has a one-sided CUSUM test for one candidate slot, chosen by majority vote.
//! Its threshold rises whenever the evidence was misleading, so an entity that two regions share comes to rest.
//!
//! Entities are kept by hash, in two generations. A collision can only cause or delay a move.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use client::entity::Moved;

/// The price of a move, in remote accesses.
const THRESHOLD_MIN: u32 = 5;
/// The limit of the threshold under interleaved accesses, and under repeated departures.
const THRESHOLD_SHARED_MAX: u32 = 32;
const THRESHOLD_MAX: u32 = 256;
/// The weight of an access from any other region. A candidate therefore needs over two thirds of all accesses.
const DISSENT: u32 = 2;
/// Accesses this close together, such as those of one transaction, share a round trip.
const BURST_MS: u64 = 10;
/// A batch job has finished with an entity by then.
const SPAN_MS: u64 = 2_000;
/// The pause after an entity was found pinned or too large.
pub(super) const RETRY_MS: u64 = 60_000;
/// A generation ends at this size or age.
pub(super) const GENERATION_ENTRIES: usize = 100_000;
pub(super) const GENERATION_MS: u64 = 15 * 60_000;
/// An entity that finds the queue full tries again at its next access.
pub(super) const QUEUED_MAX: usize = 4_096;
pub(super) const MOVING_MAX: usize = 128;

/// An access from a slot's own region offsets this many from others: below a tenth, the region counts as silent.
const NATIVE_WEIGHT: u32 = 9;
/// More than the evidence of eight travellers is a failover.
const ABSENCE_FAILOVER: u32 = 8 * THRESHOLD_MIN;
const ABSENCE_MAX: u32 = 200;
/// A job comes to each entity once. So a failover is confirmed only when this many are used again, after [`SPAN_MS`].
const RETURNS_MIN: u32 = 8;
/// For so long, entities stay while a failover is only suspected.
const SUSPICION_HOLD_MS: u64 = 10_000;
/// By then the slot's shards have followed, and entities that are still remote may leave.
pub(super) const FAILOVER_HOLD_MS: u64 = 15 * 60_000;

/// An entity in a slot.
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

/// A move to make, and then to [`Table::finish`].
#[derive(Debug)]
pub(super) struct Move {
    pub(super) collection: String,
    pub(super) id: String,
    pub(super) from: u32,
    pub(super) to: u32,
}

/// Why an entity is where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Settled,
    Pinned,
    TooLarge,
    Paused,
    Failover,
    Gathering { threshold: u32 },
    Due,
}

#[derive(Default)]
pub(super) struct Table {
    pub(super) is_paused: bool,
    /// An entry returns to the young generation with each remote access.
    young: HashMap<u64, Entry>,
    old: HashMap<u64, Entry>,
    young_since_ms: u64,
    slots: HashMap<u64, Absence>,
    queue: VecDeque<Move>,
    moving: usize,
}

#[derive(Default)]
struct Entry {
    candidate: u32,
    lead: u32,
    threshold: u32,
    /// What it has added to its slot's [`Absence`] since its last native access.
    news: u32,
    /// The first and the last access of the lead.
    first_ms: u64,
    last_ms: u64,
    /// Whether the last access was the candidate's.
    is_rising: bool,
    is_queued: bool,
    /// It has counted among its slot's [`Absence::returns`].
    has_returned: bool,
    /// What kept it from moving, and when to try again.
    obstacle: Option<(Verdict, u64)>,
}

/// A leaky bucket that fills while a slot's own region is silent and others are not.
#[derive(Default)]
struct Absence {
    level: u32,
    /// The entities that were used again from elsewhere since the bucket was last empty.
    returns: u32,
    failover_ms: Option<u64>,
}

impl Table {
    /// Takes in an access that this host served as the home. Returns whether it queued a move.
    pub(super) fn record(&mut self, entity: Stored<'_>, source: Source, now_ms: u64) -> bool {
        self.age(now_ms);
        let key = hash(entity);
        let Source::Slot(to) = source else {
            if let Some(entry) = self.entry_mut(key) {
                entry.oppose();
                if source == Source::Native {
                    (entry.news, entry.has_returned) = (0, false);
                }
            }
            if let Some(absence) = self.slots.get_mut(&entity.slot_key()) {
                absence.record(source, 0, now_ms);
            }
            return false;
        };
        let entry = self
            .young
            .entry(key)
            .or_insert_with(|| self.old.remove(&key).unwrap_or_else(Entry::unseen));
        let before = entry.lead;
        entry.support(to, now_ms);
        let news = u32::from(entry.lead > before && entry.news < THRESHOLD_MIN);
        entry.news += news;
        let may_queue = !entry.is_queued && entry.candidate == to && self.queue.len() < QUEUED_MAX;
        let returns =
            entry.last_ms >= entry.first_ms + SPAN_MS && !std::mem::replace(&mut entry.has_returned, true);
        let absence = self.slots.entry(entity.slot_key()).or_default();
        absence.returns += u32::from(returns);
        absence.record(source, news, now_ms);
        let is_due = may_queue && self.verdict(entity, now_ms) == Verdict::Due;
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

    pub(super) fn verdict(&self, entity: Stored<'_>, now_ms: u64) -> Verdict {
        let Some(entry) = self.entry(hash(entity)).filter(|entry| entry.lead > 0) else {
            return Verdict::Settled;
        };
        let held_until_ms = self
            .slots
            .get(&entity.slot_key())
            .and_then(Absence::held_until_ms);
        let threshold = entry.threshold;
        match entry.obstacle {
            Some((obstacle, retry_ms)) if entry.last_ms < retry_ms => obstacle,
            _ if self.is_paused => Verdict::Paused,
            _ if held_until_ms.is_some_and(|until_ms| now_ms < until_ms) => Verdict::Failover,
            _ if entry.lead < threshold || entry.last_ms < entry.first_ms + SPAN_MS => {
                Verdict::Gathering { threshold }
            }
            _ => Verdict::Due,
        }
    }

    /// Since when a slot's own region has been silent while many of its entities are used repeatedly from others.
    pub(super) fn failover_ms(&self, collection: &str, slot: u32) -> Option<u64> {
        let absence = self.slots.get(&hash((collection, slot)))?;
        absence.failover_ms.filter(|_| absence.returns >= RETURNS_MIN)
    }

    /// For a closed slot, whose shards follow no clients: its entities must leave one by one.
    pub(super) fn forget_absence(&mut self, entity: Stored<'_>) {
        self.slots.remove(&entity.slot_key());
    }

    /// The slot that an entity tends to, and the accesses that count for it.
    pub(super) fn lead(&self, entity: Stored<'_>) -> Option<(u32, u32)> {
        let entry = self.entry(hash(entity)).filter(|entry| entry.lead > 0)?;
        Some((entry.candidate, entry.lead))
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// The next move that is still due, unless too many are in progress.
    pub(super) fn start(&mut self, now_ms: u64) -> Option<Move> {
        while self.moving < MOVING_MAX {
            let next = self.queue.pop_front()?;
            let is_due = self.verdict(next.entity(), now_ms) == Verdict::Due;
            match self.entry_mut(hash(next.entity())) {
                Some(entry) if is_due && entry.candidate == next.to => {
                    self.moving += 1;
                    return Some(next);
                }
                Some(entry) => entry.is_queued = false,
                None => {}
            }
        }
        None
    }

    /// `None` is a failure, after which the entity needs new evidence.
    pub(super) fn finish(&mut self, started: &Move, outcome: Option<Moved>, now_ms: u64) {
        self.moving -= 1;
        let Some(entry) = self.entry_mut(hash(started.entity())) else {
            return;
        };
        entry.is_queued = false;
        match outcome {
            Some(Moved::Pinned) => entry.obstacle = Some((Verdict::Pinned, now_ms + RETRY_MS)),
            Some(Moved::TooLarge) => entry.obstacle = Some((Verdict::TooLarge, now_ms + RETRY_MS)),
            // Should it come back soon, it is slower to leave again.
            Some(Moved::Done) => {
                *entry = Entry {
                    threshold: (entry.threshold * 2).min(THRESHOLD_MAX),
                    ..Entry::unseen()
                };
            }
            Some(Moved::AlreadyThere | Moved::Absent) | None => entry.lead = 0,
        }
    }

    fn age(&mut self, now_ms: u64) {
        let generations = now_ms.saturating_sub(self.young_since_ms) / GENERATION_MS;
        let is_full = self.young.len() >= GENERATION_ENTRIES;
        for _ in 0..generations.clamp(is_full.into(), 2) {
            self.old = std::mem::take(&mut self.young);
            self.young_since_ms = now_ms;
            if self.old.is_empty() {
                self.slots.clear();
            }
        }
    }

    fn entry(&self, key: u64) -> Option<&Entry> {
        self.young.get(&key).or_else(|| self.old.get(&key))
    }

    fn entry_mut(&mut self, key: u64) -> Option<&mut Entry> {
        self.young.get_mut(&key).or_else(|| self.old.get_mut(&key))
    }
}

impl Entry {
    fn unseen() -> Self {
        Self {
            threshold: THRESHOLD_MIN,
            ..Self::default()
        }
    }

    fn support(&mut self, slot: u32, now_ms: u64) {
        if self.lead == 0 {
            (self.candidate, self.first_ms) = (slot, now_ms);
        } else if self.candidate != slot {
            return self.oppose();
        } else if now_ms < self.last_ms + BURST_MS {
            return;
        }
        // A move that is held back must not pile up evidence that outlasts its cause.
        self.lead = (self.lead + 1).min(2 * self.threshold);
        (self.last_ms, self.is_rising) = (now_ms, true);
    }

    fn oppose(&mut self) {
        self.lead = self.lead.saturating_sub(DISSENT);
        if std::mem::take(&mut self.is_rising) && self.threshold < THRESHOLD_SHARED_MAX {
            self.threshold += DISSENT;
        }
    }
}

impl Absence {
    fn held_until_ms(&self) -> Option<u64> {
        let hold_ms = match self.returns {
            RETURNS_MIN.. => FAILOVER_HOLD_MS,
            _ => SUSPICION_HOLD_MS,
        };
        Some(self.failover_ms? + hold_ms)
    }

    /// Only the first few accesses of each entity are `news`, so one busy traveller is no failover.
    fn record(&mut self, source: Source, news: u32, now_ms: u64) {
        self.level = match source {
            Source::Native => self.level.saturating_sub(NATIVE_WEIGHT),
            _ if self.failover_ms.is_some() => (self.level + 1).min(ABSENCE_MAX),
            _ => self.level + news,
        };
        if self.level == 0 {
            (self.failover_ms, self.returns) = (None, 0);
        } else if self.level > ABSENCE_FAILOVER {
            self.failover_ms.get_or_insert(now_ms);
        }
    }
}

impl Stored<'_> {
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
            Self::TooLarge => "it is used from another region, but is too large to move",
            Self::Paused => "it is used from another region, but automatic moves are paused",
            Self::Failover => "its whole region's clients have left, so its shard follows them instead",
            Self::Due => "it is used from another region, and is due to move there",
            Self::Gathering { threshold } => {
                let seconds = SPAN_MS / 1_000;
                return write!(
                    f,
                    "it moves once another region leads by {threshold} accesses over at least {seconds} s"
                );
            }
        })
    }
}

/// Unkeyed, so that simulations repeat.
fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
