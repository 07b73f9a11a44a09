//! Passes the calls at the host's port through the memory budget, except those between hosts.

use std::sync::Arc;

use godwit_budget::Stage;
use godwit_http::Response;
use godwit_http::cost::Schema;
use godwit_http::failure::refusal;
use godwit_http::gateway::http_status;
use godwit_http::meter::{Encoding, Meter};
use http::Request;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;

use super::data::frames::SCHEMA;
use super::gate;
use super::middleware::GATEWAY_PREFIX;
use crate::host::Host;
use crate::security::{Actor, Connection};

const PEER_PREFIXES: [&str; 2] = ["/godwit.peer.", "/godwit.control."];
const NATIVE_PREFIX: &str = "/godwit.v1.";

/// Those of the front ends' services.
pub(super) type Schemas = Arc<[&'static Schema]>;

/// Serves an authorized request, which gets its [`Account`](godwit_budget::Account) as an extension.
pub(super) async fn serve(
    host: Host,
    schemas: Schemas,
    mut request: Request<Body>,
    routes: Routes,
) -> Result<Response, !> {
    let path = request.uri().path();
    let is_peer = PEER_PREFIXES.iter().any(|prefix| path.starts_with(prefix));
    let Some(connection) = request.extensions().get::<Arc<Connection>>().filter(|_| !is_peer) else {
        return gate::serve(&host, request, routes).await;
    };
    let account = connection.account(&host, &Actor::of(request.extensions()).principal.to_string());
    let (encoding, stage) = match path {
        _ if path.starts_with(GATEWAY_PREFIX) => (Encoding::Json, Stage::Response),
        _ if path.starts_with(NATIVE_PREFIX) => (Encoding::Grpc(SCHEMA.shape(path)), Stage::Reply),
        _ => (
            Encoding::Grpc(schemas.iter().find_map(|schema| schema.shape(path))),
            Stage::Response,
        ),
    };
    request.extensions_mut().insert(account.clone());
    Ok(
        match Meter::admit(account, encoding, &mut request).map_err(Status::from) {
            Ok(meter) => meter.respond(stage, gate::serve(&host, request, routes).await?),
            Err(status) => refusal(request.headers(), http_status(status.code()), status),
        },
    )
}
