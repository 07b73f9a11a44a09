//! A register in an entity, which must be linearizable while the entity is created, moved and deleted.
//!
//! Each round has a new entity, which all regions create at once.

use std::cell::Cell;
use std::time::Duration;

use anyhow::ensure;
use client::KeyRange;
use client::entity::{EntityError, EntityTransaction};
use client::{Client, Compare};
use futures_util::future::{join, join_all};

use super::history::{History, outcome_of, read_of, text};
use super::regions::Regions;
use crate::history::{Action, Deleted, Outcome, Swapped, Wrote};
use crate::linearizability::{self, Bounds};
use crate::swarm::applications::Run;

const KEY: &str = "register";
const STEPS_PER_ROUND: usize = 40;

struct Round<'a> {
    regions: &'a Regions<'a>,
    history: &'a History,
    number: usize,
    steps: Cell<usize>,
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(regions) = &Regions::connect(run).await else {
        return;
    };
    let (history, mut rounds) = (&History::default(), Vec::new());
    while run.is_on() {
        let round = Round {
            regions,
            history,
            number: rounds.len(),
            steps: Cell::default(),
        };
        // Otherwise the first writes create it.
        if run.below(2) == 0 {
            round.race_to_create().await;
        }
        let using = join_all(regions.clients.iter().map(|client| round.keep_using(client)));
        join(using, round.keep_moving()).await;
        rounds.push(round);
    }
    let client = &regions.clients[0];
    join_all(
        rounds
            .iter()
            .map(|round| run.settle(KEY, async || Ok(round.read(client).await.map(drop)?))),
    )
    .await;
    run.report(
        KEY,
        history.check(|all| linearizability::check(all, Bounds::default())),
    );
    regions.check_layout().await;
}

impl Round<'_> {
    fn is_on(&self) -> bool {
        self.regions.run.is_on() && self.steps.get() < STEPS_PER_ROUND
    }

    async fn race_to_create(&self) {
        let regions = self.regions;
        let create = async |client| outcome_of(regions.entity(client, self.number).create().await);
        let created = join_all(regions.clients.iter().map(create)).await;
        regions.run.report("a new entity", check_creation(&created));
        regions.run.note("creation-races");
    }

    async fn keep_moving(&self) {
        while self.is_on() {
            self.regions.run.pause(400).await;
            self.regions.move_away(self.number).await;
        }
    }

    async fn keep_using(&self, client: &Client) {
        let (run, entity) = (self.regions.run, self.regions.entity(client, self.number));
        while self.is_on() {
            let (value, sent) = (self.steps.replace(self.steps.get() + 1).to_string(), run.now());
            let deleted = |existed| Deleted {
                existed,
                ..Deleted::default()
            };
            match run.below(20) {
                0 => {
                    let done = Box::pin(entity.destroy()).await;
                    // An entity may exist without its key.
                    let done = done.map(|existed| deleted((!existed).then_some(false)));
                    self.record(sent, Action::Delete(outcome_of(done)));
                }
                1 => {
                    let done = Box::pin(entity.delete(KEY)).await;
                    self.record(sent, Action::Delete(outcome_of(done.map(Some).map(deleted))));
                }
                2..8 => {
                    let done = Box::pin(entity.put(KEY, value.clone())).await;
                    let outcome = outcome_of(done.map(|()| Wrote::default()));
                    self.record(sent, Action::Put { value, outcome });
                }
                8..14 => drop(Box::pin(self.swap(client, value)).await),
                _ => drop(Box::pin(self.read(client)).await),
            }
            run.pause(150).await;
        }
    }

    /// Gets or scans. Returns the value, and a transaction on the condition that it is unchanged.
    async fn read(&self, client: &Client) -> Result<(Option<String>, EntityTransaction), EntityError> {
        let (run, entity) = (self.regions.run, self.regions.entity(client, self.number));
        let (sent, when) = (run.now(), EntityTransaction::new());
        let (unchanged, pair) = if run.below(3) == 0 {
            let mut page = entity.scan(KeyRange::all(), 0).await?;
            (
                when.when_unchanged(&entity, KeyRange::all(), page.token),
                page.pairs.pop(),
            )
        } else {
            match entity.get(KEY).await? {
                Some(pair) => (when.when_token(&entity, KEY, pair.token), Some(pair)),
                None => (when.when_in(&entity, Compare::absent(KEY)), None),
            }
        };
        let value = pair.map(|pair| text(&pair.value));
        self.record(sent, read_of(value.clone()));
        Ok((value, unchanged))
    }

    async fn swap(&self, client: &Client, value: String) -> Result<(), EntityError> {
        let (run, entity) = (self.regions.run, self.regions.entity(client, self.number));
        let (expect, unchanged) = self.read(client).await?;
        run.pause(400).await;
        let (swap, sent) = (
            unchanged.then_in(&entity, client::Action::put(KEY, value.clone())),
            run.now(),
        );
        let outcome = match outcome_of(client.transact_entities(swap).await) {
            Outcome::Ok(done) if done.succeeded() => Outcome::Ok(Swapped {
                succeeded: true,
                prev: None,
                version: None,
            }),
            // A move alone fails the comparison, so a failure says nothing about the value.
            Outcome::Ok(_) | Outcome::Fail => Outcome::Fail,
            Outcome::Info => Outcome::Info,
        };
        self.record(
            sent,
            Action::Cas {
                expect,
                value,
                outcome,
            },
        );
        Ok(())
    }

    fn record(&self, sent: Duration, action: Action) {
        let run = self.regions.run;
        if action.is_ok() {
            run.note(action.kind().name());
        }
        self.history
            .record(run, sent, [(self.number.to_string(), action)]);
    }
}

/// Each outcome says whether that call created the entity.
fn check_creation(outcomes: &[Outcome<bool>]) -> anyhow::Result<()> {
    let count = |outcome| outcomes.iter().filter(|it| **it == outcome).count();
    let [created, found, unknown] = [Outcome::Ok(true), Outcome::Ok(false), Outcome::Info].map(count);
    ensure!(created <= 1, "{created} clients created it");
    ensure!(
        found == 0 || created + unknown > 0,
        "it exists, but nobody created it"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entity_that_exists_has_one_creator() {
        check_creation(&[Outcome::Ok(true), Outcome::Ok(false)]).unwrap();
        check_creation(&[Outcome::Info, Outcome::Ok(false)]).unwrap();
        check_creation(&[Outcome::Ok(true), Outcome::Ok(true)]).unwrap_err();
        check_creation(&[Outcome::Fail, Outcome::Ok(false)]).unwrap_err();
    }
}
