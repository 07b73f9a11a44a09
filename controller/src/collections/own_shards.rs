//! Keeps the records of entities' own shards in step with their locators, which decide where an entity lives.
//!
//! A client reserves a record before it changes the locator, so the records name all locators that need watching. Only a
//! restore or a forced recovery brings a locator without one, and the directories are searched after those.

use std::time::Duration;

use client::Client;
use client::entity::{EntityError, Location};
use futures_util::future::join_all;
use godwit_control::confined::Confined;
use placement::{CollectionChange, OwnShard, OwnShardChange, Placement};
use tokio::time::sleep;

use super::Collections;
use super::reconcile::recovered;

const PAUSE: Duration = Duration::from_millis(250);
const SEARCH_PAUSE: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(3);
/// For this long after a reservation its move may commit, and the locator is read in every round.
const RESERVATION_MS: u64 = 15_000;
/// Otherwise it is read in one of so many, to notice a destruction or a copy.
const ROUNDS_PER_SWEEP: u64 = 20;

impl Collections {
    pub(crate) async fn follow_locators(&self) {
        let mut connected = None;
        for round in 0..=u64::MAX {
            sleep(PAUSE).await;
            let records = Vec::from_iter(self.term.state().own_shards().cloned());
            if records.is_empty() {
                connected = None;
                continue;
            }
            if connected.is_none() {
                connected = self.term.hosts().client(DEADLINE).await.ok();
            }
            if let Some(client) = &connected {
                let is_sweep = round % ROUNDS_PER_SWEEP == 0;
                let following = Vec::from_iter(records.iter().map(|own| self.follow(client, own, is_sweep)));
                join_all(following).await;
            }
        }
    }

    async fn follow(&self, client: &Client, own: &OwnShard, is_sweep: bool) {
        let is_reserved = self.term.now_ms() < own.reserved_ms + RESERVATION_MS;
        let mut change = None;
        if (is_sweep || is_reserved)
            && let Ok(entity) = client.entity(&own.collection, &own.id)
            && let Ok(location) = Box::pin(entity.passive().locate()).await
        {
            change = change_for(own, location.as_ref(), is_reserved);
        }
        if change.is_none() && own.is_on_its_way && self.term.state().has_arrived(own) {
            change = Some(OwnShardChange::Arrive);
        }
        let obstacle = self.term.state().obstacle_to(own);
        if let Some(migration) = obstacle {
            tracing::info!(%migration, "cancelling a copy for balance, since an entity in the shard is moving");
            let now_ms = self.term.now_ms();
            self.term
                .write(&placement::Command::Cancel { migration, now_ms })
                .await;
        }
        if let Some(change) = change {
            self.change_own_shard(&own.collection, own.slot, &own.id, change)
                .await;
        }
    }

    /// Nothing records that a search is complete, so each new controller of such a cluster searches once more.
    pub(crate) async fn find_own_shards(&self) {
        let mut searched = None;
        loop {
            sleep(SEARCH_PAUSE).await;
            let (cause, names) = {
                let state = self.term.state();
                let recovery = recovered(&state).map(|(recovery, _)| recovery);
                let cause = (recovery, state.restores().map_version);
                (cause, moving_collections(&state))
            };
            if cause == (None, 0) || searched == Some(cause) || names.is_empty() {
                continue;
            }
            let Ok(client) = self.term.hosts().client(DEADLINE).await else {
                continue;
            };
            let mut is_complete = true;
            for name in names {
                is_complete &= matches!(Box::pin(self.search(&client, &name)).await, Ok(true));
            }
            searched = is_complete.then_some(cause);
        }
    }

    /// False: the outcome of a reservation is unknown.
    async fn search(&self, client: &Client, name: &str) -> Result<bool, EntityError> {
        let (collection, mut next) = (client.collection(name)?, Some(String::new()));
        while let Some(from) = next {
            let page = collection.list(&from, 0).await?;
            for (id, location) in page.entities {
                let slot = location.slot as usize;
                if location.has_own_shard()
                    && !self
                        .change_own_shard(name, slot, &id, OwnShardChange::Reserve)
                        .await
                {
                    return Ok(false);
                }
            }
            next = page.next;
        }
        Ok(true)
    }

    /// False: the outcome is unknown.
    async fn change_own_shard(&self, name: &str, slot: usize, id: &str, change: OwnShardChange) -> bool {
        let change = CollectionChange::OwnShard {
            name: name.to_owned(),
            slot,
            id: id.to_owned(),
            change,
        };
        let now_ms = self.term.now_ms();
        let command = placement::Command::ChangeCollection { change, now_ms };
        self.term.write(&command).await.is_some()
    }
}

/// The collections whose entities can get a shard of their own. A record would tell every host a confined id.
fn moving_collections(state: &Placement) -> Vec<String> {
    let (collections, confined) = (state.collections().iter(), Confined::of(state));
    let is_confined = |name: &str| confined.contains(format!("{name}/").as_bytes());
    let regional = collections.filter(|(name, slots)| slots.len() > 1 && !is_confined(name));
    regional.map(|(name, _)| name.to_owned()).collect()
}

/// An entity that returns to its slot's region keeps the record until its shard is back.
fn change_for(own: &OwnShard, location: Option<&Location>, is_reserved: bool) -> Option<OwnShardChange> {
    let release = OwnShardChange::Release(own.reserved_ms);
    let Some(location) = location.filter(|location| location.slot as usize == own.slot) else {
        return Some(release);
    };
    let to = location.region_slot as usize;
    // Seeded bug B178: the record of an entity's own shard follows only its first move.
    if to != own.region_slot && !(own.region_slot != own.slot && storage::seeded_bug::is_on("B178")) {
        return Some(OwnShardChange::Send(to));
    }
    (own.region_slot == own.slot && !own.is_on_its_way && !is_reserved).then_some(release)
}
