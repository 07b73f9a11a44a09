//! What a certificate says. Nothing here checks a signature.

use std::fmt;
use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode, Tag, Tagged};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::time::Validity;
use x509_cert::{TbsCertificate, Version};

use crate::Problem;

/// Begins the subject alternative name that makes a certificate a host's.
pub const HOST_URI: &str = "godwit:host:";
/// Begins the subject alternative name that confines a user's certificate to a keyspace.
pub const KEYSPACE_URI: &str = "godwit:keyspace:";
const SERIAL_DIGITS_MAX: usize = 42;

/// Whom a certificate names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A certificate authority.
    Authority,
    /// A host.
    Host(String),
    /// A user.
    User {
        /// The common name.
        name: String,
        /// The only keyspace in which the certificate counts.
        keyspace: Option<String>,
    },
    /// Nobody, or several.
    Unclear,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authority => write!(f, "CA"),
            Self::Host(name) => write!(f, "host {name}"),
            Self::User { name, keyspace: None } => write!(f, "user {name}"),
            Self::User {
                name,
                keyspace: Some(keyspace),
            } => write!(f, "user {name} of keyspace {keyspace}"),
            Self::Unclear => write!(f, "nobody"),
        }
    }
}

/// A parsed X.509 certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Its encoding.
    pub der: CertificateDer<'static>,
    /// Whom it names.
    pub identity: Identity,
    /// Its serial number, as [`parse_serial`] returns it.
    pub serial: String,
    /// Its DNS names and IP addresses.
    pub addresses: Vec<String>,
    validity: Validity,
    version: Version,
}

/// A hexadecimal serial number, as any tool prints it, in lowercase without separators or leading zeros.
pub fn parse_serial(text: &str) -> Option<String> {
    let text = text.trim().to_ascii_lowercase().replace(':', "");
    let digits = text.trim_start_matches("serial=").trim_start_matches("0x");
    let is_valid = (1..=SERIAL_DIGITS_MAX).contains(&digits.len())
        && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_valid.then(|| format!("{:0>1}", digits.trim_start_matches('0')))
}

impl Certificate {
    /// Parses one certificate.
    pub fn parse(der: CertificateDer<'static>) -> Result<Self, Problem> {
        let parsed = x509_cert::Certificate::from_der(&der)?;
        let body = parsed.tbs_certificate();
        let names = body
            .get_extension::<SubjectAltName>()?
            .map_or(Vec::new(), |(_, names)| names.0);
        let is_authority = body
            .get_extension::<BasicConstraints>()?
            .is_some_and(|(_, constraints)| constraints.ca);
        Ok(Self {
            der,
            identity: if is_authority {
                Identity::Authority
            } else {
                identity(body, &names)
            },
            serial: parse_serial(&body.serial_number().to_string()).unwrap_or_default(),
            addresses: names.iter().filter_map(address).collect(),
            validity: *body.validity(),
            version: body.version(),
        })
    }

    /// When it expires, in seconds since the Unix epoch.
    pub fn expires_s(&self) -> u64 {
        self.validity.not_after.to_unix_duration().as_secs()
    }

    /// Whether it is valid at this moment.
    pub fn check_dates(&self) -> Result<(), Problem> {
        let Validity {
            not_before,
            not_after,
            ..
        } = self.validity;
        match UnixTime::now().as_secs() {
            now if now > self.expires_s() => Err(Problem::Expired(not_after.to_string())),
            now if now < not_before.to_unix_duration().as_secs() => {
                Err(Problem::NotYetValid(not_before.to_string()))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn check_presentable(&self) -> Result<(), Problem> {
        match self.version {
            Version::V3 => self.check_dates(),
            _ => Err(Problem::Version1),
        }
    }
}

fn identity(body: &TbsCertificate, names: &[GeneralName]) -> Identity {
    let ours = names.iter().filter_map(|name| match name {
        GeneralName::UniformResourceIdentifier(uri) => Some(uri.as_str()),
        _ => None,
    });
    let ours = Vec::from_iter(ours.filter(|uri| uri.to_ascii_lowercase().starts_with("godwit:")));
    let user =
        |keyspace| common_name(body).map_or(Identity::Unclear, |name| Identity::User { name, keyspace });
    match ours[..] {
        [] => user(None),
        [uri] => match (uri.strip_prefix(HOST_URI), uri.strip_prefix(KEYSPACE_URI)) {
            (Some(host), _) => Identity::Host(host.to_owned()),
            (_, Some(keyspace)) => user(Some(keyspace.to_owned())),
            // A misspelled confinement must not leave a user of the whole cluster.
            _ => Identity::Unclear,
        },
        _ => Identity::Unclear,
    }
}

fn common_name(body: &TbsCertificate) -> Option<String> {
    let mut names = body
        .subject()
        .iter()
        .filter(|attribute| attribute.oid == COMMON_NAME);
    let name = &names.next().filter(|_| names.next().is_none())?.value;
    let is_text = matches!(
        name.tag(),
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString
    );
    let text = str::from_utf8(name.value()).ok()?;
    (is_text && !text.is_empty() && !text.contains(char::is_control)).then(|| text.to_owned())
}

fn address(name: &GeneralName) -> Option<String> {
    match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from));
            Some(ip.ok()?.to_string())
        }
        _ => None,
    }
}
