//! Callers, and why they are refused.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use http::StatusCode;
use placement::auth::{CLUSTER_USER_ROLE, ClusterRole};
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

use super::Verb;

/// Whom a certificate, password or token has proved a caller to be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Principal {
    /// Nobody.
    #[default]
    Anonymous,
    /// A host, by the name in its certificate.
    Host(String),
    /// A user, who need not exist.
    User(User),
}

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The name.
    pub name: String,
    /// The keyspace to which the credentials are confined.
    pub keyspace: Option<String>,
    /// The version of the password that was given; `None` for a certificate.
    pub password_version: Option<u64>,
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anonymous => write!(f, "anonymous"),
            Self::Host(name) => write!(f, "host {name}"),
            Self::User(User {
                name, keyspace: None, ..
            }) => write!(f, "user {name}"),
            Self::User(User {
                name,
                keyspace: Some(keyspace),
                ..
            }) => write!(f, "user {name} of keyspace {keyspace}"),
        }
    }
}

/// A principal and where it calls from. Requests at the host's port carry one as an extension.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Actor {
    /// Who it is.
    pub principal: Arc<Principal>,
    /// Its address.
    pub remote: Option<SocketAddr>,
}

tokio::task_local! {
    static ACTING: Actor;
}

impl Actor {
    /// The caller of a request; anonymous if it has passed no check.
    pub fn of(extensions: &http::Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }

    /// The user, if it is one.
    pub fn user(&self) -> Option<&User> {
        match &*self.principal {
            Principal::User(user) => Some(user),
            Principal::Anonymous | Principal::Host(_) => None,
        }
    }

    pub(crate) fn is_host(&self) -> bool {
        matches!(*self.principal, Principal::Host(_))
    }

    /// The same caller as `user`.
    #[must_use]
    pub fn as_user(&self, user: User) -> Self {
        Self {
            principal: Arc::new(Principal::User(user)),
            remote: self.remote,
        }
    }

    /// Attributes what `work` proposes to this actor, in the history and the audit log. It grants nothing.
    pub fn attribute<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        ACTING.scope(self, work)
    }

    pub(crate) fn current() -> Option<Self> {
        ACTING.try_with(Self::clone).ok()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain fields make a document")
    }
}

/// Why a caller is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Denied {
    #[error("this port requires TLS, and the connection is plaintext; use --certs-dir, or https://")]
    Plaintext,
    #[error("authentication required: present a client certificate, or log in with a password")]
    Anonymous,
    #[error("authentication failed: wrong user name or password")]
    Password,
    #[error("authentication failed: the token is invalid or has expired")]
    Token,
    #[error("authentication failed: the password has changed; log in again")]
    PasswordChanged,
    #[error("authentication failed: certificate {0} is revoked")]
    Revoked(String),
    #[error("authentication failed: {0}")]
    Certificate(String),
    #[error("permission denied: user {0} does not exist; an admin can create it with `godwit user add`")]
    NoUser(String),
    #[error("permission denied: these credentials are only for keyspace {0}")]
    Confined(String),
    #[error(
        "permission denied: this certificate may be that of a deleted user {0}; log in by password, or have an admin \
         add the user with --reuse-name"
    )]
    NameRetired(String),
    #[error(
        "permission denied: {0} is a user of the cluster; use a certificate for the keyspace, or give its user {0} \
         the role {CLUSTER_USER_ROLE}"
    )]
    ClusterUser(String),
    #[error("permission denied: keyspace {0} is served only at listeners that check its own CA")]
    OwnCa(String),
    #[error(
        "permission denied: keyspace {0} demands a certificate or a password, so only root and the host's \
         own user may make this call; use sudo, or secure the cluster (`godwit security mode require`)"
    )]
    LocalUser(String),
    #[error(
        "this host cannot find the user behind this connection in /proc/net/tcp, and has a keyspace to \
         protect"
    )]
    UnknownOwner,
    #[error("the host has ended this connection")]
    Ended,
    #[error("too many login attempts; try again in a few seconds")]
    Throttled,
    #[error("this host cannot confirm its rights with the placement group (security.stale_max_ms)")]
    Stale,
    #[error("this host does not know the cluster's users yet: it is joining, or waits for `godwit init`")]
    Joining,
    #[error("this host has lost its `auth` file, and has yet to fetch the rights from the placement group")]
    RightsLost,
    #[error("permission denied: this needs the role {}", .0.name())]
    Role(ClusterRole),
    #[error("permission denied: this needs TLS with a host certificate")]
    NotHost,
    #[error("permission denied: no {0} access to {1}")]
    Keys(Verb, String),
    #[error("permission denied: no {0} access to the keys of this lease")]
    Lease(Verb),
    #[error("the request is malformed, or unknown to this host")]
    Unknown,
    #[error("permission denied: requests from web pages are not allowed")]
    WebPage,
    #[error("this port does not serve etcd's API; start the host with --listen-etcd ADDR, and connect there")]
    EtcdApi,
}

impl Denied {
    /// Its gRPC code.
    pub fn code(&self) -> Code {
        use Denied::*;
        match self {
            Plaintext | Anonymous | Password | Token | PasswordChanged | Revoked(_) | Certificate(_)
            | NoUser(_) | Confined(_) | NameRetired(_) => Code::Unauthenticated,
            Throttled => Code::ResourceExhausted,
            Stale | Joining | RightsLost | Ended | UnknownOwner => Code::Unavailable,
            Role(_) | NotHost | Keys(..) | Lease(_) | WebPage | ClusterUser(_) | OwnCa(_) | LocalUser(_) => {
                Code::PermissionDenied
            }
            Unknown | EtcdApi => Code::Unimplemented,
        }
    }

    /// Whether the same credentials may be accepted later, or by another host.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Throttled
                | Self::Stale
                | Self::Joining
                | Self::RightsLost
                | Self::Ended
                | Self::UnknownOwner
        )
    }

    /// Its HTTP status. Plaintext is no 401, which would make a browser send a password.
    pub fn http_status(&self) -> StatusCode {
        match self.code() {
            _ if *self == Self::Plaintext => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::Unimplemented => StatusCode::NOT_FOUND,
            _ => StatusCode::FORBIDDEN,
        }
    }
}

impl From<Denied> for Status {
    fn from(denied: Denied) -> Self {
        let mut status = Self::new(denied.code(), denied.to_string());
        status
            .metadata_mut()
            .insert(client::AdminClient::DENIED_METADATA, 1.into());
        status
    }
}
