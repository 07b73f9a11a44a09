//! From the credential flags to the connector of every call that this process makes.

use std::sync::OnceLock;

use client::ClientConfig;
use client::tls::{CertsDir, Files, KeyPairFiles, TlsConnector};
use placement::auth::ROOT;

use super::flags::{CertVerb, CredentialArgs, SecurityVerb};
use super::{SecurityError, password};
use crate::cli::{Cli, Command};

/// A process runs one command, and asks for a password once.
static TLS: OnceLock<TlsConnector> = OnceLock::new();

pub(crate) fn client_config(addresses: &[String]) -> ClientConfig {
    match TLS.get() {
        Some(tls) => ClientConfig::new(addresses).with_tls(tls.clone()),
        None => ClientConfig::new(addresses),
    }
}

/// Reads the certificates and the password, if the command calls a cluster.
pub(crate) fn use_credentials(cli: &Cli) -> Result<(), SecurityError> {
    let args = &cli.credentials;
    let tls = match &cli.command {
        Command::Dev(_)
        | Command::Serve(_)
        | Command::Demo(_)
        | Command::Partition(_)
        | Command::Plan(_)
        | Command::Completions(_)
        | Command::Man(_)
        | Command::Version(_) => None,
        Command::Model(model) if model.verb.of_cluster().is_none() => None,
        Command::Cert(cert) if !matches!(cert.verb, CertVerb::Revoke { .. }) => None,
        Command::Security(security) if security.verb == SecurityVerb::Token => {
            Some(TlsConnector::new(Files {
                ca: ca(args).ok_or(SecurityError::NoTls)?,
                own: None,
            })?)
        }
        // Whoever writes `--user ann` over TLS must not act as root unawares.
        Command::Kv(kv) if !kv.user.is_empty() && ca(args).is_some() => {
            connector(args, args.login.as_deref().or(Some(&kv.user)))?
        }
        _ => connector(args, args.login.as_deref())?,
    };
    if let Some(tls) = tls {
        TLS.get_or_init(|| tls);
    }
    Ok(())
}

fn ca(args: &CredentialArgs) -> Option<std::path::PathBuf> {
    args.tls_ca
        .clone()
        .or_else(|| Some(CertsDir(args.certs_dir.clone()?).ca(None).certificate))
}

fn connector(args: &CredentialArgs, user: Option<&str>) -> Result<Option<TlsConnector>, SecurityError> {
    let Some(ca) = ca(args) else {
        let needs_tls = user.is_some() || args.tls_cert.is_some() || args.password_file.is_some();
        return if needs_tls {
            Err(SecurityError::NoTls)
        } else {
            Ok(None)
        };
    };
    let tls = match password::supplied(args)? {
        Some(password) => TlsConnector::with_password(ca, user.ok_or(SecurityError::NoLogin)?, &password),
        None => match (certificate(args, user)?, user) {
            (None, Some(user)) => TlsConnector::with_password(ca, user, &password::prompt(user)?),
            (own, _) => TlsConnector::new(Files { ca, own }),
        },
    };
    Ok(Some(tls?))
}

pub(super) fn certificate(
    args: &CredentialArgs,
    user: Option<&str>,
) -> Result<Option<KeyPairFiles>, SecurityError> {
    if let Some((certificate, key)) = args.tls_cert.clone().zip(args.tls_key.clone()) {
        return Ok(Some(KeyPairFiles { certificate, key }));
    }
    let Some(directory) = args.certs_dir.clone().map(CertsDir) else {
        return Ok(None);
    };
    let users = directory.names("client.")?;
    let chosen = match users.iter().find(|name| *name == user.unwrap_or(ROOT)) {
        None if user.is_none() && users.len() > 1 => {
            return Err(SecurityError::SeveralUsers(users.join(", ")));
        }
        None if user.is_none() => users.first(),
        named => named,
    };
    Ok(chosen.map(|name| directory.client(name, None)))
}
