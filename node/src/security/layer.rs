//! Authenticates each request at the host's port, and applies the method table before its body is read.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine};
use godwit_http::failure::refusal;
use http::{HeaderMap, Request, Response, header};
use placement::auth::{ClusterRole, Mode};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::local_users::check_local_user;
use super::methods::{self, Need};
use super::{Actor, Connection, Denied, Event, Security};
use crate::host::Host;

/// Whose admin call a host forwards. It counts only from a host, and only for attribution.
const ACTOR_HEADER: &str = "godwit-actor-bin";
const SHARD_MAP_PATH: &str = "/godwit.v1.Kv/ShardMap";
/// etcd's gRPC services, and with `/v3` its JSON gateway, locks and elections.
const ETCD_PATH_PREFIXES: [&str; 2] = ["/etcdserverpb.", "/v3"];

pub(crate) fn pass_actor_on(metadata: &mut MetadataMap) {
    if let Some(actor) = Actor::current() {
        metadata.insert_bin(ACTOR_HEADER, MetadataValue::from_bytes(&actor.encode()));
    }
}

fn passed_actor(headers: &HeaderMap) -> Option<Actor> {
    serde_json::from_slice(&BASE64_STANDARD_NO_PAD.decode(headers.get(ACTOR_HEADER)?).ok()?).ok()
}

impl Security {
    /// Checks a call or stream against its row of the method table.
    fn admit(
        &self,
        connection: &Connection,
        actor: &Actor,
        action: &str,
        need: Option<Need>,
    ) -> Result<(), Denied> {
        if need == Some(Need::Host) {
            connection.mark_peer();
        }
        if !matches!(need, Some(Need::Host | Need::Nothing)) {
            self.require_rights(actor)?;
        }
        let rights = self.rights();
        let checked = connection
            .require_tls()
            .and_then(|()| rights.check(actor, need.ok_or(Denied::Unknown)?));
        match need.is_some_and(|need| rights.auth.mode >= need.enforced_from()) {
            true => checked.map_err(|denied| self.refuse(actor, action, denied)),
            false => self.enforce(actor, action, checked),
        }
    }
}

/// Admits a call or stream at the host's own port. Every one passes through here.
pub(crate) async fn admit_at_port(
    host: &Host,
    connection: &Connection,
    actor: &Actor,
    action: &str,
    need: Option<Need>,
) -> Result<(), Denied> {
    let security = host.security();
    security.admit(connection, actor, action, need)?;
    let rights = security.rights();
    let has_credentials = |need| match action {
        // Below this mode, its target would not refuse what these credentials do not allow.
        methods::RELAY => rights.auth.mode == Mode::Require,
        _ => connection.is_tls() && rights.check(actor, need).is_ok(),
    };
    if need.is_none_or(|need| !methods::reaches_keyspaces(action, need) || has_credentials(need)) {
        return Ok(());
    }
    let checked = check_local_user(host, connection).await;
    checked.map_err(|denied| security.refuse(actor, action, denied))
}

pub(super) async fn admit_http(
    host: &Host,
    connection: &Connection,
    headers: &HeaderMap,
    action: &str,
    role: Option<ClusterRole>,
) -> Result<(), Denied> {
    pass_gate(host, connection).await?;
    let actor = authenticate(host, connection, headers, action).await?;
    host.security().admit(
        connection,
        &actor,
        action,
        Some(role.map_or(Need::Nothing, Need::Role)),
    )
}

async fn pass_gate(host: &Host, connection: &Connection) -> Result<(), Denied> {
    match connection.is_judged(host.security().mode()) {
        true => host.security().gate.pass(connection).await,
        false => Ok(()),
    }
}

/// The user of the `authorization` header, or else the connection's principal. Bad credentials never
/// fall back on the certificate, and those in plaintext are ignored.
async fn authenticate(
    host: &Host,
    connection: &Connection,
    headers: &HeaderMap,
    action: &str,
) -> Result<Actor, Denied> {
    let actor = connection
        .begin_request()
        .map_err(|denied| host.security().refuse(&connection.anonymous(), action, denied))?;
    let Some(value) = headers.get(header::AUTHORIZATION).filter(|_| connection.is_tls()) else {
        return Ok(actor);
    };
    let text = value.to_str().unwrap_or_default();
    let (scheme, credentials) = text.rsplit_once(' ').unwrap_or(("", text));
    let user = if scheme.trim().eq_ignore_ascii_case("basic") {
        let pair = BASE64_STANDARD.decode(credentials).unwrap_or_default();
        let (name, password) = str::from_utf8(&pair)
            .ok()
            .and_then(|pair| pair.split_once(':'))
            .unwrap_or_default();
        host.log_in(&actor, None, name, password).await?
    } else {
        host.verify_token(credentials, None)
            .map_err(|denied| host.security().refuse(&actor, action, denied))?
    };
    connection.mark_authenticated();
    Ok(actor.as_user(user))
}

/// Returns whom to attribute the call to, if it is an audited one.
async fn admit_call(host: &Host, head: &mut http::request::Parts) -> Result<Option<Actor>, Denied> {
    let connection: Arc<Connection> = head.extensions.get().cloned().ok_or(Denied::Anonymous)?;
    let (security, path) = (host.security(), head.uri.path());
    let need = methods::of_path(path);
    // Hosts that start together ask each other for the map.
    let is_for_start = path == SHARD_MAP_PATH && connection.is_hosts();
    if !is_for_start && !matches!(need, Some(Need::Host | Need::JoiningHost | Need::Nothing)) {
        pass_gate(host, &connection).await?;
    }
    let actor = authenticate(host, &connection, &head.headers, path).await?;
    // Browsers speak HTTP/2 over TLS, and present their certificates for any page that asks.
    if head.headers.contains_key(header::ORIGIN) && connection.is_tls() {
        return Err(security.refuse(&actor, path, Denied::WebPage));
    }
    if ETCD_PATH_PREFIXES.iter().any(|prefix| path.starts_with(prefix)) {
        return Err(Denied::EtcdApi);
    }
    admit_at_port(host, &connection, &actor, path, need).await?;
    let audited = need.is_some_and(Need::is_audited).then(|| {
        passed_actor(&head.headers)
            .filter(|_| actor.is_host())
            .unwrap_or_else(|| actor.clone())
    });
    if let Some(actor) = audited.as_ref().filter(|_| security.mode() > Mode::Off) {
        security.record(Event::AdminCall, actor, path, &"permitted");
    }
    head.headers.remove(header::AUTHORIZATION);
    if let Some(remote) = connection.remote() {
        head.extensions.insert(remote);
    }
    head.extensions.insert(actor);
    Ok(audited)
}

/// Passes a request to `inner` if its caller may make it.
pub(crate) async fn authorize<E, F: Future<Output = Result<Response<Body>, E>>>(
    host: Host,
    request: Request<Body>,
    inner: impl FnOnce(Request<Body>) -> F,
) -> Result<Response<Body>, E> {
    let (mut head, body) = request.into_parts();
    let call = |head| inner(Request::from_parts(head, body));
    match admit_call(&host, &mut head).await {
        Ok(Some(actor)) => actor.attribute(call(head)).await,
        Ok(None) => call(head).await,
        Err(denied) => Ok(refusal(&head.headers, denied.http_status(), Status::from(denied))),
    }
}
