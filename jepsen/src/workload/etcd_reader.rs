//! Makes serializable reads at one host, through its restarts. Their revisions must never go back.

use std::sync::Arc;
use std::time::Duration;

use godwit_etcd::{Endpoint, pb};
use tokio::time::{sleep, timeout};

use super::etcd::{DEADLINE, connect, revision_in};
use super::worker::Shared;

/// Short, since a restarted replica soon catches up.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Reads until the clients stop, or to the first violation.
pub(super) async fn read_at(shared: Arc<Shared>, address: String) {
    let (client, mut highest) = (connect(&shared.plan, &address), 0);
    let request = pb::RangeRequest {
        key: "any".into(),
        serializable: true,
        ..Default::default()
    };
    let mut pause = RETRY_PAUSE;
    while !shared.stop.is_cancelled() {
        sleep(pause).await;
        let Ok(Ok(response)) = timeout(DEADLINE, client.call(request.clone())).await else {
            pause = RETRY_PAUSE;
            continue;
        };
        pause = shared.plan.etcd_poll_pause;
        let (revision, mut keys) = (revision_in(response.header), shared.keys());
        keys.used().serializable_reads += 1;
        if revision < highest {
            let violation = format!("{address} read at revision {revision} after {highest}");
            return keys.used().reads_gone_back.push(violation);
        }
        highest = revision;
    }
}
