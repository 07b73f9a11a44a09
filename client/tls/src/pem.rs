//! Reads certificates and keys as tools and editors save them.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::{Certificate, Error, Problem};

const FILE_BYTES_MAX: u64 = 1 << 20;
const DER_SEQUENCE: u8 = 0x30;

/// The certificates in a file, in their order. There is at least one.
pub fn read_certificates(path: &Path) -> Result<Vec<Certificate>, Error> {
    read(path)
        .and_then(certificates)
        .map_err(|problem| problem.at(path))
}

/// The private key in a file that other users cannot access.
pub fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    check_private(path)
        .and_then(|()| key(read(path)?))
        .map_err(|problem| problem.at(path))
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, Problem> {
    let metadata = path.metadata()?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        return Err(Problem::NotSmallFile(FILE_BYTES_MAX));
    }
    Ok(std::fs::read(path)?)
}

/// Root may share a key with a group, which is how Kubernetes mounts secrets.
fn check_private(path: &Path) -> Result<(), Problem> {
    let metadata = path.metadata()?;
    let forbidden = if metadata.uid() == 0 { 0o037 } else { 0o077 };
    match metadata.mode() & forbidden {
        0 => Ok(()),
        _ => Err(Problem::OpenKey(metadata.mode() & 0o777)),
    }
}

fn certificates(content: Vec<u8>) -> Result<Vec<Certificate>, Problem> {
    let text = normalized(&content);
    let blocks: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match blocks.map_err(|_| Problem::DamagedPem)? {
        // The parser skips a block that has lost one of its marker lines.
        blocks if 2 * blocks.len() != text.matches(" CERTIFICATE-----").count() => Err(Problem::DamagedPem),
        blocks if !blocks.is_empty() => blocks.into_iter().map(Certificate::parse).collect(),
        _ if content.first() == Some(&DER_SEQUENCE) => Ok(vec![Certificate::parse(content.into())?]),
        _ => Err(Problem::NoCertificate),
    }
}

fn key(content: Vec<u8>) -> Result<PrivateKeyDer<'static>, Problem> {
    let text = normalized(&content);
    match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
        Ok(key) => Ok(key),
        Err(_) if text.contains("ENCRYPTED") => Err(Problem::EncryptedKey),
        Err(pem::Error::NoItemsFound) => content.try_into().map_err(|_| Problem::NoKey),
        Err(_) => Err(Problem::DamagedPem),
    }
}

/// PEM is ASCII, so dropping all other bytes undoes byte order marks and UTF-16. Also removes indentation,
/// and parts files that were concatenated without a final newline.
fn normalized(content: &[u8]) -> String {
    let ascii = content
        .iter()
        .filter(|byte| byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    let text = String::from_iter(ascii.map(|byte| char::from(*byte)))
        .replace("----------BEGIN", "-----\n-----BEGIN");
    text.split(['\r', '\n'])
        .flat_map(|line| [line.trim(), "\n"])
        .collect()
}
