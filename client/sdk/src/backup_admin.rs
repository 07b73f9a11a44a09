//! Admin calls for the settings that a backup holds, and for restores.

use std::time::Duration;

use bytes::Bytes;
use tonic::transport::Channel;

use crate::admin::{AdminClient, Effect};
use crate::error::AdminError;
use crate::proto::backup_admin_client::BackupAdminClient;
use crate::proto::{
    BeginRestoreReply, BeginRestoreRequest, EndRestoreRequest, ExportSettingsReply, ExportSettingsRequest,
    RestoreCollectionRequest, RestoreSettingsRequest, RestoresRequest, UnfinishedRestore,
};

type Stub = BackupAdminClient<Channel>;

/// These calls wait for other hosts, some of which may be down.
const TIMEOUT: Duration = Duration::from_secs(60);

impl AdminClient {
    /// The cluster's users, roles, rules, limits and models, with password hashes.
    pub async fn export_settings(&self) -> Result<ExportSettingsReply, AdminError> {
        let ask = |channel, ()| async move {
            let mut stub = Stub::new(channel).max_decoding_message_size(usize::MAX);
            stub.export_settings(ExportSettingsRequest {}).await
        };
        self.call_service(TIMEOUT, Effect::Looks, (), ask).await
    }

    /// Adds exported settings to this cluster's, except for the users of keyspaces.
    pub async fn restore_settings(&self, settings: Bytes) -> Result<(), AdminError> {
        let ask = |channel, settings: Bytes| async move {
            Stub::new(channel)
                .restore_settings(RestoreSettingsRequest { settings })
                .await
        };
        let limit = TIMEOUT.max(self.shared.config.deadline);
        self.call_service(limit, Effect::Changes, settings, ask)
            .await
            .map(drop)
    }

    /// Closes keys and keyspaces to all clients but those from [`Client::of_restore`](crate::Client::of_restore).
    #[doc(hidden)]
    pub async fn begin_restore(&self, request: BeginRestoreRequest) -> Result<BeginRestoreReply, AdminError> {
        let ask = |channel, request: BeginRestoreRequest| async move {
            Stub::new(channel).begin_restore(request).await
        };
        self.call_service(TIMEOUT, Effect::Changes, request, ask).await
    }

    /// Opens what a restore has closed.
    #[doc(hidden)]
    pub async fn end_restore(&self, request: EndRestoreRequest) -> Result<(), AdminError> {
        let ask = |channel, request: EndRestoreRequest| async move {
            Stub::new(channel).end_restore(request).await
        };
        // It can be repeated at another host.
        self.call_service(TIMEOUT, Effect::Idempotent, request, ask)
            .await
            .map(drop)
    }

    /// Creates a collection where an unfinished restore has closed the keys. Returns the refusal, or an empty text.
    #[doc(hidden)]
    pub async fn restore_collection(&self, name: &str, restore_id: u64) -> Result<String, AdminError> {
        let ask = |channel, request: RestoreCollectionRequest| async move {
            Stub::new(channel).restore_collection(request).await
        };
        let name = name.to_owned();
        let request = RestoreCollectionRequest { name, restore_id };
        Ok(self
            .call_service(TIMEOUT, Effect::Changes, request, ask)
            .await?
            .refused)
    }

    /// The restores that have begun and not ended.
    #[doc(hidden)]
    pub async fn restores(&self) -> Result<Vec<UnfinishedRestore>, AdminError> {
        let ask = |channel, ()| async move { Stub::new(channel).restores(RestoresRequest {}).await };
        Ok(self.call_service(TIMEOUT, Effect::Looks, (), ask).await?.restores)
    }
}
