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
        let stored = match folder.peers() {
            Err(error @ FolderError::Corrupt { .. }) => {
                tracing::warn!(%error, "rebuilding the shard map");
                None
            }
            stored => stored?.and_then(|encoded| ShardMap::decode(&encoded)),
        };
        let stored = stored.or_else(|| rebuild(folder));
        Ok(Self {
            map: watch::Sender::new(Arc::new(stored.unwrap_or_default())),
            collection_changes: watch::Sender::new(()),
            updating_map: Default::default(),
        })
    }
}

/// The map of the local placement replica's checkpoint. The check for clones needs one before any replica runs.
fn rebuild(folder: &DataFolder) -> Option<ShardMap> {
    let machine = folder.placement_checkpoint()?;
    let map = ShardMap::of(&machine.state());
    if let Err(error) = folder.write_peers(&map.encode()) {
        tracing::warn!(%error, "the shard map was not saved");
    }
    Some(map)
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
