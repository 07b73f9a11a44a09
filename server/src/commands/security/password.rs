//! Reads passwords from a file, the environment, a pipe or the terminal.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::Path;

use client::proto::Secret;

use super::SecurityError;
use super::flags::{CredentialArgs, NewPasswordArgs};
use crate::VerbError;
use crate::output::notice;

/// More than hosts accept, so that they can name the limit.
const LINE_BYTES_MAX: u64 = 2_048;
const VARIABLE: &str = "GODWIT_PASSWORD";
const ETCD_VARIABLE: &str = "ETCDCTL_PASSWORD";

pub(super) fn supplied(args: &CredentialArgs) -> Result<Option<String>, SecurityError> {
    let (password, source) = match &args.password_file {
        Some(path) => (
            Some(from_file(path)?),
            format!("the first line of {}", path.display()),
        ),
        None => (std::env::var(VARIABLE).ok(), VARIABLE.to_owned()),
    };
    match password.as_deref() {
        Some("") => Err(SecurityError::NoPassword(source)),
        _ => Ok(password),
    }
}

/// Completes `keyspace import --user NAME` to `NAME:PASSWORD`. Without `--login`, it takes over
/// `--password-file`.
pub(crate) fn complete_etcd_user(user: &mut String, args: &mut CredentialArgs) -> Result<(), SecurityError> {
    if user.contains(':') {
        return Ok(());
    }
    let password = if let Some(path) = args.password_file.take_if(|_| args.login.is_none()) {
        from_file(&path)?
    } else if let Ok(password) = std::env::var(ETCD_VARIABLE) {
        password
    } else if io::stdin().is_terminal() {
        rpassword::prompt_password(format!("Password of etcd's user {}: ", user.escape_debug()))?
    } else {
        // Through the shared buffer, since `--follow` reads the later lines.
        io::stdin().lines().next().transpose()?.unwrap_or_default()
    };
    if password.is_empty() {
        return Err(SecurityError::NoEtcdPassword(user.clone()));
    }
    *user = format!("{user}:{password}");
    Ok(())
}

pub(super) fn prompt(user: &str) -> Result<String, SecurityError> {
    match io::stderr().is_terminal() {
        true => Ok(rpassword::prompt_password(format!(
            "Password of {}: ",
            user.escape_debug()
        ))?),
        false => Err(SecurityError::NoCredentials(user.to_owned())),
    }
}

pub(super) fn new(args: &NewPasswordArgs) -> Result<Option<Secret>, SecurityError> {
    let text = match &args.new_password_file {
        _ if args.no_password => return Ok(None),
        Some(path) => from_file(path)?,
        None if !io::stdin().is_terminal() => first_line(io::stdin())?,
        None => {
            let text = rpassword::prompt_password("New password: ")?;
            (rpassword::prompt_password("Again: ")? == text)
                .then_some(text)
                .ok_or(SecurityError::PasswordsDiffer)?
        }
    };
    (!text.is_empty())
        .then_some(Some(Secret { text }))
        .ok_or(SecurityError::EmptyPassword)
}

fn from_file(path: &Path) -> Result<String, SecurityError> {
    match path == "-" {
        true => Ok(first_line(io::stdin())?),
        false => Ok(File::open(path)
            .and_then(first_line)
            .map_err(VerbError::in_file(path))?),
    }
}

fn first_line(source: impl Read) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(source.take(LINE_BYTES_MAX)).read_line(&mut line)?;
    let password = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if password.trim() != password {
        notice("warning: the password begins or ends with white space, which counts as part of it");
    }
    Ok(password.to_owned())
}
