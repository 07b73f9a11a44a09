//! The JSON gateway: transcodes by the protocol's descriptors, and calls what gRPC calls.

use std::convert::Infallible;
use std::future::ready;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::{Code, Status};

use super::{grpc, health};
use crate::api::{Access, Caller, Messages};
use crate::codec::encode;
use crate::error::Error;
use crate::front::Binding;
use crate::{Method, pb};

/// Room for the largest message in base64.
const DOCUMENT_BYTES_MAX: usize = 2 * grpc::MESSAGE_BYTES_MAX;
/// The longest pause within a document.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
const VERSIONS: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];

pub(super) async fn serve(binding: &Binding, access: Access, request: Request<Incoming>) -> Response<Body> {
    let path = request.uri().path();
    let Some(route) = VERSIONS.iter().find_map(|version| path.strip_prefix(version)) else {
        return health::serve(binding, &request.into_parts().0).await;
    };
    let outcome = match Method::at_route(route) {
        None if route.starts_with("cluster/member/") => Err(Error::Unsupported(path.to_owned())),
        None => return plain(StatusCode::NOT_FOUND, "Not Found\n"),
        Some(_) if request.method() != http::Method::POST => {
            return plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
        }
        Some(method) => call(binding, access, method, request).await,
    };
    outcome.unwrap_or_else(|error| failure(&error))
}

pub(super) fn failure(error: &Error) -> Response<Body> {
    let message = error.to_string();
    document(
        http_status(error.code()),
        &json!({ "code": error.code() as i32, "message": message }),
    )
}

async fn call(
    binding: &Binding,
    access: Access,
    method: Method,
    request: Request<Incoming>,
) -> Result<Response<Body>, Error> {
    let (head, body) = request.into_parts();
    let caller = Caller::identify(binding, access, method, &head.headers).await?;
    let descriptor = descriptor(method);
    let mut documents = Documents {
        body,
        buffer: BytesMut::new(),
        descriptor: descriptor.input(),
    };
    // An empty body is an empty request. A malformed one fails before the status is sent.
    let first = documents.next().await?.unwrap_or_default();
    let rest = stream::try_unfold(documents, |mut documents| async move {
        Ok(documents.next().await?.map(|next| (next, documents)))
    });
    let requests = stream::once(ready(Ok(first))).chain(rest).boxed();
    let mut responses = caller.open(method, requests).await?;
    let body = match method.is_streaming() {
        true => lines(descriptor.output(), responses),
        false => {
            let message = responses.try_next().await?.unwrap_or_default();
            Body::new(Full::<Bytes>::from(to_json(descriptor.output(), message)?))
        }
    };
    Ok(response(StatusCode::OK, "application/json", body))
}

fn descriptor(method: Method) -> MethodDescriptor {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(pb::DESCRIPTORS).expect("the build wrote them"));
    let (service, name) = method.names();
    let found = POOL
        .get_service_by_name(service)
        .and_then(|service| service.methods().find(|method| method.name() == name));
    found.expect("every call is in the .proto files")
}

/// The JSON documents of a request's body, as they arrive.
struct Documents {
    body: Incoming,
    buffer: BytesMut,
    descriptor: MessageDescriptor,
}

impl Documents {
    /// The next one, as an encoded message.
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            self.buffer
                .advance(self.buffer.len() - self.buffer.trim_ascii_start().len());
            // Saves parsing a long value again for each piece of it.
            if self.buffer.contains(&b'}') {
                match self.parse() {
                    Err(error) if error.is_eof() => {}
                    parsed => return Ok(parsed?),
                }
            }
            if self.buffer.len() > DOCUMENT_BYTES_MAX {
                return Err(grpc::too_large(self.buffer.len(), DOCUMENT_BYTES_MAX));
            }
            let patience = if self.buffer.is_empty() {
                Duration::MAX
            } else {
                BODY_TIMEOUT
            };
            let frame = tokio::time::timeout(patience, self.body.frame())
                .await
                .map_err(|_| Error::TimedOut)?;
            match frame
                .transpose()
                .map_err(|error| Status::cancelled(error.to_string()))?
            {
                Some(frame) => self
                    .buffer
                    .extend_from_slice(&frame.into_data().unwrap_or_default()),
                None => return Ok(self.parse()?),
            }
        }
    }

    fn parse(&mut self) -> Result<Option<Bytes>, serde_json::Error> {
        let mut values = serde_json::Deserializer::from_slice(&self.buffer).into_iter::<Value>();
        let Some(value) = values.next().transpose()? else {
            return Ok(None);
        };
        let length = values.byte_offset();
        self.buffer.advance(length);
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        Ok(Some(encode(&DynamicMessage::deserialize_with_options(
            self.descriptor.clone(),
            value,
            &options,
        )?)))
    }
}

fn to_json(descriptor: MessageDescriptor, message: Bytes) -> Result<Vec<u8>, Error> {
    let mut serializer = serde_json::Serializer::new(Vec::new());
    let options = SerializeOptions::new().use_proto_field_name(true);
    DynamicMessage::decode(descriptor, message)?.serialize_with_options(&mut serializer, &options)?;
    Ok(serializer.into_inner())
}

/// Each response is one line and one chunk: clients split by either.
fn lines(descriptor: MessageDescriptor, responses: Messages) -> Body {
    let lines = stream::unfold(Some((descriptor, responses)), |state| async move {
        let (descriptor, mut responses) = state?;
        Some(
            match responses
                .next()
                .await?
                .and_then(|message| to_json(descriptor.clone(), message))
            {
                Ok(result) => (
                    [b"{\"result\":", &result[..], b"}\n"].concat(),
                    Some((descriptor, responses)),
                ),
                Err(error) => (last_line(&error).into_bytes(), None),
            },
        )
    });
    Body::new(StreamBody::new(
        lines.map(|line| Ok::<_, Infallible>(Frame::data(Bytes::from(line)))),
    ))
}

fn last_line(error: &Error) -> String {
    let status = http_status(error.code());
    let error = json!({
        "code": error.code() as i32,
        "grpc_code": error.code() as i32,
        "http_code": status.as_u16(),
        "message": error.to_string(),
        "http_status": status.canonical_reason(),
    });
    format!("{}\n", json!({ "error": error }))
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

pub(super) fn document(status: StatusCode, document: &Value) -> Response<Body> {
    response(status, "application/json", Body::new(document.to_string()))
}

pub(super) fn plain(status: StatusCode, text: &str) -> Response<Body> {
    response(status, "text/plain; charset=utf-8", Body::new(text.to_owned()))
}

fn response(status: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
