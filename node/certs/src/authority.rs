//! Creating, rotating and using a CA.

use std::path::Path;
use std::time::Duration;

use godwit_tls::{Certificate, CertsDir, KeyPairFiles, Problem, read_certificates, read_key};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, DnValue, Issuer, KeyIdMethod, KeyPair,
    PKCS_ECDSA_P256_SHA256,
};
use x509_cert::TbsCertificate;
use x509_cert::der::{Decode, Tag, Tagged};
use x509_cert::ext::pkix::SubjectKeyIdentifier;

use crate::output::{write_certificates, write_key};
use crate::subject::authority_params;
use crate::{Error, Subject};

/// What to do if the files are there already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// Fail.
    Refuse,
    /// Certify a host's or user's key again, or add a new CA before the present ones.
    Renew,
}

/// A CA with its key.
pub struct Authority {
    files: KeyPairFiles,
    certificate: Certificate,
    key: KeyPair,
}

impl Authority {
    /// Makes a CA. A predecessor stays trusted, and its key is kept under a name with its serial number.
    pub fn create(files: &KeyPairFiles, lifetime: Duration, existing: Existing) -> Result<Self, Error> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let made = authority_params(lifetime)?.self_signed(&key)?;
        let previous = match existing {
            Existing::Refuse => refuse_existing(files, "--rotate").map(|()| Vec::new())?,
            Existing::Renew => read_certificates(&files.certificate)?,
        };
        if files.key.exists() {
            let kept = files
                .key
                .with_extension(format!("{}.key", Self::open(files)?.certificate.serial));
            std::fs::rename(&files.key, kept).map_err(|error| Problem::Io(error).at(&files.key))?;
        }
        write_key(&files.key, &key)?;
        write_certificates(
            &files.certificate,
            [&made.der()[..]]
                .into_iter()
                .chain(previous.iter().map(|ca| &ca.der[..])),
        )?;
        Self::open(files)
    }

    /// The CA in the file that the key belongs to.
    pub fn open(files: &KeyPairFiles) -> Result<Self, Error> {
        let (trusted, key) = (read_certificates(&files.certificate)?, signing_key(&files.key)?);
        let has_key = |body: TbsCertificate| {
            body.subject_public_key_info().subject_public_key.raw_bytes() == key.public_key_raw()
        };
        let certificate = trusted.into_iter().find(|ca| body(&ca.der).is_some_and(has_key));
        Ok(Self {
            files: files.clone(),
            certificate: certificate.ok_or_else(|| Problem::KeyMismatch.at(&files.key))?,
            key,
        })
    }

    /// Removes all other CAs from its file.
    pub fn retire_others(&self) -> Result<(), Error> {
        Ok(write_certificates(
            &self.files.certificate,
            [&self.certificate.der[..]],
        )?)
    }

    /// Writes a certificate into `directory`, and a key unless there is one.
    pub fn issue(
        &self,
        directory: &CertsDir,
        subject: Subject<'_>,
        lifetime: Duration,
        existing: Existing,
    ) -> Result<KeyPairFiles, Error> {
        let (mut params, files) = (subject.params(lifetime)?, subject.files(directory));
        self.certificate
            .check_dates()
            .map_err(|problem| problem.at(&self.files.certificate))?;
        if existing == Existing::Refuse {
            refuse_existing(&files, "--renew")?;
        }
        let has_key = files.key.exists();
        let key = match has_key {
            true => signing_key(&files.key)?,
            false => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?,
        };
        let own = body(&self.certificate.der).ok_or(Error::ForeignSubject)?;
        let issuer = issuer_params(&own).ok_or(Error::ForeignSubject)?;
        params.use_authority_key_identifier_extension =
            matches!(issuer.key_identifier_method, KeyIdMethod::PreSpecified(_));
        let made = params.signed_by(&key, &Issuer::new(issuer, &self.key))?;
        if body(made.der()).is_none_or(|made| made.issuer() != own.subject()) {
            return Err(Error::ForeignSubject);
        }
        if !has_key {
            write_key(&files.key, &key)?;
        }
        crate::replaced::keep(&files.certificate)?;
        write_certificates(&files.certificate, [&made.der()[..]])?;
        Ok(files)
    }
}

fn refuse_existing(files: &KeyPairFiles, flag: &'static str) -> Result<(), Error> {
    let found = [&files.certificate, &files.key]
        .into_iter()
        .find(|path| path.exists());
    found.map_or(Ok(()), |path| Err(Error::Exists(path.clone(), flag)))
}

fn signing_key(path: &Path) -> Result<KeyPair, Error> {
    KeyPair::try_from(&read_key(path)?).map_err(|_| Error::KeyFormat(path.to_owned()))
}

pub(crate) fn body(der: &[u8]) -> Option<TbsCertificate> {
    Some(
        x509_cert::Certificate::from_der(der)
            .ok()?
            .tbs_certificate()
            .clone(),
    )
}

/// The CA's name and key id in rcgen's types. Verifiers compare both byte by byte.
fn issuer_params(ca: &TbsCertificate) -> Option<CertificateParams> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    for attribute in ca.subject().iter() {
        let text = str::from_utf8(attribute.value.value()).ok()?;
        let value = match attribute.value.tag() {
            Tag::PrintableString => DnValue::PrintableString(text.try_into().ok()?),
            Tag::Ia5String => DnValue::Ia5String(text.try_into().ok()?),
            _ => text.into(),
        };
        params.distinguished_name.push(
            DnType::from_oid(&Vec::from_iter(attribute.oid.arcs().map(u64::from))),
            value,
        );
    }
    if let Some((_, id)) = ca.get_extension::<SubjectKeyIdentifier>().ok()? {
        params.key_identifier_method = KeyIdMethod::PreSpecified(id.0.as_bytes().to_vec());
    }
    Some(params)
}
