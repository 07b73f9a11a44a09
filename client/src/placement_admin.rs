//! Admin calls for placement rules and standbys. Changes need cluster version 2.

use tonic::transport::Channel;

use crate::admin::{AdminClient, Effect};
use crate::error::AdminError;
use crate::proto::placement_admin_client::PlacementAdminClient;
use crate::proto::{
    ChangeReplicasRequest, ChangeRulesReply, ChangeRulesRequest, ChangeSplittingRequest, MigrationReply,
    RulesReply, RulesRequest,
};

type Stub = PlacementAdminClient<Channel>;

impl AdminClient {
    /// The placement rules, those that cannot be met, and the cluster version.
    pub async fn rules(&self) -> Result<RulesReply, AdminError> {
        let ask = |channel, request: RulesRequest| async move { Stub::new(channel).rules(request).await };
        self.call_service(self.shared.config.deadline, Effect::Looks, RulesRequest {}, ask)
            .await
    }

    /// Changes placement rules. Answers once the change is logged; shards move afterwards.
    pub async fn change_rules(&self, request: ChangeRulesRequest) -> Result<ChangeRulesReply, AdminError> {
        let ask = |channel, request: ChangeRulesRequest| async move {
            Stub::new(channel).change_rules(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// Switches partitioning by affinity, or keeps a prefix in one shard. Needs cluster version 6.
    pub async fn change_splitting(
        &self,
        request: ChangeSplittingRequest,
    ) -> Result<ChangeRulesReply, AdminError> {
        let ask = |channel, request: ChangeSplittingRequest| async move {
            Stub::new(channel).change_splitting(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// Adds or removes a standby, or shifts votes. Answers once the migration is logged.
    pub async fn change_replicas(
        &self,
        request: ChangeReplicasRequest,
    ) -> Result<MigrationReply, AdminError> {
        let ask = |channel, request: ChangeReplicasRequest| async move {
            Stub::new(channel).change_replicas(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }
}
