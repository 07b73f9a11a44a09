//! Admin calls for users, roles, revocation and the security mode.

use std::fmt;
use std::time::Duration;

use tonic::transport::Channel;

use crate::admin::{AdminClient, Effect};
use crate::error::AdminError;
use crate::proto::change_rights_request::Change;
use crate::proto::security_client::SecurityClient;
use crate::proto::{
    ChangeRightsReply, ChangeRightsRequest, LoginReply, LoginRequest, RightsReply, RightsRequest, Secret,
    SecurityMode, SetModeRequest, WhoAmIReply, WhoAmIRequest,
};

type Stub = SecurityClient<Channel>;

/// A change of mode takes up to three steps, and each waits for all hosts.
const MODE_TIMEOUT: Duration = Duration::from_secs(60);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(redacted)")
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self {
            text: text.to_owned(),
        }
    }
}

impl AdminClient {
    /// A token for the `authorization` header of gRPC and HTTP clients. The SDK itself needs none.
    pub async fn login(&self, user: &str, password: Secret) -> Result<LoginReply, AdminError> {
        let request = LoginRequest {
            user: user.to_owned(),
            password: Some(password),
        };
        let ask = |channel, request: LoginRequest| async move { Stub::new(channel).login(request).await };
        self.call_service(self.shared.config.deadline, Effect::Idempotent, request, ask)
            .await
    }

    /// This client's user and roles, and the security mode.
    pub async fn who_am_i(&self) -> Result<WhoAmIReply, AdminError> {
        let ask = |channel, ()| async move { Stub::new(channel).who_am_i(WhoAmIRequest {}).await };
        self.call_service(self.shared.config.deadline, Effect::Looks, (), ask)
            .await
    }

    /// The users and roles of a keyspace, or of the cluster.
    pub async fn rights(&self, keyspace: Option<&str>) -> Result<RightsReply, AdminError> {
        let request = RightsRequest {
            keyspace: keyspace.unwrap_or_default().to_owned(),
        };
        let ask = |channel, request: RightsRequest| async move { Stub::new(channel).rights(request).await };
        self.call_service(self.shared.config.deadline, Effect::Looks, request, ask)
            .await
    }

    /// Changes the rights of a keyspace, or of the cluster. The reply names hosts that lack the change.
    pub async fn change_rights(
        &self,
        keyspace: Option<&str>,
        change: Change,
    ) -> Result<ChangeRightsReply, AdminError> {
        let request = ChangeRightsRequest {
            keyspace: keyspace.unwrap_or_default().to_owned(),
            change: Some(change),
        };
        let ask = |channel, request: ChangeRightsRequest| async move {
            Stub::new(channel).change_rights(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// Replaces the password of this client's user, which ends all logins with the old one.
    pub async fn change_own_password(&self, password: Secret) -> Result<ChangeRightsReply, AdminError> {
        let ask =
            |channel, password: Secret| async move { Stub::new(channel).change_own_password(password).await };
        self.call_service(self.shared.config.deadline, Effect::Changes, password, ask)
            .await
    }

    /// Takes the cluster to a security mode.
    pub async fn set_security_mode(&self, mode: SecurityMode) -> Result<ChangeRightsReply, AdminError> {
        let ask =
            |channel, mode: i32| async move { Stub::new(channel).set_mode(SetModeRequest { mode }).await };
        self.call_service(MODE_TIMEOUT, Effect::Changes, mode.into(), ask)
            .await
    }
}
