//! Admin calls for placement rules, standbys and collections.

use tonic::transport::Channel;

use crate::admin::{AdminClient, Effect};
use crate::error::AdminError;
use crate::proto::placement_admin_client::PlacementAdminClient;
use crate::proto::{
    ChangeDataLimitsRequest, ChangeGoalRequest, ChangeReadsRequest, ChangeReplicasRequest, ChangeRulesReply,
    ChangeRulesRequest, ChangeSplittingRequest, CheckCollectionReply, CheckCollectionRequest,
    CollectionRequest, CollectionsReply, CollectionsRequest, ConfinedCollectionReply,
    ConfinedCollectionRequest, EntityCounts, EraseReply, EraseRequest, ExplainEntityReply,
    ExplainEntityRequest, MigrationReply, RecoverPlacementReply, RecoverPlacementRequest, RulesReply,
    RulesRequest,
};

pub(crate) type Stub = PlacementAdminClient<Channel>;

/// For finding out which hosts are silent.
const SURVEY_TIME: std::time::Duration = std::time::Duration::from_secs(20);
const SCAN_TIME: std::time::Duration = std::time::Duration::from_secs(60);

impl AdminClient {
    /// The placement rules, those that cannot be met, and the cluster version.
    pub async fn rules(&self) -> Result<RulesReply, AdminError> {
        let ask = |channel, request: RulesRequest| async move { Stub::new(channel).rules(request).await };
        self.call_service(self.shared.config.deadline, Effect::Looks, RulesRequest {}, ask)
            .await
    }

    /// Changes placement rules. Answers once the change is logged, and shards move afterwards. A prefix's regions are
    /// refused here: [`Self::set_prefix_rule`] sets them.
    pub async fn change_rules(&self, request: ChangeRulesRequest) -> Result<ChangeRulesReply, AdminError> {
        let ask = |channel, request: ChangeRulesRequest| async move {
            Stub::new(channel).change_rules(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// Switches partitioning by affinity, or keeps a prefix in one shard.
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

    /// Rebuilds a placement group that has lost its majority, or says what that would lose. May take 20 s longer
    /// than the deadline.
    pub async fn recover_placement(
        &self,
        request: RecoverPlacementRequest,
    ) -> Result<RecoverPlacementReply, AdminError> {
        let ask = |channel, request: RecoverPlacementRequest| async move {
            Stub::new(channel).recover_placement(request).await
        };
        let limit = self.shared.config.deadline.saturating_add(SURVEY_TIME);
        self.call_service(limit, Effect::Changes, request, ask).await
    }

    /// Sets or removes the read rule of the cluster or of a prefix.
    pub async fn change_reads(&self, request: ChangeReadsRequest) -> Result<ChangeRulesReply, AdminError> {
        let ask = |channel, request: ChangeReadsRequest| async move {
            Stub::new(channel).change_reads(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// Sets or removes the survival goal of a prefix. Answers once that is logged, and shards move afterwards.
    pub async fn change_goal(&self, request: ChangeGoalRequest) -> Result<ChangeRulesReply, AdminError> {
        let ask = |channel, request: ChangeGoalRequest| async move {
            Stub::new(channel).change_goal(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// Changes the retention period or size limits of all shards. [`AdminClient::limits`] shows them.
    pub async fn change_data_limits(
        &self,
        request: ChangeDataLimitsRequest,
    ) -> Result<ChangeRulesReply, AdminError> {
        let ask = |channel, request: ChangeDataLimitsRequest| async move {
            Stub::new(channel).change_data_limits(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// Claims the prefix `name/`, which must hold no plain keys, for entities.
    pub async fn create_collection(&self, name: &str) -> Result<ChangeRulesReply, AdminError> {
        let request = CollectionRequest { name: name.into() };
        let ask = |channel, request: CollectionRequest| async move {
            Stub::new(channel).create_collection(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// The same, with a prefix rule that keeps all replicas in `regions`. Repeat it while the reply is `waiting`.
    pub async fn create_confined_collection(
        &self,
        name: &str,
        regions: &[String],
    ) -> Result<ConfinedCollectionReply, AdminError> {
        let request = ConfinedCollectionRequest {
            name: name.into(),
            regions: regions.to_vec(),
        };
        let ask = |channel, request: ConfinedCollectionRequest| async move {
            Stub::new(channel).create_confined_collection(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// The number of entities in each slot of a collection. May take a minute longer than the deadline.
    pub async fn count_entities(&self, name: &str) -> Result<EntityCounts, AdminError> {
        let request = CollectionRequest { name: name.into() };
        let ask = |channel, request: CollectionRequest| async move {
            Stub::new(channel).count_entities(request).await
        };
        let limit = self.shared.config.deadline.saturating_add(SCAN_TIME);
        self.call_service(limit, Effect::Looks, request, ask).await
    }

    /// Checks a page of a collection's entities against its directory. May take a minute longer than the deadline.
    pub async fn check_collection(
        &self,
        request: CheckCollectionRequest,
    ) -> Result<CheckCollectionReply, AdminError> {
        let ask = |channel, request: CheckCollectionRequest| async move {
            Stub::new(channel).check_collection(request).await
        };
        let limit = self.shared.config.deadline.saturating_add(SCAN_TIME);
        self.call_service(limit, Effect::Looks, request, ask).await
    }

    /// Has every host erase what was deleted or overwritten before the first call with this `id`. Choose it at random,
    /// and repeat the call until one reply lists all hosts as done.
    pub async fn erase(&self, id: u64) -> Result<EraseReply, AdminError> {
        let ask = |channel, request: EraseRequest| async move { Stub::new(channel).erase(request).await };
        let (limit, request) = (self.shared.config.deadline, EraseRequest { id });
        self.call_service(limit, Effect::Idempotent, request, ask).await
    }

    /// Releases the prefix of a collection that has no entities.
    pub async fn delete_collection(&self, name: &str) -> Result<ChangeRulesReply, AdminError> {
        let request = CollectionRequest { name: name.into() };
        let ask = |channel, request: CollectionRequest| async move {
            Stub::new(channel).delete_collection(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Changes, request, ask)
            .await
    }

    /// The collections, with their slots and counts.
    pub async fn collections(&self) -> Result<CollectionsReply, AdminError> {
        let request = CollectionsRequest {};
        let ask = |channel, request: CollectionsRequest| async move {
            Stub::new(channel).collections(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Looks, request, ask)
            .await
    }

    /// Where an entity is, and why.
    pub async fn explain_entity(&self, collection: &str, id: &str) -> Result<ExplainEntityReply, AdminError> {
        let request = ExplainEntityRequest {
            collection: collection.into(),
            id: id.into(),
        };
        let ask = |channel, request: ExplainEntityRequest| async move {
            Stub::new(channel).explain_entity(request).await
        };
        self.call_service(self.shared.config.deadline, Effect::Looks, request, ask)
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
