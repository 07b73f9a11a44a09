//! The life cycle of this host's replicas: how they are opened, created, split, merged, recovered and destroyed.
//!
//! Only this part adds to or removes from the replicas that the [`Host`] lists. Requests do not pass through it.

mod copies;
mod damage;
mod intakes;
mod inventory;
mod local;
mod merges;
mod opening;
mod orders;
mod rebuild;
mod recovery;
mod retire;
#[cfg(feature = "seeded-bugs")]
mod seeded_bug;
mod successors;
mod tombstones;
mod unreadable;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use placement::{ReplicaId, Roster};

use crate::host::{FolderError, Host, Orders};
pub use crate::replica_disk::ReadFailure;
pub use local::ReplicaError;
pub(crate) use local::{Beginning, check_descriptors};
pub(crate) use merges::Absorber;
pub(crate) use recovery::RecoverError;

/// The owner of a host's replicas, and of the record of those that must not run. A cheap handle.
#[derive(Clone)]
pub struct Replicas {
    host: Host,
    shared: Arc<Shared>,
}

struct Shared {
    orders: Mutex<Orders>,
    damaged: Mutex<BTreeMap<ReplicaId, damage::Damaged>>,
    pauses: Mutex<unreadable::Pauses>,
    intakes: Arc<intakes::Intakes>,
    /// The roster from before the replicas were opened.
    roster_at_start: Mutex<Roster>,
    /// Creating and destroying replicas, and changing the identity, one at a time.
    changing: tokio::sync::Mutex<()>,
}

impl Replicas {
    /// Reads the stored orders and publishes their era. It opens no replica.
    pub(crate) fn open(host: Host) -> Result<Self, FolderError> {
        let orders = host.folder().orders()?;
        host.publish_era(orders.era);
        let shared = Arc::new(Shared {
            orders: Mutex::new(orders),
            damaged: Mutex::default(),
            pauses: Mutex::default(),
            intakes: Arc::default(),
            roster_at_start: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
        });
        Ok(Self { host, shared })
    }

    /// While this is held, no replica is opened, created or destroyed, and the identity does not change.
    pub(crate) async fn lock_changes(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.shared.changing.lock().await
    }
}
