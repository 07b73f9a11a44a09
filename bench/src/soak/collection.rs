//! The soak's collection: its regions' clients, and the copies of it that feeds keep.
//!
//! One feed at each host lasts for the whole run, so that a watch that grows shows. Another is resumed
//! through each API in turn, so that a watch that leaves something behind shows too.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use bytes::Bytes;
use client::entity::{Collection, CollectionFrom};
use client::{AdminClient, Client, ClientConfig};
use godwit_localcluster::HostSpec;
use godwit_plain::proto::store_client::StoreClient;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::entity_api::{COLLECTION, EntityApi, EntityKey, Event};
use super::pace::SharedTally;
use crate::peer::until;

const RESUME_INTERVAL: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) type Pairs = BTreeMap<EntityKey, Bytes>;

/// The clients in one host's region.
pub(super) struct Region {
    pub(super) name: String,
    pub(super) apis: [EntityApi; 2],
}

/// Dropping it ends the feeds.
pub(super) struct Followed {
    pub(super) regions: Arc<[Region]>,
    collection: Collection,
    copies: Vec<Arc<Mutex<Pairs>>>,
    _feeds: JoinSet<()>,
}

impl Followed {
    /// Creates the collection, and starts its feeds while it is empty.
    pub(super) async fn create(
        admin: &AdminClient,
        hosts: &[HostSpec],
        tally: &SharedTally,
    ) -> anyhow::Result<Self> {
        // It is refused until the hosts have agreed on the cluster version.
        let create = || async {
            let refused = admin.create_collection(COLLECTION).await?.refused;
            ensure!(refused.is_empty(), refused);
            Ok(())
        };
        until("the collection is created", create).await?;
        let is_ready = || async {
            let collections = admin.collections().await?.collections;
            ensure!(
                collections
                    .iter()
                    .any(|it| it.ready && it.slots.len() == hosts.len()),
                "{collections:?}"
            );
            Ok(())
        };
        until("each region has its slot", is_ready).await?;
        let mut regions = Vec::new();
        for host in hosts {
            let config = ClientConfig {
                origin: host.zone.clone(),
                ..ClientConfig::new([&host.address])
            };
            let plain = StoreClient::connect(format!("http://{}", host.address)).await?;
            regions.push(Region {
                name: host.region.clone(),
                apis: [
                    EntityApi::Sdk(Client::connect(config).await?),
                    EntityApi::Plain(plain),
                ],
            });
        }
        let collection = Client::connect(ClientConfig::new([&hosts[0].address]))
            .await?
            .collection(COLLECTION)?;
        let token = collection.watch(CollectionFrom::Now).await?.token();
        let lasting = regions
            .iter()
            .map(|region| (region.apis[1..].to_vec(), Duration::MAX));
        let all = regions.iter().flat_map(|region| region.apis.clone()).collect();
        let (mut copies, mut feeds) = (Vec::new(), JoinSet::new());
        for (apis, turn) in lasting.chain([(all, RESUME_INTERVAL)]) {
            let copy = Arc::default();
            feeds.spawn(keep_copy(
                apis,
                turn,
                token.clone(),
                Arc::clone(&copy),
                tally.clone(),
            ));
            copies.push(copy);
        }
        Ok(Self {
            regions: regions.into(),
            collection,
            copies,
            _feeds: feeds,
        })
    }

    pub(super) async fn read_all(&self) -> anyhow::Result<Pairs> {
        let (mut pairs, mut next) = (Pairs::new(), Some(Bytes::new()));
        while let Some(start) = next {
            let page = self.collection.scan(start, 0, None).await?;
            pairs.extend(
                page.pairs
                    .into_iter()
                    .map(|(id, pair)| ((id, pair.key), pair.value)),
            );
            next = page.next;
        }
        Ok(pairs)
    }

    /// Waits until every copy equals the store.
    pub(super) async fn compare_copies(&self, stored: &Pairs) -> anyhow::Result<()> {
        let are_equal = || async {
            for (number, copy) in (1..).zip(&self.copies) {
                let copy = lock(copy);
                let differs = stored
                    .keys()
                    .chain(copy.keys())
                    .find(|key| stored.get(*key) != copy.get(*key));
                ensure!(differs.is_none(), "copy {number} differs at {differs:?}");
            }
            Ok(())
        };
        until("the feeds have caught up", are_equal).await
    }
}

/// Follows the collection through each API for one `turn`, from where the last one ended.
async fn keep_copy(
    apis: Vec<EntityApi>,
    turn: Duration,
    mut token: Bytes,
    copy: Arc<Mutex<Pairs>>,
    tally: SharedTally,
) {
    let apply = |(key, value): Event| match value {
        Some(value) => drop(lock(&copy).insert(key, value)),
        None => drop(lock(&copy).remove(&key)),
    };
    for api in apis.into_iter().cycle() {
        if let Ok(Err(error)) = timeout(turn, api.follow(&mut token, apply)).await {
            tally.record_failure(&error.context("feed"));
            sleep(RETRY_PAUSE).await;
        }
    }
}

fn lock(copy: &Mutex<Pairs>) -> MutexGuard<'_, Pairs> {
    copy.lock().unwrap_or_else(PoisonError::into_inner)
}
