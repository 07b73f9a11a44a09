//! Checks of callers' certificates in the handshake, for any number of tenants' CAs.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_cert::der::Decode;
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, SubjectKeyIdentifier};

/// Accepts what any CA has signed. Many tenants' CAs can have one name, such as `etcd-ca`, and a verification
/// gives up after 100 signatures, so the CA that a chain names by its key is tried first.
#[derive(Debug)]
pub(crate) struct CallerVerifier {
    pub(crate) any: Arc<dyn ClientCertVerifier>,
    pub(crate) by_key_id: BTreeMap<Vec<u8>, Arc<dyn ClientCertVerifier>>,
}

pub(crate) fn key_id(der: &[u8]) -> Option<Vec<u8>> {
    let certificate = x509_cert::Certificate::from_der(der).ok()?;
    let (_, id) = certificate
        .tbs_certificate()
        .get_extension::<SubjectKeyIdentifier>()
        .ok()??;
    Some(id.0.as_bytes().to_vec())
}

fn issuer_key_id(der: &[u8]) -> Option<Vec<u8>> {
    let certificate = x509_cert::Certificate::from_der(der).ok()?;
    let (_, issuer) = certificate
        .tbs_certificate()
        .get_extension::<AuthorityKeyIdentifier>()
        .ok()??;
    Some(issuer.key_identifier?.as_bytes().to_vec())
}

impl ClientCertVerifier for CallerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// The names would show every caller who the tenants are, and a few hundred exceed a handshake message.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let mut chain = std::iter::once(&leaf[..]).chain(intermediates.iter().map(|link| &link[..]));
        chain
            .find_map(|link| self.by_key_id.get(&issuer_key_id(link)?))
            .and_then(|named| named.verify_client_cert(leaf, intermediates, now).ok())
            .map_or_else(|| self.any.verify_client_cert(leaf, intermediates, now), Ok)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.any.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.any.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.any.supported_verify_schemes()
    }
}
