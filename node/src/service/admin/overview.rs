//! The overview service, from which the web console reads.

use std::collections::BTreeMap;
use std::time::Duration;

use client::proto::admin_server::Admin;
use client::proto::overview_server::{Overview, OverviewServer};
use client::proto::{
    AccessCount, AccessCountsReply, AccessCountsRequest, KeyspaceShard, MigrationProgress, MigrationStatus,
    MigrationStep, ModelsRequest, PlacementViewReply, PlacementViewRequest, RecentEvent, StatusRequest,
};
use godwit_control::profiler::Profiler;
use placement::{EventKind, KeyRange, Migration, MigrationState, Origin, Placement, REACTIVE_POLICY};
use tonic::{Request, Response, Status};

use super::masking::viewer_of;
use super::rpc::{AdminService, history_event, migration_status, shard_status};
use super::{hosts, models, rules, trust};

const QUORUM_TIMEOUT: Duration = Duration::from_secs(1);
/// Clients choose the names.
const ZONE_BYTES_MAX: usize = 64;
const MIGRATIONS_MAX: usize = 50;
const FOLLOWED_MAX: usize = 10;
const EVENTS_MAX: usize = 30;

pub(in crate::service) fn server(admin: AdminService) -> OverviewServer<AdminService> {
    OverviewServer::new(admin)
}

#[godwit_rpc::service]
impl Overview for AdminService {
    async fn placement_view(
        &self,
        request: Request<PlacementViewRequest>,
    ) -> Result<Response<PlacementViewReply>, Status> {
        let local = self.host.placement();
        let local =
            local.ok_or_else(|| Status::unavailable("this host has no replica of the placement group"))?;
        let actor = viewer_of(&request);
        let confirmation = tokio::time::timeout(QUORUM_TIMEOUT, local.group.read_index_here());
        let (confirmation, progress) = tokio::join!(confirmation, self.progress(request));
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
            keyspaces: keyspaces(state),
            migrations: migrations(state),
            followed: followed(state),
            rules: Some(rules::in_force(state)),
            events: events(state),
            trust: Some(trust::told(state, MIGRATIONS_MAX as u32)),
            models: Some(models::told(state, &ModelsRequest::default())),
        })?;
        let progress = progress.unwrap_or_default();
        for status in view.migrations.iter_mut().filter_map(|it| it.status.as_mut()) {
            progress.add_to(status);
        }
        view.shards.sort_by(|a, b| a.start.cmp(&b.start));
        self.mask_shards(&actor, &mut view.shards);
        Ok(Response::new(view))
    }

    async fn access_counts(
        &self,
        _request: Request<AccessCountsRequest>,
    ) -> Result<Response<AccessCountsReply>, Status> {
        // Shortened names may be equal, and callers subtract rows by their names.
        let mut sums = BTreeMap::<(u64, String), u64>::new();
        for (shard, zone, totals) in self.host.profiler().into_iter().flat_map(Profiler::totals) {
            let name = zone.0[..zone.0.floor_char_boundary(ZONE_BYTES_MAX)].to_owned();
            *sums.entry((shard.0, name)).or_default() += totals.accesses();
        }
        let counts = Vec::from_iter(sums.into_iter().map(|((shard_id, zone), accesses)| AccessCount {
            shard_id,
            zone,
            accesses,
        }));
        Ok(Response::new(AccessCountsReply { counts }))
    }
}

pub(super) fn keyspaces(state: &Placement) -> Vec<KeyspaceShard> {
    Vec::from_iter(state.keyspaces().map(|(shard, keyspace)| KeyspaceShard {
        name: keyspace.name.clone(),
        shard: Some(shard_status(state, shard)),
    }))
}

fn events(state: &Placement) -> Vec<RecentEvent> {
    const ROUTINE: [EventKind; 10] = [
        EventKind::AffinitiesRecorded,
        EventKind::GainMeasured,
        EventKind::HomeObserved,
        EventKind::Proposed,
        EventKind::Shadowed,
        EventKind::ShardReady,
        EventKind::ShardsCreated,
        EventKind::Step,
        EventKind::TombstoneAcked,
        EventKind::WindowClosed,
    ];
    let notable = state
        .history()
        .events()
        .rev()
        .filter(|event| !ROUTINE.contains(&event.what));
    Vec::from_iter(notable.take(EVENTS_MAX).map(|event| RecentEvent {
        event: Some(history_event(event)),
        host_id: event.host.map_or(0, |host| host.0),
    }))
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

/// A replica's move that takes the home along is followed by a home move of its own.
fn followed(state: &Placement) -> Vec<MigrationStatus> {
    let has_followed = |migration: &&Migration| {
        let is_for_clients = migration.origin == Origin::Model || migration.reasons.policy == REACTIVE_POLICY;
        let has_moved = migration
            .before
            .as_ref()
            .zip(migration.dst)
            .is_some_and(|(before, to)| before.home != to.host);
        is_for_clients && has_moved && migration.kind.moves_home() && migration.state == MigrationState::Done
    };
    let newest_first = state.migrations().values().rev();
    newest_first
        .filter(has_followed)
        .take(FOLLOWED_MAX)
        .map(status_with_source)
        .collect()
}

/// The log has the earlier home only of the moves that it measures.
fn status_with_source(migration: &Migration) -> MigrationStatus {
    let mut status = migration_status(migration);
    if let Some(before) = migration.before.as_ref().filter(|_| migration.kind.moves_home()) {
        status.from_host = before.home.0;
    }
    status
}

fn progress(migration: &Migration) -> MigrationProgress {
    let steps = migration.steps.iter().map(|step| MigrationStep {
        state: format!("{:?}", step.state),
        at_ms: step.at_ms,
    });
    MigrationProgress {
        status: Some(status_with_source(migration)),
        steps: steps.collect(),
        predicted_gain_micros: migration.reasons.gain_micros,
    }
}
