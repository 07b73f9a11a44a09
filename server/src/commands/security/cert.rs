//! `godwit cert`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use client::ClientConfig;
use client::proto::change_rights_request::Change;
use client::tls::TlsConnector;
use godwit_certs::{Authority, Existing, Subject, predecessors};
use godwit_tls::{
    Certificate, CertsDir, Credentials, Files, Identity, KeyPairFiles, parse_serial, read_certificates,
};
use serde_json::json;

use super::flags::{CertArgs, CertVerb, CredentialArgs, IssueArgs};
use super::{Output, SecurityError, Target};
use crate::cli::ConnectArgs;
use crate::output::notice;
use crate::text::{escaped, table, utc, words};

const DAY_S: u64 = 86_400;
const REVOCATIONS_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn cert(
    hosts: &ConnectArgs,
    credentials: &CredentialArgs,
    args: &CertArgs,
) -> Result<Output, SecurityError> {
    let directory = CertsDir(credentials.certs_dir.clone().unwrap_or_else(|| "certs".into()));
    let usual = directory.ca(None);
    let ca = KeyPairFiles {
        certificate: credentials.tls_ca.clone().unwrap_or(usual.certificate),
        key: args.ca_key.clone().unwrap_or(usual.key),
    };
    let existing = |renews| if renews { Existing::Renew } else { Existing::Refuse };
    let sign = |subject: Subject<'_>, issue: &IssueArgs| {
        written(&Authority::open(&ca)?.issue(
            &directory,
            subject,
            Duration::from_secs(issue.days * DAY_S),
            existing(issue.renew),
        )?)
    };
    match &args.verb {
        CertVerb::CreateCa { days, rotate } => {
            Authority::create(&ca, Duration::from_secs(days * DAY_S), existing(*rotate))?;
            written(&ca)
        }
        CertVerb::RetireCa => {
            let valid = valid_files(&directory, &ca.certificate);
            Authority::open(&ca)?.retire_others()?;
            for file in valid.difference(&valid_files(&directory, &ca.certificate)) {
                notice(format!(
                    "warning: {file} was signed by a retired CA, and whoever has the new CA file refuses it; \
                     issue it again with --renew"
                ));
            }
            written(&ca)
        }
        CertVerb::CreateHost {
            name,
            addresses,
            issue,
        } => {
            let file = directory.host(name).certificate;
            let present = addresses_in(&file);
            if addresses.is_empty() {
                return sign(Subject::Host(name, &present?), issue);
            }
            let output = sign(Subject::Host(name, addresses), issue)?;
            let kept = addresses_in(&file)?;
            for dropped in present.iter().flatten().filter(|address| !kept.contains(address)) {
                notice(format!("warning: the new certificate no longer covers {dropped}"));
            }
            Ok(output)
        }
        CertVerb::CreateClient {
            user,
            keyspace,
            issue,
        } => sign(Subject::User(user, keyspace.as_deref()), issue),
        CertVerb::List => {
            let revoked = revoked_serials(hosts, credentials, &directory, &ca.certificate).await;
            list(&directory, &ca.certificate, revoked.as_deref())
        }
        CertVerb::Revoke { certificate, undo } => {
            let target = Target::new(hosts, None, "godwit security status")?;
            let (serial, mut earlier) = serials_of(certificate)?;
            let (verb, change): (_, fn(String) -> Change) = match undo {
                true => ("reinstated", Change::ReinstateCertificate),
                false => ("revoked", Change::RevokeCertificate),
            };
            let mut text = format!("{verb} certificate {serial}");
            let mut output = target.change(text.clone(), change(serial)).await?;
            if !undo {
                notice(format!(
                    "warning: every client or host that uses this certificate is locked out; \
                     `godwit cert revoke {certificate} --undo` reverses that"
                ));
            }
            if *undo && !earlier.is_empty() {
                let rights = target.admin.rights(None).await.map_err(target.failed())?;
                earlier.retain(|serial| rights.revoked_serials.contains(serial));
            }
            for serial in earlier {
                text += &format!("\n{verb} the earlier certificate {serial} of the same key");
                output = target.change(text.clone(), change(serial)).await?;
            }
            Ok(output)
        }
    }
}

/// The directory's certificates that the CAs in `ca` vouch for.
fn valid_files(directory: &CertsDir, ca: &Path) -> BTreeSet<String> {
    let is_valid = |stem: &String| {
        let files = directory.pair(stem);
        let chain = read_certificates(&files.certificate).unwrap_or_default();
        chain
            .first()
            .is_some_and(|leaf| check(leaf, &chain, &files, ca).is_ok())
    };
    let stems = directory.names("").unwrap_or_default().into_iter();
    stems.filter(is_valid).map(|stem| format!("{stem}.crt")).collect()
}

fn addresses_in(file: &Path) -> Result<Vec<String>, SecurityError> {
    Ok(read_certificates(file)?.remove(0).addresses)
}

/// Only the cluster knows of revocations. `None` if it cannot be asked, which must not fail a listing of
/// local files.
async fn revoked_serials(
    hosts: &ConnectArgs,
    args: &CredentialArgs,
    directory: &CertsDir,
    ca: &Path,
) -> Option<Vec<String>> {
    let args = CredentialArgs {
        certs_dir: Some(directory.0.clone()),
        ..args.clone()
    };
    let own = super::credentials::certificate(&args, args.login.as_deref()).ok()??;
    let tls = TlsConnector::new(Files {
        ca: ca.to_owned(),
        own: Some(own),
    })
    .ok()?;
    let config = ClientConfig {
        deadline: REVOCATIONS_TIMEOUT,
        ..ClientConfig::new(&hosts.connect).with_tls(tls)
    };
    let admin = crate::calls::stale::for_display(&crate::calls::connect::operator_from(config).ok()?);
    Some(admin.rights(None).await.ok()?.revoked_serials)
}

/// The serial number that `text` names and, for a file, those of earlier certificates of the same key.
fn serials_of(text: &str) -> Result<(String, Vec<String>), SecurityError> {
    if let Some(serial) = parse_serial(text).filter(|_| !Path::new(text).exists()) {
        return Ok((serial, Vec::new()));
    }
    let leaf = read_certificates(Path::new(text))?
        .into_iter()
        .find(|found| found.identity != Identity::Authority);
    let leaf = leaf.ok_or(SecurityError::RevokesAuthority)?;
    let earlier = predecessors(Path::new(text), &leaf)?;
    Ok((
        leaf.serial,
        earlier.into_iter().map(|found| found.serial).collect(),
    ))
}

fn written(files: &KeyPairFiles) -> Result<Output, SecurityError> {
    let made = read_certificates(&files.certificate)?.remove(0);
    let (file, key, expires_ms) = (
        files.certificate.to_string_lossy(),
        files.key.to_string_lossy(),
        made.expires_s() * 1_000,
    );
    Ok(Output(
        json!({"file": file, "key": key, "serial": made.serial, "expires_ms": expires_ms}),
        format!("wrote {file} for the key {key}; it expires {}", utc(expires_ms)),
    ))
}

fn list(directory: &CertsDir, ca: &Path, revoked: Option<&[String]>) -> Result<Output, SecurityError> {
    let (mut documents, mut rows) = (Vec::new(), Vec::new());
    for stem in directory.names("")? {
        let (files, file) = (directory.pair(&stem), format!("{stem}.crt"));
        let chain = read_certificates(&files.certificate)?;
        for found in &chain {
            let (subject, expires_ms) = (found.identity.to_string(), found.expires_s() * 1_000);
            let is_revoked = revoked.map(|serials| serials.contains(&found.serial));
            let problem = check(found, &chain, &files, ca)
                .err()
                .map(|error| error.problem.to_string())
                .or_else(|| is_revoked?.then(|| "revoked".to_owned()));
            documents.push(json!({
                "file": file, "subject": subject, "addresses": found.addresses,
                "serial": found.serial, "expires_ms": expires_ms, "problem": problem, "revoked": is_revoked,
            }));
            let row = [
                file.clone(),
                subject,
                found.addresses.join(","),
                found.serial.clone(),
                utc(expires_ms),
                problem.unwrap_or_else(|| "ok".to_owned()),
            ];
            rows.push(row.map(|cell| escaped(cell.as_bytes())));
        }
    }
    if revoked.is_none() {
        notice("revocations were not checked: that needs an admin's certificate, and a cluster at --connect");
    }
    let columns = ["file", "subject", "addresses", "serial", "expires", "status"].map(words);
    Ok(Output(
        json!({"certificates": documents}),
        table(columns, rows.into_iter()),
    ))
}

fn check(
    found: &Certificate,
    chain: &[Certificate],
    files: &KeyPairFiles,
    ca: &Path,
) -> Result<(), godwit_tls::Error> {
    let checked = match found.identity {
        Identity::Authority => found.check_dates(),
        _ => {
            let own = files.key.exists().then(|| files.clone());
            let links = Vec::from_iter([found].into_iter().chain(chain).map(|link| link.der.clone()));
            Credentials::read(
                &Files {
                    ca: ca.to_owned(),
                    own,
                },
                None,
            )?
            .identify(&links)
            .map(drop)
        }
    };
    checked.map_err(|problem| problem.at(&files.certificate))
}
