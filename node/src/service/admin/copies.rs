//! The progress of copies and what migrations wait for, which only the controller knows.

use std::collections::BTreeMap;
use std::time::Duration;

use client::proto::admin_client::AdminClient;
use client::proto::{CopyProgress, MigrationStatus, MigrationsRequest};
use placement::{Migration, MigrationState};
use tonic::Request;

use super::rpc::{AdminService, passed_on};

/// Migrations are listed without their progress if the controller takes longer, beside two round trips.
const CONTROLLER_TIMEOUT: Duration = Duration::from_millis(750);

/// By migration id.
#[derive(Default)]
pub(super) struct Progress(BTreeMap<u64, (Option<CopyProgress>, String)>);

impl Progress {
    pub(super) fn add_to(&self, status: &mut MigrationStatus) {
        if let Some(known) = self.0.get(&status.migration_id).filter(|_| status.ended_ms == 0) {
            (status.copy, status.waits_for) = known.clone();
        }
    }
}

impl AdminService {
    /// `None` if the controller does not answer.
    pub(super) async fn progress<T: prost::Message>(&self, request: Request<T>) -> Option<Progress> {
        let subject = |it: &Migration| {
            let learner = it.dst.filter(|_| it.state == MigrationState::CatchingUp);
            (it.id, it.shard, learner)
        };
        let active = self
            .look(|state| Vec::from_iter(state.active_migrations().map(subject)))
            .ok()?;
        if let Some(controller) = self.controller.current() {
            let known = active.into_iter().map(|(id, shard, learner)| {
                let copy = learner.and_then(|it| controller.copy_progress(shard, it.replica));
                (id.0, (copy, controller.waits_for(id).unwrap_or_default()))
            });
            return Some(Progress(known.collect()));
        }
        if active.is_empty() {
            return Some(Progress::default());
        }
        let mut admin = AdminClient::new(self.leader(&request).ok()?);
        let active = passed_on(request.map(|_| MigrationsRequest {
            include_ended: false,
            limit: u32::MAX,
        }));
        let limit = CONTROLLER_TIMEOUT + self.host.longest_round_trip() * 2;
        let reply = tokio::time::timeout(limit, admin.migrations(active))
            .await
            .ok()?
            .ok()?;
        let migrations = reply.into_inner().migrations.into_iter();
        Some(Progress(
            migrations
                .map(|it| (it.migration_id, (it.copy, it.waits_for)))
                .collect(),
        ))
    }
}
