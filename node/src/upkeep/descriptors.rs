//! Adjusts the limit of connections to the file descriptors that are left.

use std::time::Duration;

use crate::host::{Host, open_files_max};

const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// A host that stays at its limit logs it this often.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the connection limit in step with the number of replicas, WAL segments and peers.
pub(crate) async fn budget_descriptors(host: Host) {
    let (mut reported, mut quiet_until) = (0, Duration::ZERO);
    loop {
        tokio::time::sleep(UPDATE_INTERVAL).await;
        host.limit_connections();
        let counts = host.connections().counts();
        if counts.over_limit > reported && host.uptime() >= quiet_until {
            tracing::warn!(
                limit = counts.limit,
                open_files_max = open_files_max(),
                "too many connections: refusing new clients"
            );
            (reported, quiet_until) = (counts.over_limit, host.uptime() + WARNING_INTERVAL);
        }
    }
}
