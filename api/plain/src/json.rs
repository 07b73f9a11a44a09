//! The routes of the JSON gateway: `POST /v1/<Method>` with the messages of the gRPC service in protobuf's JSON mapping.

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt};
use godwit_budget::Account;
use godwit_http::failure::{self, Reason, json_response};
use godwit_http::gateway::{self, Documents, ReadError, TrailingBits, http_status};
use godwit_http::grpc::Messages;
use godwit_http::{JSON, Response, response, text};
use prost::Message;
use prost_reflect::{MessageDescriptor, MethodDescriptor, SerializeOptions};
use tonic::body::Body;
use tonic::{Code, Status};

use crate::backend::Proxy;
use crate::proto::store_server::{SERVICE_NAME, Store};
use crate::service::{ANONYMOUS_BYTES_MAX, DESCRIPTORS};
use crate::{entity, feed, lock, proto};

const ENCODING_HEADER: &str = "godwit-encoding";
/// The writes that return stored bytes.
const RETURNING_WRITES: [&str; 4] = ["Put", "Delete", "Txn", "EntityTxn"];

pub(crate) async fn serve(State(proxy): State<Proxy>, request: Request) -> Response {
    if request.method() != Method::POST {
        let mut refusal = json_response(StatusCode::METHOD_NOT_ALLOWED, &Status::unimplemented("use POST"));
        let allowed = HeaderValue::from_static("POST");
        refusal.headers_mut().insert(header::ALLOW, allowed);
        return refusal;
    }
    let served = dispatch(&proxy, request).await;
    served.unwrap_or_else(|status| json_response(http_status(status.code()), &status))
}

async fn dispatch(proxy: &Proxy, request: Request) -> Result<Response, Status> {
    // Base64 and field names make JSON longer than protobuf.
    let call = JsonCall::read(request, proxy.backend.request_bytes_max.saturating_mul(2)).await?;
    match call.method.name() {
        "Get" => call.reply(proxy.get(call.request()?).await?).await,
        "Put" => call.reply(proxy.put(call.request()?).await?).await,
        "Add" => call.reply(proxy.add(call.request()?).await?).await,
        "Append" => call.reply(proxy.append(call.request()?).await?).await,
        "Features" => call.reply(proxy.features(call.request()?).await?).await,
        "Delete" => call.reply(proxy.delete(call.request()?).await?).await,
        "Scan" => call.reply(proxy.scan(call.request()?).await?).await,
        "Txn" => call.reply(proxy.txn(call.request()?).await?).await,
        "Read" => call.reply(proxy.read(call.request()?).await?).await,
        "Commit" => call.reply(proxy.commit(call.request()?).await?).await,
        "Watch" => Ok(call.stream(feed::open::<proto::WatchRequest>(proxy, call.request()?).await?)),
        "Login" => call.reply(proxy.login(call.request()?).await?).await,
        "LeaseGrant" => call.reply(proxy.lease_grant(call.request()?).await?).await,
        "LeaseKeepAlive" => call.reply(proxy.lease_keep_alive(call.request()?).await?).await,
        "LeaseRevoke" => call.reply(proxy.lease_revoke(call.request()?).await?).await,
        "LeaseTimeToLive" => call.reply(proxy.lease_time_to_live(call.request()?).await?).await,
        "Lock" | "Campaign" => call.reply(proxy.lock(call.request()?).await?).await,
        "LockKeepAlive" => call.reply(proxy.lock_keep_alive(call.request()?).await?).await,
        "Unlock" | "Resign" => call.reply(proxy.unlock(call.request()?).await?).await,
        "Proclaim" => call.reply(proxy.proclaim(call.request()?).await?).await,
        "Leader" => call.reply(proxy.leader(call.request()?).await?).await,
        "Observe" => {
            let mut request = call.request::<proto::LeaderRequest>()?;
            request.get_mut().heartbeat = true;
            Ok(call.stream(Box::pin(lock::observe(proxy, request)).await?))
        }
        "EntityGet" => call.reply(proxy.entity_get(call.request()?).await?).await,
        "EntityPut" => call.reply(proxy.entity_put(call.request()?).await?).await,
        "EntityAdd" => call.reply(proxy.entity_add(call.request()?).await?).await,
        "EntityAppend" => call.reply(proxy.entity_append(call.request()?).await?).await,
        "EntityDelete" => call.reply(proxy.entity_delete(call.request()?).await?).await,
        "EntityScan" => call.reply(proxy.entity_scan(call.request()?).await?).await,
        "EntityTxn" => call.reply(proxy.entity_txn(call.request()?).await?).await,
        "EntityWatch" => {
            let mut request = call.request::<proto::EntityRequest>()?;
            request.get_mut().heartbeat = true;
            Ok(call.stream(Box::pin(entity::watch::open(proxy, request)).await?))
        }
        "EntityChanges" => {
            Ok(call.stream(feed::open::<proto::EntityChangesRequest>(proxy, call.request()?).await?))
        }
        "EntityCreate" => call.reply(proxy.entity_create(call.request()?).await?).await,
        "EntityDestroy" => call.reply(proxy.entity_destroy(call.request()?).await?).await,
        "EntityLocate" => call.reply(proxy.entity_locate(call.request()?).await?).await,
        "EntityMove" => call.reply(proxy.entity_move(call.request()?).await?).await,
        "EntityPin" => call.reply(proxy.entity_pin(call.request()?).await?).await,
        "EntityUnpin" => call.reply(proxy.entity_unpin(call.request()?).await?).await,
        "CollectionCreate" => call.reply(proxy.collection_create(call.request()?).await?).await,
        "CollectionScan" => call.reply(proxy.collection_scan(call.request()?).await?).await,
        "CollectionWatch" => {
            Ok(call.stream(feed::open::<proto::CollectionWatchRequest>(proxy, call.request()?).await?))
        }
        "EntityList" => call.reply(proxy.entity_list(call.request()?).await?).await,
        name => Err(Status::unimplemented(format!("{name} is served over gRPC only"))),
    }
}

/// How fields of bytes are written.
#[derive(Clone, Copy)]
enum Encoding {
    Base64,
    Text,
}

struct JsonCall {
    method: MethodDescriptor,
    encoding: Encoding,
    account: Account,
    head: Parts,
    message: Bytes,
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
        let encoding = match head.headers.get(ENCODING_HEADER).map(HeaderValue::as_bytes) {
            None | Some(b"base64") => Encoding::Base64,
            Some(b"text") => Encoding::Text,
            Some(_) => return Err(Status::invalid_argument("godwit-encoding must be text or base64")),
        };
        let bytes_max = match method.name() {
            "Login" => ANONYMOUS_BYTES_MAX,
            _ => bytes_max,
        };
        let documents = Documents::new(
            Body::new(body),
            method.input(),
            Default::default(),
            TrailingBits::Refused,
            bytes_max,
        );
        // A null is a value that the caller lacked, and an absent bound would delete more.
        let documents = documents.without_null_in(&["godwit.store.v1.DeleteRangeRequest"]);
        let documents = match encoding {
            Encoding::Base64 => documents,
            Encoding::Text => documents.with_text(),
        };
        let message = documents.only().await.map_err(|error| {
            let mut message = format!("invalid {}: {error}", method.input().name());
            // prost-reflect's errors have no kind.
            if matches!(encoding, Encoding::Base64) && message.contains("invalid base64") {
                message += "; to send text, add the header `godwit-encoding: text`";
            }
            match error {
                ReadError::TimedOut => Status::deadline_exceeded(error.to_string()),
                ReadError::Refused(status) => status,
                ReadError::TooLarge { .. } => Reason::TooLarge.status(Code::InvalidArgument, message),
                _ => Status::invalid_argument(message),
            }
        })?;
        Ok(Self {
            method,
            encoding,
            account: godwit_http::meter::account_of(&head.extensions)?,
            head,
            message,
        })
    }

    fn request<Q: Message + Default>(&self) -> Result<tonic::Request<Q>, Status> {
        let message = Q::decode(self.message.clone()).map_err(|error| Status::internal(error.to_string()))?;
        let request = Request::from_parts(self.head.clone(), message);
        Ok(tonic::Request::from_http(request))
    }

    fn reply(&self, reply: tonic::Response<impl Message>) -> BoxFuture<'static, Result<Response, Status>> {
        let message = reply.into_inner().encode_to_vec().into();
        let line =
            to_json(self.account.clone(), self.method.output(), self.encoding, message).map_ok(|mut line| {
                line.push(b'\n');
                response(StatusCode::OK, JSON, line)
            });
        match RETURNING_WRITES.contains(&self.method.name()) {
            true => line.map_err(failure::after_write).boxed(),
            false => line.boxed(),
        }
    }

    fn stream(&self, responses: Messages) -> Response {
        let (account, output, encoding) = (self.account.clone(), self.method.output(), self.encoding);
        let documents =
            responses.and_then(move |response| to_json(account.clone(), output.clone(), encoding, response));
        gateway::lines(
            "application/x-ndjson",
            documents.map_err(|status| failure::to_json(&status)).boxed(),
        )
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
        let message = format!("unknown method; use one of {}", names.join(", "));
        Reason::UnknownMethod.status(Code::NotFound, message)
    })
}

async fn to_json(
    account: Account,
    descriptor: MessageDescriptor,
    encoding: Encoding,
    message: Bytes,
) -> Result<Vec<u8>, Status> {
    let options = SerializeOptions::new().skip_default_fields(false);
    let convert = move |message: Bytes| -> Result<Vec<u8>, Status> {
        let document = gateway::to_json(descriptor.clone(), message, &options)?;
        match encoding {
            Encoding::Base64 => Ok(document),
            Encoding::Text => text::decode(document, &descriptor),
        }
    };
    godwit_http::meter::convert(&account, message, convert).await
}
