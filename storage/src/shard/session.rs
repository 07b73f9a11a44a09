//! Sessions: what makes a retried mutation apply once.
//!
//! A session remembers, for each sequence it executed, the outcome and its revision (of values, only sums).
//! A sequence found there is answered from memory. The client's low-water mark says which outcomes
//! it will not ask for again; past `outcomes_max` the lowest are forgotten unasked. A sequence below
//! the mark that was forgotten is refused, because nobody can tell any more whether it was executed.
//!
//! What must hold on every replica alike: expiry and eviction follow stamped time only. When a
//! session is opened and too many are open, the one idle longest is closed, the lowest id among
//! equals, but only if it was idle for `evictable_idle_ms`, the longest deadline: until then its
//! client may still be retrying, and closing it would let the retry run again under a new session.
//! With none that old the opening is refused, unless the shard is upgraded (see `upkeep`): then one is evicted
//! (see `session_order`), and leaves a tombstone (see `evicted`). Opening an open session closes nothing.
//!
//! Left out: ids of expired sessions are not remembered. A client never opens an id a second time
//! (it draws a new one), and no copy of its first opening is proposed after its deadline, which is
//! over before the session can be closed.

use std::collections::{BTreeMap, BTreeSet};

use super::evicted::Evicted;
use super::fingerprint::Fingerprint;
use super::limits::Limits;
use super::record::{OutcomeBody, SessionBody};
use super::session_order::{Owner, SessionOrder};
use crate::seeded_bug;
use crate::slice::KEYS_MAX;

/// Tombstones for each session of the limit: by default 17,000 new sessions a second on one shard.
const EVICTED_PER_SESSION_MAX: u64 = 256;
/// Further tombstones for all but the user who has the most sessions.
const EVICTED_PER_SESSION_RESERVE: u64 = 16;

/// What is remembered of an executed mutation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Remembered {
    pub(crate) effect: Effect,
    pub(crate) revision: u64,
}

/// What an executed mutation did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// It was applied to a key that existed before, or not.
    Applied { existed: bool },
    /// A compare-and-set met something else than it expected, on a key that existed or not.
    CasFailed { existed: bool },
    /// A transaction's comparisons held, or not.
    Transacted { succeeded: bool },
    /// A step of a transaction over shards conflicted.
    Conflict,
    /// An add had this result.
    Added(i64),
    /// A transaction's comparisons held, or not, and its appends count from this number.
    Appended { succeeded: bool, number: u64 },
}

/// What a sequence means to its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// There is no such session.
    Closed,
    /// Below the low-water mark, and not remembered.
    Forgotten,
    /// Executed before.
    Executed(Remembered),
    /// Not seen yet.
    New,
}

/// No session was opened: all that are open were active too recently to be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TooManySessions;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Session {
    owner: Owner,
    last_active_ms: u64,
    forgotten_below: u64,
    outcomes: BTreeMap<u64, Remembered>,
}

/// The open sessions of a shard.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sessions {
    open: BTreeMap<u64, Session>,
    by_idleness: SessionOrder,
    /// Ids whose session differs from the last checkpoint's, closed ones included.
    changed: BTreeSet<u64>,
    evicted: Evicted,
}

impl Sessions {
    /// Opens a session, or keeps it open. Closes the idlest where that makes room for it.
    pub(crate) fn open(
        &mut self,
        id: u64,
        owner: Owner,
        now_ms: u64,
        limits: &Limits,
    ) -> Result<(), TooManySessions> {
        // As if it were opened and evicted again: the client learns from its next write, and draws a new id.
        if self.evicted.last_active_ms(id).is_some() {
            return Ok(());
        }
        if !self.open.contains_key(&id) {
            self.make_room(now_ms, limits)?;
            let session = Session {
                owner,
                ..Session::default()
            };
            self.by_idleness
                .insert(session.owner, (session.last_active_ms, id));
            self.open.insert(id, session);
        }
        self.touch(id, now_ms);
        Ok(())
    }

    /// Evicts sessions until there is room for `id`, or no room for tombstones.
    pub(crate) fn evict_for(&mut self, id: u64, opener: Owner, now_ms: u64, limits: &Limits) {
        if self.open.contains_key(&id) || self.evicted.last_active_ms(id).is_some() {
            return;
        }
        while self.open_count() >= limits.sessions_max
            && let Some((owner, victim)) = self.by_idleness.victim(opener)
        {
            let reserve = if owner == opener {
                0
            } else {
                EVICTED_PER_SESSION_RESERVE
            };
            if self.evicted.count()
                >= limits
                    .sessions_max
                    .saturating_mul(EVICTED_PER_SESSION_MAX + reserve)
            {
                return;
            }
            // A session in which nobody can be retrying goes first, whoever owns it.
            let (last_active_ms, victim) = self
                .by_idleness
                .idlest()
                .filter(|(at_ms, _)| at_ms.saturating_add(limits.evictable_idle_ms) <= now_ms)
                .unwrap_or(victim);
            self.evict(victim, last_active_ms);
        }
    }

    /// Drops the tombstones of sessions that were last active `age_ms` ago or earlier.
    pub(crate) fn expire_evicted(&mut self, now_ms: u64, age_ms: u64) {
        while let Some(id) = self.evicted.pop_expired(now_ms, age_ms) {
            self.changed.insert(id);
        }
    }

    fn evict(&mut self, id: u64, last_active_ms: u64) {
        let open_ms = self.open.get(&id).map_or(0, |session| session.last_active_ms);
        self.close(id);
        self.evicted.insert(id, last_active_ms.max(open_ms));
        self.changed.insert(id);
    }

    /// Closes the sessions that were idle for longer than `idle_ms`.
    pub(crate) fn expire(&mut self, now_ms: u64, idle_ms: u64) {
        while let Some((last_active_ms, id)) = self.by_idleness.idlest()
            && last_active_ms.saturating_add(idle_ms) < now_ms
        {
            self.close(id);
        }
    }

    /// Notes that a client spoke in this session and needs nothing below `low_water` any more.
    pub(crate) fn hear(&mut self, id: u64, low_water: u64, now_ms: u64) {
        self.touch(id, now_ms);
        if let Some(session) = self.open.get_mut(&id) {
            session.forget_below(low_water);
        }
    }

    pub(crate) fn standing(&self, id: u64, sequence: u64) -> Standing {
        let Some(session) = self.open.get(&id) else {
            return Standing::Closed;
        };
        match session.outcomes.get(&sequence) {
            Some(remembered) => Standing::Executed(*remembered),
            None if sequence < session.forgotten_below => Standing::Forgotten,
            None => Standing::New,
        }
    }

    /// Remembers an executed mutation; past `outcomes_max` the lowest sequence is forgotten.
    pub(crate) fn remember(&mut self, id: u64, sequence: u64, outcome: Remembered, outcomes_max: u64) {
        let Some(session) = self.open.get_mut(&id) else {
            return;
        };
        session.outcomes.insert(sequence, outcome);
        while session.outcomes.len() as u64 > outcomes_max.max(1) {
            let Some((lowest, _)) = session.outcomes.pop_first() else {
                break;
            };
            session.forget_below(lowest + 1);
        }
        self.changed.insert(id);
    }

    /// Whether the result of an add is remembered, which is a key's value.
    pub(crate) fn has_sums(&self) -> bool {
        self.open
            .values()
            .any(|session| session.last_sum(u64::MAX).is_some())
    }

    /// Forgets the adds up to `revision`, and the sequences before them. A retry learns that its outcome is unknown.
    pub(crate) fn forget_sums(&mut self, revision: u64) {
        for (id, session) in &mut self.open {
            if let Some(sequence) = session.last_sum(revision) {
                // After a merge, outcomes can lie below the mark.
                session.outcomes.retain(|own, _| *own > sequence);
                session.forget_below(sequence.saturating_add(1));
                self.changed.insert(*id);
            }
        }
    }

    /// Takes in the sessions of another shard. A session that is on both sides was copied in a split: it remembers what
    /// either side has executed, and forgets what either has forgotten.
    pub(crate) fn absorb(&mut self, other: Sessions) {
        for (id, theirs) in other.open {
            let ours = self.open.entry(id).or_default();
            self.by_idleness.remove(ours.owner, (ours.last_active_ms, id));
            ours.absorb(theirs);
            self.by_idleness.insert(ours.owner, (ours.last_active_ms, id));
            self.changed.insert(id);
        }
        // The side that evicted a session has lost outcomes that a retry may ask for.
        for (id, last_active_ms) in std::mem::take(&mut self.evicted)
            .iter()
            .chain(other.evicted.iter())
        {
            self.evict(id, last_active_ms);
        }
    }

    /// How many records there are: open sessions and tombstones.
    pub(crate) fn count(&self) -> u64 {
        self.open_count() + self.evicted.count()
    }

    /// The records and their outcomes. Above a slice it may count too few.
    pub(crate) fn items(&self) -> usize {
        let outcomes = self.open.values().take(KEYS_MAX).map(|it| it.outcomes.len());
        self.count() as usize + outcomes.sum::<usize>()
    }

    pub(crate) fn open_count(&self) -> u64 {
        self.open.len() as u64
    }

    /// What changed since the last call, as durable bodies; `None`: closed.
    pub(crate) fn take_changed(&mut self) -> Vec<(u64, Option<SessionBody>)> {
        let changed = std::mem::take(&mut self.changed);
        changed
            .into_iter()
            .map(|id| {
                (
                    id,
                    self.open
                        .get(&id)
                        .map(Session::body)
                        .or_else(|| self.evicted.last_active_ms(id).map(tombstone)),
                )
            })
            .collect()
    }

    /// Every open session and tombstone, as its durable body.
    pub(crate) fn bodies(&self) -> impl Iterator<Item = (u64, SessionBody)> {
        let open = self.open.iter().map(|(id, session)| (*id, session.body()));
        open.chain(self.evicted.iter().map(|(id, at_ms)| (id, tombstone(at_ms))))
    }

    /// Takes back what [`Sessions::take_changed`] gave out and was not written.
    pub(crate) fn mark_changed(&mut self, ids: impl IntoIterator<Item = u64>) {
        self.changed.extend(ids);
    }

    /// Adds a session read from a checkpoint; false if the body holds an outcome of unknown kind.
    pub(crate) fn restore(&mut self, id: u64, body: &SessionBody) -> bool {
        if body.is_evicted {
            self.evicted.insert(id, body.last_active_ms);
            return true;
        }
        let outcomes = body.outcomes.iter().map(|outcome| {
            let effect = effect(outcome)?;
            let revision = outcome.revision;
            Some((outcome.sequence, Remembered { effect, revision }))
        });
        let Some(outcomes) = outcomes.collect() else {
            return false;
        };
        let session = Session {
            owner: Owner(body.owner),
            last_active_ms: body.last_active_ms,
            forgotten_below: body.forgotten_below,
            outcomes,
        };
        self.by_idleness
            .insert(session.owner, (session.last_active_ms, id));
        self.open.insert(id, session);
        true
    }

    pub(crate) fn fingerprint(&self, print: Fingerprint) -> Fingerprint {
        let print = self
            .evicted
            .iter()
            .fold(print, |print, (id, at_ms)| print.number(id).number(at_ms));
        self.open
            .iter()
            .fold(print.number(self.count()), |print, (id, session)| {
                session.fingerprint(print.number(*id))
            })
    }

    /// Closes as many sessions as leave room for one more, the idlest first and none that was active
    /// within the last `evictable_idle_ms`.
    fn make_room(&mut self, now_ms: u64, limits: &Limits) -> Result<(), TooManySessions> {
        while self.open_count() >= limits.sessions_max.max(1) {
            let Some((last_active_ms, idlest)) = self.by_idleness.idlest() else {
                break;
            };
            if last_active_ms.saturating_add(limits.evictable_idle_ms) > now_ms {
                return Err(TooManySessions);
            }
            self.close(idlest);
        }
        Ok(())
    }

    fn touch(&mut self, id: u64, now_ms: u64) {
        let Some(session) = self.open.get_mut(&id) else {
            return;
        };
        // Those of one entry have one time.
        if session.last_active_ms != now_ms {
            self.by_idleness.insert(session.owner, (now_ms, id));
            self.by_idleness
                .remove(session.owner, (session.last_active_ms, id));
            session.last_active_ms = now_ms;
        }
        self.changed.insert(id);
    }

    fn close(&mut self, id: u64) {
        if let Some(session) = self.open.remove(&id) {
            self.by_idleness
                .remove(session.owner, (session.last_active_ms, id));
            self.changed.insert(id);
        }
    }
}

impl Remembered {
    pub(super) fn body(self, sequence: u64) -> OutcomeBody {
        OutcomeBody {
            sequence,
            kind: effect_code(self.effect),
            revision: self.revision,
            sum: match self.effect {
                Effect::Added(sum) => sum,
                Effect::Appended { number, .. } => number.cast_signed(),
                _ => 0,
            },
        }
    }
}

impl Session {
    /// The sequence of the last add up to `revision`.
    fn last_sum(&self, revision: u64) -> Option<u64> {
        let is_sum = |it: &Remembered| matches!(it.effect, Effect::Added(_)) && it.revision <= revision;
        self.outcomes
            .iter()
            .rev()
            .find(|(_, it)| is_sum(it))
            .map(|(sequence, _)| *sequence)
    }

    fn forget_below(&mut self, low_water: u64) {
        if low_water > self.forgotten_below {
            self.forgotten_below = low_water;
            self.outcomes = self.outcomes.split_off(&low_water);
        }
    }

    fn absorb(&mut self, other: Session) {
        self.owner = self.owner.max(other.owner);
        self.last_active_ms = self.last_active_ms.max(other.last_active_ms);
        self.forgotten_below = self.forgotten_below.max(other.forgotten_below);
        for (sequence, outcome) in other.outcomes {
            self.outcomes.entry(sequence).or_insert(outcome);
        }
    }

    fn body(&self) -> SessionBody {
        let outcome = |(sequence, remembered): (&u64, &Remembered)| remembered.body(*sequence);
        SessionBody {
            last_active_ms: self.last_active_ms,
            forgotten_below: self.forgotten_below,
            is_evicted: false,
            owner: self.owner.0,
            outcomes: match seeded_bug::is_on("B9") {
                // Seeded bug B9: checkpoints and snapshots keep a session open and forget what it executed.
                true => Vec::new(),
                false => self.outcomes.iter().map(outcome).collect(),
            },
        }
    }

    fn fingerprint(&self, print: Fingerprint) -> Fingerprint {
        let print = print.number(self.last_active_ms).number(self.forgotten_below);
        // Scrubs must agree with older builds while those can be members.
        let print = match self.owner {
            Owner::NONE => print,
            Owner(digest) => print.number(digest),
        };
        self.outcomes.iter().fold(print, |print, (sequence, remembered)| {
            let code = u64::from(effect_code(remembered.effect));
            print.number(*sequence).number(code).number(remembered.revision)
        })
    }
}

fn tombstone(last_active_ms: u64) -> SessionBody {
    SessionBody {
        last_active_ms,
        is_evicted: true,
        ..SessionBody::default()
    }
}

pub(super) fn effect_code(effect: Effect) -> u32 {
    match effect {
        Effect::Applied { existed: false } => 1,
        Effect::Applied { existed: true } => 2,
        Effect::CasFailed { existed: true } => 3,
        Effect::CasFailed { existed: false } => 4,
        Effect::Transacted { succeeded: true } => 5,
        Effect::Transacted { succeeded: false } => 6,
        Effect::Conflict => 7,
        Effect::Added(_) => 8,
        Effect::Appended { succeeded: true, .. } => 9,
        Effect::Appended { succeeded: false, .. } => 10,
    }
}

pub(super) fn effect(outcome: &OutcomeBody) -> Option<Effect> {
    match outcome.kind {
        1 => Some(Effect::Applied { existed: false }),
        2 => Some(Effect::Applied { existed: true }),
        3 => Some(Effect::CasFailed { existed: true }),
        4 => Some(Effect::CasFailed { existed: false }),
        5 => Some(Effect::Transacted { succeeded: true }),
        6 => Some(Effect::Transacted { succeeded: false }),
        7 => Some(Effect::Conflict),
        8 => Some(Effect::Added(outcome.sum)),
        9 | 10 => Some(Effect::Appended {
            succeeded: outcome.kind == 9,
            number: outcome.sum.cast_unsigned(),
        }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DONE: Remembered = Remembered {
        effect: Effect::CasFailed { existed: true },
        revision: 4,
    };

    /// A session may be closed to make room once it was idle for 5 ms.
    fn limits(sessions_max: u64) -> Limits {
        Limits {
            sessions_max,
            evictable_idle_ms: 5,
            ..Limits::default()
        }
    }

    #[test]
    fn the_mark_forgets_and_never_goes_back() {
        let mut sessions = Sessions::default();
        assert_eq!(sessions.standing(1, 1), Standing::Closed);
        sessions.open(1, Owner::NONE, 0, &limits(8)).unwrap();
        for sequence in [1, 3] {
            sessions.remember(1, sequence, DONE, 8);
        }
        sessions.hear(1, 3, 0);
        sessions.hear(1, 2, 0);
        assert_eq!(sessions.standing(1, 1), Standing::Forgotten);
        assert_eq!(sessions.standing(1, 2), Standing::Forgotten);
        assert_eq!(sessions.standing(1, 3), Standing::Executed(DONE));
        assert_eq!(sessions.standing(1, 4), Standing::New);
    }

    #[test]
    fn outcomes_stay_bounded_without_a_mark() {
        let mut sessions = Sessions::default();
        sessions.open(1, Owner::NONE, 0, &limits(8)).unwrap();
        for sequence in 1..=5 {
            sessions.remember(1, sequence, DONE, 2);
        }
        assert_eq!(sessions.standing(1, 3), Standing::Forgotten);
        assert_eq!(sessions.standing(1, 4), Standing::Executed(DONE));
    }

    #[test]
    fn the_idlest_session_makes_room_and_the_idle_expire() {
        let mut sessions = Sessions::default();
        for (id, at_ms) in [(1, 10), (2, 5), (3, 15)] {
            sessions.open(id, Owner::NONE, at_ms, &limits(2)).unwrap();
        }
        assert_eq!(sessions.standing(2, 1), Standing::Closed);
        sessions.open(4, Owner::NONE, 20, &limits(2)).unwrap();
        assert_eq!(sessions.standing(1, 1), Standing::Closed);
        assert_eq!(sessions.standing(4, 1), Standing::New);
        sessions.expire(116, 100);
        assert_eq!(sessions.standing(3, 1), Standing::Closed);
        assert_eq!(sessions.standing(4, 1), Standing::New);
        sessions.expire(121, 100);
        assert_eq!(sessions.count(), 0);
        assert_eq!(sessions.by_idleness, SessionOrder::default());
    }

    #[test]
    fn a_session_that_was_active_is_not_closed_to_make_room() {
        let mut sessions = Sessions::default();
        sessions.open(1, Owner::NONE, 10, &limits(2)).unwrap();
        sessions.open(2, Owner::NONE, 11, &limits(2)).unwrap();
        sessions.remember(1, 1, DONE, 8);
        let before = sessions.clone();
        assert_eq!(
            sessions.open(3, Owner::NONE, 14, &limits(2)),
            Err(TooManySessions)
        );
        assert_eq!(sessions.open, before.open);
        // Already open: no room is needed, and the other one stays however idle it is.
        sessions.open(1, Owner::NONE, 99, &limits(2)).unwrap();
        assert_eq!(sessions.standing(1, 1), Standing::Executed(DONE));
        assert_eq!(sessions.standing(2, 1), Standing::New);
        sessions.open(3, Owner::NONE, 99, &limits(2)).unwrap();
        assert_eq!(sessions.standing(2, 1), Standing::Closed);
        assert_eq!(
            sessions.open(4, Owner::NONE, 103, &limits(2)),
            Err(TooManySessions)
        );
        sessions.open(4, Owner::NONE, 104, &limits(2)).unwrap();
        assert_eq!(
            sessions.standing(1, 1),
            Standing::Closed,
            "the lowest id among equals"
        );
    }

    #[test]
    fn changes_are_given_out_once_and_restore_to_the_same() {
        let mut sessions = Sessions::default();
        sessions.open(1, Owner::NONE, 3, &limits(1)).unwrap();
        sessions.open(2, Owner::NONE, 8, &limits(1)).unwrap();
        sessions.remember(2, 1, DONE, 8);
        sessions.hear(2, 1, 9);
        let changed = sessions.take_changed();
        assert_eq!(changed.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [1, 2]);
        assert!(changed[0].1.is_none());
        assert!(sessions.take_changed().is_empty());
        let mut restored = Sessions::default();
        assert!(restored.restore(2, changed[1].1.as_ref().unwrap()));
        assert_eq!(restored.open, sessions.open);
        assert_eq!(restored.by_idleness, sessions.by_idleness);
        let mut unknown = changed[1].1.clone().unwrap();
        unknown.outcomes[0].kind = 99;
        assert!(!restored.restore(2, &unknown));
    }

    #[test]
    fn a_flood_of_sessions_neither_evicts_nor_locks_out_other_users() {
        let [ann, bob, zoe] = [b"ann", b"bob", b"zoe"].map(|name| Owner::named(name));
        let open = |sessions: &mut Sessions, id, owner, now_ms| {
            sessions.evict_for(id, owner, now_ms, &limits(4));
            sessions.open(id, owner, now_ms, &limits(4)).is_ok()
        };
        let mut flooded = Sessions::default();
        assert!(open(&mut flooded, 1, ann, 0));
        let opened = (10..2_000).filter(|id| open(&mut flooded, *id, zoe, 1)).count();
        assert_eq!(opened as u64, 3 + 4 * EVICTED_PER_SESSION_MAX);

        let (mut restored, mut merged) = (Sessions::default(), Sessions::default());
        assert!(flooded.bodies().all(|(id, body)| restored.restore(id, &body)));
        merged.absorb(restored);
        assert_eq!(merged.by_idleness, flooded.by_idleness);
        assert!(open(&mut merged, 2, bob, 2) && !open(&mut merged, 3, zoe, 2));
        assert_eq!([1, 2].map(|id| merged.standing(id, 1)), [Standing::New; 2]);

        merged.evicted = Evicted::default();
        assert!(open(&mut merged, 3, zoe, 5));
        assert_eq!(merged.standing(1, 1), Standing::Closed, "idle past all deadlines");
    }
}
