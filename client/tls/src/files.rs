//! The names of the files in a certificate directory.

use std::path::{Path, PathBuf};

use crate::verify::check_name;
use crate::{Error, Problem, read_certificates};

/// A certificate, followed by any intermediate CAs, and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPairFiles {
    /// The certificate.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// The files of one host or client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The trusted CAs.
    pub ca: PathBuf,
    /// What it presents. A client with a password needs none.
    pub own: Option<KeyPairFiles>,
}

/// A directory as `godwit cert` fills it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertsDir(pub PathBuf);

impl CertsDir {
    /// `ca.crt` and `ca.key`, or `ca.keyspace.NAME.crt` and its key.
    pub fn ca(&self, keyspace: Option<&str>) -> KeyPairFiles {
        self.pair(&keyspace.map_or("ca".to_owned(), |name| format!("ca.keyspace.{name}")))
    }

    /// `host.NAME.crt` and its key.
    pub fn host(&self, name: &str) -> KeyPairFiles {
        self.pair(&format!("host.{name}"))
    }

    /// `client.USER.crt`, or `keyspace.NAME.USER.crt`, and its key.
    pub fn client(&self, user: &str, keyspace: Option<&str>) -> KeyPairFiles {
        self.pair(&keyspace.map_or(format!("client.{user}"), |name| format!("keyspace.{name}.{user}")))
    }

    /// The files of the host at `address`: `host.crt`, Kubernetes' `tls.crt`, or else the first
    /// `host.NAME.crt` that has a key and is valid for the address.
    pub fn find_host(&self, address: &str) -> Result<KeyPairFiles, Error> {
        let fits = |pair: &KeyPairFiles| {
            let chain = read_certificates(&pair.certificate);
            pair.key.exists()
                && chain.is_ok_and(|chain| check_name(&chain[0], address).and(chain[0].check_dates()).is_ok())
        };
        let fixed = ["host", "tls"]
            .into_iter()
            .map(|stem| self.pair(stem))
            .find(|pair| pair.certificate.exists());
        let named = self.names("host.")?.into_iter().map(|name| self.host(&name));
        fixed
            .or_else(|| named.min_by_key(|pair| !fits(pair)))
            .ok_or_else(|| Problem::NoHostCertificate.at(&self.0))
    }

    /// What stands between `prefix` and `.crt` in the names of files, sorted.
    pub fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let entries = self
            .0
            .read_dir()
            .map_err(|error| Problem::Io(error).at(&self.0))?;
        let mut names = Vec::from_iter(entries.flatten().filter_map(|entry| {
            Some(
                entry
                    .file_name()
                    .to_str()?
                    .strip_prefix(prefix)?
                    .strip_suffix(".crt")?
                    .to_owned(),
            )
        }));
        names.sort();
        Ok(names)
    }

    /// `STEM.crt` and `STEM.key`.
    pub fn pair(&self, stem: &str) -> KeyPairFiles {
        KeyPairFiles {
            certificate: self.0.join(format!("{stem}.crt")),
            key: self.0.join(format!("{stem}.key")),
        }
    }
}

impl Files {
    /// The CA files of keyspaces, which lie beside the cluster's.
    pub(crate) fn keyspace_cas(&self) -> Vec<(String, PathBuf)> {
        let directory = CertsDir(Path::new(".").join(&self.ca).with_file_name(""));
        let names = directory.names("ca.keyspace.").unwrap_or_default();
        names
            .into_iter()
            .map(|name| (name.clone(), directory.ca(Some(&name)).certificate))
            .collect()
    }

    /// Changes whenever a file does.
    pub(crate) fn contents(&self) -> Vec<(PathBuf, Vec<u8>)> {
        let own = self.own.iter().flat_map(|own| [&own.certificate, &own.key]);
        let paths = own
            .chain([&self.ca])
            .cloned()
            .chain(self.keyspace_cas().into_iter().map(|(_, path)| path));
        paths
            .map(|path| (path.clone(), crate::pem::read(&path).unwrap_or_default()))
            .collect()
    }
}
