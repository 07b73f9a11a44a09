//! The entities that a drill creates, moves and destroys just before a majority is lost.
//!
//! A recovery may keep half of each such transaction, and the repair then lists, drops or renames copies. So their stored
//! keys are left out of the comparison of contents. Instead each must be one entity again, which keeps all later writes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use client::entity::{Entity, EntityError, EntityTransaction, layout};
use client::{Action, Client, ClientConfig, KeyRange};
use futures_util::future::{join_all, try_join_all};
use tokio::time::timeout;

use super::Operator;
use super::applications::entities::COLLECTION;
use super::drills::DEADLINE;
use super::operator::retry;

/// Copies that are set aside keep it.
const ID_PREFIX: &str = "drill-";
/// In each of three regions one is created, two are moved and one is destroyed.
const ENTITIES: usize = 12;
/// Two such transactions make one entity's move staged.
const KEYS_PER_TRANSACTION: usize = 65;
const CHECKED_PREFIX: &str = "checked/";
/// The lagging survivor is down meanwhile, and must not be declared dead.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) struct DrillEntities {
    /// A client in each region. They outlive the disaster, and so do their cached slots.
    regions: Vec<(String, Client)>,
    /// The keys that the checks have put into every entity.
    checked: RefCell<BTreeSet<Bytes>>,
}

/// Whether a stored key belongs to one of these entities.
pub(super) fn is_of_drill_entity(key: &[u8]) -> bool {
    layout::parse(key).is_some_and(|key| key.collection == COLLECTION && key.id.starts_with(ID_PREFIX))
}

impl DrillEntities {
    /// `None` if the run has no collection.
    pub(super) async fn create(operator: &Operator) -> anyhow::Result<Option<Self>> {
        let collections = async || anyhow::Ok(operator.admin.collections().await?.collections);
        if !operator.parts.has_entities() || retry(collections).await?.is_empty() {
            return Ok(None);
        }
        let hosts = retry(async || Ok(operator.admin.hosts().await?.hosts)).await?;
        let mut regions = Vec::new();
        for (region, zone) in BTreeMap::from_iter(hosts.into_iter().map(|host| (host.region, host.zone))) {
            let config = ClientConfig {
                origin: zone,
                deadline: DEADLINE,
                ..operator.config_at(&operator.all_machines())
            };
            regions.push((
                region,
                retry(async || Ok(Client::connect(config.clone()).await?)).await?,
            ));
        }
        let entities = Self {
            regions,
            checked: RefCell::default(),
        };
        for number in (0..ENTITIES).filter(|number| number % 4 != 0) {
            retry(async || Ok(entities.fill(number).await?)).await?;
        }
        Ok(Some(entities))
    }

    /// Any of these changes may fail, or be lost in part.
    pub(super) async fn change(&self) {
        let change = async |number: usize| {
            let entity = self.entity(number, number);
            let regions_onward = match number % 4 {
                0 => self.fill(number).await.map(|()| number / 4)?,
                3 => return entity.destroy().await.map(drop),
                fate => fate,
            };
            let (region, _) = &self.regions[(number + regions_onward) % self.regions.len()];
            entity.move_to(region).await.map(drop)
        };
        let changes = join_all((0..ENTITIES).map(|number| Box::pin(change(number))));
        let outcomes = timeout(CHANGES_TIMEOUT, changes).await;
        tracing::debug!(?outcomes, "the drill's entities were changed");
    }

    /// Waits for the repair. Then every region puts a key into each entity, and reads all that were ever put.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        retry(async || self.check_directory().await).await?;
        for region in 0..self.regions.len() {
            let key = &Bytes::from(format!("{CHECKED_PREFIX}{}", self.checked.borrow().len()));
            let puts = (0..ENTITIES).map(|number| {
                retry(async move || Ok(self.entity(region, number).put(key.clone(), "").await?))
            });
            try_join_all(puts).await.context("a put into an entity")?;
            self.checked.borrow_mut().insert(key.clone());
        }
        for region in 0..self.regions.len() {
            try_join_all((0..ENTITIES).map(|number| self.check_keys(region, number))).await?;
        }
        Ok(())
    }

    async fn check_directory(&self) -> anyhow::Result<()> {
        let (collection, mut next) = (self.regions[0].1.collection(COLLECTION)?, Some(String::new()));
        while let Some(start) = next {
            let page = collection.check(&start).await?;
            ensure!(
                page.mismatches.is_empty(),
                "entities are not repaired: {:?}",
                page.mismatches
            );
            tracing::debug!(set_aside = ?page.set_aside, "markers and locators agree");
            next = page.next;
        }
        Ok(())
    }

    async fn check_keys(&self, region: usize, number: usize) -> anyhow::Result<()> {
        let entity = self.entity(region, number);
        let page = retry(async || Ok(entity.scan(KeyRange::prefix(CHECKED_PREFIX), 0).await?)).await?;
        let found = BTreeSet::from_iter(page.pairs.into_iter().map(|pair| pair.key));
        let checked = self.checked.borrow();
        ensure!(
            found == *checked,
            "{} has {found:?} instead of {checked:?} for a client in {}",
            entity.name(),
            self.regions[region].0
        );
        Ok(())
    }

    async fn fill(&self, number: usize) -> Result<(), EntityError> {
        let (entity, (_, client)) = (
            self.entity(number, number),
            &self.regions[number % self.regions.len()],
        );
        let keys = if number == 1 { KEYS_PER_TRANSACTION } else { 1 };
        for prefix in ["a", "b"] {
            let puts = (0..keys).map(|key| Action::put(format!("{prefix}/{key}"), ""));
            let fill = puts.fold(EntityTransaction::new(), |all, put| all.then_in(&entity, put));
            client.transact_entities(fill).await?;
        }
        Ok(())
    }

    /// `region` wraps around.
    fn entity(&self, region: usize, number: usize) -> Entity {
        let (_, client) = &self.regions[region % self.regions.len()];
        let entity = client.entity(COLLECTION, &format!("{ID_PREFIX}{number}"));
        entity.expect("the names are valid")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_drills_own_entities_are_left_out() {
        for (key, is_left_out) in [
            ("users/where/drill-1", true),
            ("users/at/002/drill-1~aside-0000002a\0a/0", true),
            ("users/at/002/entity-large-0-0\0drill-1", false),
            ("u/drill-shared", false),
        ] {
            assert_eq!(is_of_drill_entity(key.as_bytes()), is_left_out, "{key:?}");
        }
    }
}
