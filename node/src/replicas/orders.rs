//! Whose orders this host obeys.
//!
//! Controllers are numbered by the placement log. A host remembers the highest number it obeyed, durably and before it
//! acts, and refuses lower ones: a controller that lost its place cannot undo what its successor ordered.

use godwit_control::proto::{Order, TombstoneFloor};

use super::Replicas;
use crate::host::FolderError;
use crate::sync;

/// Why an order is not carried out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OrderRefusal {
    #[error("this host belongs to another cluster")]
    OtherCluster,
    #[error("this is host {here}, not host {meant}")]
    OtherHost { here: u64, meant: u64 },
    #[error("controller term {given} is older than {seen}")]
    OldController { given: u64, seen: u64 },
    #[error("the order names no controller")]
    Unsigned,
    #[error(transparent)]
    Folder(#[from] FolderError),
}

impl Replicas {
    /// Admits an order, and remembers its controller.
    pub(crate) fn admit(&self, order: Option<&Order>) -> Result<u64, OrderRefusal> {
        let order = order.ok_or(OrderRefusal::Unsigned)?;
        if self.host.cluster_id().as_deref() != Some(order.cluster_id.as_str()) {
            return Err(OrderRefusal::OtherCluster);
        }
        if order.to_host != self.host.id().0 {
            return Err(OrderRefusal::OtherHost {
                here: self.host.id().0,
                meant: order.to_host,
            });
        }
        let mut orders = sync::lock(&self.shared.orders);
        if order.controller_term < orders.controller_term {
            return Err(OrderRefusal::OldController {
                given: order.controller_term,
                seen: orders.controller_term,
            });
        }
        if order.controller_term > orders.controller_term {
            let mut changed = orders.clone();
            changed.controller_term = order.controller_term;
            self.host.folder().write_orders(&changed)?;
            *orders = changed;
        }
        Ok(order.controller_term)
    }

    /// The number of tombstones and the newest, one of which changes when a replica is destroyed here.
    pub(crate) fn destroyed_replicas(&self) -> (usize, Option<u64>) {
        let orders = sync::lock(&self.shared.orders);
        (orders.tombstones.len(), orders.tombstones.last().copied())
    }

    pub(crate) fn tombstone_count(&self) -> u64 {
        sync::lock(&self.shared.orders).tombstones.len() as u64
    }

    /// Does nothing while replicas are being created or destroyed; the controller asks again.
    pub(crate) fn prune_tombstones(&self, order: &TombstoneFloor) -> Result<(), FolderError> {
        let Ok(_changing) = self.shared.changing.try_lock() else {
            return Ok(());
        };
        // Files are deleted only by an explicit order: a merge may still need one.
        let on_disk = self
            .host
            .folder()
            .replicas()?
            .into_iter()
            .map(|(_, replica)| replica.0);
        let mut orders = sync::lock(&self.shared.orders);
        let mut pruned = orders.clone();
        pruned.prune(order.floor, on_disk.chain(order.live.iter().copied()).collect());
        if pruned != *orders {
            self.host.folder().write_orders(&pruned)?;
            *orders = pruned;
        }
        Ok(())
    }
}
