//! The front end of one host: its keyspaces by name and by shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use godwit_node::config::EtcdConfig;
use godwit_node::host::{Host, ShardMap};
pub(crate) use godwit_node::lock;
use godwit_node::node::Node;
use godwit_node::upkeep::erasure::Eraser;
use godwit_node::upkeep::scrub::Scrubber;
use placement::{Command, Keyspace, KeyspaceChange, KeyspaceError, Refusal, ShardId};
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

use crate::api::Access;
use crate::error::Error;
use crate::link::Links;
use crate::metrics::PeerMetrics;
use crate::store::Store;
use crate::{leader, pb};

/// How long a change that another host made may take to reach this host's map.
const MAP_LAG: Duration = Duration::from_millis(500);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Front {
    pub(crate) host: Host,
    pub(crate) scrubber: Scrubber,
    pub(crate) eraser: Eraser,
    pub(crate) links: Links,
    pub(crate) peers: PeerMetrics,
    /// The client URLs of this host, by keyspace.
    urls: BTreeMap<String, Vec<String>>,
    stores: Mutex<BTreeMap<ShardId, Arc<Store>>>,
    creating_default: tokio::sync::Mutex<()>,
}

/// The keyspace of a listener. Its shard changes when it is dropped or replaced.
pub(crate) struct Binding {
    pub(crate) front: Arc<Front>,
    pub(crate) name: String,
    last_shard: AtomicU64,
}

impl Front {
    pub(crate) fn start(node: &Node, urls: BTreeMap<String, Vec<String>>) -> Arc<Self> {
        let host = &node.host;
        let front = Arc::new(Self {
            host: host.clone(),
            scrubber: node.scrubber.clone(),
            eraser: node.eraser.clone(),
            links: Links::default(),
            peers: PeerMetrics::new(),
            urls,
            stores: Mutex::default(),
            creating_default: tokio::sync::Mutex::default(),
        });
        host.spawn(front.clone().follow_keyspaces());
        host.spawn(PeerMetrics::measure(front.clone()));
        front
    }

    /// Follows the leader of each new keyspace, and releases the dropped ones.
    async fn follow_keyspaces(self: Arc<Self>) {
        let (mut maps, mut followed) = (self.host.maps(), BTreeSet::new());
        maps.mark_changed();
        while maps.changed().await.is_ok() {
            let map = self.host.map();
            lock(&self.stores).retain(|shard, _| map.keyspaces.contains_key(shard));
            followed.retain(|shard| map.keyspaces.contains_key(shard));
            for (shard, keyspace) in &map.keyspaces {
                if !keyspace.settings.name.ends_with(Keyspace::STAGING_SUFFIX) && followed.insert(*shard) {
                    self.host.spawn(leader::follow(self.store(*shard)));
                }
            }
        }
    }

    /// Whether this host has a listener for a keyspace.
    pub(crate) fn serves(&self, keyspace: &str) -> bool {
        self.urls.contains_key(keyspace) || self.urls.contains_key(EtcdConfig::SHARED)
    }

    /// The keyspaces that have a listener or a replica here.
    pub(crate) fn present(self: &Arc<Self>) -> Vec<Arc<Store>> {
        let map = self.host.map();
        let present = map.keyspaces.iter().filter(|(shard, keyspace)| {
            let name = &keyspace.settings.name;
            !name.ends_with(Keyspace::STAGING_SUFFIX)
                && (self.serves(name) || self.host.shard(**shard).is_some())
        });
        present.map(|(shard, _)| self.store(*shard)).collect()
    }

    pub(crate) fn store(self: &Arc<Self>, shard: ShardId) -> Arc<Store> {
        lock(&self.stores)
            .entry(shard)
            .or_insert_with(|| Arc::new(Store::new(self.clone(), shard)))
            .clone()
    }

    /// This host as a member of a keyspace; without client URLs if it has no listener for it.
    pub(crate) fn member(&self, keyspace: &str) -> pb::Member {
        pb::Member {
            id: self.host.id().0,
            name: format!("host{}", self.host.id().0),
            peer_ur_ls: vec![format!("http://{}", self.host.address())],
            client_ur_ls: self.urls.get(keyspace).cloned().unwrap_or_else(|| {
                let shared = self.urls.get(EtcdConfig::SHARED).into_iter().flatten();
                shared
                    .filter_map(|url| crate::serve::url_on_shared(url, keyspace))
                    .collect()
            }),
        }
    }

    /// To this host's admin services, which find the controller.
    pub(crate) fn own_channel(&self) -> Result<Channel, Status> {
        self.host
            .channels()
            .channel(self.host.address())
            .map_err(|error| Status::internal(error.to_string()))
    }

    pub(crate) fn check_member(&self) -> Result<(), Error> {
        self.host.is_member().then_some(()).ok_or(Error::NoCluster)
    }

    /// Commits a change, as `wrap` makes it, and waits until this host's map shows it.
    pub(crate) async fn change(
        &self,
        change: KeyspaceChange,
        wrap: impl FnOnce(Command) -> Command,
    ) -> Result<(), Error> {
        self.check_member()?;
        let command = Command::ChangeKeyspace {
            change: change.clone(),
            now_ms: self.host.now_ms(),
        };
        self.host.propose(&wrap(command)).await?.into_result()?;
        self.wait_for_map(|map| match &change {
            KeyspaceChange::Create(keyspace) => shard_named(map, &keyspace.name).is_some(),
            KeyspaceChange::Update { shard, keyspace, .. } => map
                .keyspaces
                .get(shard)
                .is_some_and(|known| known.settings == *keyspace),
            KeyspaceChange::Drop(shard) => !map.keyspaces.contains_key(shard),
        })
        .await
    }

    pub(crate) async fn wait_for_map(&self, holds: impl Fn(&ShardMap) -> bool) -> Result<(), Error> {
        let mut maps = self.host.maps();
        timeout(CHANGE_TIMEOUT, maps.wait_for(|map| holds(map)))
            .await
            .map(drop)
            .map_err(|_| Error::TimedOut)
    }

    async fn create_default(&self) -> Result<(), Error> {
        let exists = |map: &ShardMap| shard_named(map, Keyspace::DEFAULT).is_some();
        let _alone = self.creating_default.lock().await;
        if exists(&self.host.map()) {
            return Ok(());
        }
        match self
            .change(
                KeyspaceChange::Create(Keyspace::named(Keyspace::DEFAULT)),
                std::convert::identity,
            )
            .await
        {
            Err(Error::Placement(Refusal::Keyspace(KeyspaceError::Exists(_)))) => {
                self.wait_for_map(exists).await
            }
            // Clients retry on this code, and the cluster may be complete or upgraded by then.
            Err(Error::Placement(refusal)) => Err(Status::unavailable(format!("godwit: {refusal}")).into()),
            created => created,
        }
    }
}

fn shard_named(map: &ShardMap, name: &str) -> Option<ShardId> {
    map.keyspaces
        .iter()
        .find(|(_, keyspace)| keyspace.settings.name == name)
        .map(|(shard, _)| *shard)
}

impl Binding {
    pub(crate) fn new(front: Arc<Front>, name: String) -> Self {
        Self {
            front,
            name,
            last_shard: AtomicU64::new(0),
        }
    }

    /// The keyspace, if this host knows of it now.
    pub(crate) fn existing(&self) -> Option<Arc<Store>> {
        let (map, mut shard) = (
            self.front.host.map(),
            ShardId(self.last_shard.load(Ordering::Relaxed)),
        );
        if map
            .keyspaces
            .get(&shard)
            .is_none_or(|known| known.settings.name != self.name)
        {
            shard = shard_named(&map, &self.name)?;
            self.last_shard.store(shard.0, Ordering::Relaxed);
        }
        Some(self.front.store(shard))
    }

    /// The keyspace, also if another host has just created it. A caller who may do so creates `default`.
    pub(crate) async fn store(&self, access: &Access) -> Result<Arc<Store>, Error> {
        if let Some(refusal) = self.front.host.keyspace_closure(&self.name) {
            return Err(Error::Restoring(refusal));
        }
        match self.existing() {
            Some(store) => Ok(store),
            None => Box::pin(self.resolve(access)).await,
        }
    }

    async fn resolve(&self, access: &Access) -> Result<Arc<Store>, Error> {
        let Self { front, name, .. } = self;
        front.check_member()?;
        if name == Keyspace::DEFAULT && access.is_admitted_without_auth() {
            timeout(CHANGE_TIMEOUT, front.create_default())
                .await
                .map_err(|_| Error::NoLeader)??;
            // A drop locks the realm, and the creation has just unlocked it.
            drop(timeout(MAP_LAG, front.host.refresh_auth(true)).await);
        }
        drop(
            timeout(
                MAP_LAG,
                front.wait_for_map(|map| shard_named(map, name).is_some()),
            )
            .await,
        );
        self.existing().ok_or_else(|| Error::NoKeyspace(name.clone()))
    }
}
