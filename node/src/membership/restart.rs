//! What a member checks before its replicas vote again.
//!
//! Raft is safe only if one process uses a data directory, that directory never goes back in time, and a voter
//! keeps the lease that it promised.

use std::time::Duration;

use godwit_control::proto::IdentifyReply;
use placement::HostId;
use storage::seeded_bug;

use super::Membership;
use super::discovery::PROBE_TIMEOUT;
use crate::config::RaftTimings;
use crate::host::{FolderError, ShardMap, Transport};

/// An ordinary restart does not wait long for members that are down.
const QUICK_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The data directory is a copy of another.
#[derive(Debug, thiserror::Error)]
pub enum CloneError {
    /// The other one is in use.
    #[error("this data directory is a copy: host {} already runs at {address}; start with an empty data directory", host.0)]
    Running {
        /// The id that both have.
        host: HostId,
        /// Where the other one runs.
        address: String,
    },
    /// The other one has made promises since.
    #[error(
        "this data directory is an outdated copy: its WAL has {found} records, but this host once reported {reported}; \
         start with the original or with an empty data directory"
    )]
    Outdated {
        /// Records in this WAL.
        found: u64,
        /// Records that were durable in the original's.
        reported: u64,
    },
}

impl Membership {
    /// Records what `auth` says of TLS, for a start without that file.
    pub(crate) async fn record_transport(&self, transport: Transport) -> Result<(), FolderError> {
        if self.host.identity().transport() == transport {
            return Ok(());
        }
        let _changing = self.replicas.lock_changes().await;
        let Some(identity) = self.host.identity().with_transport(transport) else {
            return Ok(());
        };
        self.host.folder().write_identity(&identity)?;
        self.host.publish_identity(identity);
        Ok(())
    }

    /// Asks the members whether another process is, or was, this host. A host at a new address waits for an answer.
    pub(crate) async fn refuse_clone(&self) -> Result<(), CloneError> {
        let map = self.host.map();
        let recorded = map
            .hosts
            .get(&self.host.id())
            .map_or(self.host.address(), |known| &known.address);
        let has_moved = recorded != self.host.address();
        let needs_witness = has_moved && map.placement.values().any(|host| *host != self.host.id());
        let mut has_warned = false;
        loop {
            let members = self
                .survey(if has_moved { PROBE_TIMEOUT } else { QUICK_TIMEOUT })
                .await;
            self.check_survey(&members, recorded)?;
            self.catch_up_with_all(&members).await;
            if !needs_witness || members.iter().any(|member| member.host_id != self.host.id().0) {
                return Ok(());
            }
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    recorded,
                    "this host's address has changed: waiting to reach a member (see --join)"
                );
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    fn check_survey(&self, members: &[IdentifyReply], recorded: &str) -> Result<(), CloneError> {
        // Of two that start together, the one at the recorded address stays. At a new address both may be
        // refused, since neither knows whether the other has already passed this check.
        let own_claim = (self.host.address() == recorded).then_some(self.shared.incarnation);
        let prevails = |twin: &&IdentifyReply| {
            twin.is_member || (twin.address == recorded).then_some(twin.incarnation) >= own_claim
        };
        if let Some(twin) = members
            .iter()
            .filter(|member| member.host_id == self.host.id().0)
            .find(prevails)
        {
            return Err(CloneError::Running {
                host: self.host.id(),
                address: twin.address.clone(),
            });
        }
        let found = self.host.log().stats().records;
        let reported = members
            .iter()
            .map(|member| member.caller_wal_records)
            .max()
            .unwrap_or(0);
        // Seeded bugs that lose records must get as far as the consistency checker.
        if found < reported && seeded_bug::chosen().is_none() {
            return Err(CloneError::Outdated { found, reported });
        }
        Ok(())
    }

    /// Waits until the cluster has accepted a change of this host's region. Its shard replicas must stay closed until
    /// then, or they would be sent values that may not be in the new one.
    pub(crate) async fn await_region(&self) {
        let region = &self.host.config().region;
        let is_accepted = |map: &ShardMap| {
            map.hosts
                .get(&self.host.id())
                .is_none_or(|known| known.region == *region)
        };
        if !is_accepted(&self.host.map()) {
            tracing::warn!(
                region,
                "this host's region has changed: waiting for the cluster to accept that"
            );
            drop(self.host.maps().wait_for(|map| is_accepted(map)).await);
        }
    }

    /// Waits out a longer leader lease of the last run, and records that of this one.
    pub(crate) async fn keep_promised_lease(&self) -> Result<(), FolderError> {
        let folder = self.host.folder();
        let promised_ms = folder
            .promised_lease_ms()?
            .unwrap_or(RaftTimings::default().election_max_ms);
        let lease_ms = self.host.config().raft.election_max_ms;
        if lease_ms == promised_ms {
            return Ok(());
        }
        if lease_ms < promised_ms && self.host.log().stats().records > 0 {
            tokio::time::sleep(Duration::from_millis(promised_ms)).await;
        }
        folder.write_promised_lease_ms(lease_ms)
    }
}
