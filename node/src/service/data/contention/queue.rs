//! The queue of a shard's contending transactions, in the leader's memory.
//!
//! A transaction waits only for lower tickets. That order is the same in all shards, so there is no deadlock,
//! and the oldest always runs. A place is taken before the reads, *prepared* with the transaction's part, and
//! ends with the commit or the resolve. The next transaction starts at the prepare, since from then on the
//! locks order its reads. An abort keeps the place.
//!
//! No outcome depends on the queue. Nothing here measures time; `tickets` does the waiting.

use std::collections::BTreeMap;
use std::sync::Arc;

use placement::auth::KeySet;
use storage::shard::intents::TxnId;
use tokio::sync::watch;

use crate::security::Principal;

/// The ranges in the places of one user, which bound the work of a lookup. Further transactions get no place.
const RANGES_MAX: usize = 16_384;

/// Fires when a place changes or ends. A waiter listens to its predecessor alone, so a commit wakes one task.
pub(super) type Signal = watch::Receiver<()>;

#[derive(Default)]
pub(super) struct Queue {
    places: BTreeMap<u64, Place>,
}

#[derive(Clone, Default)]
pub(super) struct Claim {
    pub(super) reads: KeySet,
    pub(super) writes: KeySet,
}

struct Place {
    owner: Arc<Principal>,
    claim: Claim,
    prepared: Option<TxnId>,
    changed: watch::Sender<()>,
}

/// What becomes of a prepare or a commit.
pub(super) enum Verdict {
    Proceed,
    /// It is next, and its predecessor's locks are about to be released.
    Wait(Signal),
    /// It has no place, and would overtake an older transaction.
    Yield,
}

impl Queue {
    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Takes or replaces a place, or with an empty claim ends it. The signal closes when this place is gone.
    pub(super) fn join(&mut self, ticket: u64, owner: &Arc<Principal>, claim: Claim) -> Option<Signal> {
        self.leave(ticket, owner);
        let own = self.places.values().filter(|place| place.owner == *owner);
        let room = RANGES_MAX - own.map(|place| place.claim.ranges()).sum::<usize>();
        if !(1..=room).contains(&claim.ranges()) || self.places.contains_key(&ticket) {
            return None;
        }
        let (changed, signal) = watch::channel(());
        self.places.insert(
            ticket,
            Place {
                owner: owner.clone(),
                claim,
                prepared: None,
                changed,
            },
        );
        Some(signal)
    }

    pub(super) fn leave(&mut self, ticket: u64, owner: &Principal) {
        if self.place(ticket, owner).is_some() {
            self.places.remove(&ticket);
        }
    }

    /// The nearest place that keeps a transaction from starting.
    pub(super) fn blocker(&self, ticket: u64, claim: &Claim) -> Option<Signal> {
        let place = self.ahead(ticket, claim).find(|place| place.prepared.is_none())?;
        Some(place.changed.subscribe())
    }

    /// A step may hold locks elsewhere, so it never waits for a transaction that is still reading.
    pub(super) fn judge(&self, ticket: u64, claim: &Claim) -> Verdict {
        let mut ahead = self.ahead(ticket, claim);
        match self.places.contains_key(&ticket) {
            true => ahead
                .find(|place| place.prepared.is_some())
                .map_or(Verdict::Proceed, |place| Verdict::Wait(place.changed.subscribe())),
            false => ahead.next().map_or(Verdict::Proceed, |_| Verdict::Yield),
        }
    }

    pub(super) fn note_prepare(&mut self, ticket: u64, owner: &Principal, id: TxnId) {
        if let Some(place) = self.place(ticket, owner) {
            place.prepared = Some(id);
            place.changed.send_replace(());
        }
    }

    pub(super) fn note_commit(&mut self, id: &TxnId) {
        self.places.retain(|_, place| place.prepared.as_ref() != Some(id));
    }

    pub(super) fn note_abort(&mut self, id: &TxnId) {
        for place in self.places.values_mut() {
            if place.prepared.take_if(|prepared| prepared == id).is_some() {
                place.changed.send_replace(());
            }
        }
    }

    fn place(&mut self, ticket: u64, owner: &Principal) -> Option<&mut Place> {
        self.places
            .get_mut(&ticket)
            .filter(|place| *place.owner == *owner)
    }

    fn ahead(&self, ticket: u64, claim: &Claim) -> impl Iterator<Item = &Place> {
        let older = self.places.range(..ticket).rev().map(|(_, place)| place);
        older.filter(move |place| place.claim.conflicts_with(claim))
    }
}

impl Claim {
    fn conflicts_with(&self, other: &Self) -> bool {
        self.writes.overlaps(&other.writes)
            || self.writes.overlaps(&other.reads)
            || self.reads.overlaps(&other.writes)
    }

    fn ranges(&self) -> usize {
        self.reads.range_count() + self.writes.range_count()
    }
}

#[cfg(test)]
mod tests {
    use placement::KeyRange;
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    /// Each bit stands for a key.
    fn claim((reads, writes): (u8, u8)) -> Claim {
        let keys = |bits: u8| {
            let set = (0..8_u8).filter(|bit| (bits >> bit) & 1 == 1);
            set.map(|bit| KeyRange {
                start: vec![bit + 1],
                end: Some(vec![bit + 2]),
            })
            .collect()
        };
        Claim {
            reads: keys(reads),
            writes: keys(writes),
        }
    }

    #[test]
    fn a_transaction_waits_exactly_for_older_conflicts_and_misses_no_wakeup() {
        let (mut random, owner) = (SmallRng::seed_from_u64(1), Arc::default());
        let (mut queue, mut model) = (Queue::default(), BTreeMap::new());
        let mut waiting = BTreeMap::<u64, Signal>::new();
        for _ in 0..2_000 {
            let ticket = random.random_range(0..8);
            waiting.remove(&ticket);
            if random.random_bool(0.6) {
                let keys = (
                    random.random::<u8>() & random.random::<u8>(),
                    1_u8 << random.random_range(0..8_u8),
                );
                queue.join(ticket, &owner, claim(keys)).unwrap();
                model.insert(ticket, keys);
            } else {
                queue.leave(ticket, &owner);
                model.remove(&ticket);
            }
            for (&ticket, &(reads, writes)) in &model {
                let is_blocked = model
                    .range(..ticket)
                    .any(|(_, (r, w))| (w & (reads | writes)) | (r & writes) != 0);
                let blocker = queue.blocker(ticket, &claim((reads, writes)));
                assert_eq!(blocker.is_some(), is_blocked, "{ticket} in {model:?}");
                let sleeps = waiting
                    .remove(&ticket)
                    .is_some_and(|signal| signal.has_changed().is_ok());
                assert!(is_blocked || !sleeps, "{ticket} in {model:?}");
                waiting.extend(blocker.map(|signal| (ticket, signal)));
            }
        }
    }

    #[test]
    fn a_place_outlasts_an_abort_and_other_users() {
        let (mut queue, owner, keys, id) =
            (Queue::default(), Arc::default(), claim((0, 1)), TxnId::default());
        queue.join(1, &owner, keys.clone());
        assert!(matches!(queue.judge(2, &keys), Verdict::Yield));
        queue.join(2, &owner, keys.clone());
        queue.note_prepare(1, &owner, id.clone());
        assert!(queue.blocker(2, &keys).is_none());
        assert!(matches!(queue.judge(2, &keys), Verdict::Wait(_)));
        queue.note_abort(&id);
        queue.join(
            1,
            &Arc::new(Principal::Host("other".to_owned())),
            Claim::default(),
        );
        assert!(queue.blocker(2, &keys).is_some());
        queue.note_prepare(1, &owner, id.clone());
        queue.note_commit(&id);
        assert!(matches!(queue.judge(2, &keys), Verdict::Proceed));
    }
}
