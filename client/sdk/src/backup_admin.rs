//! Admin calls for the settings that a backup holds. They need cluster version 6.

use std::time::Duration;

use bytes::Bytes;
use tonic::transport::Channel;

use crate::admin::{AdminClient, Effect};
use crate::error::AdminError;
use crate::proto::backup_admin_client::BackupAdminClient;
use crate::proto::{ExportSettingsReply, ExportSettingsRequest, RestoreSettingsRequest};

type Stub = BackupAdminClient<Channel>;

/// Both calls wait for other hosts, some of which may be down.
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
}
