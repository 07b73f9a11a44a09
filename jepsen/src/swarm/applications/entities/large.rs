//! Entities that are too large for one transaction, so that their moves are staged.
//!
//! Each has one writer, so its states form a list, and every page of a scan must equal one that was current during the
//! call. A write of unknown outcome may take effect at any later time. It is therefore its entity's last.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use bytes::Bytes;
use client::entity::{EntityError, EntityTransaction};
use client::{Action, Client, KeyRange, TxError};
use futures_util::future::{join_all, join3};

use super::history::outcome_of;
use super::regions::Regions;
use crate::history::Outcome;
use crate::swarm::applications::Run;

const WRITERS: usize = 2;
const WRITES_PER_ENTITY: usize = 100;
const KEYS_MIN: usize = 150;
const KEYS_MAX: usize = 400;
/// A smaller entity moves without a staged copy.
const STAGED_KEYS_MIN: usize = 126;
const KEYS_PER_TRANSACTION: usize = 100;
/// Outlasts most faults, since an unknown outcome costs a new entity.
const WRITE_DEADLINE: Duration = Duration::from_secs(6);

type Contents = BTreeMap<Bytes, Bytes>;

enum Write {
    Fill(Vec<Bytes>),
    Put(Bytes),
    Delete(Bytes),
    DeleteRange(KeyRange),
    Destroy,
}

struct Round<'a> {
    regions: &'a Regions<'a>,
    name: String,
    keys: usize,
    /// By the number of writes. At most one follows the acknowledged state: that of an unanswered write.
    states: RefCell<BTreeMap<usize, Contents>>,
    acknowledged: Cell<usize>,
    is_writing: Cell<bool>,
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(regions) = &Regions::connect(run).await else {
        return;
    };
    let rounds = join_all((0..WRITERS).map(|writer| run_rounds(regions, writer))).await;
    for round in rounds.iter().flatten() {
        run.settle(&round.name, async || Ok(round.scan(&regions.clients[0]).await?))
            .await;
    }
    regions.check_layout().await;
}

async fn run_rounds<'a>(regions: &'a Regions<'a>, writer: usize) -> Vec<Round<'a>> {
    let mut rounds = Vec::new();
    while regions.run.is_on() {
        let round = Round {
            regions,
            name: format!("{writer}-{}", rounds.len()),
            keys: KEYS_MIN + regions.run.below(KEYS_MAX - KEYS_MIN + 1),
            states: RefCell::new([(0, Contents::new())].into()),
            acknowledged: Cell::new(0),
            is_writing: Cell::new(true),
        };
        join3(round.keep_writing(), round.keep_moving(), round.keep_scanning()).await;
        round
            .states
            .borrow_mut()
            .retain(|at, _| *at >= round.acknowledged.get());
        rounds.push(round);
    }
    rounds
}

impl Round<'_> {
    async fn keep_writing(&self) {
        let run = self.regions.run;
        let client = &self.regions.any_client().with_deadline(WRITE_DEADLINE);
        for number in (0..WRITES_PER_ENTITY).take_while(|_| run.is_on()) {
            let (at, value) = (self.acknowledged.get(), Bytes::from(number.to_string()));
            let mut state = self.states.borrow()[&at].clone();
            let (write, is_creation) = (self.draw(&state), state.is_empty());
            write.apply(&mut state, &value);
            self.states.borrow_mut().insert(at + 1, state);
            match Box::pin(self.send(client, &write, value)).await {
                Outcome::Ok(()) => {
                    self.acknowledged.set(at + 1);
                    run.note(write.name());
                }
                Outcome::Fail => drop(self.states.borrow_mut().remove(&(at + 1))),
                Outcome::Info => break,
            }
            // The next writes would cover what a destruction has left behind.
            if is_creation {
                drop(Box::pin(self.scan(client)).await);
            }
            run.pause(150).await;
        }
        self.is_writing.set(false);
    }

    async fn keep_moving(&self) {
        while self.is_writing.get() {
            self.regions.run.pause(500).await;
            let keys = self.states.borrow()[&self.acknowledged.get()].len();
            if keys >= STAGED_KEYS_MIN {
                self.regions.move_away(&self.name).await;
            }
        }
    }

    async fn keep_scanning(&self) {
        while self.is_writing.get() {
            self.regions.run.pause(600).await;
            drop(Box::pin(self.scan(self.regions.any_client())).await);
        }
    }

    fn draw(&self, state: &Contents) -> Write {
        let run = self.regions.run;
        if self.keys - state.len() > KEYS_MIN - STAGED_KEYS_MIN {
            let absent = (0..self.keys).map(key).filter(|key| !state.contains_key(key));
            return Write::Fill(absent.take(KEYS_PER_TRANSACTION).collect());
        }
        let index = run.below(self.keys);
        match run.below(40) {
            0..2 => Write::Destroy,
            2 => Write::DeleteRange(KeyRange::prefix("é/")),
            3..7 => Write::DeleteRange(KeyRange {
                start: key(index),
                end: key(index + 2 + 2 * run.below(10)),
            }),
            7..17 => Write::Delete(key(index)),
            _ => Write::Put(key(index)),
        }
    }

    async fn send(&self, client: &Client, write: &Write, value: Bytes) -> Outcome<()> {
        let entity = &self.regions.entity(client, &self.name);
        let transact = async |it| client.transact_entities(it).await.map(drop);
        outcome_of(match (write, self.regions.run.below(3)) {
            (Write::Fill(keys), _) => {
                let puts = keys.iter().map(|key| Action::put(key.clone(), value.clone()));
                transact(puts.fold(EntityTransaction::new(), |all, put| all.then_in(entity, put))).await
            }
            (Write::Put(key), _) => entity.put(key.clone(), value).await,
            (Write::Delete(key), _) => entity.delete(key.clone()).await.map(drop),
            (Write::DeleteRange(_) | Write::Destroy, 0) => {
                let done = client.run(async |tx| {
                    let entity = tx.entity(entity).await?;
                    match write {
                        Write::DeleteRange(range) => entity.delete_range(range.clone()),
                        _ => entity.destroy(),
                    }
                    Ok::<_, TxError>(())
                });
                return match done.await {
                    Ok(()) => Outcome::Ok(()),
                    Err(TxError::UnknownOutcome(_)) => Outcome::Info,
                    Err(_) => Outcome::Fail,
                };
            }
            (Write::DeleteRange(range), _) => entity.delete_range(range.clone()).await.map(drop),
            (Write::Destroy, 1) => transact(EntityTransaction::new().then_destroy(entity)).await,
            (Write::Destroy, _) => entity.destroy().await.map(drop),
        })
    }

    /// Fails only if a read does.
    async fn scan(&self, client: &Client) -> Result<(), EntityError> {
        let (run, entity) = (self.regions.run, self.regions.entity(client, &self.name));
        let mut next = Some(Bytes::new());
        while let Some(start) = next {
            let (oldest, end) = (self.acknowledged.get(), Bytes::new());
            let mut range = KeyRange { start, end };
            let page = entity.scan(range.clone(), 0).await?;
            next = page.next;
            range.end = next.clone().unwrap_or_default();
            let found = Contents::from_iter(page.pairs.into_iter().map(|pair| (pair.key, pair.value)));
            let states = self.states.borrow();
            let possible = states.range(oldest..).map(|(_, state)| state);
            run.report(entity.name(), check_page(&found, &range, possible));
        }
        run.note("scans");
        Ok(())
    }
}

impl Write {
    fn apply(&self, state: &mut Contents, value: &Bytes) {
        match self {
            Self::Fill(keys) => state.extend(keys.iter().map(|key| (key.clone(), value.clone()))),
            Self::Put(key) => drop(state.insert(key.clone(), value.clone())),
            Self::Delete(key) => drop(state.remove(key)),
            Self::DeleteRange(range) => state.retain(|key, _| !range.contains(key)),
            Self::Destroy => state.clear(),
        }
    }

    fn name(&self) -> &'static str {
        match self {
            Self::Fill(_) | Self::Put(_) | Self::Delete(_) => "writes",
            Self::DeleteRange(_) => "range-deletions",
            Self::Destroy => "destructions",
        }
    }
}

/// Every other key begins with a byte above 0x7f.
fn key(index: usize) -> Bytes {
    format!("{}/{index:03}", ["a", "é"][index % 2]).into()
}

fn check_page<'a>(
    found: &Contents,
    range: &KeyRange,
    possible: impl IntoIterator<Item = &'a Contents>,
) -> anyhow::Result<()> {
    let differences = |state: &'a Contents| {
        let added = found.keys().filter(|key| !state.contains_key(*key));
        let keys = state.keys().filter(|key| range.contains(key)).chain(added);
        let keys = keys.filter(|key| found.get(*key) != state.get(*key));
        Vec::from_iter(keys.map(|key| (key.clone(), found.get(key).cloned(), state.get(key).cloned())))
    };
    let nearest = possible.into_iter().map(differences).min_by_key(Vec::len);
    let nearest = nearest.ok_or_else(|| anyhow!("no state is possible"))?;
    ensure!(
        nearest.is_empty(),
        "{} keys differ from the nearest possible state; key, found and expected: {:?}",
        nearest.len(),
        nearest[0]
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_equals_one_possible_state_within_its_range() {
        let contents = |pairs: &'static str| {
            let pairs = pairs.split_whitespace().map(|pair| pair.split_at(1));
            Contents::from_iter(pairs.map(|(key, value)| (key.into(), value.into())))
        };
        let possible = ["a1 b2", ""].map(contents);
        for (found, range, is_ok) in [
            ("a1 b2", KeyRange::all(), true),
            ("", KeyRange::all(), true),
            ("b2", KeyRange::prefix("b"), true),
            ("b2", KeyRange::all(), false),
            ("a1 b1", KeyRange::all(), false),
            ("a1 b2 c1", KeyRange::all(), false),
        ] {
            assert_eq!(
                check_page(&contents(found), &range, &possible).is_ok(),
                is_ok,
                "{found}"
            );
        }
    }
}
