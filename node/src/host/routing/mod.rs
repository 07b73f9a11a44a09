//! This host's copy of the shard map.

pub(super) mod map;
pub(super) mod map_changes;
mod moves;
pub(super) mod read_leases;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use placement::HostId;
use tokio::sync::watch;

use super::{DataFolder, FolderError, Host, ShardMap};

pub(super) struct State {
    map: watch::Sender<Arc<ShardMap>>,
    collection_changes: watch::Sender<()>,
    /// 0 while a restore is unfinished, and otherwise the map's version plus one. It spares requests a look at the map.
    open_below: AtomicU64,
    /// Held while a new map is derived from the present one.
    updating_map: Mutex<()>,
    moved: Mutex<BTreeMap<HostId, moves::Moved>>,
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
        let state = Self {
            open_below: AtomicU64::new(0),
            map: watch::Sender::new(Arc::new(stored.unwrap_or_default())),
            collection_changes: watch::Sender::new(()),
            updating_map: Default::default(),
            moved: Default::default(),
        };
        state.note_restores(&state.map.borrow());
        Ok(state)
    }

    /// Must precede the map's publication, which admits the writes of a new restore.
    fn note_restores(&self, map: &ShardMap) {
        let open_below = if map.restores.unfinished.is_empty() {
            map.version + 1
        } else {
            0
        };
        self.open_below.store(open_below, Ordering::SeqCst);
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

    /// Whether the map has at least this version, and no unfinished restore.
    pub(crate) fn is_open_at(&self, map_version: u64) -> bool {
        map_version < self.shared.routing.open_below.load(Ordering::SeqCst)
    }

    /// Why a keyspace is closed to its clients, if a restore has closed it.
    pub fn keyspace_closure(&self, name: &str) -> Option<String> {
        if self.is_open_at(0) {
            return None;
        }
        self.map()
            .restores
            .refusal(|restore| restore.closes_keyspace(name))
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
