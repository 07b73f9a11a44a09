//! `godwit serve`: from the command line to a running host.

use std::io::Write;

use godwit_node::serve::ServeError;

use super::flags::ServeArgs;
use super::front_ends::{self, with_plain_service};
use crate::output::Stdout;

/// Runs a host until SIGTERM or SIGINT.
pub async fn serve(args: ServeArgs) -> Result<(), ServeError> {
    let loaded = godwit_node::serve::load(args.config.as_deref(), &args.settings())?;
    let config = &loaded.config;
    if args.print_config {
        let text = toml::to_string(config).unwrap_or_default();
        return Stdout
            .write_all(text.as_bytes())
            .map_err(|source| ServeError::System {
                what: "standard output",
                source,
            });
    }
    let console = front_ends::bind_console(config).await?;
    let listeners = godwit_etcd::Listeners::bind(&config.etcd).await?;
    Box::pin(godwit_node::serve::run(loaded, |node| {
        let host = &node.host;
        if let Some(console) = console {
            front_ends::start_console(host, console);
        }
        with_plain_service(host, None, |routes| listeners.start(node, routes))
    }))
    .await
}
