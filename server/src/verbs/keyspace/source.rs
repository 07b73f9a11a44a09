//! The connection to the etcd that is imported.

use std::time::Duration;

use client::tls::{Files, KeyPairFiles, TlsConnector};
use godwit_etcd::copy::current_revision;
use godwit_etcd::{Client, Status};

use super::KeyspaceError;
use crate::cli::KeyspaceImportArgs;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn unreadable(args: &KeyspaceImportArgs, status: Status) -> KeyspaceError {
    KeyspaceError::Source {
        what: format!("etcd at {}", args.from.join(", ")),
        status,
    }
}

fn source(args: &KeyspaceImportArgs, address: &str) -> Result<Client, Box<dyn std::error::Error>> {
    let secure = address.strip_prefix("https://");
    match args.cacert.clone() {
        None if secure.is_some() => Err("TLS needs --cacert".into()),
        None => Ok(Client::new(address)?),
        Some(ca) => {
            let own = args
                .cert
                .clone()
                .zip(args.key.clone())
                .map(|(certificate, key)| KeyPairFiles { certificate, key });
            let tls = TlsConnector::new(Files { ca, own })?.for_grpc();
            Ok(Client::with_connector(
                secure.unwrap_or(address),
                std::sync::Arc::new(tls),
            )?)
        }
    }
}

/// Logs in at the first address that answers.
pub(super) async fn connect_to_etcd(args: &KeyspaceImportArgs) -> Result<Client, Status> {
    let timed_out = || Status::unavailable(format!("no answer within {CONNECT_TIMEOUT:?}"));
    let mut last = timed_out();
    for address in &args.from {
        let connecting = async {
            let mut etcd =
                source(args, address).map_err(|error| Status::invalid_argument(error.to_string()))?;
            if let Some(user) = &args.user {
                let (name, password) = user.split_once(':').unwrap_or((user, ""));
                etcd.log_in(name, password).await?;
            }
            current_revision(&etcd).await.map(|_| etcd)
        };
        last = match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(Ok(etcd)) => return Ok(etcd),
            Ok(Err(status)) => status,
            Err(_) => timed_out(),
        };
    }
    Err(last)
}
