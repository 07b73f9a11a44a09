//! The settings of etcd's API.

use placement::Keyspace;
use serde::{Deserialize, Serialize};

/// Where keyspaces are served through etcd's v3 API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EtcdConfig {
    /// Addresses that serve etcd's API: `ADDR` for the keyspace `default`, `NAME=ADDR` for another,
    /// `*=ADDR` for all, chosen by server name.
    pub listen: Vec<String>,
    /// The addresses that the member list gives to clients, in the same form. Unset: the listen address, with
    /// the host of `advertise` in place of 0.0.0.0.
    pub advertise: Vec<String>,
    /// How often an idle watch that asked for progress notifications gets one.
    pub progress_interval_ms: u64,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            advertise: Vec::new(),
            progress_interval_ms: 600_000,
        }
    }
}

impl EtcdConfig {
    /// In place of a keyspace's name: the listener is shared by all.
    pub const SHARED: &str = "*";
    /// The keyspace and the address in an entry of `listen` or `advertise`, which may have a scheme.
    pub fn split(entry: &str) -> (&str, &str) {
        let (name, address) = entry.split_once('=').unwrap_or((Keyspace::DEFAULT, entry));
        (
            name,
            address
                .strip_prefix("http://")
                .or(address.strip_prefix("https://"))
                .unwrap_or(address),
        )
    }
}
