//! A seeded search for stale reads: the real [`LeaseState`] inside a small model of Raft.
//!
//! Messages are delayed, reordered and lost. Replicas pause, restart, transfer leadership and change voters, and their
//! clocks are 10 % apart. They campaign at any time, without timeouts, so that only promises protect a lease. After
//! every tick, a read of any key at any replica with a lease must see the last committed write, and no quorum may
//! be free to elect another leader.

use std::rc::Rc;
use std::time::Duration;

use super::state::{Grant, Leader, LeaseState, Ticket};

const REPLICAS: usize = 5;
const KEYS: u64 = 2;
const TICKS: u64 = 1_500;
/// A tick is a millisecond.
const LEASE: Duration = Duration::from_millis(40);
const SEEDS: u64 = 300;

/// A rule that is left out, to show that it is needed and that the search notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    DeposedLeaderVotes,
    CommitWithoutHolder,
    PendingWriteIgnored,
    TransferWithoutRecall,
    PendingSplitIgnored,
    DatedByAnswer,
    FloorIgnored,
    VoteAfterRestart,
    ChangeWithoutRecall,
    WildClocks,
}

/// A set of replicas, as bits.
type Set = u8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Command {
    Blank,
    Write(u64),
    /// Once it commits, another group may write any key.
    Split,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Entry {
    leader: Leader,
    command: Command,
    /// The two differ in a joint configuration.
    voters: [Set; 2],
}

/// A message, or a step that a replica has put off.
#[derive(Clone)]
enum Event {
    Ballot {
        last: (Leader, usize),
        is_transfer: bool,
    },
    StoreVote {
        at_latest: Duration,
    },
    Vote,
    Append {
        log: Rc<Vec<Entry>>,
        commit: usize,
    },
    Appended(usize),
    Match {
        index: usize,
        since: Duration,
    },
    Request {
        asked: Ticket,
        flushed: usize,
    },
    Claim {
        round: usize,
    },
    Promise {
        round: usize,
    },
    Granted(Ticket, Grant),
    Recall(u64),
    Returned(u64),
    TakeOver {
        last: usize,
    },
}

struct Message {
    from: usize,
    to: usize,
    /// The leadership or candidacy that it belongs to.
    leader: Leader,
    due: u64,
    event: Event,
}

/// A leader's request for promises, on behalf of a holder or of itself.
#[derive(Clone, Copy)]
struct Round {
    ticket: Ticket,
    voters: [Set; 2],
    promised: Set,
    holder: usize,
    asked: Ticket,
}

#[derive(Default)]
struct Replica {
    leases: LeaseState,
    micros_per_tick: u64,
    vote: Leader,
    votes: Set,
    votes_from: Duration,
    log: Rc<Vec<Entry>>,
    applied: usize,
    /// On a leader.
    matched: Option<[usize; REPLICAS]>,
    /// The tick at which the recall in progress began.
    recall: Option<u64>,
    paused_until: u64,
}

#[derive(Default)]
struct World {
    flaw: Option<Flaw>,
    random: u64,
    /// Without writes, a replica that was cut off can still win an election.
    is_idle: bool,
    tick: u64,
    replicas: [Replica; REPLICAS],
    /// For each direction of each link, the tick before which nothing arrives.
    stalled_until: [[u64; REPLICAS]; REPLICAS],
    messages: Vec<Message>,
    rounds: Vec<Round>,
    committed: Vec<Entry>,
    holder_reads: u64,
}

fn is_quorum(voters: [Set; 2], set: Set) -> bool {
    voters
        .iter()
        .all(|voters| (voters & set).count_ones() * 2 > voters.count_ones())
}

impl Replica {
    fn last(&self) -> usize {
        self.log.len() - 1
    }

    fn voters(&self) -> [Set; 2] {
        self.log[self.last()].voters
    }

    fn end(&self) -> (Leader, usize) {
        (self.log[self.last()].leader, self.last())
    }

    /// Whether it has applied an entry of the leader that it follows, or is.
    fn is_established(&self) -> bool {
        self.log[self.applied].leader == self.vote
    }

    fn append(&mut self, command: Command, voters: [Set; 2]) {
        Rc::make_mut(&mut self.log).push(Entry {
            leader: self.vote,
            command,
            voters,
        });
    }

    fn follow(&mut self, vote: Leader) {
        if self.vote < vote {
            (self.vote, self.votes, self.matched) = (vote, 0, None);
            self.leases.note_vote(vote);
        }
    }
}

impl World {
    /// The number of reads at holders; `None` if a lease was unsafe.
    fn run(seed: u64, flaw: Option<Flaw>) -> Option<u64> {
        let mut world = Self {
            flaw,
            random: seed,
            is_idle: seed.is_multiple_of(2),
            ..Self::default()
        };
        let spread = if world.has(Flaw::WildClocks) { 1_000 } else { 100 };
        for id in 0..REPLICAS {
            world.replicas[id].micros_per_tick = 1_000 + spread * world.below(2);
            world.replicas[id].append(Command::Blank, [0b111; 2]);
        }
        while world.tick < TICKS {
            world.step();
            if !(0..REPLICAS).all(|id| world.lease_is_safe(id)) {
                return None;
            }
        }
        Some(world.holder_reads)
    }

    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    /// A linear congruential generator, with the constants of Knuth's MMIX.
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % bound
    }

    fn now(&self, id: usize) -> Duration {
        Duration::from_micros(self.tick * self.replicas[id].micros_per_tick)
    }

    fn send(&mut self, from: usize, to: usize, event: Event) {
        let delay = match self.below(30) {
            0 => return,
            1 => self.below(60),
            _ => self.below(3),
        };
        let due = self.stalled_until[from][to].max(self.tick) + delay;
        self.messages.push(Message {
            from,
            to,
            leader: self.replicas[from].vote,
            due,
            event,
        });
    }

    fn broadcast(&mut self, from: usize, event: &Event) {
        (0..REPLICAS).for_each(|to| self.send(from, to, event.clone()));
    }

    fn step(&mut self) {
        self.tick += 1;
        for message in std::mem::take(&mut self.messages) {
            if message.due.max(self.replicas[message.to].paused_until) > self.tick {
                self.messages.push(message);
            } else if let Some(event) = self.deliver(&message) {
                self.messages.push(Message { event, ..message });
            }
        }
        for id in 0..REPLICAS {
            if self.replicas[id].paused_until <= self.tick {
                self.act(id);
                self.finish_recall(id);
                self.lead(id);
            }
        }
    }

    /// Starts something at random: a fault, an election or a renewal.
    fn act(&mut self, id: usize) {
        let (until, now, choice) = (self.tick + self.below(120), self.now(id), self.below(1_000));
        let replica = &mut self.replicas[id];
        match choice {
            0 => replica.paused_until = until,
            1..3 => self.restart(id),
            3 => (0..REPLICAS)
                .filter(|from| *from != id)
                .for_each(|from| self.stalled_until[from][id] = until),
            4..9 => self.stalled_until[id][choice as usize % REPLICAS] = until,
            9..13 => {
                let last = replica.end();
                self.campaign(
                    id,
                    &Event::Ballot {
                        last,
                        is_transfer: false,
                    },
                );
            }
            13..160 if replica.is_established() => {
                if let Some(asked) = replica.leases.ticket(now) {
                    let flushed = replica.last();
                    self.send(
                        id,
                        asked.leader.replica as usize,
                        Event::Request { asked, flushed },
                    );
                }
            }
            _ => {}
        }
    }

    fn restart(&mut self, id: usize) {
        if !self.has(Flaw::VoteAfterRestart) {
            self.replicas[id].votes_from = self.now(id) + LEASE;
        }
        let replica = &mut self.replicas[id];
        (replica.leases, replica.matched, replica.recall) = (LeaseState::default(), None, None);
        replica.leases.note_vote(replica.vote);
        // Its calls end with its connections.
        self.messages
            .retain(|message| message.to != id && message.from != id);
        self.rounds
            .iter_mut()
            .filter(|round| round.holder == id)
            .for_each(|round| round.voters = [0; 2]);
    }

    fn campaign(&mut self, id: usize, ballot: &Event) {
        let replica = &mut self.replicas[id];
        if replica.voters()[1] & (1 << id) != 0 {
            replica.follow(Leader {
                term: replica.vote.term + 1,
                replica: id as u64,
            });
            // A holder that sees the ballot gives up its lease, which would hide a flaw.
            let unaware = self.below(REPLICAS as u64) as usize;
            for to in (0..REPLICAS).filter(|to| *to == id || *to != unaware) {
                self.send(id, to, ballot.clone());
            }
        }
    }

    fn lead(&mut self, id: usize) {
        let (choice, replica) = (self.below(100), &mut self.replicas[id]);
        let voters = replica.voters();
        let is_settled = replica.is_established() && replica.log[replica.applied].voters == voters;
        match choice {
            _ if replica.matched.is_none() => return,
            _ if is_settled && voters[0] != voters[1] => replica.append(Command::Blank, [voters[1]; 2]),
            0..18 if self.is_idle && self.tick % 200 > 10 => return,
            0..15 => replica.append(Command::Write(choice % KEYS), voters),
            15 => replica.append(Command::Split, voters),
            16..18 if is_settled && replica.recall.is_none() => {
                replica.leases.begin_recall();
                replica.recall = Some(self.tick);
                if !self.skips_recall(self.tick) {
                    self.broadcast(id, &Event::Recall(self.tick));
                }
                return;
            }
            18..40 => {}
            _ => return,
        }
        let (log, commit) = (replica.log.clone(), replica.applied);
        self.broadcast(id, &Event::Append { log, commit });
    }

    fn skips_recall(&self, began: u64) -> bool {
        self.has(match began.is_multiple_of(2) {
            true => Flaw::TransferWithoutRecall,
            false => Flaw::ChangeWithoutRecall,
        })
    }

    /// Once all leases are back, transfers leadership or changes voters, by the parity of the recall's tick.
    fn finish_recall(&mut self, id: usize) {
        let Some(began) = self.replicas[id].recall else {
            return;
        };
        let is_transfer = began.is_multiple_of(2);
        if self.now(id) < self.replicas[id].leases.granted_until() && !self.skips_recall(began) {
            return;
        }
        let (choice, replica) = (self.below(1 << REPLICAS), &mut self.replicas[id]);
        replica.recall = None;
        replica.leases.end_recall();
        if replica.matched.is_none() || !replica.is_established() {
            return;
        }
        if is_transfer {
            replica.leases.release(replica.vote);
            let last = replica.last();
            self.send(id, choice as usize % REPLICAS, Event::TakeOver { last });
        } else {
            replica.append(Command::Blank, [replica.voters()[1], choice as Set | (1 << id)]);
        }
    }

    /// Returns what the receiver puts off until the next tick.
    fn deliver(&mut self, message: &Message) -> Option<Event> {
        let Message { from, to, leader, .. } = *message;
        let (now, flaw, replica) = (self.now(to), self.flaw, &mut self.replicas[to]);
        match message.event {
            Event::Recall(began) if from != to => {
                replica.leases.void();
                self.send(to, from, Event::Returned(began));
            }
            Event::Returned(began) if replica.recall == Some(began) => {
                replica.leases.note_return(from as u64)
            }
            Event::Granted(mut asked, grant) => {
                if flaw == Some(Flaw::DatedByAnswer) {
                    asked.at = now;
                }
                replica.leases.accept(asked, grant);
            }
            Event::Claim { round } if from != to => {
                replica.leases.promise(leader, now + LEASE).then_some(())?;
                self.send(to, from, Event::Promise { round });
            }
            _ if leader < replica.vote => {}
            Event::Ballot { last, is_transfer } if now >= replica.votes_from => {
                if is_transfer {
                    replica.leases.release(last.0);
                }
                if flaw == Some(Flaw::DeposedLeaderVotes) && replica.matched.is_some() {
                    replica.leases.release(replica.vote);
                }
                replica.follow(leader);
                let at_latest = replica.leases.promised_until();
                return (last >= replica.end()).then_some(Event::StoreVote { at_latest });
            }
            Event::StoreVote { at_latest } if now < replica.leases.promised_until().min(at_latest) => {
                return Some(Event::StoreVote { at_latest });
            }
            Event::StoreVote { .. } => self.send(to, from, Event::Vote),
            Event::Append { ref log, commit } => {
                replica.follow(leader);
                if replica.end() < (leader, log.len() - 1) {
                    replica.log = log.clone();
                }
                replica.applied = replica.applied.max(commit);
                self.send(to, from, Event::Appended(log.len() - 1));
            }
            _ if leader > replica.vote => {}
            Event::TakeOver { last } if replica.end() >= (leader, last) => {
                replica.leases.release(leader);
                let last = replica.end();
                self.campaign(
                    to,
                    &Event::Ballot {
                        last,
                        is_transfer: true,
                    },
                );
            }
            Event::Vote if replica.end().0 != leader => {
                replica.votes |= 1 << from;
                if is_quorum(replica.voters(), replica.votes) {
                    replica.matched = Some([0; REPLICAS]);
                    replica.append(Command::Blank, replica.voters());
                }
            }
            _ if replica.matched.is_some() => return self.deliver_to_leader(message),
            _ => {}
        }
        None
    }

    fn deliver_to_leader(&mut self, message: &Message) -> Option<Event> {
        let Message { from, to, leader, .. } = *message;
        let (now, replica) = (self.now(to), &mut self.replicas[to]);
        let (voters, last) = (replica.voters(), replica.last() as u64);
        match message.event {
            // The leader's own log is behind no fence.
            Event::Appended(index) if from == to => self.commit(to, from, index),
            Event::Appended(index) => {
                replica.leases.note_match(leader, from as u64, index as u64, now);
                return Some(Event::Match { index, since: now });
            }
            Event::Match { index, since } => {
                let until = replica.leases.blocked_until(leader, index as u64);
                assert!(until <= since + LEASE, "a commit waits for more than a lease");
                if now < until && !self.has(Flaw::CommitWithoutHolder) {
                    return Some(Event::Match { index, since });
                }
                self.commit(to, from, index);
            }
            Event::Request { asked, flushed }
                if replica.is_established() && voters[0] == voters[1] && voters[0] & (1 << from) != 0 =>
            {
                let ticket = replica.leases.ticket(now)?;
                if from != to {
                    replica
                        .leases
                        .note_request(ticket, from as u64, flushed as u64, LEASE, last);
                }
                self.broadcast(
                    to,
                    &Event::Claim {
                        round: self.rounds.len(),
                    },
                );
                self.rounds.push(Round {
                    ticket,
                    voters,
                    promised: 1 << to,
                    holder: from,
                    asked,
                });
            }
            Event::Promise { round } => {
                self.rounds[round].promised |= 1 << from;
                let Round {
                    ticket,
                    voters,
                    promised,
                    holder,
                    asked,
                } = self.rounds[round];
                if is_quorum(voters, promised) && replica.leases.complete_quorum(ticket, LEASE) {
                    let grant = replica.leases.grant(ticket, holder as u64, LEASE, last, now)?;
                    self.send(to, holder, Event::Granted(asked, grant));
                }
            }
            _ => {}
        }
        None
    }

    fn commit(&mut self, id: usize, member: usize, index: usize) {
        let replica = &mut self.replicas[id];
        let matched = replica.matched.as_mut().expect("it leads");
        matched[member] = matched[member].max(index);
        let have = (0..REPLICAS)
            .filter(|other| matched[*other] >= index)
            .map(|other| 1 << other)
            .sum();
        if index > replica.applied && is_quorum(replica.voters(), have) {
            replica.applied = index;
            let known = self.committed.len().min(index + 1);
            assert!(
                replica.log[..known].last() == self.committed[..known].last(),
                "the model's Raft is wrong"
            );
            self.committed.extend(&replica.log[known..=index]);
        }
    }

    fn can_elect(&self) -> bool {
        let bound_until = |replica: &Replica| replica.leases.promised_until().max(replica.votes_from);
        let free = (0..REPLICAS).filter(|id| self.now(*id) >= bound_until(&self.replicas[*id]));
        self.committed
            .last()
            .is_some_and(|entry| is_quorum(entry.voters, free.map(|id| 1 << id).sum()))
    }

    fn lease_is_safe(&mut self, id: usize) -> bool {
        let replica = &self.replicas[id];
        let Some(lease) = replica.leases.lease(self.now(id)) else {
            return true;
        };
        let is_holder = lease.leader.replica != id as u64;
        self.holder_reads += u64::from(is_holder);
        let floor = if self.has(Flaw::FloorIgnored) {
            0
        } else {
            lease.floor as usize
        };
        let is_noticed = |entry: &Entry| match entry.command {
            Command::Split => is_holder && !self.has(Flaw::PendingSplitIgnored),
            _ => is_holder && !self.has(Flaw::PendingWriteIgnored),
        };
        !self.can_elect()
            && (0..KEYS).all(|key| {
                let touches = |entry: &Entry| [Command::Write(key), Command::Split].contains(&entry.command);
                let pending = replica.log[replica.applied..]
                    .iter()
                    .rposition(|entry| touches(entry) && is_noticed(entry));
                let seen = floor.max(replica.applied + pending.unwrap_or(0));
                !self.committed.iter().skip(seen + 1).any(touches)
            })
    }
}

#[test]
fn no_read_under_a_lease_is_stale() {
    let run = |seed| World::run(seed, None).unwrap_or_else(|| panic!("seed {seed} has an unsafe lease"));
    let reads: u64 = (0..SEEDS).map(run).sum();
    assert!(reads > SEEDS * 100, "only {reads} reads at holders");
}

#[test]
fn the_search_finds_every_flaw() {
    for flaw in [
        Flaw::DeposedLeaderVotes,
        Flaw::CommitWithoutHolder,
        Flaw::PendingWriteIgnored,
        Flaw::TransferWithoutRecall,
        Flaw::PendingSplitIgnored,
        Flaw::DatedByAnswer,
        Flaw::FloorIgnored,
        Flaw::VoteAfterRestart,
        Flaw::ChangeWithoutRecall,
        Flaw::WildClocks,
    ] {
        let found = (0..SEEDS).find(|seed| World::run(*seed, Some(flaw)).is_none());
        println!("{flaw:?}: seed {found:?}");
        assert!(found.is_some(), "{flaw:?} goes unnoticed");
    }
}
