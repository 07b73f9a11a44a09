//! Calls from host to host: channels to the control service of each address, opened at first use and kept.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::Connector;
use godwit_control::proto::control_client::ControlClient;
use tonic::transport::{Channel, Endpoint};

use crate::sync;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest control message; a shard map of ten thousand shards fits.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Why a call to another host has no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ControlError {
    /// The address makes no sense.
    #[error("address {address}: {reason}")]
    Address {
        /// The address.
        address: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The host did not answer, or answered with an error.
    #[error("{address}: {reason}")]
    Failed {
        /// The address.
        address: String,
        /// Why.
        reason: String,
    },
}

/// Channels to other hosts.
pub struct Channels {
    connector: Arc<dyn Connector>,
    open: Mutex<BTreeMap<String, Channel>>,
    /// Clients' requests have connections of their own, since bytes are counted by connection.
    forwarder: Arc<dyn Connector>,
    forwarding: Mutex<BTreeMap<String, Channel>>,
    followed: Mutex<Option<String>>,
}

impl Channels {
    /// No channels yet; they will be opened with `connector`, and those for clients' requests with `forwarder`.
    pub fn new(connector: Arc<dyn Connector>, forwarder: Arc<dyn Connector>) -> Self {
        Self {
            connector: client::grpc::with_stall_timeout(connector, CONNECT_TIMEOUT),
            open: Mutex::default(),
            forwarder: client::grpc::with_stall_timeout(forwarder, CONNECT_TIMEOUT),
            forwarding: Mutex::default(),
            followed: Mutex::default(),
        }
    }

    /// Where the placement replica is whose shard map this host follows at the moment.
    pub(crate) fn followed(&self) -> Option<String> {
        sync::lock(&self.followed).clone()
    }

    /// Notes whose shard map this host follows from now on.
    pub(crate) fn follow(&self, address: Option<&str>) {
        *sync::lock(&self.followed) = address.map(ToOwned::to_owned);
    }

    /// The control service at an address. Connects when it is first called, and again after a failure.
    pub fn control(&self, address: &str) -> Result<ControlClient<Channel>, ControlError> {
        let client = ControlClient::new(self.channel(address)?);
        Ok(client
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// A channel to an address.
    pub fn channel(&self, address: &str) -> Result<Channel, ControlError> {
        kept(&mut sync::lock(&self.open), address, &self.connector)
    }

    /// A channel for the requests that this host passes on for its clients.
    pub(crate) fn for_forwarding(&self, address: &str) -> Result<Channel, ControlError> {
        kept(&mut sync::lock(&self.forwarding), address, &self.forwarder)
    }

    /// A channel for a request of this size. A large one gets its own connection: polls would wait behind it on the shared
    /// one, and so would the pings that keep it open.
    pub(crate) fn for_request(&self, address: &str, bytes: usize) -> Result<Channel, ControlError> {
        let upload = client::grpc::upload_time(bytes);
        if upload.is_zero() {
            return self.channel(address);
        }
        let endpoint = endpoint(address)?.keep_alive_timeout(PING_TIMEOUT + upload);
        Ok(client::grpc::lazy_channel(&endpoint, self.connector.clone()))
    }

    /// Closes the channel to an address that nobody has any more.
    pub fn forget(&self, address: &str) {
        sync::lock(&self.open).remove(address);
        sync::lock(&self.forwarding).remove(address);
    }

    pub(crate) fn forget_all(&self) {
        sync::lock(&self.open).clear();
        sync::lock(&self.forwarding).clear();
    }

    /// A channel that is not shared or kept.
    pub(crate) async fn connect(&self, address: &str) -> Result<Channel, tonic::Status> {
        let endpoint =
            endpoint(address).map_err(|error| tonic::Status::invalid_argument(error.to_string()))?;
        client::grpc::connected_channel(&endpoint, self.connector.clone()).await
    }
}

fn kept(
    open: &mut BTreeMap<String, Channel>,
    address: &str,
    connector: &Arc<dyn Connector>,
) -> Result<Channel, ControlError> {
    if let Some(channel) = open.get(address) {
        return Ok(channel.clone());
    }
    let channel = client::grpc::lazy_channel(&endpoint(address)?, connector.clone());
    open.insert(address.to_owned(), channel.clone());
    Ok(channel)
}

fn endpoint(address: &str) -> Result<Endpoint, ControlError> {
    let endpoint = Endpoint::try_from(format!("http://{address}"))
        .map_err(|e| ControlError::Address {
            address: address.to_owned(),
            reason: e.to_string(),
        })?
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(false);
    Ok(endpoint)
}

/// Peers are reached like everything else.
pub struct PeerConnector(pub Arc<dyn Connector>);

impl raft::Connector for PeerConnector {
    fn connect(&self, address: String) -> raft::Connecting {
        let connecting = self.0.connect(&address);
        Box::pin(async move {
            let stream: Box<dyn client::ByteStream> = connecting.await?;
            Ok(Box::new(stream) as Box<dyn raft::IoStream>)
        })
    }
}

#[cfg(test)]
mod tests {
    use godwit_control::proto::ProposeRequest;

    use super::*;

    /// A peer that reads everything, and answers no ping.
    struct Silent;

    impl Connector for Silent {
        fn connect(&self, _: &str) -> client::BoxFuture<std::io::Result<Box<dyn client::ByteStream>>> {
            let (near, mut far) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move { tokio::io::copy(&mut far, &mut tokio::io::sink()).await });
            Box::pin(async move { Ok(Box::new(near) as Box<dyn client::ByteStream>) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_outlives_the_shared_connection_but_not_a_silent_peer() {
        let channels = Channels::new(Arc::new(Silent), Arc::new(Silent));
        let call = async |bytes| {
            let mut control = ControlClient::new(channels.for_request("peer:1", bytes).unwrap());
            control.propose(ProposeRequest::default()).await.unwrap_err();
            tokio::time::Instant::now()
        };
        let (small, large) = tokio::join!(call(100), call(1 << 20));
        assert!(large > small + client::grpc::upload_time(1 << 19));
    }
}
