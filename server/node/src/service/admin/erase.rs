//! Orders an erasure on every host, and collects its progress. It needs no controller.

use std::time::Duration;

use client::proto::{EraseReply, ErasureState, HostErasure};
use futures_util::future::join_all;
use tonic::{Code, Status};

use crate::control::{EraseOrder, EraseProgress};
use crate::host::Host;

const HOST_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn erase(host: &Host, id: u64) -> Result<EraseReply, Status> {
    let map = host.map();
    // An empty list would read as a success.
    if map.hosts.is_empty() {
        return Err(Status::unavailable("this host does not know the cluster yet"));
    }
    let erasures = map
        .hosts
        .iter()
        .map(|(&placement::HostId(host_id), member)| async move {
            let (state, reason) = match order(host, host_id, &member.address, id).await {
                Ok(progress) if !progress.has_ended => (ErasureState::Running, String::new()),
                Ok(progress) if progress.failure.is_empty() => (ErasureState::Done, String::new()),
                Ok(progress) => (ErasureState::Failed, progress.failure),
                Err(status) if status.code() == Code::Unimplemented => (
                    ErasureState::Failed,
                    "its release cannot erase; upgrade it".to_owned(),
                ),
                Err(status) => (ErasureState::Unreached, status.message().to_owned()),
            };
            HostErasure {
                host_id,
                address: member.address.clone(),
                state: state.into(),
                reason,
            }
        });
    Ok(EraseReply {
        hosts: join_all(Vec::from_iter(erasures)).await,
    })
}

async fn order(host: &Host, to_host: u64, address: &str, id: u64) -> Result<EraseProgress, Status> {
    let control = host.channels().control(address);
    let mut control = control.map_err(|error| Status::unavailable(error.to_string()))?;
    let order = EraseOrder {
        cluster_id: host.cluster_id().unwrap_or_default(),
        to_host,
        id,
    };
    let reply = tokio::time::timeout(HOST_TIMEOUT, control.erase(order)).await;
    Ok(reply
        .map_err(|_| Status::unavailable("it does not answer"))??
        .into_inner())
}
