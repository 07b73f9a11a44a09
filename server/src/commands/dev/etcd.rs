//! The etcd listeners of a development cluster.

use std::net::{SocketAddr, TcpListener};

use godwit_node::config::EtcdConfig;

use super::error::DevError;

/// For each `--listen-etcd`, its keyspace and an address on every host.
pub(super) struct EtcdListeners(Vec<(String, Vec<SocketAddr>)>);

impl EtcdListeners {
    /// The first host gets the given address. The others get the following ports, or any if those are taken.
    pub(super) fn choose(entries: &[String], hosts: &[String]) -> Result<Self, DevError> {
        // Held until all are chosen, so that no port is chosen twice.
        let mut held: Vec<TcpListener> = hosts.iter().flat_map(TcpListener::bind).collect();
        let mut reserve = |address: &str| {
            let socket = TcpListener::bind(address).map_err(|source| DevError::EtcdListen {
                address: address.to_owned(),
                source,
            })?;
            let bound = socket.local_addr()?;
            held.push(socket);
            Ok::<_, DevError>(bound)
        };
        let mut listeners = Vec::new();
        for (keyspace, address) in entries.iter().map(|entry| EtcdConfig::split(entry)) {
            listeners.push((keyspace.to_owned(), vec![reserve(address)?]));
        }
        for (_, addresses) in &mut listeners {
            let first = addresses[0];
            let at = |port| SocketAddr::new(first.ip(), port).to_string();
            for offset in 1..hosts.len() as u16 {
                addresses
                    .push(reserve(&at(first.port().saturating_add(offset))).or_else(|_| reserve(&at(0)))?);
            }
        }
        Ok(Self(listeners))
    }

    /// The flags of a host, counted from 0.
    pub(super) fn flags(&self, host: usize) -> Vec<String> {
        self.0
            .iter()
            .map(|(keyspace, addresses)| format!("--listen-etcd={keyspace}={}", addresses[host]))
            .collect()
    }

    pub(super) fn banner(&self, certs_dir: Option<&std::path::Path>) -> String {
        let tls = certs_dir.map_or(String::new(), |directory| {
            format!(
                " --cacert={0}/ca.crt --cert={0}/client.root.crt --key={0}/client.root.key",
                directory.display()
            )
        });
        let mut banner = String::new();
        for (keyspace, addresses) in &self.0 {
            banner += &format!("To use keyspace {keyspace} with etcd's clients:\n");
            if keyspace != placement::Keyspace::DEFAULT && keyspace != EtcdConfig::SHARED {
                banner += &format!("  godwit keyspace create {keyspace}\n");
            }
            let endpoints = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",");
            banner += &format!("  etcdctl --endpoints={endpoints}{tls} put greeting hello\n");
        }
        banner
    }
}
