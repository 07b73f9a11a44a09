//! Errors that name the file, the cause and the remedy.

use std::io;
use std::path::{Path, PathBuf};

use rustls::{AlertDescription as Alert, CertificateError};

/// A file that cannot be used. It never quotes the file's content.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", path.display())]
pub struct Error {
    /// The file or directory.
    pub path: PathBuf,
    /// What is wrong with it.
    pub problem: Problem,
}

/// What is wrong with a certificate, a key or their file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Problem {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("expected a regular file of at most {0} bytes")]
    NotSmallFile(u64),
    #[error("holds no certificate; expected PEM (-----BEGIN CERTIFICATE-----) or DER")]
    NoCertificate,
    #[error("holds no private key; expected PKCS #8, PKCS #1 or SEC1, as PEM or DER")]
    NoKey,
    #[error("a PEM block is damaged or cut off")]
    DamagedPem,
    #[error("the key is encrypted; decrypt it with `openssl pkey`")]
    EncryptedKey,
    #[error("other users can access this key (permissions {0:04o}); run `chmod 600` on it")]
    OpenKey(u32),
    #[error(
        "the key's type is not supported; use ECDSA P-256 or P-384, Ed25519, or RSA of 2048 to 4096 bits"
    )]
    KeyType,
    #[error("the key does not match the certificate")]
    KeyMismatch,
    #[error("the certificate is malformed: {0}")]
    Malformed(#[from] x509_cert::der::Error),
    #[error("the certificate is X.509 version 1; sign it with an extension such as extendedKeyUsage")]
    Version1,
    #[error("the certificate expired at {0}")]
    Expired(String),
    #[error("the certificate is not valid before {0}; check the clocks")]
    NotYetValid(String),
    #[error("not a host certificate: it lacks the subjectAltName URI:godwit:host:NAME")]
    NotHost,
    #[error("the certificate must name one host, or one user (as its common name) and at most one keyspace")]
    NoIdentity,
    #[error("the CA of keyspace {0} vouches only for users of that keyspace")]
    OutsideKeyspace(String),
    #[error("holds no host.crt or host.NAME.crt; create one with `godwit cert create-host`")]
    NoHostCertificate,
    #[error("{0:?} is neither a DNS name nor an IP address")]
    Address(String),
    #[error("{}", explain(.0))]
    Tls(#[from] rustls::Error),
}

impl Problem {
    /// The problem as one of `path`.
    pub fn at(self, path: &Path) -> Error {
        Error {
            path: path.to_owned(),
            problem: self,
        }
    }
}

/// A TLS failure in an operator's words.
pub fn explain(error: &rustls::Error) -> String {
    use rustls::Error::{AlertReceived, InvalidCertificate, InvalidMessage};
    match error {
        InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the certificate is not signed by a trusted CA".to_owned()
        }
        InvalidCertificate(cause) => cause.to_string(),
        AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            "the other side does not trust the CA of our certificate".to_owned()
        }
        AlertReceived(Alert::CertificateExpired) => {
            "the other side finds our certificate expired or not valid yet".to_owned()
        }
        AlertReceived(
            alert @ (Alert::BadCertificate | Alert::UnsupportedCertificate | Alert::CertificateUnknown),
        ) => format!("the other side rejects our certificate ({alert:?})"),
        InvalidMessage(_) => "the other side speaks plaintext, not TLS".to_owned(),
        other => other.to_string(),
    }
}
