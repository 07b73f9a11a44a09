//! The events of one seed, and the oracle.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use bytes::Bytes;
use storage::shard::command::{
    Act, Action, Compact, GrantLease, KeyRun, Operation, Put, RevokeLease, Transaction,
};
use storage::shard::intents::{Intent, ReadSpan, TxnId, Validity};
use storage::shard::{EndedLease, OutcomeKind, ScanPage, ScanQuery, ShardStore, encode_ended_leases};

use super::protocol::{Message, Txn};
use super::shards::{Shards, apply, mutate, range_of};
use crate::generate::Chance;

const EVENTS: u32 = 1_000;
const KEYS: u64 = 10;
const SHARDS_MAX: usize = 4;
const LEASE: u64 = 1;
/// Rounds of recovery after which nothing may remain.
const RECOVERIES_MAX: u32 = 3;

pub(super) type Pairs = Vec<(Bytes, Bytes)>;

pub(super) struct World {
    pub(super) chance: Chance,
    pub(super) shards: Shards,
    pub(super) network: Vec<Message>,
    pub(super) txns: BTreeMap<TxnId, Txn>,
    /// Messages that arrive much later.
    delayed: Vec<Message>,
    /// The put that each key holds.
    oracle: BTreeMap<Bytes, Put>,
    /// The first pass of a cut, with what the oracle held then.
    cut: Vec<(ReadSpan, Pairs)>,
    numbers: u64,
    counts: BTreeMap<&'static str, u64>,
}

/// Runs one seed, and counts what happened.
///
/// # Errors
/// When an invariant is broken.
pub fn search(seed: u64) -> anyhow::Result<BTreeMap<&'static str, u64>> {
    storage::seeded_bug::chosen();
    let mut world = World {
        chance: Chance::new(seed),
        shards: Shards::new(seed)?,
        network: Vec::new(),
        txns: BTreeMap::new(),
        delayed: Vec::new(),
        oracle: BTreeMap::new(),
        cut: Vec::new(),
        numbers: 0,
        counts: BTreeMap::new(),
    };
    world.shards.split(Bytes::from_static(b"f"))?;
    for event in 0..EVENTS {
        world.event().with_context(|| format!("event {event}"))?;
    }
    world.settle().context("at the end")?;
    Ok(world.counts)
}

impl World {
    fn event(&mut self) -> anyhow::Result<()> {
        match self.chance.below(100) {
            0..55 => self.carry()?,
            55..64 => self.begin()?,
            64..70 => self.write_plainly()?,
            70..78 => {
                let mut intents = self.intents();
                take(&mut self.chance, &mut intents)
                    .into_iter()
                    .for_each(|intent| self.recover(intent));
            }
            78..81 => self.network.extend(take(&mut self.chance, &mut self.delayed)),
            81..85 => self.maintain()?,
            85..90 => self.pass()?,
            90..98 if self.shards.frozen().is_none() => {
                let span = self.span();
                self.shards
                    .pieces(&span)
                    .iter()
                    .try_for_each(|piece| self.read(piece).map(drop))?;
            }
            _ => self.reshape()?,
        }
        Ok(())
    }

    /// Delivers a message, unless it is delayed. It may come again, and its reply may be lost.
    fn carry(&mut self) -> anyhow::Result<()> {
        let Some(message) = take(&mut self.chance, &mut self.network) else {
            return Ok(());
        };
        let fate = self.chance.below(100);
        if fate < 12 {
            self.delayed.push(message.clone());
        }
        if fate >= 6 {
            let outcome = self.deliver(&message)?;
            if self.chance.permille(960) {
                self.react(message, &outcome)?;
            }
        }
        Ok(())
    }

    fn write_plainly(&mut self) -> anyhow::Result<()> {
        let key = self.key();
        let act = self.write(key.clone());
        let operation = match (act.clone(), self.chance.permille(700)) {
            (Act::Put(put), true) => Operation::Put(put),
            (Act::Delete(delete), true) => Operation::Delete(delete),
            (act, _) => Operation::Transaction(Transaction {
                then: vec![Action { act: Some(act) }],
                ..Transaction::default()
            }),
        };
        if !matches!(self.mutate(&key, operation)?, OutcomeKind::Refused(_)) {
            self.expect(&act);
        }
        Ok(())
    }

    /// Grants, revokes or expires the lease, or compacts.
    fn maintain(&mut self) -> anyhow::Result<()> {
        let key = self.key();
        let store = self.shards.of(&key);
        let operation = match (store.lease(LEASE, &key, 0).0, self.chance.below(4)) {
            (None, _) => Operation::GrantLease(GrantLease {
                key: key.clone(),
                lease: LEASE,
                ttl_ms: 1,
                on: None,
            }),
            (_, 0) => Operation::Compact(Compact {
                append_floor: 0,
                key: key.clone(),
                revision: store.revision(),
            }),
            (_, 1) => Operation::RevokeLease(RevokeLease {
                key: key.clone(),
                lease: LEASE,
            }),
            (Some((lease, _)), _) => {
                apply(
                    store,
                    &encode_ended_leases(
                        0,
                        vec![EndedLease {
                            id: LEASE,
                            renewals: lease.renewals,
                        }],
                    ),
                )?;
                self.expect_expiries();
                return Ok(());
            }
        };
        self.mutate(&key, operation).map(drop)
    }

    fn reshape(&mut self) -> anyhow::Result<()> {
        let (key, count) = (self.key(), self.shards.stores.len());
        let at = self.shards.position(&key);
        match (self.shards.frozen(), self.chance.below(6)) {
            (_, 0) => self.shards.restart(at).map(|()| self.count("restarts"))?,
            (Some(frozen), 1) => self.shards.thaw(frozen)?,
            (Some(frozen), _) => self.shards.absorb(frozen).map(|()| self.count("merges"))?,
            (None, choice) if count == SHARDS_MAX || count > 2 && choice < 3 => {
                self.shards.freeze(at.max(1))?
            }
            (None, _) => {
                if self.shards.split(key)? {
                    self.count("splits");
                }
            }
        }
        Ok(())
    }

    /// The second pass of one cut, and the first of the next.
    fn pass(&mut self) -> anyhow::Result<()> {
        let cut = std::mem::take(&mut self.cut);
        let is_current = |read: &ReadSpan| {
            let validated = self.shards.of(&read.start).validate(std::slice::from_ref(read));
            matches!(validated, Ok((Validity::Current, _)))
        };
        if !cut.is_empty() && cut.iter().all(|(read, _)| is_current(read)) {
            for (ReadSpan { start, end, revision }, expected) in cut {
                let found = pairs(self.shards.of(&start).scan_at(
                    &start,
                    Some(&end),
                    usize::MAX,
                    usize::MAX,
                    revision,
                )?);
                ensure!(found == expected, "a cut has {found:?} instead of {expected:?}");
            }
            self.count("cuts");
        }
        let span = self.span();
        for piece in self.shards.pieces(&span) {
            let (revision, expected) = (self.shards.of(&piece.start).revision(), self.expected(&piece));
            self.cut.push((
                ReadSpan {
                    start: piece.start,
                    end: piece.end,
                    revision,
                },
                expected,
            ));
        }
        Ok(())
    }

    /// Without further faults, recovery must leave no lock and no record, and the data of the oracle.
    fn settle(&mut self) -> anyhow::Result<()> {
        self.shards
            .frozen()
            .map_or(Ok(()), |frozen| self.shards.thaw(frozen))?;
        self.network.append(&mut self.delayed);
        for _ in 0..RECOVERIES_MAX {
            self.intents().into_iter().for_each(|intent| self.recover(intent));
            while let Some(message) = self.network.pop() {
                let outcome = self.deliver(&message)?;
                self.react(message, &outcome)?;
            }
        }
        ensure!(self.intents().is_empty(), "recovery leaves {:?}", self.intents());
        self.shards
            .stores
            .iter()
            .try_for_each(|store| self.read(&range_of(store))?.map(drop).context("a lock remains"))
    }

    /// Reads the present, and returns the revision; `None`: the read would wait.
    pub(super) fn read(&self, piece: &KeyRun) -> anyhow::Result<Option<u64>> {
        let Some(page) = self
            .shards
            .of(&piece.start)
            .scan_page(&ScanQuery::of(piece.clone()))?
        else {
            return Ok(None);
        };
        let (revision, found, expected) = (page.revision, pairs(page), self.expected(piece));
        ensure!(
            found == expected,
            "a read finds {found:?} instead of {expected:?}"
        );
        Ok(Some(revision))
    }

    pub(super) fn mutate(&mut self, key: &[u8], operation: Operation) -> anyhow::Result<OutcomeKind> {
        let sequence = self.next_number();
        let outcome = mutate(self.shards.of(key), sequence, operation)?;
        self.expect_expiries();
        Ok(outcome.kind)
    }

    pub(super) fn expected(&self, span: &KeyRun) -> Pairs {
        let puts = self.oracle.values().filter(|put| span.contains(&put.key));
        puts.map(|put| (put.key.clone(), put.value.clone())).collect()
    }

    pub(super) fn expect(&mut self, write: &Act) {
        match write {
            Act::Put(put) => drop(self.oracle.insert(put.key.clone(), put.clone())),
            Act::Delete(delete) => drop(self.oracle.remove(&delete.key)),
            Act::DeleteRange(range) => self
                .oracle
                .retain(|key, _| !KeyRun::new(&range.start, &range.end).contains(key)),
            Act::Get(_) | Act::Scan(_) => {}
        }
    }

    /// No key outlives its lease.
    pub(super) fn expect_expiries(&mut self) {
        self.oracle
            .retain(|key, put| put.lease == 0 || has_lease(&self.shards, key));
    }

    pub(super) fn put(&mut self, key: Bytes) -> Put {
        let lease = if self.chance.permille(400) && has_lease(&self.shards, &key) {
            LEASE
        } else {
            0
        };
        Put {
            key,
            value: self.next_number().to_string().into(),
            return_previous: false,
            lease,
            ..Default::default()
        }
    }

    pub(super) fn key(&mut self) -> Bytes {
        vec![b'a' + self.chance.below(KEYS) as u8].into()
    }

    pub(super) fn span(&mut self) -> KeyRun {
        match (self.key(), self.chance.below(4) as u8) {
            (key, 0) => KeyRun::single(&key),
            (start, keys) => KeyRun {
                end: vec![start[0] + keys].into(),
                start,
            },
        }
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(super) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn intents(&self) -> Vec<Intent> {
        self.shards.stores.iter().flat_map(ShardStore::intents).collect()
    }
}

fn has_lease(shards: &Shards, key: &[u8]) -> bool {
    shards.of(key).lease(LEASE, key, 0).0.is_some()
}

fn pairs(page: ScanPage) -> Pairs {
    page.pairs
        .into_iter()
        .map(|pair| (pair.key, pair.value))
        .collect()
}

fn take<T>(chance: &mut Chance, from: &mut Vec<T>) -> Option<T> {
    (!from.is_empty()).then(|| from.swap_remove(chance.below(from.len() as u64) as usize))
}
