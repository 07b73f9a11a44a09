//! The calls that an empty host gets from the members of a cluster.
//!
//! They show that a member with this address has lost its data directory. `init` would then create a second
//! cluster at an address that the clients of the first still use.

use std::sync::Mutex;
use std::time::Duration;

use super::Membership;
use super::join::InitError;
use crate::sync;

/// Longer than the pauses between the calls of a cluster that has no controller.
pub(super) const CALL_MEMORY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Callers(Mutex<LastCall>);

#[derive(Default)]
struct LastCall {
    /// The uptime at which it is forgotten.
    until: Duration,
    /// Of the last caller that named one.
    cluster_id: Option<String>,
}

impl Membership {
    /// Notes a call that only members make. The caller must have been admitted as a host.
    pub(crate) fn note_member_call(&self, cluster_id: Option<&str>) {
        // Hosts that are empty themselves probe their seeds.
        if cluster_id == Some("") || self.host.cluster_id().is_some() {
            return;
        }
        let mut last = sync::lock(&self.shared.callers.0);
        last.until = self.host.uptime() + CALL_MEMORY;
        if let Some(id) = cluster_id {
            last.cluster_id = Some(format!("{id:.32}"));
        }
    }

    pub(super) fn check_no_member_calls(&self) -> Result<(), InitError> {
        let last = sync::lock(&self.shared.callers.0);
        match self.host.uptime() < last.until {
            true => Err(InitError::Called(last.cluster_id.clone())),
            false => Ok(()),
        }
    }
}
