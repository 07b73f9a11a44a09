//! Checkpoints of the replicas that a merge has frozen.

use raft::Urgency;

use crate::host::{Host, HostFailure};
use crate::replicas::Replicas;

/// Makes durable that replicas are frozen.
pub(crate) async fn keep_frozen(host: Host, replicas: Replicas) {
    loop {
        let neighbours = host.neighbours().clone();
        let mut changed = std::pin::pin!(neighbours.changed());
        changed.as_mut().enable();
        for local in host.shards() {
            if !local.store.must_keep_frozen() {
                continue;
            }
            match local.group.checkpoint(Urgency::Awaited).await {
                Ok(()) => neighbours.frozen(),
                Err(e) if e.is_harmless() => {}
                Err(_) if replicas.stop_if_damaged(local.group.id()).await => {}
                // It has failed a read, and has been destroyed meanwhile.
                Err(_) if local.disk.failure().is_some() => {}
                Err(e) => {
                    return host.fail(HostFailure::Replica {
                        shard: local.group.id(),
                        reason: e.to_string(),
                    });
                }
            }
        }
        changed.await;
    }
}
