//! The host's side.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt};
use placement::auth::{AuthChange, RealmChange};
use placement::{Keyspace, ShardId};
use storage::shard::keyspace;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::api::Caller;
use crate::error::Error;
use crate::front::Front;
use crate::link::CALL_BYTES_MAX;
use crate::pb::command::Write;
use crate::proto::keyspaces_server::{Keyspaces, KeyspacesServer};
use crate::proto::{
    ChangeRequest, ChangesRequest, DigestReply, DigestRequest, Empty, Events, EventsRequest, ExecuteReply,
    ExecuteRequest, ImageRequest, ListReply, Listed, LoadRequest, ReplayRequest, ReplicaSnapshotRequest,
    RestoreRealmRequest, forwarded::Call,
};
use crate::store::Store;
use crate::{Endpoint, Method, home};

pub(crate) fn add_to(routes: Routes, front: Arc<Front>) -> Routes {
    routes.add_service(KeyspacesServer::new(Service(front)).max_decoding_message_size(CALL_BYTES_MAX / 2))
}

struct Service(Arc<Front>);

impl Service {
    async fn stage(&self, shard: u64, write: Write) -> Result<(), Error> {
        let store = self.store(shard)?;
        if !store.in_map(|keyspace| keyspace.settings.name.ends_with(Keyspace::STAGING_SUFFIX))? {
            return Err(keyspace::Error::NotLoadable.into());
        }
        store.call(&Call::write(write)).await.map(drop)
    }

    fn store(&self, shard: u64) -> Result<Arc<Store>, Error> {
        let exists = self.0.host.map().keyspaces.contains_key(&ShardId(shard));
        exists.then(|| self.0.store(ShardId(shard))).ok_or(Error::Dropped)
    }
}

#[godwit_rpc::service]
impl Keyspaces for Service {
    type SnapshotStream = home::Blobs;
    type ImageStream = home::Blobs;

    async fn snapshot(
        &self,
        request: Request<ReplicaSnapshotRequest>,
    ) -> Result<Response<home::Blobs>, Status> {
        let request = request.into_inner();
        let blobs = home::snapshot(self.store(request.shard)?, request).await?;
        Ok(godwit_http::grpc::stream_response(
            blobs.map_ok(|blob| crate::codec::encode(&blob)).boxed(),
        ))
    }

    async fn image(&self, request: Request<ImageRequest>) -> Result<Response<home::Blobs>, Status> {
        let actor = godwit_node::security::Actor::of(request.extensions());
        let account = godwit_http::meter::account_of(request.extensions())?;
        let caller = Caller::operator(self.store(request.into_inner().shard)?, actor, account)?;
        let blobs = caller.image().await?;
        Ok(godwit_http::grpc::stream_response(
            blobs.map_err(Status::from).boxed(),
        ))
    }

    async fn changes(&self, request: Request<ChangesRequest>) -> Result<Response<Events>, Status> {
        let account = godwit_http::meter::account_of(request.extensions())?;
        let ChangesRequest { shard, after } = request.into_inner();
        let call = Call::Events(EventsRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            after,
            ..EventsRequest::default()
        });
        let answer = self.store(shard)?.call_for(&account, "", &call).await?;
        Ok(Response::new(crate::codec::decode(answer.body)?))
    }

    async fn list(&self, _: Request<Empty>) -> Result<Response<ListReply>, Status> {
        self.0.check_member()?;
        let mut keyspaces = Vec::new();
        for keyspace in self.0.host.map().keyspaces.values() {
            keyspaces.push(Listed {
                shard: keyspace.route.shard_id,
                settings: serde_json::to_string(&keyspace.settings).map_err(Error::from)?,
                home: keyspace.route.home,
                voters: keyspace.route.hosts.clone(),
                closure: self
                    .0
                    .host
                    .keyspace_closure(&keyspace.settings.name)
                    .unwrap_or_default(),
            });
        }
        Ok(Response::new(ListReply { keyspaces }))
    }

    async fn change(&self, request: Request<ChangeRequest>) -> Result<Response<Empty>, Status> {
        let ChangeRequest { change, widen } = request.into_inner();
        let change = serde_json::from_str(&change).map_err(Error::from)?;
        let wrap = |command| match widen {
            true => placement::Command::Widen(Box::new(command)),
            false => command,
        };
        self.0.change(change, wrap).await?;
        Ok(Response::new(Empty {}))
    }

    async fn restore_realm(&self, request: Request<RestoreRealmRequest>) -> Result<Response<Empty>, Status> {
        let actor = godwit_node::security::Actor::of(request.extensions());
        let RestoreRealmRequest { keyspace, realm } = request.into_inner();
        let change = RealmChange::Restore(serde_json::from_str(&realm).map_err(Error::from)?);
        self.0
            .host
            .change_auth(actor, AuthChange::Realm(Some(keyspace), change))
            .await?;
        Ok(Response::new(Empty {}))
    }

    async fn execute(&self, request: Request<ExecuteRequest>) -> Result<Response<ExecuteReply>, Status> {
        let actor = godwit_node::security::Actor::of(request.extensions());
        let account = godwit_http::meter::account_of(request.extensions())?;
        let ExecuteRequest { shard, path, request } = request.into_inner();
        let method = Method::at_path(&path).ok_or(Error::Unsupported(path))?;
        crate::codec::SCHEMA.check(method.path(), &request)?;
        let response = Caller::operator(self.store(shard)?, actor, account)?
            .unary(method, request)
            .await?;
        Ok(Response::new(ExecuteReply { response }))
    }

    async fn digest(&self, request: Request<DigestRequest>) -> Result<Response<DigestReply>, Status> {
        let store = self.store(request.into_inner().shard)?;
        let answer = store.call(&Call::Digest(Empty {})).await?;
        Ok(Response::new(crate::codec::decode(answer.body)?))
    }

    async fn load(&self, request: Request<LoadRequest>) -> Result<Response<Empty>, Status> {
        let LoadRequest { shard, load } = request.into_inner();
        self.stage(shard, Write::Load(load.unwrap_or_default())).await?;
        Ok(Response::new(Empty {}))
    }

    async fn replay(&self, request: Request<ReplayRequest>) -> Result<Response<Empty>, Status> {
        let ReplayRequest { shard, replay } = request.into_inner();
        self.stage(shard, Write::Replay(replay.unwrap_or_default()))
            .await?;
        Ok(Response::new(Empty {}))
    }
}
