//! Issues certificates for `godwit cert`. Keys are ECDSA P-256, private, and never overwritten.

mod authority;
mod output;
mod replaced;
mod subject;

use std::path::PathBuf;

pub use authority::{Authority, Existing};
pub use replaced::predecessors;
pub use subject::Subject;

/// Why nothing was issued.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error(transparent)]
    File(#[from] godwit_tls::Error),
    #[error("{0} exists already; use {1} to replace the certificate")]
    Exists(PathBuf, &'static str),
    #[error("{0:?} is not a valid name: use 1 to 64 letters, digits, '-', '_', '.', ':' or '@'")]
    Name(String),
    #[error("{0:?} is not a DNS name or IP address that clients can connect to")]
    Address(String),
    #[error("{0}: cannot sign with this key; convert it to PKCS #8 with `openssl pkey`")]
    KeyFormat(PathBuf),
    #[error("this CA's subject cannot be reproduced; sign with the tool that made the CA")]
    ForeignSubject,
    #[error("cannot make the certificate: {0}")]
    Sign(#[from] rcgen::Error),
}

/// The serial number of the first certificate in a file.
pub fn serial_of(file: &std::path::Path) -> Result<String, Error> {
    Ok(godwit_tls::read_certificates(file)?.remove(0).serial)
}
