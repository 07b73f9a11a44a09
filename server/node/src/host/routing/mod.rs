//! This host's copy of the shard map.

pub(super) mod map;
pub(super) mod map_changes;
pub(super) mod read_leases;

use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use super::{DataFolder, FolderError, Host, ShardMap};

pub(super) struct State {
    map: watch::Sender<Arc<ShardMap>>,
    collection_changes: watch::Sender<()>,
    /// Held while a new map is derived from the present one.
    pub(super) updating_map: Mutex<()>,
}

impl State {
    pub(super) fn open(folder: &DataFolder) -> Result<Self, FolderError> {
        let stored = folder.peers()?.and_then(|encoded| ShardMap::decode(&encoded));
        Ok(Self {
            map: watch::Sender::new(Arc::new(stored.unwrap_or_default())),
            collection_changes: watch::Sender::new(()),
            updating_map: Default::default(),
        })
    }
}

impl Host {
    /// The newest shard map.
    pub fn map(&self) -> Arc<ShardMap> {
        self.shared.routing.map.borrow().clone()
    }

    /// Signals each new shard map.
    pub fn maps(&self) -> watch::Receiver<Arc<ShardMap>> {
        self.shared.routing.map.subscribe()
    }

    /// Signals each new shard map whose collections have changed.
    pub(crate) fn collection_changes(&self) -> watch::Receiver<()> {
        self.shared.routing.collection_changes.subscribe()
    }
}
