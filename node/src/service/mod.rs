//! What a host answers: clients ([`data`]), operators ([`admin`]), the controller ([`control`]), its peers (`raft`).

mod admin;
mod control;
mod data;
mod gate;
mod inspect;
mod load;
mod metering;
mod middle_keys;
mod middleware;
mod report;
mod reshape;
mod security;
mod usage;
mod watch;

pub(crate) use data::closure;
pub use data::commit::{CONFIRM_TIMEOUT, ELECTION_WAIT, commit_batch, turns_max};
pub(crate) use data::exchange::serve as serve_client;
pub(crate) use data::kv::KvService;
pub use data::lane::{Lane, Turn};
pub use data::record::rule_read_at;
pub use data::reply::key_value;
pub(crate) use data::reply::{home_in_map, led_elsewhere, problem, unreadable};
pub(crate) use middleware::Router;
use raft::PeerService;
use tonic::Status;
use tonic::service::Routes;

use crate::controlling::ControllerSlot;
use crate::host::Host;
use crate::node::Node;
use crate::security::sync_server;

/// Does what was asked to its end, even if whoever asked goes away. `Err`: the host's runtime ended first, or the job panicked.
async fn carry_out<T: Send + 'static>(
    host: &Host,
    job: impl Future<Output = T> + Send + 'static,
) -> Result<T, Status> {
    let done = host.env().spawn(job).await;
    done.map_err(|e| Status::internal(e.to_string()))
}

pub(crate) fn router(
    node: &Node,
    controller: &ControllerSlot,
    kv: KvService,
    extra: Routes,
    schemas: metering::Schemas,
) -> Router {
    let host = &node.host;
    let admin = admin::rpc::AdminService {
        host: host.clone(),
        replicas: node.replicas.clone(),
        membership: node.membership.clone(),
        scrubber: node.scrubber.clone(),
        alarms: node.alarms.clone(),
        controller: controller.clone(),
    };
    let control = control::ControlService::new(node);
    let routes = extra
        .add_service(PeerService::server(host.raft_slot()))
        .add_service(control.server())
        .add_service(inspect::server(host.clone(), node.alarms.clone()))
        .add_service(admin::overview::server(admin.clone()))
        .add_service(admin::rules::server(admin.clone()))
        .add_service(admin::backup::server(admin.clone()))
        .add_service(security::server(host.clone()))
        .add_service(sync_server(host.clone()))
        .add_service(kv.server())
        .add_service(data::watch::WatchService::server(host.clone()))
        .add_service(admin.server())
        .prepare();
    Router::new(host.clone(), schemas, routes)
}
