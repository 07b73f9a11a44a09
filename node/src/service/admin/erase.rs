//! Orders an erasure on every host, and collects its progress. It needs no controller.
//!
//! Replicas move while the hosts are asked, so all count as done only if they say so twice in a row: then there was a
//! moment at which all were.

use std::time::Duration;

use client::proto::{EraseReply, ErasureState, HostErasure};
use futures_util::future::join_all;
use godwit_control::proto::{EraseOrder, EraseProgress};
use placement::{HostId, HostState, Keyspace, Placement};
use tonic::Status;

use super::rpc::AdminService;
use crate::host::Host;

const HOST_TIMEOUT: Duration = Duration::from_secs(2);
const REMAINS: &str = "names of keys remain in the audit log and in present and former shard boundaries. Backups, exports \
                       and the disks of hosts that have left the cluster keep all that they hold";

struct Member {
    id: u64,
    address: String,
    /// It has yet to destroy a replica of a dropped keyspace, whose keys all look live.
    has_dropped_keyspace: bool,
    /// The staging keyspaces that it holds. No deletion in their targets reaches them.
    copies: Vec<String>,
}

/// The caller has caught up with the placement group since `began`, or tried to.
pub(super) async fn erase(admin: &AdminService, id: u64, began: Duration) -> Result<EraseReply, Status> {
    let (host, members) = (&admin.host, admin.look(members)?);
    // An empty list would read as a success.
    if members.is_empty() {
        return Err(Status::unavailable("this host does not know the cluster yet"));
    }
    let is_stale = host.quorums().was_placement_stale_since(began);
    let round = || {
        join_all(Vec::from_iter(
            members.iter().map(|member| ask(host, member, id, is_stale)),
        ))
    };
    let mut hosts = round().await;
    if hosts.iter().all(|it| it.state() == ErasureState::Done) {
        hosts = round().await;
    }
    let remains = REMAINS.to_owned();
    Ok(EraseReply { hosts, remains })
}

fn members(state: &Placement) -> Vec<Member> {
    let hosts = state
        .hosts()
        .values()
        .filter(|host| host.state != HostState::Removed);
    let members = hosts.map(|host| Member {
        id: host.id.0,
        address: host.address.clone(),
        has_dropped_keyspace: state.has_dropped_keyspace_on(host.id),
        copies: copies_on(state, host.id),
    });
    members.collect()
}

fn copies_on(state: &Placement, host: HostId) -> Vec<String> {
    let copies = state.keyspaces().filter(|(shard, keyspace)| {
        keyspace.name.ends_with(Keyspace::STAGING_SUFFIX) && shard.replica_on(host).is_some()
    });
    copies.map(|(_, keyspace)| keyspace.name.clone()).collect()
}

fn unfinished(copies: &[String]) -> String {
    format!(
        "the copy of an unfinished import or restore may hold deleted data; finish that, or run `godwit keyspace drop` \
         for {}",
        copies.join(", ")
    )
}

async fn ask(host: &Host, member: &Member, id: u64, is_stale: bool) -> HostErasure {
    use ErasureState::{Done, Failed, Running, Unreached};
    let (state, reason) = match order(host, member.id, &member.address, id).await {
        Ok(progress) if !progress.has_ended => (Running, progress.wait),
        Ok(_) if is_stale => (
            Failed,
            "the placement group has no quorum, so hosts may be missing".to_owned(),
        ),
        Ok(_) if member.has_dropped_keyspace => (Running, "deleting a dropped keyspace".to_owned()),
        Ok(progress) if !progress.failure.is_empty() => (Failed, progress.failure),
        Ok(_) if !member.copies.is_empty() => (Failed, unfinished(&member.copies)),
        Ok(_) => (Done, String::new()),
        Err(status) => (Unreached, status.message().to_owned()),
    };
    HostErasure {
        host_id: member.id,
        address: member.address.clone(),
        state: state.into(),
        reason,
    }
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
