//! Admin calls that inspect one host, which need not be among the configured endpoints.

use tonic::{Response, Status, transport::Channel};

use crate::admin::{AdminClient, Effect};
use crate::error::AdminError;
use crate::proto::inspect_client::InspectClient;
use crate::proto::{
    DiagnosticsReply, HostHealthReply, HostLeasesReply, HostTransactionsReply, InspectRequest,
    ShardLoadsReply,
};

type Stub = InspectClient<Channel>;

impl AdminClient {
    /// The health checks that fail on the host at `address`.
    pub async fn health_of(&self, address: &str) -> Result<HostHealthReply, AdminError> {
        let ask = |mut stub: Stub| async move { stub.host_health(InspectRequest {}).await };
        self.inspect(address, ask).await
    }

    /// The access counters of the replicas on the host at `address`.
    pub async fn shard_loads_of(&self, address: &str) -> Result<ShardLoadsReply, AdminError> {
        let ask = |mut stub: Stub| async move { stub.shard_loads(InspectRequest {}).await };
        self.inspect(address, ask).await
    }

    /// The leases of the shards led by the host at `address`.
    pub async fn leases_of(&self, address: &str) -> Result<HostLeasesReply, AdminError> {
        let ask = |mut stub: Stub| async move { stub.host_leases(InspectRequest {}).await };
        self.inspect(address, ask).await
    }

    /// The unfinished transactions of the shards led by the host at `address`.
    pub async fn transactions_of(&self, address: &str) -> Result<HostTransactionsReply, AdminError> {
        let ask = |mut stub: Stub| async move { stub.host_transactions(InspectRequest {}).await };
        self.inspect(address, ask).await
    }

    /// The metrics and redacted settings of the host at `address`.
    pub async fn diagnostics_of(&self, address: &str) -> Result<DiagnosticsReply, AdminError> {
        let ask = |mut stub: Stub| async move { stub.diagnostics(InspectRequest {}).await };
        self.inspect(address, ask).await
    }

    async fn inspect<R, F>(&self, address: &str, ask: impl FnOnce(Stub) -> F) -> Result<R, AdminError>
    where
        R: Send + Sync,
        F: Future<Output = Result<Response<R>, Status>> + Send,
    {
        let config = &self.shared.config;
        let ask = |channel| ask(Stub::new(channel).max_decoding_message_size(config.limits.reply_bytes_max));
        self.ask_service(address, config.deadline, Effect::Looks, ask)
            .await
    }
}
