//! Checks of server certificates.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::{Certificate, Identity, Problem};

/// The host part of `host:port`.
pub fn server_name(address: &str) -> Result<ServerName<'static>, Problem> {
    let host = address
        .rsplit_once(':')
        .map_or(address, |(host, _)| host)
        .trim_matches(['[', ']']);
    host.to_owned()
        .try_into()
        .map_err(|_| Problem::Address(host.to_owned()))
}

pub(crate) fn check_name(certificate: &Certificate, address: &str) -> Result<(), Problem> {
    Ok(verify_server_name(
        &ParsedCertificate::try_from(&certificate.der)?,
        &server_name(address)?,
    )?)
}

/// Accepts only hosts, so that no other certificate of the same CA can pose as one.
#[derive(Debug)]
pub(crate) struct HostVerifier {
    pub(crate) roots: Arc<RootCertStore>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    /// Off between hosts: all are trusted alike, and dial the addresses that a `--join` name resolves to.
    pub(crate) checks_name: bool,
}

impl ServerCertVerifier for HostVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        if self.checks_name {
            verify_server_name(&parsed, name)?;
        }
        match Certificate::parse(leaf.clone().into_owned()).map(|leaf| leaf.identity) {
            Ok(Identity::Host(_)) => Ok(ServerCertVerified::assertion()),
            _ => Err(Error::General(Problem::NotHost.to_string())),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
