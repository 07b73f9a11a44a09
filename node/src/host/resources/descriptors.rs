//! The budget of file descriptors. Storage and peers come first, and clients get what is left.

use godwit_net::ConnectionLimit;
use rustix::process::{Resource, getrlimit};

use crate::host::Host;

/// Standard streams, listeners, monitoring, and files that are open briefly.
const FIXED: usize = 128;
/// Connections to each peer, and as many from it: Raft, probes, control, snapshots and forwarded requests.
const PER_PEER: usize = 5;
const OPERATORS: usize = 32;
/// What clients leave for new replicas, and replicas for clients.
const HEADROOM: usize = 32;
/// Clients get this many even if the budget is spent.
const CLIENTS_MIN: usize = 8;

/// The process's current limit of open files.
pub(crate) fn open_files_max() -> usize {
    getrlimit(Resource::Nofile)
        .current
        .and_then(|limit| limit.try_into().ok())
        .unwrap_or(usize::MAX)
}

impl Host {
    /// The limit that all listeners of this host share.
    pub fn connections(&self) -> &ConnectionLimit {
        &self.shared.resources.connections
    }

    pub(crate) fn limit_connections(&self) {
        let configured = usize::try_from(self.memory_sizes().connections_max).unwrap_or(usize::MAX);
        let affordable = self
            .unreserved_descriptors()
            .saturating_sub(HEADROOM)
            .max(CLIENTS_MIN);
        self.connections()
            .resize(configured.min(affordable), self.connection_reserve());
    }

    /// False if the file of a new replica would take a descriptor that the WAL may need.
    pub(crate) fn has_spare_descriptor(&self) -> bool {
        let clients = self
            .connections()
            .counts()
            .open
            .saturating_sub(self.connection_reserve());
        self.unreserved_descriptors() > clients.max(HEADROOM)
    }

    fn connection_reserve(&self) -> usize {
        OPERATORS + PER_PEER * self.map().hosts.len()
    }

    fn unreserved_descriptors(&self) -> usize {
        // Clients return before a restarted host has opened its replicas.
        let replicas = match self.is_member() {
            true => self.locked_shards().len(),
            false => self.log().groups().len(),
        };
        let log = &self.config().log;
        let segments = self
            .log()
            .stats()
            .segments
            .max((log.live_bytes_max / log.segment_bytes).min(HEADROOM as u64) as usize);
        let outgoing = PER_PEER * self.map().hosts.len();
        open_files_max().saturating_sub(FIXED + replicas + segments + outgoing + self.connection_reserve())
    }
}
