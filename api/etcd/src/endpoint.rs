//! The calling side of the API.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Connector, TcpConnector};
use futures_util::stream::{BoxStream, Stream, StreamExt};
use http::uri::PathAndQuery;
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic::transport::{self, Channel};
use tonic::{Extensions, Request, Status};

use crate::codec::{Raw, decode, encode};
use crate::{Method, Rpc, pb};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// etcd closes a connection that pings more often than every five seconds.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// Something that answers the API's unary calls: an etcd, or a keyspace.
pub trait Endpoint: Send + Sync {
    /// Makes a call with an encoded request.
    fn unary(&self, method: Method, request: Bytes) -> impl Future<Output = Result<Bytes, Status>> + Send;

    /// Makes a call.
    fn call<R: Rpc>(&self, request: R) -> impl Future<Output = Result<R::Response, Status>> + Send {
        async move { Ok(decode(self.unary(R::METHOD, encode(&request)).await?)?) }
    }
}

/// A gRPC client of one server. It never retries.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    metadata: MetadataMap,
}

pub(crate) fn channel(address: &str, connector: Arc<dyn Connector>) -> Result<Channel, transport::Error> {
    let endpoint = transport::Endpoint::try_from(format!("http://{address}"))?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE);
    Ok(client::grpc::lazy_channel(&endpoint, connector))
}

impl Client {
    /// A client of `host:port`. It connects at the first call, and again after a failure.
    pub fn new(address: &str) -> Result<Self, transport::Error> {
        Self::with_connector(address, Arc::new(TcpConnector))
    }

    /// The same through a connector, such as [`client::tls::TlsConnector::for_grpc`].
    pub fn with_connector(address: &str, connector: Arc<dyn Connector>) -> Result<Self, transport::Error> {
        Ok(Self {
            channel: channel(address, connector)?,
            metadata: MetadataMap::new(),
        })
    }

    /// Makes calls fail, and streams end, while the server has no leader.
    pub fn requiring_leader(mut self) -> Self {
        self.metadata
            .insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        self
    }

    /// Makes further calls as a user.
    pub async fn log_in(&mut self, name: &str, password: &str) -> Result<(), Status> {
        let request = pb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let token = self.call(request).await?.token.parse();
        self.metadata.insert(
            "token",
            token.map_err(|_| Status::internal("the token is not ASCII"))?,
        );
        Ok(())
    }

    /// Makes a streaming call. etcd sends no headers before its first response, so have a request ready.
    pub async fn stream<R: Rpc>(
        &self,
        requests: impl Stream<Item = R> + Send + 'static,
    ) -> Result<BoxStream<'static, Result<R::Response, Status>>, Status> {
        let requests = requests.map(|request| encode(&request)).boxed();
        let responses = self.open(R::METHOD, requests).await?;
        Ok(responses.map(|response| Ok(decode(response?)?)).boxed())
    }

    fn open(
        &self,
        method: Method,
        requests: BoxStream<'static, Bytes>,
    ) -> impl Future<Output = Result<tonic::Streaming<Bytes>, Status>> + Send {
        let request = self.request(Requests(requests));
        async move {
            Ok(self
                .ready()
                .await?
                .streaming(request, path(method), Raw)
                .await?
                .into_inner())
        }
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), Extensions::new(), message)
    }

    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        grpc.ready()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }
}

impl Endpoint for Client {
    async fn unary(&self, method: Method, request: Bytes) -> Result<Bytes, Status> {
        Ok(self
            .ready()
            .await?
            .unary(self.request(request), path(method), Raw)
            .await?
            .into_inner())
    }
}

fn path(method: Method) -> PathAndQuery {
    PathAndQuery::from_static(method.path())
}

/// Hides the trait object's lifetime, with which rustc cannot prove tonic's future `Send`.
struct Requests(BoxStream<'static, Bytes>);

impl Stream for Requests {
    type Item = Bytes;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Bytes>> {
        self.0.poll_next_unpin(cx)
    }
}
