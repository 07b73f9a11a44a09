//! etcd's routes and error documents on the JSON gateway. They call what gRPC calls.

use std::future::ready;
use std::sync::LazyLock;

use bytes::{Buf, Bytes};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use godwit_budget::{Account, SMALL_BYTES, Stage};
use godwit_http::gateway::{self, Documents, ReadError, TrailingBits, http_status};
use godwit_http::{JSON, TEXT, response};
use godwit_node::keyspace::Pace;
use http::{Request, Response, StatusCode};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost_reflect::{
    DescriptorPool, DeserializeOptions, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::{Value, json};
use tonic::Status;
use tonic::body::Body;

use super::{grpc, health};
use crate::api::{Access, Caller};
use crate::codec::SCHEMA;
use crate::error::Error;
use crate::front::Binding;
use crate::{Method, pb};

const VERSIONS: [&str; 3] = ["/v3/", "/v3beta/", "/v3alpha/"];
/// Events take about so many times their size as JSON.
const JSON_EXPANSION: usize = 3;

pub(super) async fn serve(binding: &Binding, access: Access, request: Request<Body>) -> Response<Body> {
    let path = request.uri().path();
    let Some(route) = VERSIONS.iter().find_map(|version| path.strip_prefix(version)) else {
        return health::serve(binding, &access, &request.into_parts().0).await;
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
    request: Request<Body>,
) -> Result<Response<Body>, Error> {
    let (head, body) = request.into_parts();
    let account = access.account.clone();
    let caller = Caller::identify(binding, access, method, &head.headers).await?;
    let descriptor = descriptor(method);
    let lenient = DeserializeOptions::new().deny_unknown_fields(false);
    // Room for the largest message in base64.
    let bytes_max = 2 * caller.limits.message_bytes_max();
    let mut documents = Documents::new(
        body,
        descriptor.input(),
        lenient,
        TrailingBits::Ignored,
        bytes_max,
    );
    // An empty body is an empty request. A malformed one fails before the status is sent.
    let first = documents.next().await?.unwrap_or_default();
    let rest = stream::try_unfold(documents, |mut documents| async move {
        Ok(documents.next().await?.map(|next| (next, documents)))
    });
    let requests = stream::once(ready(Ok(first))).chain(rest).boxed();
    let mut responses = caller.serve(method, requests).await?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    if method == Method::Watch {
        let results = responses.and_then(move |message| {
            watch_result(descriptor.output(), message, options.clone(), account.clone())
        });
        return Ok(gateway::lines(JSON, results.map_err(last_line).boxed()));
    }
    let output = SCHEMA.shape(descriptor.output().full_name());
    let to_json = move |message| gateway::to_json(descriptor.output(), message, &options);
    if method.is_streaming() {
        let results =
            responses.map(move |message| Ok([b"{\"result\":", &*to_json(message?)?, b"}"].concat()));
        return Ok(gateway::lines(JSON, results.map_err(last_line)));
    }
    let message = responses.try_next().await?.unwrap_or_default();
    // The conversion takes about twice as much as decoding does.
    let bytes = 2 * output.map_or(0, |shape| shape.cost(&message).memory_bytes());
    if bytes > account.budget().reservation_bytes_max() {
        return Err(Error::ExceedsMemory(account.budget().reservation_bytes_max()));
    }
    let payer = account.clone();
    let converted = godwit_http::meter::convert(&account, message, move |message| {
        let _converting = payer.charge(Stage::Response, bytes);
        to_json(message)
    });
    Ok(response(StatusCode::OK, JSON, converted.await?))
}

/// The line of a watch's response. A long one is converted event by event, in slices: as a whole it would take many times
/// its size.
async fn watch_result(
    of: MessageDescriptor,
    mut message: Bytes,
    options: SerializeOptions,
    account: Account,
) -> Result<Vec<u8>, Error> {
    let field = of.get_field_by_name("events").expect("watch.proto has it");
    let head_len = match message.len() > SMALL_BYTES {
        true => offset_of(field.number(), &message)?,
        false => message.len(),
    };
    let mut line = b"{\"result\":".to_vec();
    line.extend(gateway::to_json(of, message.split_to(head_len), &options)?);
    if !message.is_empty() {
        let event = field.kind().as_message().cloned().expect("events are messages");
        let _converting = account.charge(Stage::Response, JSON_EXPANSION * message.len());
        let mut pace = Pace::new(&account);
        // The events are the last field, and the header is always there.
        line.pop();
        line.extend_from_slice(b",\"events\":[");
        while message.has_remaining() {
            decode_key(&mut message)?;
            let length = prost::decode_length_delimiter(&mut message)?;
            pace.visit(length).await;
            line.extend(gateway::to_json(
                event.clone(),
                message.split_to(length),
                &options,
            )?);
            line.push(if message.has_remaining() { b',' } else { b']' });
        }
        line.push(b'}');
    }
    line.push(b'}');
    Ok(line)
}

/// Where a field first occurs in an encoded message, or else the message's length.
fn offset_of(field: u32, message: &[u8]) -> Result<usize, prost::DecodeError> {
    let mut rest = message;
    while !rest.is_empty() {
        let offset = message.len() - rest.len();
        match decode_key(&mut rest)? {
            (number, _) if number == field => return Ok(offset),
            (number, kind) => skip_field(kind, number, &mut rest, DecodeContext::default())?,
        }
    }
    Ok(message.len())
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

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::TimedOut => Self::TimedOut,
            ReadError::TooLarge { bytes, limit } => grpc::too_large(bytes, limit),
            ReadError::Transport(status) => Status::cancelled(status.message()).into(),
            ReadError::Refused(status) => status.into(),
            ReadError::Malformed(error) => error.into(),
        }
    }
}

fn last_line(error: Error) -> Value {
    let status = http_status(error.code());
    let error = json!({
        "code": error.code() as i32,
        "grpc_code": error.code() as i32,
        "http_code": status.as_u16(),
        "message": error.to_string(),
        "http_status": status.canonical_reason(),
    });
    json!({ "error": error })
}

pub(super) fn document(status: StatusCode, document: &Value) -> Response<Body> {
    response(status, JSON, document.to_string())
}

pub(super) fn plain(status: StatusCode, text: &str) -> Response<Body> {
    response(status, TEXT, text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;

    #[tokio::test]
    async fn a_long_watch_response_is_the_same_json_as_if_converted_whole() {
        let event = |number: i64| pb::Event {
            kv: Some(pb::KeyValue {
                key: format!("key {number}").into(),
                value: vec![7; 1_000].into(),
                mod_revision: number,
                ..Default::default()
            }),
            ..Default::default()
        };
        let account = godwit_budget::Budget::new(0, usize::MAX).open("", None);
        let (of, options) = (descriptor(Method::Watch).output(), SerializeOptions::new());
        for count in [0, 1, 50] {
            let message = encode(&pb::WatchResponse {
                header: Some(pb::ResponseHeader::default()),
                fragment: true,
                events: Vec::from_iter((0..count).map(event)),
                ..Default::default()
            });
            let whole = gateway::to_json(of.clone(), message.clone(), &options).unwrap();
            let line = watch_result(of.clone(), message, options.clone(), account.clone());
            assert_eq!(line.await.unwrap(), [b"{\"result\":", &*whole, b"}"].concat());
        }
    }
}
