//! The certificates and users of a secure local cluster.

use std::path::Path;
use std::time::Duration;

use client::proto::change_rights_request::Change;
use client::proto::{KeyGrant, NewUser, RoleGrant};
use client::tls::{CertsDir, KeyPairFiles, TlsConnector};
use client::{AdminClient, ClientConfig};
use godwit_certs::{Authority, Existing, Subject};

use crate::ClusterError;

const LIFETIME: Duration = Duration::from_secs(3_650 * 86_400);
/// Above the keys of all workloads.
const WRITABLE_END: &[u8] = &[0xff; 16];

/// A certificate directory with its CA's key. Files that exist are used as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates(pub CertsDir);

impl Certificates {
    /// The cluster's first admin.
    pub const ROOT: &str = "root";
    /// See [`Self::add_worker`].
    pub const WORKER: &str = "worker";

    /// Makes the CA and root's certificate.
    pub fn create(directory: &Path) -> Result<Self, ClusterError> {
        let certificates = Self(CertsDir(directory.to_owned()));
        let ca = certificates.0.ca(None);
        if !ca.certificate.exists() {
            Authority::create(&ca, LIFETIME, Existing::Refuse)?;
        }
        certificates.issue(Subject::User(Self::ROOT, None))?;
        Ok(certificates)
    }

    /// Makes a host's certificate, and returns the flags of `serve` that name it.
    pub fn host_flags(&self, name: &str, address: &str) -> Result<Vec<String>, ClusterError> {
        let files = self.issue(Subject::Host(name, &[address, "localhost"].map(str::to_owned)))?;
        let flags = [
            ("ca", self.0.ca(None).certificate),
            ("cert", files.certificate),
            ("key", files.key),
        ];
        Ok(flags
            .map(|(flag, path)| format!("--tls-{flag}={}", path.display()))
            .into())
    }

    /// Connects as a user, whose certificate is made if need be.
    pub fn connector(&self, user: &str) -> Result<TlsConnector, ClusterError> {
        self.issue(Subject::User(user, None))?;
        Ok(TlsConnector::with_certificate(&self.0.0, user).map_err(godwit_certs::Error::File)?)
    }

    /// The serial number of a user's certificate, which is made if need be.
    pub fn serial(&self, user: &str) -> Result<String, ClusterError> {
        let file = self.issue(Subject::User(user, None))?.certificate;
        Ok(godwit_certs::serial_of(&file)?)
    }

    /// Adds a user for workloads. It may not write quite all keys, so that its requests pass every check.
    pub async fn add_worker(&self, addresses: &[String]) -> Result<TlsConnector, ClusterError> {
        let admin = AdminClient::new(ClientConfig::new(addresses).with_tls(self.connector(Self::ROOT)?))?;
        let name = || Self::WORKER.to_owned();
        let grant = |grant| {
            Change::GrantKeys(RoleGrant {
                role: name(),
                grant: Some(grant),
            })
        };
        for change in [
            Change::AddRole(name()),
            grant(KeyGrant {
                read: true,
                ..KeyGrant::default()
            }),
            grant(KeyGrant {
                write: true,
                end: WRITABLE_END.into(),
                ..KeyGrant::default()
            }),
            Change::AddUser(NewUser {
                user: name(),
                password: None,
                roles: vec![name()],
            }),
        ] {
            admin.change_rights(None, change).await?;
        }
        self.connector(Self::WORKER)
    }

    fn issue(&self, subject: Subject<'_>) -> Result<KeyPairFiles, godwit_certs::Error> {
        match subject.files(&self.0) {
            files if files.certificate.exists() => Ok(files),
            _ => Authority::open(&self.0.ca(None))?.issue(&self.0, subject, LIFETIME, Existing::Refuse),
        }
    }
}
