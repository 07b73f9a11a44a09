//! Forced recovery of the placement group: finding the best survivor, and judging whether it may go on alone.
//!
//! No log can declare hosts dead here, so a host counts as lost if it does not answer. The call is passed on to the
//! host with the most complete placement log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::proto::placement_admin_client::PlacementAdminClient;
use client::proto::{LostShard, RecoverPlacementReply, RecoverPlacementRequest};
use futures_util::future::try_join_all;
use godwit_control::proto::{InventoryReply, InventoryRequest, PlacementReplica};
use placement::{
    ClusterVersion, Era, FoundShard, HostId, MigrationKind, NewHost, Placement, Refusal, ReplicaId, Shard,
    ShardId,
};
use tonic::{Request, Response, Status};

use super::rpc::{AdminService, passed_on};
use crate::host::{LocalPlacement, MESSAGE_BYTES_MAX};
use crate::service::carry_out;

/// How long a host may take to answer before it counts as lost.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const OFFLINE: &str =
    "Stop the hosts, run `godwit backup create --from-data-dir`, and restore into a new cluster";

#[derive(Debug, thiserror::Error)]
enum Unrecoverable {
    #[error("no host that answers has a replica of the placement group. {OFFLINE}")]
    NoSurvivor,
    #[error("the surviving placement state has missed a change of shard {}. {OFFLINE}", .0.0)]
    Outdated(ShardId),
    #[error("host {} runs, but cannot list its replicas: {}. Wait for it, upgrade it or stop it", .0.0, .1)]
    Undecided(HostId, String),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl From<Unrecoverable> for Status {
    fn from(error: Unrecoverable) -> Self {
        Self::failed_precondition(error.to_string())
    }
}

/// The hosts that answer, with their addresses.
struct Survivors(BTreeMap<HostId, (String, InventoryReply)>);

impl Survivors {
    fn placement(&self) -> impl Iterator<Item = (&String, PlacementReplica)> {
        self.0
            .values()
            .filter_map(|(address, held)| Some((address, held.placement?)))
    }

    /// Raft's order of logs, within the latest era.
    fn best(&self) -> Option<(&String, PlacementReplica)> {
        self.placement().max_by_key(|(_, it)| {
            (
                Era::of(ReplicaId(it.replica_id)),
                it.last_term,
                it.last_leader,
                it.last_index,
            )
        })
    }

    /// Whether the group of `local` works, or can elect a leader.
    fn have_quorum(&self, local: &LocalPlacement) -> bool {
        let present = BTreeSet::from_iter(self.placement().map(|(_, it)| ReplicaId(it.replica_id)));
        let has_majority =
            |voters: &BTreeSet<ReplicaId>| voters.intersection(&present).count() * 2 > voters.len();
        self.placement().any(|(_, it)| it.has_quorum) || local.group.newest_voters().iter().all(has_majority)
    }

    /// Refuses a state that has missed what it cannot adopt: a keyspace, whose name and users only the placement log
    /// has, and before cluster version 7 any move or split.
    fn check_known(&self, state: &Placement, reports: &[FoundShard]) -> Result<(), Unrecoverable> {
        let is_adoptable = |shard: ShardId| {
            let is_native = |found: &FoundShard| found.shard == shard && !found.range.is_empty();
            state.supports(ClusterVersion::ADOPTION)
                && (state.shard(shard).is_some() || reports.iter().any(is_native))
        };
        let replicas = self.0.values().flat_map(|(_, held)| &held.shards);
        let missed =
            replicas.filter(|it| state.is_behind(ShardId(it.shard_id), ReplicaId(it.replica_id), it.r#gen));
        match missed
            .map(|it| ShardId(it.shard_id))
            .find(|shard| !is_adoptable(*shard))
        {
            Some(shard) => Err(Unrecoverable::Outdated(shard)),
            None => Ok(()),
        }
    }

    fn holdings(&self) -> (BTreeMap<HostId, NewHost>, Vec<FoundShard>) {
        let (mut hosts, mut reports) = (BTreeMap::new(), Vec::new());
        for (id, holdings) in self
            .0
            .iter()
            .filter_map(|(id, (_, held))| Some((*id, held.decode_holdings()?)))
        {
            hosts.insert(id, holdings.host);
            reports.extend(holdings.shards);
        }
        (hosts, reports)
    }
}

impl AdminService {
    pub(super) async fn recover_at_best_survivor(
        &self,
        request: Request<RecoverPlacementRequest>,
    ) -> Result<Response<RecoverPlacementReply>, Status> {
        let survivors = self.survivors().await?;
        let (address, best) = survivors.best().ok_or(Unrecoverable::NoSurvivor)?;
        let decides =
            |it: &LocalPlacement| it.group.replica().0 == best.replica_id || it.group.is_in_contact();
        let Some(local) = self.host.placement().filter(decides) else {
            let admin = PlacementAdminClient::new(self.admin_at(address, &request)?);
            let mut admin = admin.max_decoding_message_size(MESSAGE_BYTES_MAX);
            return admin.recover_placement(passed_on(request)).await;
        };
        if local.group.is_in_contact() || survivors.have_quorum(&local) {
            self.catch_up().await;
            drop(tokio::time::timeout(ANSWER_TIMEOUT, confirmation_of_recovered(&local)).await);
            return self.look(losses).map(Response::new);
        }
        let state = self.replicas.placement_at_log_end(local.group.replica()).await;
        let mut state = state.map_err(|error| Status::unavailable(error.to_string()))?;
        let request = request.into_inner();
        let (hosts, reports) = survivors.holdings();
        survivors.check_known(&state, &reports)?;
        let plan = state.plan_rebuild(
            self.host.id(),
            survivors.0.keys().copied().collect(),
            request.reason,
        );
        let plan = plan.map_err(Unrecoverable::from)?.with_reports(hosts, reports);
        state.rebuild(&plan);
        if request.accept_loss {
            let replicas = self.replicas.clone();
            let rebuilt =
                carry_out(&self.host, async move { replicas.rebuild_placement(plan).await }).await?;
            rebuilt.map_err(|error| Status::internal(error.to_string()))?;
        }
        Ok(Response::new(RecoverPlacementReply {
            from_host: self.host.id().0,
            last_change_ms: state.now_ms(),
            ..losses(&state)
        }))
    }

    async fn survivors(&self) -> Result<Survivors, Unrecoverable> {
        // Hosts that joined while this one was down are known only once they have called it.
        tokio::time::sleep(ANSWER_TIMEOUT.saturating_sub(self.host.uptime())).await;
        let mut members = self.membership.answering_members(ANSWER_TIMEOUT).await;
        members.insert(self.host.id(), self.host.address().to_owned());
        let asking = members.into_iter().map(|(host, address)| async move {
            match self.inventory_at(&address).await {
                Ok(held) => Ok((host, (address, held))),
                Err(status) => Err(Unrecoverable::Undecided(host, status.message().to_owned())),
            }
        });
        Ok(Survivors(try_join_all(asking).await?.into_iter().collect()))
    }

    async fn inventory_at(&self, address: &str) -> Result<InventoryReply, Status> {
        let control = self.host.channels().control(address);
        let mut control = control.map_err(|error| Status::unavailable(error.to_string()))?;
        let cluster_id = self.host.cluster_id().unwrap_or_default();
        let reply = tokio::time::timeout(
            ANSWER_TIMEOUT,
            control.inventory(InventoryRequest {
                cluster_id,
                unconfirmed: Vec::new(),
            }),
        )
        .await;
        Ok(reply
            .map_err(|_| Status::deadline_exceeded("no answer"))??
            .into_inner())
    }
}

/// Only a recovered shard's leader shows whether the survivor's log has split off keys, which are then still lost.
async fn confirmation_of_recovered(local: &LocalPlacement) {
    let mut changes = local.machine.changes();
    let is_pending = || {
        local
            .machine
            .state()
            .unconfirmed_shards()
            .any(|it| it.recovered_from().is_some())
    };
    while is_pending() && changes.changed().await.is_ok() {}
}

fn losses(state: &Placement) -> RecoverPlacementReply {
    RecoverPlacementReply {
        map_version: state.version(),
        hosts: super::hosts::hosts(state, false),
        shards: state
            .shards_without_majority()
            .map(|shard| lost_shard(state, shard))
            .collect(),
        ..RecoverPlacementReply::default()
    }
}

fn lost_shard(state: &Placement, shard: &Shard) -> LostShard {
    let active = shard.active.and_then(|id| state.migration(id));
    let recovery = active.filter(|migration| migration.kind == MigrationKind::Recover);
    let refusal = placement::recovery_refusal(state, shard.id).filter(|_| recovery.is_none());
    LostShard {
        shard_id: shard.id.0,
        keyspace: shard
            .keyspace
            .as_ref()
            .map(|it| it.name.clone())
            .unwrap_or_default(),
        start: shard.range.start.clone().into(),
        end: shard.range.end.clone().unwrap_or_default().into(),
        refused: refusal.map(|refusal| refusal.to_string()).unwrap_or_default(),
        migration_id: recovery.map_or(0, |migration| migration.id.0),
    }
}
