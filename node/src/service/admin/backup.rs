//! The service that exports a cluster's settings for a backup, restores them, and records restores.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::proto::backup_admin_client::BackupAdminClient;
use client::proto::backup_admin_server::{BackupAdmin, BackupAdminServer};
use client::proto::{
    BeginRestoreReply, BeginRestoreRequest, EndRestoreReply, EndRestoreRequest, ExportSettingsReply,
    ExportSettingsRequest, RestoreCollectionReply, RestoreCollectionRequest, RestoreSettingsReply,
    RestoreSettingsRequest, RestoresReply, RestoresRequest,
};
use futures_util::stream::{FuturesUnordered, StreamExt};
use placement::auth::{AuthChange, ClusterRole, Mode, RealmChange};
use placement::{Command, RestoreChange, SavedPolicy, SavedRights, Settings, repairs};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::collections::Claim;
use super::restores;
use super::rpc::{AdminService, FORWARD_TIMEOUT, answer_or_forward, passed_on};
use crate::host::MESSAGE_BYTES_MAX;
use crate::security::methods::Need;
use crate::security::{Actor, Connection};

const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// The policy, and the number of moves due.
type PolicyReply = Result<(Option<SavedPolicy>, u64), Status>;

pub(in crate::service) fn server(admin: AdminService) -> BackupAdminServer<AdminService> {
    BackupAdminServer::new(admin).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

#[godwit_rpc::service]
impl BackupAdmin for AdminService {
    async fn export_settings(
        &self,
        request: Request<ExportSettingsRequest>,
    ) -> Result<Response<ExportSettingsReply>, Status> {
        let actor = Actor::of(request.extensions());
        let saved = self.saved_policy(request).await;
        let (policy, moves_due) = saved.inspect_err(|_| self.mark_stale()).unwrap_or_default();
        // Without a placement replica in reach, the stored rights are the ones in force.
        drop(timeout(REFRESH_TIMEOUT, self.host.refresh_auth(false)).await);
        let held = self.host.security().rights();
        let mut rights = SavedRights::of(&held.auth);
        // On the way to `require`, anybody may still take a backup, but hashes are already secret.
        if rights.mode > Mode::Off && held.check(&actor, Need::Role(ClusterRole::Backup)).is_err() {
            rights.withhold_passwords();
        }
        let settings = serde_json::to_vec(&Settings { rights, policy });
        let settings = settings
            .map_err(|error| Status::internal(error.to_string()))?
            .into();
        Ok(Response::new(ExportSettingsReply { settings, moves_due }))
    }

    async fn restore_settings(
        &self,
        request: Request<RestoreSettingsRequest>,
    ) -> Result<Response<RestoreSettingsReply>, Status> {
        let (_, extensions, request) = request.into_parts();
        let Settings { rights, policy } = decode(&request.settings)?;
        let actor = Actor::of(&extensions);
        // This also waits for the cluster version.
        let users = AuthChange::Realm(None, RealmChange::Restore(Box::new(rights.cluster)));
        self.host.change_auth(actor.clone(), users).await?;
        let auth = self.host.security().rights().auth.clone();
        let own = extensions
            .get::<Arc<Connection>>()
            .and_then(|connection| connection.serial());
        for serial in rights.revoked.difference(&auth.revoked) {
            // Revoking these would cut off a member, or the restore itself.
            if own != Some(serial) && auth.host_serials.values().all(|used| used != serial) {
                self.host
                    .change_auth(actor.clone(), AuthChange::Revoke(serial.clone()))
                    .await?;
            }
        }
        if let Some(policy) = policy {
            self.restore_policy(policy).await?;
        }
        Ok(Response::new(RestoreSettingsReply {}))
    }

    async fn begin_restore(
        &self,
        request: Request<BeginRestoreRequest>,
    ) -> Result<Response<BeginRestoreReply>, Status> {
        let change = restores::begin(request.into_inner());
        Ok(Response::new(self.change_restore(change).await?))
    }

    async fn end_restore(
        &self,
        request: Request<EndRestoreRequest>,
    ) -> Result<Response<EndRestoreReply>, Status> {
        let EndRestoreRequest { id, is_abandoned } = request.into_inner();
        self.change_restore(RestoreChange::End { id, is_abandoned })
            .await?;
        Ok(Response::new(EndRestoreReply {}))
    }

    async fn restores(&self, request: Request<RestoresRequest>) -> Result<Response<RestoresReply>, Status> {
        answer_or_forward!(self, request, BackupAdminClient::restores);
        Ok(Response::new(self.look(restores::list)?))
    }

    async fn restore_collection(
        &self,
        request: Request<RestoreCollectionRequest>,
    ) -> Result<Response<RestoreCollectionReply>, Status> {
        answer_or_forward!(self, request, BackupAdminClient::restore_collection);
        let RestoreCollectionRequest { name, restore_id } = request.into_inner();
        let client = self.client().await?.of_restore(restore_id);
        let refused = match placement::Collections::check_name(&name) {
            Ok(_) => self.check_and_change_as(client, &name, Claim::Create).await?,
            Err(error) => error.to_string(),
        };
        Ok(Response::new(RestoreCollectionReply { refused }))
    }
}

impl AdminService {
    /// Reads this host's placement replica, or else asks all others, since any of them may be the last one.
    async fn saved_policy(&self, request: Request<ExportSettingsRequest>) -> PolicyReply {
        if self.host.live_placement().is_some() {
            self.catch_up().await;
            return self.look(|state| {
                let due = state.active_migrations().count() + repairs(state, state.now_ms()).len();
                (Some(SavedPolicy::of(state)), due as u64)
            });
        }
        let map = self.host.map();
        let others = map.placement.values().filter(|host| **host != self.host.id());
        let addresses = others.filter_map(|host| Some(map.hosts.get(host)?.address.clone()));
        let addresses = BTreeSet::from_iter(addresses.chain(self.host.channels().followed()));
        let calls = FuturesUnordered::new();
        for address in addresses {
            calls.push(self.policy_at(address, &request));
        }
        first_policy(calls).await
    }

    async fn policy_at(&self, address: String, request: &Request<ExportSettingsRequest>) -> PolicyReply {
        let mut other =
            BackupAdminClient::new(self.admin_at(&address, request)?).max_decoding_message_size(usize::MAX);
        let mut copy = Request::new(ExportSettingsRequest {});
        copy.metadata_mut().clone_from(request.metadata());
        let reply = timeout(FORWARD_TIMEOUT, other.export_settings(passed_on(copy))).await;
        let reply = reply.map_err(|error| Status::unavailable(error.to_string()))??;
        // A reply without a policy is passed over, and its mark with it.
        Ok(match decode(&reply.get_ref().settings)?.policy {
            Some(policy) => (Some(policy), self.relay(reply).moves_due),
            None => (None, 0),
        })
    }

    async fn restore_policy(&self, mut policy: SavedPolicy) -> Result<(), Status> {
        let window_ms = self.host.config().profiler.window_ms;
        // A model forecasts only windows of the length that it was trained on.
        policy.active_model.take_if(|active| {
            policy
                .models
                .iter()
                .any(|model| model.version == *active && model.window_ms != window_ms)
        });
        let (policy, now_ms) = (Box::new(policy), self.host.now_ms());
        match self.change(Command::RestorePolicy { policy, now_ms }).await? {
            refused if refused.is_empty() => Ok(()),
            refused => Err(Status::failed_precondition(refused)),
        }
    }
}

/// A replica that is cut off first waits for a quorum, so one that has a quorum answers before it.
async fn first_policy(mut calls: FuturesUnordered<impl Future<Output = PolicyReply>>) -> PolicyReply {
    while let Some(reply) = calls.next().await {
        if matches!(reply, Ok((Some(_), _))) {
            return reply;
        }
    }
    Err(Status::unavailable("no replica of the placement group answers"))
}

fn decode(settings: &[u8]) -> Result<Settings, Status> {
    serde_json::from_slice(settings)
        .map_err(|error| Status::invalid_argument(format!("the settings cannot be decoded: {error}")))
}

#[cfg(test)]
mod tests {
    use futures_util::future::{FutureExt, pending, ready};

    use super::*;

    #[tokio::test]
    async fn the_last_replica_supplies_the_policy() {
        let policy = Some(SavedPolicy::of(&placement::Placement::default()));
        let calls = [
            pending::<PolicyReply>().boxed(),
            ready(Err(Status::unavailable("down"))).boxed(),
            ready(Ok((None, 0))).boxed(),
            ready(Ok((policy.clone(), 7))).boxed(),
        ];
        assert_eq!(
            first_policy(FuturesUnordered::from_iter(calls)).await.unwrap(),
            (policy, 7)
        );
    }
}
