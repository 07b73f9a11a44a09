//! The services that this crate adds to a host's port.

use std::sync::LazyLock;

use godwit_http::cost::Schema;
use godwit_http::grpc::{Messages, stream_response};
use prost_reflect::DescriptorPool;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_server::HealthServer;
use tonic_reflection::server::Builder;

use crate::backend::{Backend, CallKind, Proxy};
use crate::proto::store_server::{Store, StoreServer};
use crate::{entity, feed, json, kv, lease, lock, proto, txn};

/// The public protocols. Those between hosts are not listed.
const DESCRIPTOR_SETS: [&[u8]; 3] = [
    proto::FILE_DESCRIPTOR_SET,
    client::proto::FILE_DESCRIPTOR_SET,
    tonic_health::pb::FILE_DESCRIPTOR_SET,
];
/// Anybody may send a health check or a login.
pub(crate) const ANONYMOUS_BYTES_MAX: usize = 8 << 10;
const COMPILED_IN: &str = "the build produces valid descriptors";

pub(crate) static DESCRIPTORS: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let mut pool = DescriptorPool::new();
    for set in DESCRIPTOR_SETS {
        pool.decode_file_descriptor_set(set).expect(COMPILED_IN);
    }
    pool
});

/// The messages of [`routes`].
pub static SCHEMA: LazyLock<Schema> = LazyLock::new(|| Schema::new(&DESCRIPTOR_SETS.concat()));

/// The store over gRPC and JSON, health checks, and both versions of server reflection.
pub fn routes(backend: Backend) -> Routes {
    let proxy = Proxy::new(backend);
    let store = StoreServer::new(proxy.clone()).max_decoding_message_size(proxy.backend.request_bytes_max);
    let reflection = || {
        DESCRIPTOR_SETS.into_iter().fold(
            Builder::configure(),
            Builder::register_encoded_file_descriptor_set,
        )
    };
    let grpc = Routes::new(store)
        .add_service(HealthServer::new(proxy.clone()).max_decoding_message_size(ANONYMOUS_BYTES_MAX))
        .add_service(reflection().build_v1().expect(COMPILED_IN))
        .add_service(reflection().build_v1alpha().expect(COMPILED_IN));
    let login = StoreServer::new(proxy.clone()).max_decoding_message_size(ANONYMOUS_BYTES_MAX);
    let gateway = axum::routing::any(json::serve).with_state(proxy);
    grpc.into_axum_router()
        .route_service("/godwit.store.v1.Store/Login", login)
        .route("/v1/", gateway.clone())
        .route("/v1/{*method}", gateway)
        .into()
}

type Reply<T> = Result<Response<T>, Status>;

#[godwit_rpc::service]
impl Store for Proxy {
    type CollectionWatchStream = Messages<proto::CollectionWatchResponse>;
    type EntityChangesManyStream = Messages<proto::EntityChangesReplies>;
    type EntityChangesStream = Messages<proto::EntityChangesResponse>;
    type EntityWatchStream = Messages<proto::EntityWatchResponse>;
    type ObserveStream = Messages<proto::LeaderResponse>;
    type WatchStream = Messages<proto::WatchResponse>;

    async fn get(&self, request: Request<proto::GetRequest>) -> Reply<proto::GetResponse> {
        self.timed(CallKind::Get, request, kv::get).await
    }

    async fn put(&self, request: Request<proto::PutRequest>) -> Reply<proto::PutResponse> {
        self.timed(CallKind::Put, request, kv::put).await
    }

    async fn add(&self, request: Request<proto::AddRequest>) -> Reply<proto::AddResponse> {
        self.timed(CallKind::Put, request, crate::add::add).await
    }

    async fn append(&self, request: Request<proto::AppendRequest>) -> Reply<proto::AppendResponse> {
        self.timed(CallKind::Put, request, crate::append::append).await
    }

    async fn features(&self, request: Request<proto::FeaturesRequest>) -> Reply<proto::FeaturesResponse> {
        self.serve(request, crate::features::features).await
    }

    async fn login(&self, request: Request<proto::LoginRequest>) -> Reply<proto::LoginResponse> {
        let (_, extensions, login) = request.into_parts();
        let (token, expires_ms) = (self.backend.log_in)(&extensions, login.user, login.password).await?;
        Ok(Response::new(proto::LoginResponse { token, expires_ms }))
    }

    async fn delete(&self, request: Request<proto::DeleteRequest>) -> Reply<proto::DeleteResponse> {
        self.timed(CallKind::Delete, request, kv::delete).await
    }

    async fn scan(&self, request: Request<proto::ScanRequest>) -> Reply<proto::ScanResponse> {
        self.timed(CallKind::Scan, request, crate::scan::scan).await
    }

    async fn txn(&self, request: Request<proto::TxnRequest>) -> Reply<proto::TxnResponse> {
        self.timed(CallKind::Transaction, request, txn::txn).await
    }

    async fn read(&self, request: Request<proto::ReadRequest>) -> Reply<proto::ReadResponse> {
        self.timed(CallKind::Get, request, crate::commit::read).await
    }

    async fn commit(&self, request: Request<proto::CommitRequest>) -> Reply<proto::CommitResponse> {
        self.timed(CallKind::Transaction, request, crate::commit::commit)
            .await
    }

    async fn watch(&self, request: Request<proto::WatchRequest>) -> Reply<Messages<proto::WatchResponse>> {
        Ok(stream_response(feed::open(self, request).await?))
    }

    async fn lock(&self, request: Request<proto::LockRequest>) -> Reply<proto::LockResponse> {
        self.serve(request, lock::acquire).await
    }

    async fn lock_keep_alive(
        &self,
        request: Request<proto::HeldLock>,
    ) -> Reply<proto::LockKeepAliveResponse> {
        self.timed(CallKind::KeepLease, request, lock::keep_alive).await
    }

    async fn unlock(&self, request: Request<proto::HeldLock>) -> Reply<proto::UnlockResponse> {
        self.timed(CallKind::RevokeLease, request, lock::release).await
    }

    async fn campaign(&self, request: Request<proto::LockRequest>) -> Reply<proto::LockResponse> {
        self.lock(request).await
    }

    async fn proclaim(&self, request: Request<proto::ProclaimRequest>) -> Reply<proto::ProclaimResponse> {
        self.timed(CallKind::Transaction, request, lock::proclaim).await
    }

    async fn resign(&self, request: Request<proto::HeldLock>) -> Reply<proto::UnlockResponse> {
        self.unlock(request).await
    }

    async fn leader(&self, request: Request<proto::LeaderRequest>) -> Reply<proto::LeaderResponse> {
        self.timed(CallKind::Get, request, lock::leader).await
    }

    async fn observe(
        &self,
        request: Request<proto::LeaderRequest>,
    ) -> Reply<Messages<proto::LeaderResponse>> {
        Ok(stream_response(lock::observe(self, request).await?))
    }

    async fn lease_grant(&self, request: Request<proto::LeaseGrantRequest>) -> Reply<proto::Lease> {
        self.timed(CallKind::GrantLease, request, lease::grant).await
    }

    async fn lease_keep_alive(&self, request: Request<proto::Lease>) -> Reply<proto::LeaseKeepAliveResponse> {
        self.timed(CallKind::KeepLease, request, lease::keep_alive).await
    }

    async fn lease_revoke(&self, request: Request<proto::Lease>) -> Reply<proto::LeaseRevokeResponse> {
        self.timed(CallKind::RevokeLease, request, lease::revoke).await
    }

    async fn lease_time_to_live(
        &self,
        request: Request<proto::Lease>,
    ) -> Reply<proto::LeaseTimeToLiveResponse> {
        self.timed(CallKind::LeaseStatus, request, lease::time_to_live)
            .await
    }

    async fn entity_get(&self, request: Request<proto::EntityGetRequest>) -> Reply<proto::EntityGetResponse> {
        self.timed(CallKind::Get, request, entity::keys::get).await
    }

    async fn entity_put(
        &self,
        request: Request<proto::EntityPutRequest>,
    ) -> Reply<proto::EntityWriteResponse> {
        self.timed(CallKind::Put, request, entity::keys::put).await
    }

    async fn entity_add(&self, request: Request<proto::EntityAddRequest>) -> Reply<proto::EntityAddResponse> {
        self.timed(CallKind::Put, request, entity::keys::add).await
    }

    async fn entity_append(
        &self,
        request: Request<proto::EntityAppendRequest>,
    ) -> Reply<proto::EntityAppendResponse> {
        self.timed(CallKind::Put, request, crate::append::append_in_entity)
            .await
    }

    async fn entity_delete(
        &self,
        request: Request<proto::EntityDeleteRequest>,
    ) -> Reply<proto::EntityWriteResponse> {
        self.timed(CallKind::Delete, request, entity::keys::delete).await
    }

    async fn entity_scan(
        &self,
        request: Request<proto::EntityScanRequest>,
    ) -> Reply<proto::EntityScanResponse> {
        self.timed(CallKind::Scan, request, entity::keys::scan).await
    }

    async fn entity_txn(&self, request: Request<proto::EntityTxnRequest>) -> Reply<proto::TxnResponse> {
        self.timed(CallKind::Transaction, request, entity::txn::txn).await
    }

    async fn entity_watch(
        &self,
        request: Request<proto::EntityRequest>,
    ) -> Reply<Messages<proto::EntityWatchResponse>> {
        Ok(stream_response(entity::watch::open(self, request).await?))
    }

    async fn entity_changes(
        &self,
        request: Request<proto::EntityChangesRequest>,
    ) -> Reply<Messages<proto::EntityChangesResponse>> {
        Ok(stream_response(feed::open(self, request).await?))
    }

    async fn entity_changes_many(
        &self,
        request: Request<tonic::Streaming<proto::EntityChangesCall>>,
    ) -> Reply<Messages<proto::EntityChangesReplies>> {
        Ok(stream_response(entity::changes::open_many(self, request)?))
    }

    async fn entity_create(
        &self,
        request: Request<proto::EntityRequest>,
    ) -> Reply<proto::EntityWriteResponse> {
        self.timed(CallKind::Transaction, request, entity::manage::create)
            .await
    }

    async fn entity_destroy(
        &self,
        request: Request<proto::EntityDestroyRequest>,
    ) -> Reply<proto::EntityWriteResponse> {
        self.timed(CallKind::Transaction, request, entity::manage::destroy)
            .await
    }

    async fn entity_locate(
        &self,
        request: Request<proto::EntityLocateRequest>,
    ) -> Reply<proto::EntityLocateResponse> {
        self.timed(CallKind::Get, request, entity::manage::locate).await
    }

    async fn entity_move(
        &self,
        request: Request<proto::EntityMoveRequest>,
    ) -> Reply<proto::EntityMoveResponse> {
        self.timed(CallKind::Transaction, request, entity::manage::move_to)
            .await
    }

    async fn entity_pin(
        &self,
        request: Request<proto::EntityMoveRequest>,
    ) -> Reply<proto::EntityMoveResponse> {
        self.timed(CallKind::Transaction, request, entity::manage::pin)
            .await
    }

    async fn entity_unpin(&self, request: Request<proto::EntityRequest>) -> Reply<proto::EntityMoveResponse> {
        self.timed(CallKind::Transaction, request, entity::manage::unpin)
            .await
    }

    async fn collection_create(
        &self,
        request: Request<proto::CollectionCreateRequest>,
    ) -> Reply<proto::CollectionCreateResponse> {
        self.serve(request, entity::manage::create_collection).await
    }

    async fn collection_scan(
        &self,
        request: Request<proto::CollectionScanRequest>,
    ) -> Reply<proto::CollectionScanResponse> {
        self.timed(CallKind::Scan, request, entity::collection::scan)
            .await
    }

    async fn collection_watch(
        &self,
        request: Request<proto::CollectionWatchRequest>,
    ) -> Reply<Messages<proto::CollectionWatchResponse>> {
        Ok(stream_response(feed::open(self, request).await?))
    }

    async fn entity_list(
        &self,
        request: Request<proto::EntityListRequest>,
    ) -> Reply<proto::EntityListResponse> {
        self.timed(CallKind::Scan, request, entity::manage::list).await
    }
}
