//! Admission, and the unary calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use godwit_budget::Account;
use godwit_node::security::Actor;
use http::HeaderMap;
use placement::auth::Mode;
use prost::Message;
use storage::shard::keyspace::{leaves, validate};
use tokio::time::timeout;
use tonic::Status;

use super::{Access, Messages};
use crate::codec::{decode, encode};
use crate::error::Error;
use crate::front::Binding;
use crate::limits::Limits;
use crate::metrics::Observation;
use crate::pb::{self, command::Write, request_op::Request as Op};
use crate::proto::{Answer, Empty, forwarded::Call};
use crate::rpc::Request;
use crate::store::Store;
use crate::{Endpoint, Method, home};

/// How long a call that requires a leader waits to learn whether an outage is over.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// A client of one keyspace, for the duration of a call.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(super) store: Arc<Store>,
    pub(super) access: Arc<Access>,
    pub(super) requires_leader: bool,
    pub(crate) limits: Limits,
    /// The application's user, for access statistics; empty if the client names none.
    user_id: String,
}

impl Caller {
    /// A client of a listener, by its request's headers.
    pub(crate) async fn identify(
        binding: &Binding,
        access: Access,
        method: Method,
        headers: &HeaderMap,
    ) -> Result<Self, Error> {
        Self::check_headers(binding, access, method, headers)
            .await
            .inspect_err(|error| {
                if let Some(store) = binding.existing() {
                    Observation::begin(store, method).fail(error);
                }
            })
    }

    async fn check_headers(
        binding: &Binding,
        access: Access,
        method: Method,
        headers: &HeaderMap,
    ) -> Result<Self, Error> {
        // Its error comes second, so that it does not show strangers which keyspaces exist.
        let store = binding.store(&access).await;
        // Before any message is read. etcd's clients expect each watch to be refused by itself, which is too
        // much work for a stranger in a secure cluster.
        let is_open = method == Method::Authenticate
            || method == Method::Watch && access.host.security().mode() < Mode::Require;
        match is_open {
            true => access.check_listener(&access.host.security().rights())?,
            false => access.require_user(method.names().1)?,
        }
        let required = headers
            .get("hasleader")
            .or_else(|| headers.get("grpc-metadata-hasleader"));
        let store = store?;
        let caller = Self {
            limits: store.limits()?,
            store,
            access: Arc::new(access),
            requires_leader: required.is_some_and(|value| value == "true"),
            user_id: godwit_http::user_id(headers).unwrap_or_default().to_owned(),
        };
        if caller.requires_leader && *caller.store.is_leaderless.borrow() {
            // In a task, so that a slow success still ends the outage for later calls.
            let store = caller.store.clone();
            let probe = tokio::spawn(async move { store.call(&Call::Bounds(Empty {})).await });
            timeout(PROBE_TIMEOUT, probe)
                .await
                .ok()
                .and_then(Result::ok)
                .ok_or(Error::NoLeader)??;
        }
        Ok(caller)
    }

    /// A client of the admin service.
    pub(crate) fn operator(store: Arc<Store>, actor: Actor, account: Account) -> Result<Self, Error> {
        let name = store.in_map(|keyspace| keyspace.settings.name.clone())?;
        Ok(Self {
            access: Arc::new(Access::of_operator(&store.front.host, name, actor, account)),
            limits: store.limits()?,
            store,
            requires_leader: false,
            user_id: String::new(),
        })
    }

    /// Starts a client's call, and counts it.
    pub(crate) async fn serve(self, method: Method, requests: Messages) -> Result<Messages, Error> {
        let observation = Observation::begin(self.store.clone(), method);
        let opened = self.open(method, observation.requests(requests)).await;
        observation.responses(opened)
    }

    /// The only way from a message to a [`Request`], and so the place for authorization. Every message of every
    /// protocol and stream passes it, as do the requests that locks and elections make for a caller.
    pub(super) fn admit(&self, method: Method, message: Bytes) -> Result<Request, Error> {
        let request = method.decode(message)?;
        self.access.authorize(method.names().1, &request)?;
        Ok(request)
    }

    /// Answers one message with one.
    pub(crate) async fn answer(&self, method: Method, message: Bytes) -> Result<Bytes, Error> {
        let mut call = match self.admit(method, message)? {
            Request::Range(range) => self.route(Op::RequestRange(range))?,
            Request::Put(put) => self.route(Op::RequestPut(put))?,
            Request::DeleteRange(delete) => self.route(Op::RequestDeleteRange(delete))?,
            Request::Txn(txn) => self.route(Op::RequestTxn(txn))?,
            Request::Compact(compact) => Call::write(Write::Compact(compact)),
            Request::LeaseGrant(grant) => Call::write(Write::Grant(self.with_id(grant))),
            Request::LeaseRevoke(revoke) => Call::write(Write::Revoke(revoke)),
            Request::LeaseKeepAlive(renew) => Call::write(Write::Renew(renew)),
            Request::LeaseTimeToLive(request) => Call::TimeToLive(request),
            Request::LeaseLeases(_) => Call::Leases(Empty {}),
            composite => return self.compose(composite).await,
        };
        if let Call::Write(command) = &mut call {
            self.access.confine(command)?;
        }
        let proposal = matches!(call, Call::Write(_)).then(|| self.store.metrics.propose());
        let outcome = self
            .store
            .call_for(&self.access.account, &self.user_id, &call)
            .await;
        if let Some(proposal) = proposal {
            proposal.end(outcome.as_ref().err());
        }
        let answer = outcome.inspect_err(|error| {
            if error.code() == tonic::Code::PermissionDenied {
                self.access.record_refusal(method.names().1, error);
            }
        })?;
        if let Call::TimeToLive(_) = call {
            self.access.authorize_listing(&decode(answer.body.clone())?)?;
        }
        Ok(self.with_header(answer))
    }

    /// Answers what is more than one call to the home. Boxed, because it calls [`Self::answer`] in turn.
    fn compose(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Error>> {
        let composed = async move {
            Ok(match request {
                Request::Lock(request) => encode(&self.lock(request).await?),
                Request::Unlock(request) => encode(&self.unlock(request).await?),
                Request::Campaign(request) => encode(&self.campaign(request).await?),
                Request::Proclaim(request) => encode(&self.proclaim(request).await?),
                Request::Leader(request) => encode(&self.leader(request).await?),
                Request::Resign(request) => encode(&self.resign(request).await?),
                Request::MemberList(_) => encode(&self.members().await?),
                Request::Status(_) => encode(&self.status().await?),
                Request::Alarm(request) => encode(&self.alarm(request).await?),
                Request::MoveLeader(request) => encode(&self.move_leader(request).await?),
                Request::Defragment(_) => home::defragment(&self.store).await.map(|()| Bytes::new())?,
                Request::HashKV(request) => encode(&self.hash(request).await?),
                Request::Hash(_) => {
                    let pb::HashKvResponse { header, hash, .. } = self.hash(Default::default()).await?;
                    encode(&pb::HashResponse { header, hash })
                }
                other => self.auth(other).await?,
            })
        };
        composed.boxed()
    }

    /// Only a request that may write goes through the log.
    fn route(&self, request: Op) -> Result<Call, Error> {
        let op = pb::RequestOp {
            request: Some(request),
        };
        validate(&op, self.limits.operations_max)?;
        if leaves(&op).any(|leaf| !matches!(leaf, Op::RequestRange(_))) {
            return match op.encoded_len() <= self.limits.write_bytes_max {
                true => Ok(Call::write(Write::Op(op))),
                false => Err(Error::TooLarge),
            };
        }
        let is_serializable = |leaf: &Op| matches!(leaf, Op::RequestRange(range) if range.serializable);
        let may_be_stale = leaves(&op).next().is_some() && leaves(&op).all(is_serializable);
        Ok(match may_be_stale {
            true => self.store.serializable_read(op),
            false => Call::Read(op),
        })
    }

    /// A chosen id is positive and has 16 hexadecimal digits, so that clients all print it alike.
    fn with_id(&self, mut grant: pb::LeaseGrantRequest) -> pb::LeaseGrantRequest {
        if grant.id == 0 {
            grant.id = (self.store.front.host.env().context.next_u64() >> 2 | 1 << 62).cast_signed();
        }
        grant
    }

    /// The header is field 1 of every response, and concatenated protobuf messages merge.
    fn with_header(&self, answer: Answer) -> Bytes {
        let header = pb::CompactionResponse {
            header: self.store.header(answer.revision),
        };
        [&header.encode_to_vec()[..], &answer.body].concat().into()
    }

    pub(super) async fn ask<M: Message + Default>(&self, call: Call) -> Result<M, Error> {
        decode(self.with_header(self.store.call(&call).await?))
    }
}

impl Endpoint for Caller {
    async fn unary(&self, method: Method, request: Bytes) -> Result<Bytes, Status> {
        Ok(Box::pin(self.answer(method, request)).await?)
    }
}
