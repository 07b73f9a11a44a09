//! Sessions: what makes a mutation that is sent twice take effect once.
//!
//! On each shard the client opens a session: implicitly, in the log entry of its first mutation there
//! (`Request.open_session_ms`), or by a request of its own where a host does not support or refuses
//! that. A mutation is identified by (session, sequence); the shard remembers the outcome of each sequence and
//! answers a repetition from memory. With every mutation goes the low-water mark: the shard may forget what is below,
//! and refuses what arrives from below.
//!
//! **One session id for each shard, not for each client.** A split copies the shard's table of sessions to the child,
//! a merge unites two tables. Were one id used on all shards, each counting from 1, the child would take the client's
//! first mutation there for a repetition of the first on the parent, and confirm it without executing it. With an id
//! for each shard, drawn at random, tables can be copied and united at will, and a mutation that was sent to the
//! parent is repeated to the child under its old identity, which the child knows.
//!
//! **A session id is never opened again.** Once a shard has forgotten a session, a mutation of that session that is
//! still under way somewhere is refused for ever. Reopening the id would let it in.
//!
//! **More than one session on a shard where much is under way.** A shard remembers so many outcomes of a session and no
//! more ([`OUTCOMES_REMEMBERED`]); past that it forgets the lowest, even if its answer got lost and it is about to be asked
//! for. So a session gives no sequence that lies so far above one in use, and who needs one all the same opens another
//! session.
//!
//! **The low-water mark** is the lowest sequence that is in use; a sequence is in use from [`ShardSessions::begin`]
//! until its [`Sequence`] is dropped. That happens when it was answered, and also when it was given up with its
//! outcome unknown: it is then abandoned, nobody will repeat it or ask for it, so its outcome may be forgotten. If it
//! is still under way when a later mutation is applied, it has fallen below the mark and is refused: giving up leaves
//! open whether a mutation took effect, never whether it does so twice. If abandoned sequences held the mark back
//! instead, one lost reply would make the shard remember every later outcome for the rest of the session.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use crate::routes::RoutingTable;

/// How many outcomes a shard remembers of a session: the same on every shard, as the protocol says.
const OUTCOMES_REMEMBERED: u64 = 1_024;
/// Sessions that a client has on one shard at most: room for four times what one connection has in flight by default, since
/// answers come out of order and a session goes on only behind its lowest sequence.
const SESSIONS_MAX: usize = 16;

/// The sessions of one client.
#[derive(Default)]
pub(crate) struct Sessions {
    shards: Mutex<BTreeMap<u64, Arc<ShardSessions>>>,
}

/// The sessions on one shard.
#[derive(Default)]
pub(crate) struct ShardSessions {
    /// Held while a session is being opened, so that one operation does it for all. Holds the id that is being
    /// tried: a repetition after a lost reply opens the same one.
    pub(crate) opening: tokio::sync::Mutex<Option<u64>>,
    /// In the order in which they were opened. The first with room is used: the others idle while little is under way.
    open: Mutex<Vec<Session>>,
    obstacle: Mutex<Obstacle>,
}

struct Session {
    id: u64,
    next: u64,
    in_use: BTreeSet<u64>,
    /// `Request.open_session_ms`; 0 once the session is known to be open.
    open_ms: u64,
}

/// What has kept a session from being opened.
#[derive(Default)]
struct Obstacle {
    /// Why the last attempt failed.
    cause: Option<String>,
    /// The host that last let an attempt wait in vain, and until when, on the client's clock.
    silent: Option<(Arc<str>, Duration)>,
    /// An implicit session was not opened, so the next one is explicit.
    refused_implicit: bool,
}

/// A sequence in use. Dropping it abandons it, or notes that it was answered: the same thing to the shard.
pub(crate) struct Sequence {
    owner: Arc<ShardSessions>,
    pub(crate) session: u64,
    pub(crate) number: u64,
    /// `Request.open_session_ms` of every attempt.
    pub(crate) open_ms: u64,
}

impl Sessions {
    pub(crate) fn on_shard(&self, shard_id: u64) -> Arc<ShardSessions> {
        Arc::clone(self.shards().entry(shard_id).or_default())
    }

    /// Forgets the sessions on shards that are no more. Mutations under way keep their own hold on theirs.
    pub(crate) fn keep_only(&self, table: &RoutingTable) {
        let ids: BTreeSet<u64> = table.shard_ids().collect();
        self.shards().retain(|id, _| ids.contains(id));
    }

    fn shards(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ShardSessions>>> {
        self.shards.lock().expect("no holder of the sessions panics")
    }
}

impl ShardSessions {
    /// The next sequence of a session that is open and has room for it.
    pub(crate) fn begin(self: &Arc<Self>) -> Option<Sequence> {
        let mut open = self.open();
        let session = open.iter_mut().find(|session| session.has_room())?;
        let number = session.next;
        session.next += 1;
        session.in_use.insert(number);
        Some(Sequence {
            owner: Arc::clone(self),
            session: session.id,
            number,
            open_ms: session.open_ms,
        })
    }

    /// As [`Self::begin`]; without any session, begins one that its first mutations open.
    pub(crate) fn begin_implicit(self: &Arc<Self>, id: u64, open_ms: u64) -> Option<Sequence> {
        let is_refused = self.obstacle().refused_implicit;
        let mut open = self.open();
        if open.is_empty() && !is_refused {
            open.push(Session::new(id, open_ms));
        }
        drop(open);
        self.begin()
    }

    /// Whether there is a session.
    pub(crate) fn are_any(&self) -> bool {
        !self.open().is_empty()
    }

    /// Whether there are as many sessions as may be.
    pub(crate) fn are_many(&self) -> bool {
        self.open().len() >= SESSIONS_MAX
    }

    /// Notes that the shard has opened a session.
    pub(crate) fn opened(&self, id: u64) {
        self.obstacle().silent = None;
        self.open().push(Session::new(id, 0));
        self.obstacle().refused_implicit = false;
    }

    /// Notes why no session could be opened, for the operations that wait for one.
    pub(crate) fn not_opened(&self, cause: &str) {
        self.obstacle().cause = Some(cause.to_owned());
    }

    pub(crate) fn why_not_open(&self) -> String {
        let obstacle = self.obstacle();
        let cause = obstacle.cause.as_deref().unwrap_or("the shard has not answered");
        format!("the session is not open yet: {cause}")
    }

    /// Notes that a host has let an attempt to open a session wait in vain until now.
    pub(crate) fn met_silence(&self, address: &Arc<str>, now: Duration) {
        self.obstacle().silent = Some((Arc::clone(address), now));
    }

    /// Whether a host has let somebody wait in vain after `since`.
    pub(crate) fn was_silent(&self, address: &Arc<str>, since: Duration) -> bool {
        let obstacle = self.obstacle();
        let silent = obstacle.silent.as_ref();
        silent.is_some_and(|(silent, until)| silent == address && *until > since)
    }

    /// Notes that the shard does not know a session. False: somebody noticed before.
    pub(crate) fn expired(&self, id: u64) -> bool {
        let mut open = self.open();
        let before = open.len();
        open.retain(|session| session.id != id);
        open.len() < before
    }

    fn open(&self) -> MutexGuard<'_, Vec<Session>> {
        self.open.lock().expect("no holder of a shard's sessions panics")
    }

    fn obstacle(&self) -> MutexGuard<'_, Obstacle> {
        self.obstacle.lock().expect("no holder of an obstacle panics")
    }
}

impl Session {
    fn new(id: u64, open_ms: u64) -> Self {
        Self {
            id,
            next: 1,
            in_use: BTreeSet::new(),
            open_ms,
        }
    }

    /// Whether the shard will remember the lowest sequence in use even if the next one and all between are executed.
    fn has_room(&self) -> bool {
        let lowest = self.in_use.first().copied().unwrap_or(self.next);
        self.next - lowest < OUTCOMES_REMEMBERED
    }
}

impl Sequence {
    /// The mark to send with this mutation: every lower sequence is out of use. Never above the sequence itself. 0
    /// for a session that is no longer this client's: nothing more may be forgotten on its account.
    pub(crate) fn low_water(&self) -> u64 {
        let open = self.owner.open();
        let session = open.iter().find(|session| session.id == self.session);
        let lowest = session.and_then(|session| session.in_use.first().copied());
        lowest.unwrap_or(0)
    }

    /// Whether this sequence belongs to a session of `owner` that is still open.
    pub(crate) fn is_of(&self, owner: &Arc<ShardSessions>) -> bool {
        let is_own = |session: &Session| session.id == self.session;
        Arc::ptr_eq(&self.owner, owner) && owner.open().iter().any(is_own)
    }

    /// Notes that a shard does not know this sequence's session. False: somebody noticed before.
    pub(crate) fn expired(&self) -> bool {
        self.owner.obstacle().refused_implicit |= self.open_ms != 0;
        self.owner.expired(self.session)
    }

    /// Notes that the mutation was executed. True: that is the first proof that its session is open.
    pub(crate) fn confirm(&self) -> bool {
        if self.open_ms == 0 {
            return false;
        }
        let mut open = self.owner.open();
        let session = open.iter_mut().find(|session| session.id == self.session);
        session.is_some_and(|session| std::mem::take(&mut session.open_ms) != 0)
    }
}

impl Drop for Sequence {
    fn drop(&mut self) {
        let mut open = self.owner.open();
        if let Some(session) = open.iter_mut().find(|session| session.id == self.session) {
            session.in_use.remove(&self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(session: u64) -> Arc<ShardSessions> {
        let shard = Arc::new(ShardSessions::default());
        shard.opened(session);
        shard
    }

    #[test]
    fn the_mark_is_the_lowest_sequence_in_use() {
        let shard = open(7);
        let first = shard.begin().unwrap();
        let second = shard.begin().unwrap();
        let third = shard.begin().unwrap();
        assert_eq!([first.number, second.number, third.number], [1, 2, 3]);
        assert_eq!(third.low_water(), 1);
        drop(second);
        assert_eq!(
            third.low_water(),
            1,
            "an answer out of order does not move the mark past the first"
        );
        drop(first);
        assert_eq!(third.low_water(), 3);
        drop(third);
        let fourth = shard.begin().unwrap();
        assert_eq!((fourth.number, fourth.low_water()), (4, 4));
    }

    #[test]
    fn an_expired_session_is_replaced_and_the_old_one_leaves_no_trace_in_it() {
        let shard = open(7);
        let old = shard.begin().unwrap();
        assert!(old.expired());
        assert!(!old.expired(), "the second to notice changes nothing");
        assert!(shard.begin().is_none());
        shard.opened(8);
        let new = shard.begin().unwrap();
        assert_eq!((new.session, new.number), (8, 1));
        assert_eq!(old.low_water(), 0);
        assert!(!old.is_of(&shard) && new.is_of(&shard));
        drop(old);
        assert_eq!(
            new.low_water(),
            1,
            "dropping the old sequence 1 does not release the new sequence 1"
        );
    }

    #[test]
    fn a_session_waits_for_its_lowest_sequence_before_the_shard_would_forget_it() {
        let shard = open(7);
        let lowest = shard.begin().unwrap();
        for number in 2..=OUTCOMES_REMEMBERED {
            assert_eq!(shard.begin().unwrap().number, number);
        }
        assert!(shard.begin().is_none(), "all others are answered");
        shard.opened(8);
        assert_eq!(shard.begin().unwrap().session, 8);
        drop(lowest);
        let next = shard.begin().unwrap();
        assert_eq!((next.session, next.number), (7, OUTCOMES_REMEMBERED + 1));
    }
}
