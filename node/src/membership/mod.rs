//! How this host founds, joins and finds its cluster, and learns that the cluster has gone on without it.
//!
//! Only this part changes the identity that the [`Host`] shows.

mod callers;
mod discovery;
mod fencing;
mod founding;
mod join;
mod restart;
mod version;

use std::sync::Arc;

use tokio::sync::Notify;

use crate::host::Host;
use crate::replicas::Replicas;
pub(crate) use join::{DECOMMISSIONED, InitError, OtherCluster};
pub use restart::CloneError;
pub(crate) use version::version_of_joiner;

/// A host's place in its cluster. A cheap handle.
#[derive(Clone)]
pub(crate) struct Membership {
    host: Host,
    replicas: Replicas,
    shared: Arc<Shared>,
}

struct Shared {
    /// Drawn at each start. It distinguishes this process from one with a copy of its data directory.
    incarnation: u64,
    /// The cluster had given this host up, and hears it again.
    called_back: Notify,
    callers: callers::Callers,
    claim: founding::Claim,
    discovery: discovery::Discovery,
    fencing: fencing::Fencing,
}

impl Membership {
    pub(crate) fn new(host: Host, replicas: Replicas) -> Self {
        let shared = Arc::new(Shared {
            incarnation: host.env().context.next_u64(),
            called_back: Notify::new(),
            callers: Default::default(),
            claim: Default::default(),
            discovery: Default::default(),
            fencing: Default::default(),
        });
        Self {
            host,
            replicas,
            shared,
        }
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.shared.incarnation
    }

    pub(crate) fn called_back(&self) -> &Notify {
        &self.shared.called_back
    }
}
