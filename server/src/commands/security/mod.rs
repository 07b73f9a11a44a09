//! `godwit cert`, `user`, `role` and `security`, and the credentials of all other subcommands.

mod cert;
mod credentials;
pub mod flags;
mod mode;
mod password;
mod rights;

use std::io::{self, Write};

use client::proto::ChangeRightsReply;
use client::proto::change_rights_request::Change;
use client::{AdminClient, AdminError};
use serde_json::{Value, json};

pub(crate) use cert::cert;
pub(crate) use credentials::client_config;
pub(crate) use credentials::use_credentials;
pub(crate) use mode::security;
pub(crate) use password::complete_etcd_user;
pub(crate) use rights::{role, user};

use crate::calls::connect;
use crate::cli::{ConnectArgs, EncodingError};
use crate::output::notice;
use crate::{Exit, VerbError};

#[derive(Debug, thiserror::Error)]
pub(crate) enum SecurityError {
    #[error(transparent)]
    Verb(#[from] VerbError),
    #[error(transparent)]
    File(#[from] godwit_tls::Error),
    #[error(transparent)]
    Issue(#[from] godwit_certs::Error),
    #[error(transparent)]
    Rights(#[from] placement::auth::AuthError),
    #[error("invalid argument: {0}")]
    Encoding(#[from] EncodingError),
    #[error("a login needs TLS: name the cluster's CA with --certs-dir or --tls-ca")]
    NoTls,
    #[error("a password needs --login USER; to set a user's password, use --new-password-file")]
    NoLogin,
    #[error("there are certificates of several users ({0}); choose one with --login")]
    SeveralUsers(String),
    #[error("no certificate client.{0}.crt, and no password: use --password-file or GODWIT_PASSWORD")]
    NoCredentials(String),
    #[error("no password for etcd's user {0:?}: use --password-file, ETCDCTL_PASSWORD or standard input")]
    NoEtcdPassword(String),
    #[error("cannot read the password: {0}")]
    Password(#[from] io::Error),
    #[error("the password is empty; for a user with only a certificate, use --no-password")]
    EmptyPassword,
    #[error("no password: {0} is empty")]
    NoPassword(String),
    #[error("the passwords differ")]
    PasswordsDiffer,
    #[error("that is a CA; to stop trusting it, remove it from the hosts' ca.crt")]
    RevokesAuthority,
}

/// What a subcommand prints, for scripts and for people.
pub(crate) struct Output(Value, String);

impl Output {
    pub(crate) fn print(self, as_json: bool, out: &mut dyn Write) -> io::Result<Exit> {
        match as_json {
            true => writeln!(out, "{}", self.0)?,
            false => writeln!(out, "{}", self.1.trim_end())?,
        }
        Ok(Exit::Ok)
    }

    fn of_change(reply: ChangeRightsReply, text: String) -> Self {
        for host in &reply.lagging_hosts {
            notice(format!(
                "warning: host {host} has not confirmed the change, and will apply it once it is back"
            ));
        }
        Self(
            json!({"revision": reply.revision, "lagging_hosts": reply.lagging_hosts}),
            text,
        )
    }
}

/// The cluster, or one of its keyspaces.
struct Target<'a> {
    hosts: &'a ConnectArgs,
    keyspace: Option<&'a str>,
    /// The command that shows whether a change took effect.
    listing: &'static str,
    admin: AdminClient,
}

impl<'a> Target<'a> {
    fn new(
        hosts: &'a ConnectArgs,
        keyspace: Option<&'a str>,
        listing: &'static str,
    ) -> Result<Self, VerbError> {
        Ok(Self {
            hosts,
            keyspace,
            listing,
            admin: connect::operator_of(&hosts.connect)?,
        })
    }

    /// For a listing, which may be stale.
    fn for_display(&self) -> AdminClient {
        crate::calls::stale::for_display(&self.admin)
    }

    fn failed(&self) -> impl FnOnce(AdminError) -> VerbError {
        connect::failed(self.hosts, self.listing)
    }

    async fn change(&self, text: String, change: Change) -> Result<Output, SecurityError> {
        let reply = self
            .admin
            .change_rights(self.keyspace, change)
            .await
            .map_err(self.failed())?;
        if self.keyspace.is_none()
            && let Ok(caller) = self.admin.who_am_i().await
            && caller.mode() != client::proto::SecurityMode::Require
        {
            notice("warning: rights are not enforced before `godwit security mode require`");
        }
        Ok(Output::of_change(reply, text))
    }
}
