//! The connection to the cluster, and the deadline of one call.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use client::grpc::{TIMEOUT_HEADER, parse_timeout};
use client::{Client, ClientConfig, Connector};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt};
use godwit_budget::Account;
use godwit_http::failure;
use godwit_http::grpc::Messages;
use godwit_http::meter::WorkMeter;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout_at};
use tonic::{Extensions, Request, Response, Status};

use crate::error::{CallError, InvalidRequest};
use crate::proto::ReadOptions;

const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// Shards assume that no write is retried for longer.
const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// Work ends this long before the deadline at most, so that the caller learns the cause.
const REPLY_MARGIN_MAX: Duration = Duration::from_millis(50);

/// Names the zone or region of the caller.
const ORIGIN_HEADER: &str = "godwit-origin";
const QUOTED_CHARACTERS_MAX: usize = 64;

/// Callers whose clients are kept. Each has connections to the hosts that it uses.
const CLIENTS_MAX: usize = 1_024;
/// A client that was not used for this long is dropped when a new caller comes.
const CLIENT_IDLE_MAX: Duration = Duration::from_secs(60);

type Delegation = (Bytes, Arc<dyn Connector>);
/// A token, and when it expires.
type Login = BoxFuture<'static, Result<(String, u64), Status>>;
type LogIn = dyn Fn(&Extensions, String, String) -> Login + Send + Sync;
/// By caller and origin: when it last called, and its client.
type Clients = BTreeMap<Bytes, (Instant, Arc<OnceCell<Client>>)>;

/// The kinds of calls whose latency is measured. Streams and waits for locks have none.
#[derive(Debug, Clone, Copy)]
#[allow(missing_docs, reason = "named after the calls")]
pub enum CallKind {
    Get,
    Put,
    Delete,
    Scan,
    Transaction,
    GrantLease,
    KeepLease,
    RevokeLease,
    LeaseStatus,
}

/// What the services need of the host that they run on.
pub struct Backend {
    /// Settings of the SDK clients. Its own connector is used only to read the cluster version.
    pub client: ClientConfig,
    /// A key for a request's caller, and a connector that has only that caller's rights.
    pub delegate: Box<dyn Fn(&Extensions) -> Delegation + Send + Sync>,
    /// The name of a request's authenticated user.
    pub user_name: fn(&Extensions) -> Option<String>,
    /// Checks a user's name and password.
    pub log_in: Box<LogIn>,
    /// The largest request, encoded as protobuf.
    pub request_bytes_max: usize,
    /// The size of the events that are queued for one watch.
    pub watch_bytes_max: u64,
    /// Measures a call until the result is dropped.
    pub start_timer: Box<dyn Fn(CallKind) -> Box<dyn Send> + Send + Sync>,
    /// Why the host is not ready; `None` if it is.
    pub unready_reason: Box<dyn Fn() -> Option<String> + Send + Sync>,
}

/// The state that all calls share.
#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) backend: Arc<Backend>,
    clients: Arc<Mutex<Clients>>,
}

/// One call in progress.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) user_name: Option<String>,
    pub(crate) account: Account,
    pub(crate) work: WorkMeter,
    client: Client,
    deadline: Instant,
}

impl Proxy {
    pub(crate) fn new(backend: Backend) -> Self {
        Self {
            backend: Arc::new(backend),
            clients: Arc::default(),
        }
    }

    /// Runs `method` under the request's deadline. Every call, over gRPC or JSON, passes through here.
    pub(crate) async fn serve<Q, R, F: Future<Output = Result<R, CallError>>>(
        &self,
        request: Request<Q>,
        method: impl FnOnce(Call, Q) -> F,
    ) -> Result<Response<R>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        let asked = metadata
            .get(TIMEOUT_HEADER)
            .and_then(|value| parse_timeout(value.as_bytes()));
        let timeout = asked.unwrap_or(DEADLINE_DEFAULT).min(DEADLINE_MAX);
        let deadline = Instant::now() + timeout - (timeout / 20).min(REPLY_MARGIN_MAX);
        let origin = metadata.get(ORIGIN_HEADER).map(|value| value.as_bytes());
        let client = self
            .connect_from(
                origin.unwrap_or_default(),
                (self.backend.delegate)(&extensions),
                deadline,
            )
            .await?;
        let client = match godwit_http::user_id(metadata.as_ref()) {
            Some(user) => client.with_user(user),
            None => client,
        };
        // Only the caller's own deadline ends a transfer.
        let client = if asked == Some(timeout) {
            client
        } else {
            client.for_bulk()
        };
        let call = Call {
            user_name: (self.backend.user_name)(&extensions),
            account: godwit_http::meter::account_of(&extensions)?,
            work: extensions.get().cloned().unwrap_or_default(),
            client,
            deadline,
        };
        match method(call, message).await {
            Ok(response) => Ok(Response::new(response)),
            // The caller's own deadline has not passed, so it may try another host.
            Err(error) if asked != Some(timeout) => Err(self.redirected(error.into_stream_status())),
            Err(error) => Err(self.redirected(error.into())),
        }
    }

    /// Like [`Self::serve`], for a method that returns encoded responses.
    pub(crate) async fn stream<Q, F: Future<Output = Result<Messages, CallError>>>(
        &self,
        request: Request<Q>,
        method: impl FnOnce(Call, Q) -> F,
    ) -> Result<Messages, Status> {
        let (responses, proxy) = (self.serve(request, method).await?.into_inner(), self.clone());
        Ok(responses.map_err(move |status| proxy.redirected(status)).boxed())
    }

    /// A host that is not ready may be the one that is cut off.
    fn redirected(&self, status: Status) -> Status {
        failure::redirect_if(status, || (self.backend.unready_reason)().is_some())
    }

    /// Like [`Self::serve`], and measures the latency, with forwarding and retries.
    pub(crate) async fn timed<Q, R, F: Future<Output = Result<R, CallError>>>(
        &self,
        kind: CallKind,
        request: Request<Q>,
        method: impl FnOnce(Call, Q) -> F,
    ) -> Result<Response<R>, Status> {
        let _timer = (self.backend.start_timer)(kind);
        self.serve(request, method).await
    }

    /// The caller's client in the zone or region `origin`; empty: this host's.
    async fn connect_from(
        &self,
        origin: &[u8],
        caller: Delegation,
        deadline: Instant,
    ) -> Result<Client, CallError> {
        let own = self.backend.client.origin.as_str();
        let client = self.connect(caller.clone(), own, deadline).await?;
        if origin.is_empty() {
            return Ok(client);
        }
        let origin = String::from_utf8_lossy(origin);
        let zone = client.zone_in(&origin).map_err(|known| InvalidRequest::Origin {
            origin: origin.chars().take(QUOTED_CHARACTERS_MAX).collect(),
            known: known.join(", "),
        })?;
        if zone == own {
            return Ok(client);
        }
        let key = Bytes::from([&caller.0[..], &[0][..], zone.as_bytes()].concat());
        Box::pin(self.connect((key, caller.1), &zone, deadline)).await
    }

    async fn connect(
        &self,
        (caller, connector): Delegation,
        zone: &str,
        deadline: Instant,
    ) -> Result<Client, CallError> {
        let client = client_of(
            &mut self.clients.lock().expect("no panic under this lock"),
            caller,
            Instant::now(),
        );
        let connecting = client.get_or_try_init(|| async {
            match (self.backend.unready_reason)() {
                Some(reason) => Err(CallError::NotReady(reason)),
                None => Ok(Client::connect_as_proxy(ClientConfig {
                    connector,
                    origin: zone.to_owned(),
                    ..self.backend.client.clone()
                })
                .await?),
            }
        });
        timeout_at(deadline, connecting)
            .await
            .map_err(|_| CallError::NoShardMap)?
            .cloned()
    }
}

impl Call {
    /// A client whose next operation ends by the call's deadline.
    pub(crate) fn client(&self) -> Client {
        self.client.with_deadline(self.time_left())
    }

    /// A later step of a stream, with a deadline of its own.
    pub(crate) fn renewed(&self) -> Self {
        Self {
            deadline: Instant::now() + DEADLINE_DEFAULT,
            ..self.clone()
        }
    }

    /// The call, with the reads that the request's fields ask for.
    pub(crate) fn reading(
        mut self,
        options: Option<ReadOptions>,
        unconfirmed: bool,
    ) -> Result<Self, CallError> {
        self.client = crate::read_mode::reader(&self.client, options, unconfirmed)?;
        Ok(self)
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// A full cache evicts at random: if callers take turns, the least recently used is the next to call.
fn client_of(clients: &mut Clients, caller: Bytes, now: Instant) -> Arc<OnceCell<Client>> {
    if !clients.contains_key(&caller) {
        clients.retain(|_, (used, _)| now < *used + CLIENT_IDLE_MAX);
        if clients.len() >= CLIENTS_MAX
            && let Some(evicted) = clients.keys().nth(rand::random_range(0..CLIENTS_MAX)).cloned()
        {
            clients.remove(&evicted);
        }
    }
    let (used, client) = clients.entry(caller).or_insert_with(|| (now, Arc::default()));
    *used = now;
    client.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_callers_who_take_turns_keep_their_clients() {
        let (mut clients, now) = (Clients::new(), Instant::now());
        let mut call = |user: usize| client_of(&mut clients, user.to_string().into(), now);
        let first = Vec::from_iter((0..1_100).map(&mut call));
        let kept = (0..1_100)
            .filter(|&user| Arc::ptr_eq(&first[user], &call(user)))
            .count();
        assert!(kept > 550, "{kept}");
        assert_eq!(clients.len(), CLIENTS_MAX);
        client_of(&mut clients, "late".into(), now + CLIENT_IDLE_MAX);
        assert_eq!(clients.len(), 1);
    }
}
