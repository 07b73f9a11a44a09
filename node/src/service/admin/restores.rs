//! Beginning, ending and listing restores.

use std::time::Duration;

use client::proto::admin_client::AdminClient;
use client::proto::{
    BeginRestoreReply, BeginRestoreRequest, KeyRun, RestoresReply, StatusRequest, UnfinishedRestore,
};
use futures_util::future::join_all;
use placement::{Accepted, Command, KeyRange, Placement, Refusal, Restore, RestoreChange};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::rpc::AdminService;
use crate::host::Host;
use crate::security::{ChangeError, await_version};

/// For the hosts to learn of a change. One that does not is still safe; see `data::closure`.
const HOSTS_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_PAUSE: Duration = Duration::from_millis(20);

pub(super) fn begin(request: BeginRestoreRequest) -> RestoreChange {
    let range = |KeyRun { start, end }| KeyRange {
        start: start.to_vec(),
        end: (!end.is_empty()).then(|| end.to_vec()),
    };
    RestoreChange::Begin {
        restore: Restore {
            backup: request.backup_id,
            ranges: request.ranges.into_iter().map(range).collect(),
            keyspaces: (!request.all_keyspaces).then(|| request.keyspaces.into_iter().collect()),
            was_empty: request.was_empty,
        },
        is_exact: request.is_exact,
    }
}

pub(super) fn list(state: &Placement) -> RestoresReply {
    let run = |range: &KeyRange| KeyRun {
        start: range.start.clone().into(),
        end: range.end.clone().unwrap_or_default().into(),
    };
    let restores = state
        .restores()
        .unfinished
        .iter()
        .map(|(id, restore)| UnfinishedRestore {
            id: *id,
            backup_id: restore.backup.clone(),
            was_empty: restore.was_empty,
            all_keyspaces: restore.keyspaces.is_none(),
            ranges: restore.ranges.iter().map(run).collect(),
        });
    RestoresReply {
        restores: restores.collect(),
    }
}

impl AdminService {
    /// Returns once the hosts that answer know of the change.
    pub(super) async fn change_restore(&self, change: RestoreChange) -> Result<BeginRestoreReply, Status> {
        let (host, now_ms) = (&self.host, self.host.now_ms());
        let command = Command::ChangeRestore { change, now_ms };
        let refused = |refusal: Refusal| Status::failed_precondition(refusal.to_string());
        await_version(host, command.version_required())
            .await
            .map_err(refused)?;
        let response = host.propose(&command).await.map_err(ChangeError::from)?;
        let Accepted::RestoreChanged { version, replaced } = response.into_result().map_err(refused)? else {
            return Ok(BeginRestoreReply::default());
        };
        await_maps(host, version).await;
        Ok(BeginRestoreReply {
            id: version,
            replaced,
        })
    }
}

/// Waits briefly until the hosts that answer have this version of the map.
pub(super) async fn await_maps(host: &Host, version: u64) {
    let addresses = Vec::from_iter(host.map().hosts.values().map(|member| member.address.clone()));
    let waits = Vec::from_iter(addresses.iter().map(|address| await_map(host, address, version)));
    drop(timeout(HOSTS_TIMEOUT, join_all(waits)).await);
}

async fn await_map(host: &Host, address: &str, version: u64) -> Option<()> {
    let mut admin = AdminClient::new(host.channels().channel(address).ok()?);
    while admin
        .status(StatusRequest {})
        .await
        .ok()?
        .into_inner()
        .map_version
        < version
    {
        sleep(POLL_PAUSE).await;
    }
    Some(())
}
