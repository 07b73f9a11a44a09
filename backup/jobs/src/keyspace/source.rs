//! The connection to the etcd that is imported.

use std::time::Duration;

use client::tls::{Files, KeyPairFiles, TlsConnector};
use godwit_etcd::copy::current_revision;
use godwit_etcd::{Client, Status};

use super::EtcdSource;
use crate::KeyspaceError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn unreadable(source: &EtcdSource, status: Status) -> KeyspaceError {
    KeyspaceError::Source {
        what: format!("etcd at {}", source.addresses.join(", ")),
        status,
    }
}

fn client(source: &EtcdSource, address: &str) -> Result<Client, Box<dyn std::error::Error>> {
    let secure = address.strip_prefix("https://");
    match source.cacert.clone() {
        None if secure.is_some() => Err("TLS needs --cacert".into()),
        None => Ok(Client::new(address)?),
        Some(ca) => {
            let own = source
                .cert
                .clone()
                .zip(source.key.clone())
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
pub(crate) async fn connect_to_etcd(source: &EtcdSource) -> Result<Client, Status> {
    let timed_out = || Status::unavailable(format!("no answer within {CONNECT_TIMEOUT:?}"));
    let mut last = timed_out();
    for address in &source.addresses {
        let connecting = async {
            let mut etcd =
                client(source, address).map_err(|error| Status::invalid_argument(error.to_string()))?;
            if let Some(user) = &source.user {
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
