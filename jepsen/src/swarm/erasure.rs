//! Erasures during the faults, and one that must complete in the healed cluster.
//!
//! They rewrite files and purge logs. The other checks show that nothing within its retention goes with them.

use std::time::Duration;

use anyhow::{Context, ensure};
use client::proto::ErasureState;
use tokio::time::sleep;

use super::operator::retry;
use super::{Operator, Part};

impl Operator {
    /// Starts an erasure every few seconds, whether or not the last has ended, until it is dropped.
    pub(super) async fn keep_erasing(&self) {
        while self.parts.has(Part::Erasure) {
            let id = self.below(u64::MAX);
            for _ in 0..3 {
                sleep(Duration::from_millis(300 + self.below(1_500))).await;
                let hosts = self.admin.erase(id).await.map(|reply| reply.hosts);
                if hosts.iter().flatten().any(|it| it.state() == ErasureState::Done) {
                    self.count(Part::Erasure);
                    break;
                }
            }
        }
    }

    /// Call it once the cluster has settled. A damaged disk is exempt, since its files may be unreadable.
    pub(super) async fn erase_everywhere(&self) -> anyhow::Result<()> {
        let mut id = self.below(u64::MAX);
        retry(async || {
            let (hosts, erasures) = (self.admin.hosts().await?.hosts, self.admin.erase(id).await?.hosts);
            let is_due = |machine: usize| Some(machine) != self.damaged.get();
            for host in hosts
                .iter()
                .filter(|host| self.machine_of(host).is_some_and(is_due))
            {
                let erasure = erasures.iter().find(|it| it.host_id == host.host_id);
                let erasure = erasure.with_context(|| format!("host {} is not listed", host.host_id))?;
                // A host erases once for each id.
                if erasure.state() == ErasureState::Failed {
                    id = self.below(u64::MAX);
                }
                ensure!(erasure.state() == ErasureState::Done, "{erasure:?}");
            }
            Ok(())
        })
        .await?;
        self.count(Part::Erasure);
        Ok(())
    }
}
