//! Connections: byte streams that the connector opens, and HTTP/2 channels over them.

use std::{error::Error, io, sync::Arc};

use hyper_util::rt::TokioIo;
use tonic::{
    Status,
    transport::{Channel, Endpoint, Uri},
};

use crate::{
    relay,
    seam::{BoxFuture, ByteStream, unless_stalled},
    setback::{Refusal, Setback},
    shared::Shared,
};

/// Whether a connection may pass through another host.
#[derive(Clone, Copy)]
pub(crate) enum Relaying {
    Allowed,
    /// A host that could relay can as well answer.
    Needless,
}

/// A channel to `address` (`host:port`) that connects when it is first used.
pub(crate) fn channel(address: &str, shared: &Arc<Shared>) -> Result<Channel, Setback> {
    let endpoint = endpoint(address, shared)?;
    Ok(endpoint.connect_with_connector_lazy(tower::service_fn(dialer(address, shared, Relaying::Allowed))))
}

/// A channel to `address` that is connected. `Err` is certain: nothing was sent.
pub(crate) async fn connected(
    address: &str,
    shared: &Arc<Shared>,
    relaying: Relaying,
) -> Result<Channel, Setback> {
    let endpoint = endpoint(address, shared)?;
    let connecting = endpoint.connect_with_connector(tower::service_fn(dialer(address, shared, relaying)));
    connecting
        .await
        .map_err(|error| match crate::tls::Rejection::find(&error) {
            Some(rejection) => Setback::refused(Refusal::Denied, rejection.to_string()),
            None => Setback::host_failed(format!("{address}: {}", root_cause(&error))),
        })
}

/// Completes when the host answers a health check in any way, or the connection fails.
pub(crate) async fn ping(channel: Channel) {
    let mut grpc = tonic::client::Grpc::new(channel);
    if grpc.ready().await.is_ok() {
        let path = tonic::codegen::http::uri::PathAndQuery::from_static("/grpc.health.v1.Health/Check");
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        drop(grpc.unary(tonic::Request::new(()), path, codec).await);
    }
}

fn endpoint(address: &str, shared: &Shared) -> Result<Endpoint, Setback> {
    let transport = &shared.config.transport;
    let invalid = |_| {
        Setback::refused(
            Refusal::Invalid,
            format!("not an address (host:port): {address:?}"),
        )
    };
    Ok(Endpoint::from_shared(format!("http://{address}"))
        .map_err(invalid)?
        .initial_stream_window_size(transport.stream_window_bytes)
        .initial_connection_window_size(transport.connection_window_bytes)
        .http2_keep_alive_interval(transport.keep_alive_interval)
        .keep_alive_timeout(transport.keep_alive_timeout)
        .keep_alive_while_idle(true))
}

type Dialed = Result<TokioIo<Box<dyn ByteStream>>, io::Error>;

fn dialer(
    address: &str,
    shared: &Arc<Shared>,
    relaying: Relaying,
) -> impl FnMut(Uri) -> BoxFuture<Dialed> + Send + 'static {
    let (address, shared) = (address.to_owned(), Arc::clone(shared));
    move |_| {
        let (address, shared) = (address.clone(), Arc::clone(&shared));
        Box::pin(async move {
            Ok(TokioIo::new(match relaying {
                Relaying::Allowed => relay::connect(&address, &shared).await?.0,
                Relaying::Needless => dial(&address, &shared).await?,
            }))
        })
    }
}

/// Opens a byte stream through the connector. Each step of a handshake has the time limit to itself.
pub(crate) async fn dial(address: &str, shared: &Shared) -> io::Result<Box<dyn ByteStream>> {
    let config = &shared.config;
    let connecting = config.connector.connect(address);
    match unless_stalled(&config.clock, config.transport.connect_timeout, connecting).await {
        Ok(stream) => stream,
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// A status with what caused it: tonic's own text says no more than "transport error".
pub(crate) fn describe(status: &Status) -> String {
    match status.source() {
        Some(source) => root_cause(source),
        None => format!("{:?}: {}", status.code(), status.message()),
    }
}

/// The layers above it only repeat it, or add "transport error".
fn root_cause(error: &(dyn Error + 'static)) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
