//! The progress of copies, which only the controller knows.

use std::collections::BTreeMap;
use std::time::Duration;

use client::proto::admin_client::AdminClient;
use client::proto::{CopyProgress, MigrationsRequest};
use placement::{Migration, MigrationState};
use tonic::Request;

use super::rpc::{AdminService, passed_on};

/// Migrations are listed without their progress if the controller takes longer, beside two round trips.
const CONTROLLER_TIMEOUT: Duration = Duration::from_millis(750);

impl AdminService {
    /// By migration id. `None` if the controller does not answer.
    pub(super) async fn copies<T: prost::Message>(
        &self,
        request: Request<T>,
    ) -> Option<BTreeMap<u64, CopyProgress>> {
        let learner = |it: &Migration| {
            (it.state == MigrationState::CatchingUp).then_some((it.id.0, it.shard, it.dst?.replica))
        };
        let learners = self
            .look(|state| Vec::from_iter(state.active_migrations().filter_map(learner)))
            .ok()?;
        let controller = self.controller.current();
        if controller.is_some() || learners.is_empty() {
            let known =
                |(id, shard, replica)| Some((id, controller.as_ref()?.copy_progress(shard, replica)?));
            return Some(learners.into_iter().filter_map(known).collect());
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
        Some(
            migrations
                .filter_map(|it| Some((it.migration_id, it.copy?)))
                .collect(),
        )
    }
}
