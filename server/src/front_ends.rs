//! Attaches the plain gRPC service and the web console to a host.

use client::ClientConfig;
use godwit_console::Console;
use godwit_node::config::HostConfig;
use godwit_node::host::Host;
use godwit_node::serve::ServeError;
use godwit_plain::Backend;
use placement::ClusterVersion;

/// Calls count as accesses from the host's zone, since that is where they enter the cluster.
pub(crate) fn plain_backend(host: &Host) -> Backend {
    let request_bytes_max = usize::try_from(host.config().limits.batch_bytes_max).unwrap_or(usize::MAX);
    let mut client = ClientConfig::new([host.address()]);
    client.origin = host.config().zone.clone();
    client.connector = host.connector();
    client.limits.request_bytes_max = request_bytes_max;
    let host = host.clone();
    Backend {
        client,
        request_bytes_max,
        request_ids_version: ClusterVersion::SHARD_RULES.0,
        unready_reason: Box::new(move || host.unready_reason()),
    }
}

/// Takes the console's port, if it has one, so that a conflict shows before the host starts.
pub(crate) async fn bind_console(config: &HostConfig) -> Result<Option<Console>, ServeError> {
    let Some(address) = config.console.listen.clone() else {
        return Ok(None);
    };
    let bound = Console::bind(&address).await;
    bound
        .map(Some)
        .map_err(|source| ServeError::Listen { address, source })
}

pub(crate) fn start_console(host: &Host, console: Console) {
    let (config, address) = (&host.config().console, host.address().to_owned());
    let names = config
        .allowed_hosts
        .iter()
        .chain(&config.listen)
        .chain([&address])
        .cloned()
        .collect();
    tracing::info!(url = console.url(), "serving the web console");
    host.spawn(console.serve(vec![address], names));
}
