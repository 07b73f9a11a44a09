//! etcd's Auth calls, on the keyspace's realm in the placement state.

use std::time::Duration;

use bytes::Bytes;
use godwit_node::security::{ChangeError, Denied};
use placement::auth::{Access, AuthChange, AuthError, Grant, Realm, RealmChange, Secret};
use placement::{KeyRange, Refusal};
use storage::shard::keyspace::Interval;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::Caller;
use crate::codec::encode;
use crate::error::Error;
use crate::pb::{self, permission::Type};
use crate::proto::{Empty, forwarded::Call};
use crate::rpc::Request;

/// Logins work while the keyspace has no leader, with an older revision in the header.
const HEADER_TIMEOUT: Duration = Duration::from_secs(1);

impl Caller {
    pub(super) async fn auth(&self, request: Request) -> Result<Bytes, Error> {
        let rights = self.access.host.security().rights();
        let empty = Realm::default();
        let realm = rights.auth.keyspaces.get(&self.access.keyspace).unwrap_or(&empty);
        let header = None;
        let body = match request {
            Request::Authenticate(_) if !realm.is_enabled => return Err(Error::AuthDisabled),
            Request::Authenticate(login) => encode(&pb::AuthenticateResponse {
                header,
                token: self.log_in(login).await?,
            }),
            Request::AuthStatus(_) => encode(&pb::AuthStatusResponse {
                header,
                enabled: realm.is_enabled,
                auth_revision: realm.changes + 1,
            }),
            Request::UserList(_) => encode(&pb::UserListResponse {
                header,
                users: realm.users.keys().cloned().collect(),
            }),
            Request::RoleList(_) => encode(&pb::RolesResponse {
                header,
                roles: realm.roles.keys().cloned().collect(),
            }),
            Request::UserGet(get) => {
                let user = realm.users.get(&get.name).ok_or(AuthError::NoUser)?;
                encode(&pb::RolesResponse {
                    header,
                    roles: user.roles.iter().cloned().collect(),
                })
            }
            Request::RoleGet(get) => {
                let grants = realm.roles.get(&get.role).ok_or(AuthError::NoRole)?;
                encode(&pb::RoleGetResponse {
                    header,
                    perm: grants.iter().map(permission).collect(),
                })
            }
            change => self
                .change_realm(self.realm_change(change).await?)
                .await
                .map(|()| Bytes::new())?,
        };
        drop(timeout(HEADER_TIMEOUT, self.store.call(&Call::Bounds(Empty {}))).await);
        let header = encode(&pb::AuthChangeResponse {
            header: self.store.header(self.store.seen_revision()),
        });
        Ok([header, body].concat().into())
    }

    async fn log_in(&self, login: pb::AuthenticateRequest) -> Result<String, Error> {
        let access = &self.access;
        let user = access
            .host
            .log_in(
                access.actor(),
                Some(&access.keyspace),
                &login.name,
                &login.password,
            )
            .await;
        let user = user.map_err(|denied| match denied {
            Denied::Password => etcd(
                Code::InvalidArgument,
                "authentication failed, invalid user ID or password",
            ),
            other => other.into(),
        })?;
        if let Some(connection) = &access.connection {
            connection.mark_authenticated();
        }
        Ok(access.host.issue_token(user)?.0)
    }

    async fn change_realm(&self, change: RealmChange) -> Result<(), Error> {
        let change = AuthChange::Realm(Some(self.access.keyspace.clone()), change);
        match self
            .access
            .host
            .change_auth(self.access.actor().clone(), change)
            .await
        {
            Ok(_) => Ok(()),
            Err(ChangeError::Refused(Refusal::Auth(error))) => Err(error.into()),
            Err(other) => Err(Status::from(other).into()),
        }
    }

    async fn realm_change(&self, request: Request) -> Result<RealmChange, Error> {
        Ok(match request {
            Request::AuthEnable(_) => RealmChange::Enable,
            Request::AuthDisable(_) => RealmChange::Disable,
            Request::UserAdd(add) if add.name.is_empty() => return Err(Error::UserEmpty),
            Request::UserAdd(add) => {
                let password = match add.options.is_some_and(|options| options.no_password) {
                    true => None,
                    false => self.hashed(add.password, &add.hashed_password).await?,
                };
                RealmChange::AddUser {
                    user: add.name,
                    password,
                    roles: Vec::new(),
                }
            }
            Request::UserChangePassword(set) => RealmChange::SetPassword {
                user: set.name,
                password: self.hashed(set.password, &set.hashed_password).await?,
            },
            Request::UserDelete(delete) => RealmChange::DeleteUser { user: delete.name },
            Request::UserGrantRole(grant) => RealmChange::GrantRole {
                user: grant.user,
                role: grant.role,
            },
            Request::UserRevokeRole(revoke) => RealmChange::RevokeRole {
                user: revoke.name,
                role: revoke.role,
            },
            Request::RoleAdd(add) if add.name.is_empty() => {
                return Err(etcd(Code::InvalidArgument, "role name is empty"));
            }
            Request::RoleAdd(add) => RealmChange::AddRole { role: add.name },
            Request::RoleDelete(delete) => RealmChange::DeleteRole { role: delete.role },
            Request::RoleGrantPermission(request) => RealmChange::GrantKeys {
                role: request.name,
                grant: grant(request.perm)?,
            },
            Request::RoleRevokePermission(revoke) => RealmChange::RevokeKeys {
                role: revoke.role,
                keys: keys(&revoke.key, &revoke.range_end),
            },
            _ => return Err(Error::Unsupported("a unary call of a stream".to_owned())),
        })
    }

    /// An empty password is none: nobody can log in with it.
    async fn hashed(&self, password: String, foreign_hash: &str) -> Result<Option<Secret>, Error> {
        match (password.is_empty(), foreign_hash.is_empty()) {
            (true, true) => Ok(None),
            (true, false) => Err(Error::Unsupported("a password that is hashed already".to_owned())),
            (false, _) => {
                let hashed = self.access.host.hash_keyspace_password(password).await;
                Ok(Some(hashed.map_err(|error| {
                    Status::invalid_argument(format!("godwit: {error}"))
                })?))
            }
        }
    }
}

fn keys(key: &[u8], range_end: &[u8]) -> KeyRange {
    KeyRange {
        start: key.to_vec(),
        end: Interval::new(key, range_end).end().map(<[u8]>::to_vec),
    }
}

pub(crate) fn grant(permission: Option<pb::Permission>) -> Result<Grant, Error> {
    let not_given = || etcd(Code::InvalidArgument, "permission not given");
    let permission = permission.ok_or_else(not_given)?;
    let access = match Type::try_from(permission.perm_type).map_err(|_| not_given())? {
        _ if permission.key.is_empty() => return Err(AuthError::EmptyRange.into()),
        Type::Read => Access::Read,
        Type::Write => Access::Write,
        Type::Readwrite => Access::ReadWrite,
    };
    Ok(Grant {
        keys: keys(&permission.key, &permission.range_end),
        access,
    })
}

pub(crate) fn permission(Grant { keys, access }: &Grant) -> pb::Permission {
    let perm_type = match access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    let range_end = match &keys.end {
        None => vec![0],
        Some(end) if end.strip_suffix(&[0]) == Some(&keys.start) => Vec::new(),
        Some(end) => end.clone(),
    };
    pb::Permission {
        perm_type: perm_type.into(),
        key: keys.start.clone().into(),
        range_end: range_end.into(),
    }
}

fn etcd(code: Code, text: &str) -> Error {
    Status::new(code, format!("etcdserver: {text}")).into()
}

impl From<AuthError> for Error {
    fn from(error: AuthError) -> Self {
        let text = match error {
            AuthError::UserExists => "user name already exists",
            AuthError::NoUser => "user name not found",
            AuthError::RoleExists => "role name already exists",
            AuthError::NoRole => "role name not found",
            AuthError::RoleNotGranted => "role is not granted to the user",
            AuthError::KeysNotGranted => "permission is not granted to the role",
            AuthError::NoRoot => "root user does not exist",
            AuthError::RootLacksRole => "root user does not have root role",
            AuthError::RootProtected | AuthError::EmptyRange => {
                return etcd(Code::InvalidArgument, "invalid auth management");
            }
            other => return Status::invalid_argument(format!("godwit: {other}")).into(),
        };
        etcd(Code::FailedPrecondition, text)
    }
}
