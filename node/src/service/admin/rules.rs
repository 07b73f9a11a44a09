//! The placement admin service: rules, standbys, vote shifts and collections.

use std::time::Duration;

use client::proto::change_replicas_request::Change;
use client::proto::placement_admin_client::PlacementAdminClient;
use client::proto::placement_admin_server::{PlacementAdmin, PlacementAdminServer};
use client::proto::{
    self, ChangeReadsRequest, ChangeReplicasRequest, ChangeRulesReply, ChangeRulesRequest,
    ChangeSplittingRequest, MigrationReply, RulesReply, RulesRequest, Survive,
};
use placement::{
    Command, HostId, Placement, PrefixRule, ProposalKind, ReadRule, RulesChange, Scope, Shard, ShardId,
    SplittingChange, Survival,
};
use tonic::{Request, Response, Status};

use super::collections::Claim;
use super::jurisdictions::rule_with;
use super::rpc::{AdminService, FORWARD_TIMEOUT, answer_or_forward, passed_on};

/// How long a host waits for the controller before it reports the rules from its own replica.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error("host {0} has no replica of the shard")]
struct NoReplica(u64);

pub(in crate::service) fn server(admin: AdminService) -> PlacementAdminServer<AdminService> {
    PlacementAdminServer::new(admin)
}

#[godwit_rpc::service]
impl PlacementAdmin for AdminService {
    async fn rules(&self, request: Request<RulesRequest>) -> Result<Response<RulesReply>, Status> {
        // If the controller does not answer, this host's replica does.
        answer_or_forward!(self, request, PlacementAdminClient::rules);
        let Some(controller) = self.controller.current() else {
            let forwarded = async {
                PlacementAdminClient::new(self.leader(&request)?)
                    .max_decoding_message_size(crate::host::MESSAGE_BYTES_MAX)
                    .rules(passed_on(request))
                    .await
            };
            return match tokio::time::timeout(CONTROLLER_TIMEOUT, forwarded).await {
                Ok(Ok(reply)) => Ok(reply),
                _ => self.look(rules).map(Response::new),
            };
        };
        let rounds = controller.quorum_rounds().await.ok();
        Ok(Response::new(RulesReply {
            upgrade_waits_for: controller.upgrade_blockers().iter().map(|host| host.0).collect(),
            quorum_micros: rounds.map(|rounds| rounds.now_micros),
            zone_quorum_micros: rounds.map(|rounds| rounds.zone_micros),
            affinity_gain: controller.affinity_gain().map(|gain| proto::AffinityGain {
                splits: gain.cuts as u64,
                saved_micros: gain.saved_micros as u64,
            }),
            local_reads_gain_micros: controller.local_reads_gain_micros(),
            ..self.look(rules)?
        }))
    }

    async fn change_rules(
        &self,
        request: Request<ChangeRulesRequest>,
    ) -> Result<Response<ChangeRulesReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::change_rules);
        let request = request.into_inner();
        // This call does not wait until regions hold, so its success would promise too much.
        if request
            .set_prefix
            .as_ref()
            .is_some_and(|rule| !rule.regions.is_empty())
        {
            return Err(Status::invalid_argument(
                "ChangeRules sets no regions: call SetPrefixRule, and then Confinement until they hold",
            ));
        }
        let known =
            |rule: &proto::PrefixRule| self.look(|state| state.intent().rule_for(&rule.prefix).cloned());
        let known = request.set_prefix.as_ref().map(known).transpose()?.flatten();
        let command = Command::ChangeRules {
            change: change_of(&request, known)?,
            reason: request.reason,
            now_ms: self.host.now_ms(),
        };
        let refused = self.change(command).await?;
        Ok(Response::new(ChangeRulesReply { refused }))
    }

    async fn set_prefix_rule(
        &self,
        request: Request<proto::SetPrefixRuleRequest>,
    ) -> Result<Response<ChangeRulesReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::set_prefix_rule);
        let refused = self.change_prefix(request.into_inner()).await?;
        Ok(Response::new(ChangeRulesReply { refused }))
    }

    async fn confinement(
        &self,
        request: Request<proto::ConfinementRequest>,
    ) -> Result<Response<proto::ConfinementReply>, Status> {
        use proto::confinement_request::Keys;
        answer_or_forward!(self, request, PlacementAdminClient::confinement);
        let keys = request.into_inner().keys;
        let scope = match keys.ok_or_else(|| Status::invalid_argument("the request names no keys"))? {
            Keys::Prefix(prefix) => Scope::Prefix(prefix.into()),
            Keys::Keyspace(name) => Scope::Keyspace(name),
        };
        self.confinement_of(&scope).await.map(Response::new)
    }

    async fn change_splitting(
        &self,
        request: Request<ChangeSplittingRequest>,
    ) -> Result<Response<ChangeRulesReply>, Status> {
        use proto::change_splitting_request::Change;
        answer_or_forward!(self, request, PlacementAdminClient::change_splitting);
        let ChangeSplittingRequest { change, reason } = request.into_inner();
        let change = match change.ok_or_else(|| Status::invalid_argument("the request names no change"))? {
            Change::ByAffinity(is_on) => SplittingChange::ByAffinity(is_on),
            Change::KeepTogether(prefix) => SplittingChange::KeepTogether(prefix.into()),
            Change::Release(prefix) => SplittingChange::Release(prefix.into()),
        };
        let now_ms = self.host.now_ms();
        let refused = self
            .change(Command::ChangeSplitting {
                change,
                reason,
                now_ms,
            })
            .await?;
        Ok(Response::new(ChangeRulesReply { refused }))
    }

    async fn recover_placement(
        &self,
        request: Request<proto::RecoverPlacementRequest>,
    ) -> Result<Response<proto::RecoverPlacementReply>, Status> {
        self.recover_at_best_survivor(request).await
    }

    async fn change_reads(
        &self,
        request: Request<ChangeReadsRequest>,
    ) -> Result<Response<ChangeRulesReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::change_reads);
        let ChangeReadsRequest { prefix, rule, reason } = request.into_inner();
        let command = Command::ChangeReads {
            prefix: prefix.into(),
            rule: decode_read_rule(rule)?,
            reason,
            now_ms: self.host.now_ms(),
        };
        Ok(Response::new(ChangeRulesReply {
            refused: self.change(command).await?,
        }))
    }

    async fn change_goal(
        &self,
        request: Request<proto::ChangeGoalRequest>,
    ) -> Result<Response<ChangeRulesReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::change_goal);
        let request = request.into_inner();
        let command = Command::ChangeGoal {
            prefix: request.prefix.into(),
            goal: decode_goal(request.survive)?,
            reason: request.reason,
            now_ms: self.host.now_ms(),
        };
        let refused = self.change(command).await?;
        Ok(Response::new(ChangeRulesReply { refused }))
    }

    async fn change_data_limits(
        &self,
        request: Request<proto::ChangeDataLimitsRequest>,
    ) -> Result<Response<ChangeRulesReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::change_data_limits);
        let refused = self.set_data_limits(request.into_inner()).await?;
        Ok(Response::new(ChangeRulesReply { refused }))
    }

    async fn create_collection(
        &self,
        request: Request<proto::CollectionRequest>,
    ) -> Result<Response<ChangeRulesReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::create_collection);
        self.change_claim(&request.get_ref().name, Claim::Create).await
    }

    async fn delete_collection(
        &self,
        request: Request<proto::CollectionRequest>,
    ) -> Result<Response<ChangeRulesReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::delete_collection);
        self.change_claim(&request.get_ref().name, Claim::Delete).await
    }

    async fn collections(
        &self,
        request: Request<proto::CollectionsRequest>,
    ) -> Result<Response<proto::CollectionsReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::collections);
        self.list_collections().await.map(Response::new)
    }

    async fn create_confined_collection(
        &self,
        request: Request<proto::ConfinedCollectionRequest>,
    ) -> Result<Response<proto::ConfinedCollectionReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::create_confined_collection);
        self.create_confined(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn count_entities(
        &self,
        request: Request<proto::CollectionRequest>,
    ) -> Result<Response<proto::EntityCounts>, Status> {
        let counts = super::directory::count(&self.client().await?, &request.get_ref().name).await;
        counts.map(Response::new)
    }

    async fn check_collection(
        &self,
        request: Request<proto::CheckCollectionRequest>,
    ) -> Result<Response<proto::CheckCollectionReply>, Status> {
        let checked = super::directory::check(&self.client().await?, request.get_ref()).await;
        checked.map(Response::new)
    }

    async fn erase(
        &self,
        request: Request<proto::EraseRequest>,
    ) -> Result<Response<proto::EraseReply>, Status> {
        let began = self.host.uptime();
        answer_or_forward!(self, request, PlacementAdminClient::erase);
        super::erase::erase(self, request.get_ref().id, began)
            .await
            .map(Response::new)
    }

    async fn explain_entity(
        &self,
        request: Request<proto::ExplainEntityRequest>,
    ) -> Result<Response<proto::ExplainEntityReply>, Status> {
        self.explain_at_home(request).await.map(Response::new)
    }

    async fn change_replicas(
        &self,
        request: Request<ChangeReplicasRequest>,
    ) -> Result<Response<MigrationReply>, Status> {
        answer_or_forward!(self, request, PlacementAdminClient::change_replicas);
        let request = request.into_inner();
        let shard = ShardId(request.shard_id);
        let change = request
            .change
            .ok_or_else(|| Status::invalid_argument("the request names no change"))?;
        let kind = |state: &Placement| proposal_kind(state, shard, change).map_err(|e| e.to_string());
        self.propose(shard, kind, request.reason).await
    }
}

fn rules(state: &Placement) -> RulesReply {
    RulesReply {
        unmet: crate::upkeep::alarms::rule_alarms(state),
        ..in_force(state)
    }
}

pub(super) fn in_force(state: &Placement) -> RulesReply {
    let prefix_goals = state
        .intent()
        .goals()
        .iter()
        .map(|(prefix, goal)| proto::PrefixGoal {
            prefix: prefix.clone().into(),
            survive: encode_goal(Some(*goal)).into(),
        });
    let prefixes = state.intent().prefixes().iter().map(|rule| proto::PrefixRule {
        prefix: rule.prefix.clone().into(),
        regions: rule.regions.iter().map(ToString::to_string).collect(),
        home_region: rule.home.clone().unwrap_or_default().0,
    });
    let prefix_reads = state
        .intent()
        .reads()
        .iter()
        .filter(|(prefix, _)| !prefix.is_empty());
    let prefix_reads = prefix_reads.map(|(prefix, rule)| proto::PrefixReads {
        prefix: prefix.clone().into(),
        rule: encode_read_rule(*rule).into(),
    });
    let held = state
        .data_shards()
        .filter(|shard| !state.holders(shard).is_empty());
    RulesReply {
        survive: encode_goal(state.intent().survive()).into(),
        prefix_goals: prefix_goals.collect(),
        replication_factor: state.rules().replication_factor,
        standbys_max: state.intent().standbys_max(),
        prefixes: prefixes.collect(),
        cluster_version: state.versions().active.0,
        partitions_by_affinity: state.partitions_by_affinity(),
        kept_together: state
            .splitting()
            .together()
            .map(bytes::Bytes::copy_from_slice)
            .collect(),
        reads: encode_read_rule(state.intent().reads_at(&[])).into(),
        prefix_reads: prefix_reads.collect(),
        shards_with_holders: held.count() as u64,
        ..RulesReply::default()
    }
}

pub(super) fn holders_reason(state: &Placement, shard: &Shard) -> String {
    match state.read_rule(shard) {
        ReadRule::Index => String::new(),
        ReadRule::Local => shard.holders.reason.clone(),
        ReadRule::Everywhere => "the read rule is everywhere".to_owned(),
    }
}

fn encode_goal(goal: Option<Survival>) -> Survive {
    match goal {
        None => Survive::Unspecified,
        Some(Survival::Zone) => Survive::Zone,
        Some(Survival::Region) => Survive::Region,
    }
}

fn decode_goal(goal: i32) -> Result<Option<Survival>, Status> {
    match Survive::try_from(goal) {
        Ok(Survive::Unspecified) => Ok(None),
        Ok(Survive::Zone) => Ok(Some(Survival::Zone)),
        Ok(Survive::Region) => Ok(Some(Survival::Region)),
        Err(_) => Err(Status::invalid_argument(
            "the survival goal must be zone or region",
        )),
    }
}

fn encode_read_rule(rule: ReadRule) -> proto::ReadRule {
    match rule {
        ReadRule::Index => proto::ReadRule::Index,
        ReadRule::Local => proto::ReadRule::Local,
        ReadRule::Everywhere => proto::ReadRule::Everywhere,
    }
}

fn decode_read_rule(rule: i32) -> Result<Option<ReadRule>, Status> {
    match proto::ReadRule::try_from(rule) {
        Ok(proto::ReadRule::Unspecified) => Ok(None),
        Ok(proto::ReadRule::Index) => Ok(Some(ReadRule::Index)),
        Ok(proto::ReadRule::Local) => Ok(Some(ReadRule::Local)),
        Ok(proto::ReadRule::Everywhere) => Ok(Some(ReadRule::Everywhere)),
        Err(_) => Err(Status::invalid_argument(
            "the read rule must be index, local or everywhere",
        )),
    }
}

/// `known` is the present rule of the prefix that the request sets.
fn change_of(request: &ChangeRulesRequest, known: Option<PrefixRule>) -> Result<RulesChange, Status> {
    Ok(RulesChange {
        survive: decode_goal(request.survive)?,
        replication_factor: request.replication_factor,
        standbys_max: request.standbys_max,
        set_prefix: request
            .set_prefix
            .clone()
            .map(|rule| rule_with(known, rule.prefix.into(), rule.regions, rule.home_region)),
        remove_prefix: request.remove_prefix.clone().map(Into::into),
    })
}

fn proposal_kind(state: &Placement, shard: ShardId, change: Change) -> Result<ProposalKind, NoReplica> {
    let replica_on = |host: u64| {
        state
            .shard(shard)
            .and_then(|shard| shard.replica_on(HostId(host)))
            .ok_or(NoReplica(host))
    };
    Ok(match change {
        Change::AddStandby(host) => ProposalKind::AddStandby { to: HostId(host) },
        Change::RemoveStandby(host) => ProposalKind::RemoveStandby {
            from: replica_on(host)?,
        },
        Change::Shift(shift) => ProposalKind::Shift {
            voters: shift
                .voters
                .into_iter()
                .map(replica_on)
                .collect::<Result<_, _>>()?,
            to: HostId(shift.home),
        },
    })
}
