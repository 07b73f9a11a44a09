//! What goes into a certificate.

use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

use godwit_tls::rustls::pki_types::{DnsName, ServerName};
use godwit_tls::{CertsDir, HOST_URI, KEYSPACE_URI, KeyPairFiles, server_name};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyUsagePurpose, SanType};

use crate::Error;

/// Certificates are backdated, for machines whose clocks are behind.
const BACKDATING: Duration = Duration::from_secs(24 * 3_600);

/// Whom a certificate is for.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// A host, and the DNS names and IP addresses under which it is reached. Ports are ignored.
    Host(&'a str, &'a [String]),
    /// A user, and the only keyspace in which the certificate counts.
    User(&'a str, Option<&'a str>),
}

impl Subject<'_> {
    /// Where its certificate and key lie.
    pub fn files(self, directory: &CertsDir) -> KeyPairFiles {
        match self {
            Self::Host(name, _) => directory.host(name),
            Self::User(name, keyspace) => directory.client(name, keyspace),
        }
    }

    pub(crate) fn params(self, lifetime: Duration) -> Result<CertificateParams, Error> {
        let (Self::Host(name, _) | Self::User(name, _)) = self;
        let mut params = base(checked(name)?, lifetime)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ClientAuth];
        let uri = match self {
            Self::Host(_, addresses) => {
                params.extended_key_usages.push(ServerAuth);
                params.subject_alt_names = addresses
                    .iter()
                    .map(|text| address(text))
                    .collect::<Result<_, _>>()?;
                format!("{HOST_URI}{name}")
            }
            Self::User(_, Some(keyspace)) => format!("{KEYSPACE_URI}{}", checked(keyspace)?),
            Self::User(_, None) => return Ok(params),
        };
        params.subject_alt_names.push(SanType::URI(uri.try_into()?));
        Ok(params)
    }
}

pub(crate) fn authority_params(lifetime: Duration) -> Result<CertificateParams, Error> {
    // During a rotation, clients tell two CAs apart by name.
    let mut params = base(&format!("Godwit CA {:08x}", random()? as u32), lifetime)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn base(common_name: &str, lifetime: Duration) -> Result<CertificateParams, Error> {
    let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (now - BACKDATING, now + lifetime);
    params.serial_number = Some((random()? >> 2 | 1 << 126).to_be_bytes().to_vec().into());
    Ok(params)
}

fn random() -> Result<u128, rcgen::Error> {
    let bytes = ring::rand::generate(&ring::rand::SystemRandom::new());
    Ok(u128::from_be_bytes(
        bytes.map_err(|_| rcgen::Error::RingUnspecified)?.expose(),
    ))
}

/// Names become parts of file names.
fn checked(name: &str) -> Result<&str, Error> {
    let is_valid =
        (1..=64).contains(&name.len()) && name.chars().all(|c| c.is_alphanumeric() || "-_.:@".contains(c));
    is_valid
        .then_some(name)
        .ok_or_else(|| Error::Name(name.to_owned()))
}

fn address(text: &str) -> Result<SanType, Error> {
    if text
        .strip_prefix("*.")
        .is_some_and(|domain| DnsName::try_from(domain).is_ok())
    {
        return Ok(SanType::DnsName(text.try_into()?));
    }
    let bare = ServerName::try_from(text.trim_matches(['[', ']'])).ok();
    match bare.or_else(|| server_name(text).ok().filter(|_| !text.contains('/'))) {
        Some(ServerName::IpAddress(ip)) if !IpAddr::from(ip).is_unspecified() => {
            Ok(SanType::IpAddress(ip.into()))
        }
        Some(ServerName::DnsName(name)) => Ok(SanType::DnsName(name.as_ref().try_into()?)),
        _ => Err(Error::Address(text.to_owned())),
    }
}
