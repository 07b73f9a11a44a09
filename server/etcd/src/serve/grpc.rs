//! gRPC.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use godwit_http::grpc::stream_response;
use tonic::body::Body;
use tonic::server::{Grpc, StreamingService};
use tonic::{Code, Status, Streaming};
use tower::ServiceExt;

use crate::Method;
use crate::api::{Access, Caller};
use crate::codec::Raw;
use crate::error::Error;
use crate::front::Binding;

/// As in etcd: the largest write and 512 KiB.
pub(super) const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Of the calls that anybody may make.
const OPEN_BYTES_MAX: usize = 8 << 10;

pub(super) async fn serve(
    binding: &Binding,
    access: Access,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let path = request.uri().path();
    if let Some(method) = Method::at_path(path) {
        let bytes_max = if method == Method::Authenticate {
            OPEN_BYTES_MAX
        } else {
            MESSAGE_BYTES_MAX
        };
        let mut grpc = Grpc::new(Raw).max_decoding_message_size(bytes_max);
        return match Caller::identify(binding, access, method, request.headers()).await {
            Ok(caller) => grpc.streaming(Service { caller, method }, request).await,
            Err(error) => Status::from(error).into_http(),
        };
    }
    if path.starts_with("/grpc.health.v1.Health/") {
        let Ok(response) = HEALTH.clone().oneshot(request).await;
        return response;
    }
    Status::from(Error::Unsupported(path.to_owned())).into_http()
}

/// Reports liveness only, as etcd's does.
static HEALTH: std::sync::LazyLock<tonic::service::Routes> = std::sync::LazyLock::new(|| {
    tonic::service::Routes::new(
        tonic_health::server::health_reporter()
            .1
            .max_decoding_message_size(OPEN_BYTES_MAX),
    )
});

/// On the wire, a unary call is a stream of one message each way.
struct Service {
    caller: Caller,
    method: Method,
}

impl StreamingService<Bytes> for Service {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = BoxFuture<'static, Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Self::Future {
        let (caller, method) = (self.caller.clone(), self.method);
        let requests = request.into_inner().map_err(as_in_grpc_go).boxed();
        Box::pin(async move {
            let responses = caller.open(method, requests).await?.err_into().boxed();
            Ok(match method.is_streaming() {
                true => stream_response(responses),
                false => tonic::Response::new(responses),
            })
        })
    }
}

/// tonic refuses a long message with `OutOfRange`, which etcd's clients take for a compaction.
fn as_in_grpc_go(status: Status) -> Error {
    if status.code() != Code::OutOfRange {
        return status.into();
    }
    too_large(
        status
            .message()
            .split(' ')
            .find_map(|word| word.parse().ok())
            .unwrap_or(0),
        MESSAGE_BYTES_MAX,
    )
}

pub(super) fn too_large(bytes: usize, limit: usize) -> Error {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({bytes} vs. {limit})"
    ))
    .into()
}
