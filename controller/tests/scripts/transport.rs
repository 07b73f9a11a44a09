//! gRPC over pipes in memory, so that the controller's real client calls the fake hosts while time is paused.

use std::io;
use std::sync::Arc;

use client::{BoxFuture, ByteStream, Connector};
use futures_util::{StreamExt, stream};
use placement::HostId;
use tonic::Status;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint, Server};

use crate::hosts::FakeHosts;

pub(crate) type Request = http::Request<Body>;
pub(crate) type Response = http::Response<Body>;

pub(crate) fn channel(hosts: FakeHosts, address: &str) -> Channel {
    let endpoint = Endpoint::try_from(format!("http://{address}")).unwrap();
    client::grpc::lazy_channel(&endpoint, Arc::new(Pipes(hosts)))
}

/// Decodes a call, and encodes its answer.
pub(crate) async fn unary<Q, R>(request: Request, answer: impl Fn(Q) -> R + Send) -> Response
where
    Q: prost::Message + Default + 'static,
    R: prost::Message + 'static,
{
    let service = tower::service_fn(move |request: tonic::Request<Q>| {
        std::future::ready(Ok::<_, Status>(tonic::Response::new(answer(
            request.into_inner(),
        ))))
    });
    let mut grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::<R, Q>::default());
    grpc.unary(service, request).await
}

struct Pipes(FakeHosts);

impl Connector for Pipes {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let host = HostId(address.rsplit(':').next().unwrap().parse().unwrap());
        let (hosts, (near, far)) = (self.0.clone(), tokio::io::duplex(1 << 16));
        let service = tower::service_fn(move |request| {
            let hosts = hosts.clone();
            let answer: BoxFuture<Result<Response, !>> =
                Box::pin(async move { Ok(hosts.answer(host, request).await) });
            answer
        });
        let incoming = stream::iter([Ok::<_, io::Error>(far)]).chain(stream::pending());
        tokio::spawn(Server::builder().serve_with_incoming(service, incoming));
        Box::pin(std::future::ready(Ok(Box::new(near) as Box<dyn ByteStream>)))
    }
}
