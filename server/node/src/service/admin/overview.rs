//! The overview service, from which the web console reads.

use std::time::Duration;

use client::proto::admin_server::Admin;
use client::proto::overview_server::{Overview, OverviewServer};
use client::proto::{
    AccessCount, AccessCountsReply, AccessCountsRequest, MigrationProgress, MigrationStep, ModelsRequest,
    PlacementViewReply, PlacementViewRequest, StatusRequest,
};
use placement::{KeyRange, Migration, Placement};
use tonic::{Request, Response, Status};

use super::rpc::{AdminService, migration_status, shard_status};
use super::{hosts, models, trust};
use crate::host::Host;

const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
const MIGRATIONS_MAX: usize = 50;

pub(in crate::service) fn server(host: Host) -> OverviewServer<AdminService> {
    OverviewServer::new(AdminService { host })
}

#[tonic::async_trait]
impl Overview for AdminService {
    async fn placement_view(
        &self,
        _request: Request<PlacementViewRequest>,
    ) -> Result<Response<PlacementViewReply>, Status> {
        let local = self.host.placement();
        let local =
            local.ok_or_else(|| Status::unavailable("this host has no replica of the placement group"))?;
        let confirmation = tokio::time::timeout(QUORUM_TIMEOUT, local.group.read_index_here()).await;
        let status = Admin::status(self, Request::new(StatusRequest {})).await?;
        let mut view = self.look(|state| PlacementViewReply {
            confirmed: matches!(confirmation, Ok(Ok(()))),
            status: Some(status.into_inner()),
            hosts: hosts::hosts(state, false),
            shards: state
                .data_shards()
                .filter(|shard| shard.range != KeyRange::empty())
                .map(|shard| shard_status(state, shard))
                .collect(),
            migrations: migrations(state),
            trust: Some(trust::told(state, MIGRATIONS_MAX as u32)),
            models: Some(models::told(state, &ModelsRequest::default())),
        })?;
        view.shards.sort_by(|a, b| a.start.cmp(&b.start));
        Ok(Response::new(view))
    }

    async fn access_counts(
        &self,
        _request: Request<AccessCountsRequest>,
    ) -> Result<Response<AccessCountsReply>, Status> {
        let mut counts = Vec::new();
        for local in self.host.shards() {
            let shard_id = local.group.id().0;
            for (zone, accesses) in local.lanes.origins.by_origin() {
                counts.push(AccessCount {
                    shard_id,
                    zone,
                    accesses,
                });
            }
        }
        Ok(Response::new(AccessCountsReply { counts }))
    }
}

fn migrations(state: &Placement) -> Vec<MigrationProgress> {
    let ended = state
        .migrations()
        .values()
        .rev()
        .filter(|migration| migration.state.is_terminal());
    state
        .active_migrations()
        .chain(ended)
        .take(MIGRATIONS_MAX)
        .map(progress)
        .collect()
}

fn progress(migration: &Migration) -> MigrationProgress {
    let steps = migration.steps.iter().map(|step| MigrationStep {
        state: format!("{:?}", step.state),
        at_ms: step.at_ms,
    });
    MigrationProgress {
        status: Some(migration_status(migration)),
        steps: steps.collect(),
        predicted_gain_micros: migration.reasons.gain_micros,
    }
}
