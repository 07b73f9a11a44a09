//! Fencing after a forced recovery of the placement group.
//!
//! Hosts exchange their [`Era`] when they start, when they search for members, and in every poll of a controller. A
//! host that hears of a later one destroys its placement replica and stops the replicas that the new group has
//! replaced. It records the era last, so a crash repeats the steps. The new controller ignores it until then.

use placement::{Era, HostId, ReplicaId, ShardId};
use tonic::Status;

use super::discovery::{PROBE_TIMEOUT, Survey};
use crate::control::{EraReply, EraRequest};
use crate::host::replicas::recovery::RecoverError;
use crate::host::{Host, ShardMap};

impl Host {
    /// What a host of an earlier era has to know.
    pub(crate) async fn describe_era(&self, request: EraRequest) -> Result<EraReply, Status> {
        let reply = self.look_at_placement(|state| EraReply {
            era: state.era().0,
            controller_term: state.controller_term().0,
            map: Some(ShardMap::of(state).update()),
            in_use: Vec::from_iter(
                state
                    .replicas_in_use(HostId(request.host_id))
                    .iter()
                    .map(|id| id.0),
            ),
        });
        match (reply, self.channels().followed()) {
            (Some(reply), _) => Ok(reply),
            (None, Some(address)) if !request.is_forwarded => {
                self.request_era(
                    &address,
                    EraRequest {
                        is_forwarded: true,
                        ..request
                    },
                )
                .await
            }
            (None, _) => Err(Status::unavailable("this host has no placement replica")),
        }
    }

    /// Follows the host at `address` into its era, in the background, if that is a later one.
    pub(crate) fn note_era(&self, era: Era, address: String) {
        if era > self.era() && self.is_member() {
            let host = self.clone();
            self.spawn(async move { host.follow_era(&address).await });
        }
    }

    pub(super) async fn follow_latest_era(&self, survey: &Survey) {
        for member in &survey.members {
            if Era(member.era) > self.era() {
                self.follow_era(&member.address).await;
            }
        }
    }

    /// A failure is made up for at the next contact.
    async fn follow_era(&self, address: &str) {
        let request = EraRequest {
            cluster_id: self.cluster_id().unwrap_or_default(),
            host_id: self.id().0,
            is_forwarded: false,
        };
        match self.request_era(address, request).await {
            Ok(reply) => {
                if let Err(error) = self.enter_era(reply).await {
                    tracing::error!(%error, "cannot fence the replicas from before a forced recovery");
                }
            }
            Err(status) => tracing::debug!(address, error = status.message(), "no answer about a recovery"),
        }
    }

    async fn request_era(&self, address: &str, request: EraRequest) -> Result<EraReply, Status> {
        let control = self.channels().control(address);
        let mut control = control.map_err(|error| Status::unavailable(error.to_string()))?;
        let reply = tokio::time::timeout(PROBE_TIMEOUT, control.era(request)).await;
        Ok(reply
            .map_err(|_| Status::deadline_exceeded("no answer"))??
            .into_inner())
    }

    async fn enter_era(&self, reply: EraReply) -> Result<(), RecoverError> {
        let era = Era(reply.era);
        let _changing = self.shared.changing.lock().await;
        if era <= self.era() {
            return Ok(());
        }
        let in_use = std::collections::BTreeSet::from_iter(reply.in_use);
        let is_obsolete = |(_, id): &(ShardId, ReplicaId)| Era::of(*id) < era && !in_use.contains(&id.0);
        let obsolete = Vec::from_iter(self.folder().replicas()?.into_iter().filter(is_obsolete));
        for (shard, replica) in &obsolete {
            self.retire_replica(*shard, *replica).await?;
        }
        if let Some(Ok(map)) = reply.map.map(ShardMap::from_update) {
            self.set_map(map);
        }
        self.write_era(era, reply.controller_term)?;
        if !obsolete.is_empty() {
            tracing::warn!(
                replicas = obsolete.len(),
                "fenced the replicas that a forced recovery has replaced"
            );
        }
        Ok(())
    }
}
