//! The JSON gateway: `POST /v1/<Method>` with the messages of the gRPC service in protobuf's JSON mapping.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions};
use serde_json::{Value, json};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use crate::backend::Proxy;
use crate::proto::store_server::{SERVICE_NAME, Store};
use crate::service::DESCRIPTORS;
use crate::watch::Responses;

const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn serve(State(proxy): State<Proxy>, request: Request) -> Response {
    if request.method() != Method::POST {
        let body = error_json(&Status::unimplemented("use POST"));
        return (
            StatusCode::METHOD_NOT_ALLOWED,
            [(header::ALLOW, "POST")],
            document(&body),
        )
            .into_response();
    }
    let served = dispatch(&proxy, request).await;
    served
        .unwrap_or_else(|status| (http_status(status.code()), document(&error_json(&status))).into_response())
}

async fn dispatch(proxy: &Proxy, request: Request) -> Result<Response, Status> {
    // Base64 and field names make JSON longer than protobuf.
    let call = JsonCall::read(request, proxy.backend.request_bytes_max.saturating_mul(2)).await?;
    match call.method.name() {
        "Get" => call.reply(proxy.get(call.request()?).await?),
        "Put" => call.reply(proxy.put(call.request()?).await?),
        "Delete" => call.reply(proxy.delete(call.request()?).await?),
        "Scan" => call.reply(proxy.scan(call.request()?).await?),
        "Txn" => call.reply(proxy.txn(call.request()?).await?),
        "Watch" => Ok(call.stream(proxy.watch(call.request()?).await?.into_inner())),
        "LeaseGrant" => call.reply(proxy.lease_grant(call.request()?).await?),
        "LeaseKeepAlive" => call.reply(proxy.lease_keep_alive(call.request()?).await?),
        "LeaseRevoke" => call.reply(proxy.lease_revoke(call.request()?).await?),
        "LeaseTimeToLive" => call.reply(proxy.lease_time_to_live(call.request()?).await?),
        name => Err(Status::unimplemented(format!("{name} is served over gRPC only"))),
    }
}

struct JsonCall {
    method: MethodDescriptor,
    headers: HeaderMap,
    extensions: tonic::Extensions,
    message: DynamicMessage,
}

impl JsonCall {
    async fn read(request: Request, bytes_max: usize) -> Result<Self, Status> {
        let (head, body) = request.into_parts();
        // Browsers send this with every POST. Refusing it stops cross-site requests and DNS rebinding.
        if head.headers.contains_key(header::ORIGIN) {
            return Err(Status::permission_denied(
                "requests from web pages are not allowed",
            ));
        }
        let method = method_named(head.uri.path().trim_start_matches("/v1/"))?;
        let body = tokio::time::timeout(BODY_TIMEOUT, to_bytes(body, bytes_max)).await;
        let body =
            body.map_err(|_| Status::deadline_exceeded(format!("no request body within {BODY_TIMEOUT:?}")))?;
        let body = body.map_err(|error| {
            Status::invalid_argument(format!("cannot read a body of up to {bytes_max} bytes: {error}"))
        })?;
        let mut parser =
            serde_json::Deserializer::from_slice(if body.is_empty() { b"{}" } else { &body[..] });
        let parsed = DynamicMessage::deserialize(method.input(), &mut parser);
        let message = parsed.and_then(|message| parser.end().map(|()| message));
        let message = message.map_err(|error| {
            Status::invalid_argument(format!("invalid {}: {error}", method.input().name()))
        })?;
        Ok(Self {
            method,
            headers: head.headers,
            extensions: head.extensions,
            message,
        })
    }

    fn request<Q: Message + Default>(&self) -> Result<tonic::Request<Q>, Status> {
        let mut request = tonic::Request::new(self.message.transcode_to().map_err(internal)?);
        *request.extensions_mut() = self.extensions.clone();
        *request.metadata_mut() = MetadataMap::from_headers(self.headers.clone());
        Ok(request)
    }

    fn reply(&self, response: tonic::Response<impl Message>) -> Result<Response, Status> {
        Ok(document(&to_json(self.method.output(), response.get_ref())?))
    }

    /// One line per response. An error is the last line.
    fn stream(&self, responses: Responses) -> Response {
        let output = self.method.output();
        let lines = responses.map(move |response| {
            let line = response.and_then(|response| to_json(output.clone(), &response));
            Ok::<_, Infallible>(format!("{}\n", line.unwrap_or_else(|status| error_json(&status))))
        });
        (
            [(header::CONTENT_TYPE, "application/x-ndjson")],
            Body::from_stream(lines),
        )
            .into_response()
    }
}

fn method_named(name: &str) -> Result<MethodDescriptor, Status> {
    let service = DESCRIPTORS
        .get_service_by_name(SERVICE_NAME)
        .expect("the service is compiled in");
    let found = service
        .methods()
        .find(|method| method.name().eq_ignore_ascii_case(name));
    found.ok_or_else(|| {
        let names: Vec<_> = service.methods().map(|method| method.name().to_owned()).collect();
        Status::not_found(format!("unknown method; use one of {}", names.join(", ")))
    })
}

fn to_json(descriptor: MessageDescriptor, message: &impl Message) -> Result<Value, Status> {
    let mut dynamic = DynamicMessage::new(descriptor);
    dynamic.transcode_from(message).map_err(internal)?;
    let options = SerializeOptions::new().skip_default_fields(false);
    dynamic
        .serialize_with_options(serde_json::value::Serializer, &options)
        .map_err(internal)
}

fn internal(error: impl std::error::Error) -> Status {
    Status::internal(error.to_string())
}

fn error_json(status: &Status) -> Value {
    json!({"error": {"code": i32::from(status.code()), "message": status.message()}})
}

fn document(body: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], format!("{body}\n")).into_response()
}

/// The mapping of `google.rpc.Code`.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
