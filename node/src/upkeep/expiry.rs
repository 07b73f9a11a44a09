//! The passes that end leases and keys with a TTL. Each replica keeps its own clocks for them.

use std::time::Duration;

use crate::host::{Host, Worklist};

const INTERVAL: Duration = Duration::from_millis(200);

/// How often leases are looked at.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// Times the TTLs of all local replicas, and deletes overdue keys in the shards that are led here.
pub(crate) async fn expire_keys(host: Host) {
    let mut worklist = Worklist::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        for local in worklist.select(&host, |local| local.store.expiry_status().is_some()) {
            if local.begin_expiry(&host) {
                host.spawn(local.propose_expiry(host.clone()));
            }
        }
    }
}

/// Times the leases of all local replicas, and proposes what the shards that are led here need.
pub(crate) async fn end_leases(host: Host) {
    let mut worklist = Worklist::default();
    loop {
        tokio::time::sleep(LOOK_PAUSE).await;
        for local in worklist.select(&host, |local| local.has_lease_work()) {
            local.tend_leases(&host);
        }
    }
}
