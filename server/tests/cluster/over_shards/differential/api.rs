//! The native APIs behind one interface.

use std::sync::LazyLock;

use client::Client;
use futures_util::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};
use godwit_plain::proto::operation::Kind;
use godwit_plain::proto::operation_result::Kind as Outcome;
use godwit_plain::proto::store_client::StoreClient;
use godwit_plain::proto::{
    FILE_DESCRIPTOR_SET, KeyValue, TxnRequest, TxnResponse, WatchRequest, WatchResponse,
};
use http_body_util::BodyExt;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use tokio::io::AsyncBufReadExt;
use tokio_util::io::StreamReader;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use super::sdk;
use crate::harness::Cluster;
use crate::http;

pub(super) enum Api {
    Sdk(Client),
    Grpc(Channel),
    /// A host's address.
    Json(String),
}

impl Api {
    pub(super) async fn all(cluster: &Cluster) -> [Self; 3] {
        let addresses = cluster.addresses();
        let endpoint = Channel::from_shared(format!("http://{}", addresses[0])).unwrap();
        [
            Self::Sdk(cluster.client().await),
            Self::Grpc(endpoint.connect_lazy()),
            Self::Json(addresses.last().unwrap().clone()),
        ]
    }

    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Sdk(_) => "SDK",
            Self::Grpc(_) => "gRPC",
            Self::Json(_) => "JSON",
        }
    }

    pub(super) async fn call(&self, kind: Kind) -> Result<Outcome, Code> {
        match (self, kind) {
            (Self::Sdk(client), kind) => Box::pin(sdk::call(client, kind)).await,
            (_, Kind::Get(request)) => self.plain("Get", request).await.map(Outcome::Get),
            (_, Kind::Put(request)) => self.plain("Put", request).await.map(Outcome::Put),
            (_, Kind::Add(request)) => self.plain("Add", request).await.map(Outcome::Add),
            (_, Kind::Delete(request)) => self.plain("Delete", request).await.map(Outcome::Delete),
            (_, Kind::Scan(request)) => self.plain("Scan", request).await.map(Outcome::Scan),
            (_, Kind::Append(request)) => self.plain("Append", request).await.map(Outcome::Append),
            (_, Kind::DeleteRange(_)) => unreachable!("only in transactions"),
        }
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Code> {
        match self {
            Self::Sdk(client) => sdk::txn(client, request).await,
            _ => self.plain("Txn", request).await,
        }
    }

    /// The changes; a deletion has version 0.
    pub(super) async fn watch(&self, request: WatchRequest) -> LocalBoxStream<'static, KeyValue> {
        let responses: LocalBoxStream<WatchResponse> = match self {
            Self::Sdk(client) => return Box::pin(sdk::watch(client, request)).await,
            Self::Grpc(channel) => {
                let responses = StoreClient::new(channel.clone()).watch(request).await.unwrap();
                responses.into_inner().map(Result::unwrap).boxed_local()
            }
            Self::Json(address) => {
                let response = http::open(address, "POST /v1/Watch", &[], &to_json("Watch", &request)).await;
                let body = response
                    .into_body()
                    .into_data_stream()
                    .map_err(std::io::Error::other);
                stream::unfold(StreamReader::new(body).lines(), |mut lines| async move {
                    Some((from_json("Watch", &lines.next_line().await.unwrap()?), lines))
                })
                .boxed_local()
            }
        };
        responses
            .flat_map(|response| stream::iter(response.events))
            .map(|event| event.pair.unwrap())
            .boxed_local()
    }

    async fn plain<R: Message + Default + 'static>(
        &self,
        method: &str,
        request: impl Message + 'static,
    ) -> Result<R, Code> {
        match self {
            Self::Grpc(channel) => {
                let mut grpc = tonic::client::Grpc::new(channel.clone());
                let path = format!("/godwit.store.v1.Store/{method}").parse().unwrap();
                grpc.ready().await.unwrap();
                let reply = grpc
                    .unary(
                        tonic::Request::new(request),
                        path,
                        tonic_prost::ProstCodec::default(),
                    )
                    .await;
                reply.map(Response::into_inner).map_err(refusal)
            }
            Self::Json(address) => match http::fetch(
                address,
                &format!("POST /v1/{method}"),
                &[],
                &to_json(method, &request),
            )
            .await
            {
                (200, body) => Ok(from_json(method, &body)),
                (_, body) => {
                    let code = body.parse::<serde_json::Value>().unwrap()["error"]["code"]
                        .as_i64()
                        .unwrap();
                    Err(refusal(Status::new(Code::from(code as i32), body)))
                }
            },
            Self::Sdk(_) => unreachable!("not a plain API"),
        }
    }
}

/// The program changes some keys twice, and adds to text.
fn refusal(status: Status) -> Code {
    assert!(
        matches!(status.code(), Code::InvalidArgument | Code::FailedPrecondition),
        "{status}"
    );
    status.code()
}

fn descriptor(method: &str, suffix: &str) -> MessageDescriptor {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap());
    POOL.get_message_by_name(&format!("godwit.store.v1.{method}{suffix}"))
        .unwrap()
}

fn to_json(method: &str, request: &impl Message) -> String {
    let message = DynamicMessage::decode(descriptor(method, "Request"), &request.encode_to_vec()[..]);
    serde_json::to_string(&message.unwrap()).unwrap()
}

fn from_json<R: Message + Default>(method: &str, text: &str) -> R {
    let message = DynamicMessage::deserialize(
        descriptor(method, "Response"),
        &mut serde_json::Deserializer::from_str(text),
    );
    message.expect(text).transcode_to().unwrap()
}
