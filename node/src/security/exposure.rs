//! Listeners that serve data or admin calls beyond loopback, to callers without a certificate.
//!
//! The metrics port serves neither. An etcd listener with a client CA of its own admits nobody without one.

use std::net::SocketAddr;

use placement::auth::Mode;

use super::local_users::protected_keyspace;
use crate::config::{EtcdConfig, HostConfig};
use crate::host::Host;

/// A host without certificates would serve a network.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Exposed {
    #[error(
        "anyone who can reach {0} could read, write and administer the cluster; start the host with \
         certificates (--certs-dir), or accept that with --insecure (security.insecure)"
    )]
    Cluster(String),
    #[error(
        "keyspace {keyspace} demands client certificates (--etcd-trusted-ca-file), but anyone who can reach \
         {address} could read, change and drop it without one; start the host with --certs-dir, or listen on \
         loopback"
    )]
    Keyspace { keyspace: String, address: String },
}

/// The listener for [`watch_exposure`]: with certificates the first such one, and without them the host's
/// own.
pub(crate) async fn check_exposure(config: &HostConfig) -> Result<Option<String>, Exposed> {
    let has_certificates = config.security.ca().is_some();
    if is_beyond_loopback(&config.listen).await {
        let address = config.listen.clone();
        return match config.etcd.with_own_ca().next().map(str::to_owned) {
            _ if has_certificates => Ok(Some(address)),
            Some(keyspace) => Err(Exposed::Keyspace { keyspace, address }),
            None if config.security.insecure => Ok(Some(address)),
            None => Err(Exposed::Cluster(address)),
        };
    }
    let etcd = config.etcd.listen.iter();
    let etcd = etcd.filter(|entry| config.etcd.files_of(entry).is_none_or(|files| files.ca.is_none()));
    let console = config.console.listen.as_deref();
    let addresses = Vec::from_iter(
        console
            .into_iter()
            .chain(etcd.map(|entry| EtcdConfig::split(entry).1)),
    );
    for address in addresses {
        if is_beyond_loopback(address).await {
            return match has_certificates {
                true => Ok(Some(address.to_owned())),
                false if config.security.insecure => Ok(None),
                false => Err(Exposed::Cluster(address.to_owned())),
            };
        }
    }
    Ok(None)
}

async fn is_beyond_loopback(address: &str) -> bool {
    // An address that does not resolve is not bound either.
    let mut resolved = tokio::net::lookup_host(address).await.into_iter().flatten();
    resolved.any(|at: SocketAddr| !at.ip().to_canonical().is_loopback())
}

/// Keeps the alarm raised while `address` lets anyone in, although there are certificates or a protected
/// keyspace.
pub(crate) async fn watch_exposure(host: Host, address: String) {
    let mut changes = host.security().changes();
    loop {
        let auth = changes.borrow_and_update().auth.clone();
        let detail = match &host.security().certificates {
            Some(_) => (auth.mode < Mode::Require).then(|| {
                let mode = auth.mode.name();
                format!("{address} admits callers without credentials in the security mode {mode}")
            }),
            None => protected_keyspace(&host, &auth).map(|name| {
                format!("{address} gives keyspace {name} to callers without credentials (--insecure)")
            }),
        };
        host.set_alarm(crate::host::AlarmKind::Exposed, detail);
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// A reminder for the operator of a host with certificates that are not required yet.
pub(crate) fn exposure_warning(host: &Host) -> Option<&'static str> {
    let security = host.security();
    (security.certificates.is_some() && security.mode() < Mode::Require).then_some(
        "this host has certificates, but still serves plaintext to anyone; finish with `godwit security mode require`",
    )
}
