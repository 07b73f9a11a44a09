//! `godwit serve`: from the command line to a running host.

pub use godwit_node::serve::{PeerConnector, ServeError, SystemClock, env_over};

use crate::cli::ServeArgs;

/// Runs a host until SIGTERM or SIGINT.
pub async fn serve(args: ServeArgs) -> Result<(), ServeError> {
    let config = godwit_node::serve::load(args.config.as_deref(), &args.settings())?;
    if args.print_config {
        print!("{}", toml::to_string(&config).unwrap_or_default());
        return Ok(());
    }
    godwit_node::serve::run(config).await
}
