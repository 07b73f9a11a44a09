//! The settings of TLS, tokens and the audit log.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// TLS, tokens and the audit log. What is enforced is the cluster's mode, not a setting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SecurityConfig {
    /// Directory with `ca.crt` and this host's certificate and key. Unset, with the next three: no TLS.
    pub certs_dir: Option<PathBuf>,
    /// The trusted CAs, in place of the directory's `ca.crt`.
    pub ca_file: Option<PathBuf>,
    /// This host's certificate, in place of the directory's.
    pub cert_file: Option<PathBuf>,
    /// The key of `security.cert_file`.
    pub key_file: Option<PathBuf>,
    /// Serve anyone beyond loopback, without certificates.
    pub insecure: bool,
    /// Serve `monitoring.listen` to anyone, also in plaintext, in every mode.
    pub open_metrics: bool,
    /// How long a token from a login is accepted.
    pub token_ttl_ms: u64,
    /// Refuse all users but admins once this host has not confirmed its rights with the placement group for
    /// so long. 0: keep serving with the last known rights.
    pub stale_max_ms: u64,
    /// Also write permitted accesses to keys to the audit log.
    pub audit_accesses: bool,
}

impl Default for SecurityConfig {
    fn default() -> Self {
        Self {
            certs_dir: None,
            ca_file: None,
            cert_file: None,
            key_file: None,
            insecure: false,
            open_metrics: false,
            token_ttl_ms: 12 * 3_600_000,
            stale_max_ms: 0,
            audit_accesses: false,
        }
    }
}

impl SecurityConfig {
    /// The file of trusted CAs, if TLS is configured.
    pub fn ca(&self) -> Option<PathBuf> {
        self.ca_file
            .clone()
            .or_else(|| Some(godwit_tls::CertsDir(self.certs_dir.clone()?).ca(None).certificate))
    }
}
