//! The settings of etcd's API.

use std::path::PathBuf;

use godwit_tls::KeyPairFiles;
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
    /// The certificate of a keyspace's listeners, in place of the host's: `FILE` for `default`, `NAME=FILE` for
    /// another. They then speak only TLS, unless their address begins with `http://`.
    pub cert_file: Vec<String>,
    /// The keys of `etcd.cert_file`, in the same form.
    pub key_file: Vec<String>,
    /// The CAs from which those listeners demand a client certificate, in the same form. No other listener of
    /// any host then serves the keyspace.
    pub trusted_ca_file: Vec<String>,
}

/// The files of a listener that does not use the host's.
pub(crate) struct ListenerFiles {
    pub(crate) own: KeyPairFiles,
    pub(crate) ca: Option<PathBuf>,
}

impl Default for EtcdConfig {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            advertise: Vec::new(),
            progress_interval_ms: 600_000,
            cert_file: Vec::new(),
            key_file: Vec::new(),
            trusted_ca_file: Vec::new(),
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

    /// The keyspaces with a client CA. Only the listeners that check it serve them.
    pub fn with_own_ca(&self) -> impl Iterator<Item = &str> {
        self.trusted_ca_file.iter().map(|file| Self::split(file).0)
    }

    /// The own files of an entry of `listen`.
    pub(crate) fn files_of(&self, entry: &str) -> Option<ListenerFiles> {
        let find = |files: &[String]| {
            let mut named = files.iter().map(|file| Self::split(file));
            named
                .find(|(name, _)| *name == Self::split(entry).0)
                .map(|(_, path)| PathBuf::from(path))
        };
        let own = KeyPairFiles {
            certificate: find(&self.cert_file)?,
            key: find(&self.key_file)?,
        };
        (!entry.contains("http://")).then(|| ListenerFiles {
            own,
            ca: find(&self.trusted_ca_file),
        })
    }
}
