//! One client of the soak's collection. It is the only writer of its entities, and uses each from one region
//! at a time.
//!
//! The live data is bounded: an entity has a fixed set of records and a short log. A destroyed one is
//! replaced under a new id, so whatever a host keeps of destroyed entities adds up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::timeout;

use super::SoakOptions;
use super::collection::{Pairs, Region};
use super::entity_api::{EntityApi, EntityKey, LOG};
use super::pace::Perform;
use super::worker::{WORKERS, value_bytes};
use crate::checked::CheckedKeys;

pub(super) const ENTITY_WORKERS: u32 = 8;
/// The collection has one entity for so many of `--keys`.
const KEYS_PER_ENTITY: u64 = 100;
const RECORDS: usize = 8;
const APPENDS_MAX: usize = 16;
const WATCHED_PUT_TIMEOUT: Duration = Duration::from_secs(30);

/// The records of the entity `n` are numbered from `n * RECORDS`.
pub(super) struct EntityWorker {
    number: u32,
    regions: Arc<[Region]>,
    entities: Vec<Owned>,
    random: SmallRng,
    checked: CheckedKeys,
}

#[derive(Clone, Default)]
struct Owned {
    /// A part of its id.
    generation: u32,
    /// Where it is used from.
    region: usize,
    /// The keys of acknowledged appends.
    appended: BTreeSet<Bytes>,
    /// After a failed operation, which may yet take effect, it keeps its id and may have further appended
    /// keys.
    is_uncertain: bool,
}

impl Perform for EntityWorker {
    async fn perform(&mut self) -> anyhow::Result<()> {
        let record = self.random.random_range(0..self.entities.len() * RECORDS);
        let other = (record + RECORDS) % (self.entities.len() * RECORDS);
        let entity = record / RECORDS;
        let has_room = self.entities[entity].appended.len() < APPENDS_MAX;
        let outcome = match self.random.random_range(0..100_u8) {
            0..30 => self.get(record).await.context("get"),
            30..60 => self.put(record).await.context("put"),
            60..65 => self.put_watched(record).await.context("watched put"),
            65..73 => self.put_all(vec![record, other]).await.context("transaction"),
            73..77 => self.move_on(entity).await.context("move"),
            77..80 => {
                // The entity follows by itself.
                self.travel(entity);
                self.get(record).await.context("get")
            }
            80..97 if has_room => self.append(entity).await.context("append"),
            _ => self.replace(entity).await.context("destruction and creation"),
        };
        for record in [record, other] {
            self.entities[record / RECORDS].is_uncertain |= outcome.is_err();
        }
        outcome.context("entity")
    }
}

impl EntityWorker {
    /// Creates the worker's entities, spread over the regions.
    pub(super) async fn load(
        number: u32,
        regions: Arc<[Region]>,
        options: &SoakOptions,
    ) -> anyhow::Result<Self> {
        let count = (options.keys / KEYS_PER_ENTITY / u64::from(ENTITY_WORKERS)).max(2) as usize;
        let seed = options.seed_of(WORKERS + number);
        let mut worker = Self {
            number,
            regions,
            entities: vec![Owned::default(); count],
            random: SmallRng::seed_from_u64(seed),
            checked: CheckedKeys::new(count * RECORDS, seed),
        };
        for entity in 0..count {
            worker.entities[entity].region = (entity + number as usize) % worker.regions.len();
            worker.put_all(records_of(entity)).await?;
        }
        Ok(worker)
    }

    /// Checks every key, and takes those that may exist out of `stored`. Returns the wrong reads of the whole
    /// run.
    pub(super) fn check_all(&self, stored: &mut Pairs) -> u64 {
        let mut lost_appends = 0;
        for (entity, owned) in self.entities.iter().enumerate() {
            for record in records_of(entity) {
                self.checked
                    .check_at_rest(record, stored.remove(&self.key(record)));
            }
            let id = self.id(entity);
            for key in &owned.appended {
                lost_appends += u64::from(stored.remove(&(id.clone(), key.clone())).is_none());
            }
            if owned.is_uncertain {
                stored.retain(|(of, key), _| *of != id || !key.starts_with(LOG.as_bytes()));
            }
        }
        self.checked.wrong_reads() + lost_appends
    }

    async fn get(&mut self, record: usize) -> anyhow::Result<()> {
        let found = self.api(record / RECORDS).get(self.key(record)).await?;
        self.checked.check_at_rest(record, found);
        Ok(())
    }

    async fn put(&mut self, record: usize) -> anyhow::Result<()> {
        let (stamp, value) = self.checked.attempt(record, value_bytes(&mut self.random));
        self.api(record / RECORDS).put(self.key(record), value).await?;
        self.checked.ledger().acknowledge(stamp);
        Ok(())
    }

    async fn put_watched(&mut self, record: usize) -> anyhow::Result<()> {
        let (stamp, value) = self.checked.attempt(record, value_bytes(&mut self.random));
        let put = self.api(record / RECORDS).put_watched(self.key(record), value);
        timeout(WATCHED_PUT_TIMEOUT, put).await??;
        self.checked.ledger().acknowledge(stamp);
        Ok(())
    }

    async fn put_all(&mut self, records: Vec<usize>) -> anyhow::Result<()> {
        let (api, mut stamps, mut pairs) = (self.api(records[0] / RECORDS), Vec::new(), Vec::new());
        for record in records {
            let (stamp, value) = self.checked.attempt(record, value_bytes(&mut self.random));
            stamps.push(stamp);
            pairs.push((self.key(record), value));
        }
        api.put_all(pairs).await?;
        stamps
            .into_iter()
            .for_each(|stamp| self.checked.ledger().acknowledge(stamp));
        Ok(())
    }

    async fn append(&mut self, entity: usize) -> anyhow::Result<()> {
        let value = vec![0; value_bytes(&mut self.random)];
        let key = self.api(entity).append(&self.id(entity), value.into()).await?;
        self.entities[entity].appended.insert(key);
        Ok(())
    }

    async fn move_on(&mut self, entity: usize) -> anyhow::Result<()> {
        self.travel(entity);
        let region = self.regions[self.entities[entity].region].name.clone();
        self.api(entity).move_to(&self.id(entity), region).await
    }

    async fn replace(&mut self, entity: usize) -> anyhow::Result<()> {
        let deletion = |record| self.checked.ledger().attempt_deletion(record);
        let stamps = Vec::from_iter(records_of(entity).into_iter().map(deletion));
        self.entities[entity].appended.clear();
        self.api(entity).destroy(&self.id(entity)).await?;
        stamps
            .into_iter()
            .for_each(|stamp| self.checked.ledger().acknowledge(stamp));
        let owned = &mut self.entities[entity];
        owned.generation += u32::from(!owned.is_uncertain);
        self.put_all(records_of(entity)).await
    }

    fn travel(&mut self, entity: usize) {
        let region = &mut self.entities[entity].region;
        *region = (*region + 1) % self.regions.len();
    }

    /// Either API of the region that the entity is used from.
    fn api(&mut self, entity: usize) -> EntityApi {
        let apis = &self.regions[self.entities[entity].region].apis;
        apis[self.random.random_range(0..apis.len())].clone()
    }

    fn id(&self, entity: usize) -> String {
        format!("{}-{entity}-{}", self.number, self.entities[entity].generation)
    }

    fn key(&self, record: usize) -> EntityKey {
        (
            self.id(record / RECORDS),
            format!("record/{}", record % RECORDS).into(),
        )
    }
}

fn records_of(entity: usize) -> Vec<usize> {
    Vec::from_iter(entity * RECORDS..(entity + 1) * RECORDS)
}
