//! Destroys the replicas of dropped keyspaces. A host that is away destroys its own when it rejoins.

use placement::{Action, Command, Placed};

use super::Controller;

impl Controller {
    pub(super) async fn destroy_dropped(&self) {
        let dropped = self.local.machine.state().dropped_replicas();
        for (shard, Placed { replica, host }) in dropped {
            match self
                .carry_out(shard, None, &Action::DestroyReplica { host, replica }, 0)
                .await
            {
                Ok(()) => {
                    self.write(&Command::AckTombstone {
                        host,
                        replica,
                        now_ms: self.clock.now_ms(),
                    })
                    .await
                }
                Err(error) => tracing::info!(%shard, %host, %error, "failed to destroy a replica; retrying"),
            }
        }
    }
}
