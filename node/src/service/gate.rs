//! Middleware that applies the connection limit by service, and marks operators' answers that may be stale.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use client::AdminClient;
use godwit_budget::Account;
use godwit_http::{TEXT, failure, response};
use godwit_net::{Rank, TooManyConnections};
use http::{Extensions, HeaderValue, Request, Response, StatusCode};
use tonic::Code;
use tonic::body::Body;
use tonic::service::Routes;
use tower::ServiceExt;

use crate::host::Host;
use crate::security::Connection;

/// Path prefixes that are served beyond the connection limit.
const EXEMPT: [(&str, Rank); 12] = [
    ("/godwit.peer.", Rank::Peer),
    ("/godwit.control.", Rank::Peer),
    ("/godwit.v1.Admin/", Rank::Operator),
    ("/godwit.v1.BackupAdmin/", Rank::Operator),
    ("/godwit.v1.PlacementAdmin/", Rank::Operator),
    ("/godwit.v1.Overview/", Rank::Operator),
    ("/godwit.v1.Inspect/", Rank::Operator),
    ("/godwit.v1.Security/", Rank::Operator),
    ("/godwit.keyspace.", Rank::Operator),
    ("/grpc.health.", Rank::Operator),
    ("/grpc.reflection.", Rank::Client),
    ("/godwit.v1.Kv/ShardMap", Rank::Client),
];

/// Serves a request of a connection that [`Host::connections`] counts.
pub(super) async fn serve(host: &Host, request: Request<Body>, routes: Routes) -> Result<Response<Body>, !> {
    let path = request.uri().path();
    let exempt = EXEMPT
        .into_iter()
        .find_map(|(prefix, rank)| path.starts_with(prefix).then_some(rank));
    if let Err(full) = admit(host, request.extensions(), exempt) {
        return Ok(refusal(&request, full));
    }
    let began = (exempt == Some(Rank::Operator)).then(|| host.uptime());
    let mut response = routes.oneshot(request).await?;
    if began.is_some_and(|began| host.quorums().was_placement_stale_since(began)) {
        response
            .headers_mut()
            .insert(AdminClient::STALE_METADATA, HeaderValue::from_static("true"));
    }
    Ok(response)
}

fn admit(host: &Host, extensions: &Extensions, exempt: Option<Rank>) -> Result<(), TooManyConnections> {
    let Some(&remote) = extensions.get::<SocketAddr>() else {
        return Ok(());
    };
    let connection = extensions.get::<Arc<Connection>>();
    if let Some(rank) = exempt {
        host.connections().raise(remote, rank);
        if let Some(connection) = connection.filter(|_| rank == Rank::Peer) {
            connection.is_forwarder.store(true, SeqCst);
        }
        return Ok(());
    }
    match connection.zip(extensions.get::<Account>()) {
        Some((connection, account)) => connection.admit_client(host, remote, account),
        None => host.connections().leave_reserve(remote),
    }
}

fn refusal(request: &Request<Body>, full: TooManyConnections) -> Response<Body> {
    let is_gateway = request
        .uri()
        .path()
        .starts_with(super::middleware::GATEWAY_PREFIX);
    if is_gateway || godwit_http::meter::is_grpc(request.headers()) {
        let status = failure::Reason::NoMemory.status(Code::ResourceExhausted, full.to_string());
        return failure::refusal(request.headers(), StatusCode::SERVICE_UNAVAILABLE, status);
    }
    response(StatusCode::SERVICE_UNAVAILABLE, TEXT, full.to_string())
}
