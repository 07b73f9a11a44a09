//! What the groups of a host do while its disk is slow or hangs. A [degraded](crate::probe) host takes the same steps.
//!
//! A leader commits through its followers, so Raft alone would let it lead on while unwritten entries fill its
//! memory. Nor can it hand over: openraft waits for the disk when it records its successor's vote. A host whose disk
//! hangs therefore closes its streams. To every group that is a network partition, so safety needs no new argument.

use crate::core::is_alone;
use crate::group::Group;
use crate::host::RaftHost;

pub(crate) const HUNG: &str = "the host has withdrawn: its disk hangs, or it is degraded";

/// How a host's disk responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskHealth {
    /// In time.
    #[default]
    Sound,
    /// Its replicas still vote and follow, since every disk may be as slow. They decline leader transfers.
    Slow,
    /// The host exchanges no Raft messages, and redirects requests.
    Hung,
}

impl RaftHost {
    /// What was last set.
    pub fn disk_health(&self) -> DiskHealth {
        *self.disk_healths().borrow()
    }

    /// Takes effect at once, without touching the disk.
    pub fn set_disk_health(&self, health: DiskHealth) {
        self.disk_healths()
            .send_if_modified(|known| std::mem::replace(known, health) != health);
    }
}

impl Group {
    /// Whether the host has withdrawn, as it does for a hung disk, and the group has other voters to go on with.
    pub fn is_withdrawn(&self) -> bool {
        self.raft_host().disk_health() == DiskHealth::Hung && !self.registered().core.see(is_alone)
    }
}

pub(crate) async fn until_hung(healths: &tokio::sync::watch::Sender<DiskHealth>) {
    let mut healths = healths.subscribe();
    drop(healths.wait_for(|health| *health == DiskHealth::Hung).await);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{Cluster, PATIENCE, until};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_hibernating_leader_whose_disk_hangs_is_replaced_and_follows_while_it_is_slow() {
        let cluster = Cluster::start().await;
        cluster.hibernates().await;
        let stalled = cluster.leader().await;
        stalled.raft_host().set_disk_health(DiskHealth::Hung);
        let successor = until("another leads", || {
            let mut groups = cluster.groups.iter();
            groups.find(|group| group.is_leader() && !group.is_withdrawn())
        })
        .await;
        assert!(stalled.read_index().await.is_err());
        stalled.raft_host().set_disk_health(DiskHealth::Slow);
        until("it follows", || (!stalled.is_leader()).then_some(())).await;
        assert!(successor.transfer(stalled.replica(), PATIENCE).await.is_err());
        cluster.end().await;
    }
}
