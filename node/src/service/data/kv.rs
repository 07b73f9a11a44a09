//! The key-value service: the unary call and the shard map. The SDK's stream is served by [`exchange`](super::exchange).

use client::grpc::{
    ACTIVE_VERSION_HEADER, ANNOUNCED_VERSION_HEADER, HOST_ID_HEADER, MAP_SINCE_HEADER, TIMEOUT_HEADER,
    UNIX_MS_HEADER, fit_message, parse_timeout,
};
use client::proto::kv_server::{Kv, KvServer};
use client::proto::{
    Code, Hello, Reply, ReserveShardReply, ReserveShardRequest, ShardMapReply, ShardMapRequest, UnaryRequest,
};
use godwit_budget::{Account, Stage};
use tonic::{Request, Response, Status};

use super::authorize::Guard;
use super::confinement::anchor_ranges;
use super::gets::GetQueues;
use super::reply;
use super::spread::{Caller, deadline_of};
use super::unary;
use crate::host::{Host, outdated_reason};
use crate::metrics::RequestKind;
use crate::security::Actor;

/// Serves keys and values.
#[derive(Clone)]
pub(crate) struct KvService {
    pub(in crate::service) host: Host,
    pub(super) gets: GetQueues,
    reservations: super::own_shards::Reservations,
}

impl KvService {
    pub(crate) fn new(host: Host) -> Self {
        Self {
            host,
            gets: GetQueues::new(),
            reservations: Default::default(),
        }
    }

    pub(crate) fn server(self) -> KvServer<Self> {
        let frame_bytes = self.frame_bytes_max();
        KvServer::new(self)
            .max_decoding_message_size(frame_bytes)
            .max_encoding_message_size(usize::MAX)
    }

    /// A frame's limit, and room for what surrounds its requests; an answer holds at most a page of a scan.
    pub(in crate::service) fn frame_bytes_max(&self) -> usize {
        usize::try_from(self.host.config().limits.batch_bytes_max)
            .unwrap_or(usize::MAX)
            .saturating_add(64 << 10)
    }

    fn with_versions(&self, map: ShardMapReply) -> Response<ShardMapReply> {
        let mut response = Response::new(map);
        let metadata = response.metadata_mut();
        metadata.insert(ACTIVE_VERSION_HEADER, self.host.cluster_version().0.into());
        metadata.insert(ANNOUNCED_VERSION_HEADER, self.host.prepared_version().0.into());
        metadata.insert(UNIX_MS_HEADER, crate::host::agreed_unix_ms(&self.host).into());
        response
    }

    /// Who calls, if this is the cluster that is meant.
    pub(in crate::service) fn admit(
        &self,
        hello: Hello,
        actor: Actor,
        account: &Account,
    ) -> Result<Caller, Status> {
        check_cluster(&self.host, &hello)?;
        let origin = match hello.origin.is_empty() {
            true => self.host.config().zone.clone(),
            false => hello.origin,
        };
        Ok(Caller {
            _names: account
                .try_reserve(Stage::Call, origin.len() + hello.user_id.len())
                .map_err(godwit_http::meter::no_memory)?,
            actor,
            origin_id: self.host.profiler().map(|profiler| profiler.origin(&origin)),
            origin,
            user: hello.user_id,
            is_proxied: hello.proxied,
        })
    }
}

/// Whether a client means this cluster, and this host can serve it.
pub(in crate::service) fn check_cluster(host: &Host, hello: &Hello) -> Result<(), Status> {
    match host.cluster_id() {
        None => Err(Status::unavailable("this host belongs to no cluster yet")),
        Some(_) if !host.has_served_version() => {
            Err(Status::unavailable(outdated_reason(host).unwrap_or_default()))
        }
        // Grants on entities and the prefixes of collections are checked against the map.
        Some(_) if host.map().cluster_id.is_empty() => {
            Err(Status::unavailable("this host has no shard map yet"))
        }
        Some(known) if hello.cluster_id.is_empty() || hello.cluster_id == known => Ok(()),
        Some(known) => Err(Status::permission_denied(format!(
            "this is cluster {known}, not {}",
            hello.cluster_id
        ))),
    }
}

#[godwit_rpc::service]
impl Kv for KvService {
    async fn call(&self, request: Request<UnaryRequest>) -> Result<Response<Reply>, Status> {
        let timeout = request.metadata().get(TIMEOUT_HEADER);
        let timeout = timeout.and_then(|value| parse_timeout(value.as_bytes()));
        let account = godwit_http::meter::account_of(request.extensions())?;
        let actor = Actor::of(request.extensions());
        let request = request.into_inner();
        let mut hello = request.hello.unwrap_or_default();
        let Some(mut request) = request.request else {
            return Ok(Response::new(reply::error(0, Code::Invalid, "no request")));
        };
        let _timer = (!hello.proxied).then(|| self.host.time_request(RequestKind::of(&request)));
        hello.proxied = true;
        let caller = match self.admit(hello, actor, &account) {
            Err(refused) if refused.code() == tonic::Code::PermissionDenied => {
                let reply = reply::error(request.id, Code::WrongCluster, refused.message());
                return Ok(Response::new(reply));
            }
            admitted => admitted?,
        };
        if let Some(shorter) = timeout.filter(|timeout| *timeout < deadline_of(&request)) {
            request.deadline_ms = u32::try_from(shorter.as_millis() + 1).unwrap_or(u32::MAX);
        }
        let mut reply = unary::call(&self.host, &account, &caller.into(), request).await;
        if let Some(result) = &mut reply.result {
            fit_message(result);
        }
        Ok(Response::new(reply))
    }

    async fn reserve_shard(
        &self,
        request: Request<ReserveShardRequest>,
    ) -> Result<Response<ReserveShardReply>, Status> {
        check_cluster(&self.host, &Hello::default())?;
        let actor = Actor::of(request.extensions());
        let refused =
            super::own_shards::reserve(&self.host, &self.reservations, &actor, request.into_inner()).await?;
        Ok(Response::new(ReserveShardReply { refused }))
    }

    async fn shard_map(&self, request: Request<ShardMapRequest>) -> Result<Response<ShardMapReply>, Status> {
        check_cluster(&self.host, &Hello::default())?;
        let (actor, map) = (Actor::of(request.extensions()), self.host.map());
        let guard = Guard::new(&self.host, &actor);
        let (view, known_version) = (guard.view(map.clone()), request.get_ref().known_version);
        let since = request.metadata().get(MAP_SINCE_HEADER);
        let since = since.and_then(|since| since.to_str().ok()?.parse::<u64>().ok());
        let sender = (HOST_ID_HEADER, self.host.id().0);
        let (mut reply, (header, value)) = match since {
            _ if view.hides_boundaries() => (view.whole(known_version), sender),
            Some(version) => (map.changes_since(version), (MAP_SINCE_HEADER, version)),
            None => (map.reply(known_version), sender),
        };
        view.hide_own_shards(&mut reply);
        if !reply.hosts.is_empty() {
            reply.confined = anchor_ranges(&map, &guard.writable());
        }
        let mut response = self.with_versions(reply);
        response.metadata_mut().insert(header, value.into());
        Ok(response)
    }
}
