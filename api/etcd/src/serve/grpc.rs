//! gRPC.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use godwit_budget::{Account, NEGLIGIBLE_BYTES, Stage};
use godwit_http::cost::Cost;
use godwit_http::grpc::stream_response;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::server::{Grpc, StreamingService};
use tonic::{Code, Status, Streaming};
use tower::ServiceExt;

use crate::Method;
use crate::api::{Access, Caller, Messages};
use crate::codec::{Raw, SCHEMA};
use crate::error::Error;
use crate::front::Binding;

/// Of the calls that anybody may make.
const OPEN_BYTES_MAX: usize = 8 << 10;
/// A keep-alive holds only a lease's id, and many of a stream wait at once.
const KEEP_ALIVE_BYTES_MAX: usize = 128;

pub(super) async fn serve(
    binding: &Binding,
    access: Access,
    request: http::Request<Body>,
) -> http::Response<Body> {
    let path = request.uri().path();
    if let Some(method) = Method::at_path(path) {
        let account = access.account.clone();
        return match Caller::identify(binding, access, method, request.headers()).await {
            Ok(caller) => {
                let bytes_max = match method {
                    Method::Authenticate => OPEN_BYTES_MAX,
                    Method::LeaseKeepAlive => KEEP_ALIVE_BYTES_MAX,
                    _ => caller.limits.message_bytes_max(),
                };
                let mut grpc = Grpc::new(Raw)
                    .accept_compressed(CompressionEncoding::Gzip)
                    .max_decoding_message_size(bytes_max);
                grpc.streaming(
                    Service {
                        caller,
                        account,
                        method,
                        bytes_max,
                    },
                    request,
                )
                .await
            }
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
    account: Account,
    method: Method,
    bytes_max: usize,
}

impl StreamingService<Bytes> for Service {
    type Response = Bytes;
    type ResponseStream = BoxStream<'static, Result<Bytes, Status>>;
    type Future = BoxFuture<'static, Result<tonic::Response<Self::ResponseStream>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Bytes>>) -> Self::Future {
        let (caller, method, bytes_max) = (self.caller.clone(), self.method, self.bytes_max);
        let is_compressed = request
            .metadata()
            .get("grpc-encoding")
            .is_some_and(|name| name != "identity");
        let mut requests = request
            .into_inner()
            .map_err(move |status| as_in_grpc_go(status, bytes_max))
            .boxed();
        if is_compressed {
            requests = meter_inflated(requests, &self.account, method);
        }
        Box::pin(async move {
            let responses = caller.serve(method, requests).await?.err_into().boxed();
            Ok(match method.is_streaming() {
                true => stream_response(responses),
                false => tonic::Response::new(responses),
            })
        })
    }
}

/// The listener's meter sees only compressed bytes. The decoder keeps the buffer of its longest message, and
/// a stream may queue many.
fn meter_inflated(requests: Messages, account: &Account, method: Method) -> Messages {
    let (shape, mut room) = (SCHEMA.shape(method.path()), account.charge(Stage::Upload, 0));
    let account = account.clone();
    let metered = requests.map(move |message| -> Result<Bytes, Error> {
        let message = message?;
        let flat = Cost {
            bytes: message.len(),
            elements: 0,
        };
        let cost = shape
            .map_or(flat, |shape| shape.cost(&message))
            .check()
            .map_err(Status::from)?;
        room.try_grow(cost.memory_bytes().saturating_sub(room.bytes()))?;
        if method.is_streaming() && message.len() > NEGLIGIBLE_BYTES {
            let queued = account.try_reserve(Stage::Upload, cost.memory_bytes())?;
            return Ok(godwit_budget::with_guard(message, queued));
        }
        Ok(message)
    });
    metered.boxed()
}

/// tonic refuses a long message with `OutOfRange`, which etcd's clients take for a compaction.
fn as_in_grpc_go(status: Status, bytes_max: usize) -> Error {
    if status.code() != Code::OutOfRange {
        return status.into();
    }
    too_large(
        status
            .message()
            .split(' ')
            .find_map(|word| word.parse().ok())
            .unwrap_or(0),
        bytes_max,
    )
}

pub(super) fn too_large(bytes: usize, limit: usize) -> Error {
    Status::resource_exhausted(format!(
        "grpc: received message larger than max ({bytes} vs. {limit})"
    ))
    .into()
}
