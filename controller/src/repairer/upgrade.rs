//! Raises the cluster version once every member supports a higher one.
//!
//! Hosts are polled outside the log, since an older host would stop at a new kind of entry. One that does not
//! answer counts as old, until it is back or decommissioned.
//!
//! Below [`ClusterVersion::SERVED_MIN`] the controller only observes and upgrades, so its other tasks may take that
//! version for granted.

use std::time::Duration;

use futures_util::future::join_all;
use godwit_control::proto::VersionRequest;
use placement::{ClusterVersion, Command, HostId, HostState, Versions};

use super::Repairer;
use crate::term::TICK;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

impl Repairer {
    /// Ends when the latest version is active.
    pub(crate) async fn upgrade(self) {
        while !self.term.supports(ClusterVersion::LATEST) {
            let before = self.term.state().versions();
            if let Some(command) = self.poll_versions().await {
                self.term.write(&command).await;
            }
            // Clients wait for the steps up to that version, so those follow each other at once.
            if self.term.supports(ClusterVersion::SERVED_MIN) || self.term.state().versions() == before {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Ends when the version is one at which hosts serve, or when this controller is deposed.
    pub(crate) async fn await_served_version(&self) {
        while self.term.in_control() && !self.term.supports(ClusterVersion::SERVED_MIN) {
            tokio::time::sleep(TICK).await;
        }
    }

    /// The hosts that kept the version from rising at the last poll.
    pub(crate) fn upgrade_blockers(&self) -> Vec<HostId> {
        self.upgrade_blockers.borrow().clone()
    }

    async fn poll_versions(&self) -> Option<Command> {
        let (now, polled_index, members) = {
            let state = self.term.state();
            let members = state
                .hosts()
                .values()
                .filter(|host| host.state != HostState::Removed);
            (
                state.versions(),
                state.applied_index(),
                Vec::from_iter(members.map(|host| host.id)),
            )
        };
        let next = ClusterVersion(now.active.0 + 1);
        let replies = join_all(members.iter().map(|host| self.version_of(*host, now.announced))).await;
        let blockers = members
            .into_iter()
            .zip(replies)
            .filter(|(_, supported)| *supported < Some(next));
        self.upgrade_blockers
            .send_replace(blockers.map(|(host, _)| host).collect());
        if !self.upgrade_blockers().is_empty() {
            return None;
        }
        // Every host has prepared its data directory for the version that this poll announced.
        let to = Versions {
            announced: next,
            active: now.announced,
        };
        tracing::info!(announced = %to.announced, active = %to.active, "raising the cluster version");
        Some(Command::RaiseVersion {
            to,
            polled_index,
            now_ms: self.term.now_ms(),
        })
    }

    async fn version_of(&self, host: HostId, announced: ClusterVersion) -> Option<ClusterVersion> {
        let request = VersionRequest {
            cluster_id: self.term.hosts().cluster_id()?,
            to_host: host.0,
            announced: announced.0,
        };
        let mut control = self.term.control(host).ok()?;
        let limit = POLL_TIMEOUT.max(self.observer.poll_timeout(host));
        let reply = tokio::time::timeout(limit, control.version(request)).await;
        Some(ClusterVersion(reply.ok()?.ok()?.into_inner().supported))
    }
}
