//! Credentials, and `godwit cert`, `user`, `role` and `security`. No flag takes a secret.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, value_parser};

use crate::cli::Encoding;
use crate::commands::keyspace::flags::parse_name;

/// How a command proves who it is, or which certificate a host presents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Credentials")]
pub struct CredentialArgs {
    /// Use TLS, with the certificates in this directory
    #[arg(long, global = true, env = "GODWIT_CERTS_DIR", value_name = "DIR")]
    pub certs_dir: Option<PathBuf>,
    /// Act as this user, by certificate or else by password [default: root, or the directory's only user]
    #[arg(long, global = true, env = "GODWIT_LOGIN", value_name = "USER")]
    pub login: Option<String>,
    /// File with the password for --login [default: GODWIT_PASSWORD, or a prompt]
    #[arg(long, global = true, env = "GODWIT_PASSWORD_FILE", value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// Trusted CAs, in place of the directory's ca.crt
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Certificate to present, in place of the directory's
    #[arg(long, global = true, value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Key of --tls-cert
    #[arg(long, global = true, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
}

impl CredentialArgs {
    /// The flags as a host's settings.
    pub(crate) fn assignments(&self) -> Vec<(String, String)> {
        let fields = [
            ("certs_dir", &self.certs_dir),
            ("ca_file", &self.tls_ca),
            ("cert_file", &self.tls_cert),
            ("key_file", &self.tls_key),
        ];
        fields
            .into_iter()
            .filter_map(|(field, path)| {
                Some((format!("security.{field}"), path.as_ref()?.display().to_string()))
            })
            .collect()
    }
}

/// Flags of `godwit cert`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Files go into --certs-dir, or else ./certs. Hosts and clients need ca.crt and their \
                        own two files. Keep ca.key away from both."
)]
pub struct CertArgs {
    /// The CA's key [default: ca.key in the directory]
    #[arg(long, global = true, value_name = "FILE")]
    pub ca_key: Option<PathBuf>,
    /// Print JSON, for scripts
    #[arg(long, global = true)]
    pub json: bool,
    /// The subcommand.
    #[command(subcommand)]
    pub verb: CertVerb,
}

/// The subcommands of `godwit cert`.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum CertVerb {
    /// Create the cluster's certificate authority
    CreateCa {
        /// Days until it expires
        #[arg(long, default_value_t = 3_650, value_parser = value_parser!(u64).range(1..=36_500))]
        days: u64,
        /// Add a new CA to ca.crt and sign with it from now on; the present ones stay trusted
        #[arg(long)]
        rotate: bool,
    },
    /// Create a host's certificate and key
    CreateHost {
        /// A name for the host, in file names and the audit log
        name: String,
        /// The DNS names and IP addresses under which it is reached [default with --renew: the present ones]
        #[arg(
            required_unless_present = "renew",
            value_name = "ADDRESS",
            value_delimiter = ','
        )]
        addresses: Vec<String>,
        /// How to issue it.
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Create a user's certificate and key
    CreateClient {
        /// The user; root is the cluster's first admin
        user: String,
        /// Make it valid only for etcd's API of this keyspace
        #[arg(long, value_name = "NAME", value_parser = parse_name)]
        keyspace: Option<String>,
        /// How to issue it.
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// List the directory's certificates with their serial numbers and expiry, and ask the cluster which
    /// are revoked
    List,
    /// Finish a rotation: remove all CAs from ca.crt but the one that signs
    RetireCa,
    /// Make the cluster refuse a certificate, and end its connections
    Revoke {
        /// The certificate's file, or its serial number in hexadecimal
        certificate: String,
        /// Accept it again
        #[arg(long)]
        undo: bool,
    },
}

/// How a host's or user's certificate is issued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Args)]
pub struct IssueArgs {
    /// Days until it expires
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u64).range(1..=36_500))]
    pub days: u64,
    /// Replace an existing certificate, and keep its key
    #[arg(long)]
    pub renew: bool,
}

/// Flags of `godwit user` and `godwit role`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RealmArgs<V: Subcommand> {
    /// Work on this keyspace's users and roles, as etcdctl would
    #[arg(long, global = true, value_name = "NAME", value_parser = parse_name)]
    pub keyspace: Option<String>,
    /// Print JSON, for scripts
    #[arg(long, global = true)]
    pub json: bool,
    /// The subcommand.
    #[command(subcommand)]
    pub verb: V,
}

/// The subcommands of `godwit user`.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum UserVerb {
    /// Add a user
    #[command(alias = "create")]
    Add {
        /// The user, and the common name in its certificates
        name: String,
        /// Its roles
        #[arg(long = "role", value_name = "ROLE,ROLE", value_delimiter = ',')]
        roles: Vec<String>,
        /// Take the name of a deleted user, whose certificates count again unless they are revoked
        #[arg(long)]
        reuse_name: bool,
        /// Its password.
        #[command(flatten)]
        password: NewPasswordArgs,
    },
    /// Delete a user
    Delete {
        /// The user
        name: String,
    },
    /// List users and their roles
    #[command(alias = "get")]
    List {
        /// Only this user
        name: Option<String>,
    },
    /// Change a password, which ends all logins with the old one
    Passwd {
        /// The user [default: your own]
        name: Option<String>,
        /// The new password.
        #[command(flatten)]
        password: NewPasswordArgs,
    },
    /// Give a user a role
    #[command(alias = "grant")]
    GrantRole {
        /// The user
        name: String,
        /// admin, operator, backup, viewer, monitor, or one from `godwit role add`
        role: String,
    },
    /// Take a role from a user
    #[command(alias = "revoke")]
    RevokeRole {
        /// The user
        name: String,
        /// The role
        role: String,
    },
}

/// Where a new password comes from.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct NewPasswordArgs {
    /// File with the new password [default: a prompt, or standard input]
    #[arg(long, value_name = "FILE")]
    pub new_password_file: Option<PathBuf>,
    /// No password: the user needs a certificate
    #[arg(long, conflicts_with = "new_password_file")]
    pub no_password: bool,
}

/// The subcommands of `godwit role`.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum RoleVerb {
    /// Add a role without grants
    #[command(alias = "create")]
    Add {
        /// The role
        name: String,
    },
    /// Delete a role, and take it from its users
    Delete {
        /// The role
        name: String,
    },
    /// List roles and their grants
    #[command(alias = "get")]
    List {
        /// Only this role
        name: Option<String>,
    },
    /// Let a role read or write a key, a range or a prefix
    #[command(alias = "grant-permission")]
    Grant {
        /// The role
        name: String,
        /// What it may do
        access: AccessArg,
        /// The keys.
        #[command(flatten)]
        keys: GrantKeysArgs,
    },
    /// Remove a grant, named by the same keys
    #[command(alias = "revoke-permission")]
    Revoke {
        /// The role
        name: String,
        /// The keys.
        #[command(flatten)]
        keys: GrantKeysArgs,
    },
}

/// What a grant allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[expect(missing_docs, reason = "they would be printed as help")]
pub enum AccessArg {
    Read,
    Write,
    Readwrite,
}

/// The keys of a grant.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct GrantKeysArgs {
    /// The key, or the first of a range
    #[arg(required_unless_present = "all", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub key: Option<String>,
    /// The key before which the range ends
    #[arg(group = "extent", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub end: Option<String>,
    /// All keys that begin with KEY
    #[arg(long, group = "extent")]
    pub prefix: bool,
    /// KEY and all later keys
    #[arg(long, group = "extent")]
    pub from_key: bool,
    /// Every key
    #[arg(long, group = "extent", conflicts_with = "key")]
    pub all: bool,
    /// How the keys are written.
    #[command(flatten)]
    pub encoding: Encoding,
}

/// Flags of `godwit security`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SecurityArgs {
    /// Print JSON, for scripts
    #[arg(long, global = true)]
    pub json: bool,
    /// The subcommand.
    #[command(subcommand)]
    pub verb: SecurityVerb,
}

/// The subcommands of `godwit security`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Subcommand)]
pub enum SecurityVerb {
    /// Show the mode, who you are, and to admins the revoked certificates
    #[command(alias = "whoami")]
    Status,
    /// Take a running cluster to another mode, through those in between
    Mode {
        /// The mode
        mode: ModeArg,
    },
    /// Log in with the password of --login, and print a token for gRPC and HTTP clients
    Token,
    /// End all tokens, those of keyspaces too
    RevokeTokens,
}

/// A security mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ModeArg {
    /// Hosts dial in plaintext; those with certificates also accept TLS
    Off,
    /// Hosts dial with TLS
    Prefer,
    /// Peers need a host certificate; what clients would be refused is logged
    #[value(alias = "hosts")]
    Observe,
    /// Plaintext is refused, and rights are enforced
    Require,
}
