//! The `Security` service. The method table has checked who calls.

use std::sync::Arc;

use client::proto::change_rights_request::Change;
use client::proto::security_server::{Security, SecurityServer};
use client::proto::{
    ChangeRightsReply, ChangeRightsRequest, KeyGrant, LoginReply, LoginRequest, NewPassword, NewUser,
    RightsReply, RightsRequest, RoleGrant, RoleInfo, Secret, SecurityMode, SetModeRequest, UserInfo,
    UserRole, WhoAmIReply, WhoAmIRequest,
};
use placement::KeyRange;
use placement::auth::{self, Access, AuthChange, AuthError, ClusterRole, Grant, Mode, RealmChange};
use tonic::{Request, Response, Status};

use crate::host::Host;
use crate::security::methods::Need;
use crate::security::{Actor, Changed, Connection, Denied};

/// `Login` takes messages from anybody.
const MESSAGE_BYTES_MAX: usize = 32 << 10;
/// In the order of [`Mode::ALL`].
const MODES: [SecurityMode; 4] = [
    SecurityMode::Off,
    SecurityMode::Prefer,
    SecurityMode::Observe,
    SecurityMode::Require,
];

type Reply<T> = Result<Response<T>, Status>;

pub(super) struct SecurityService(Host);

pub(super) fn server(host: Host) -> SecurityServer<SecurityService> {
    SecurityServer::new(SecurityService(host)).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

#[godwit_rpc::service]
impl Security for SecurityService {
    async fn login(&self, request: Request<LoginRequest>) -> Reply<LoginReply> {
        let (_, extensions, login) = request.into_parts();
        let password = login.password.unwrap_or_default().text;
        let (text, expires_ms) = self.0.serve_login(&extensions, login.user, password).await?;
        Ok(Response::new(LoginReply {
            token: Some(Secret { text }),
            expires_ms,
        }))
    }

    async fn who_am_i(&self, request: Request<WhoAmIRequest>) -> Reply<WhoAmIReply> {
        let (actor, rights) = (Actor::of(request.extensions()), self.0.security().rights());
        let user = actor.user().map(|user| user.name.clone()).unwrap_or_default();
        let known = rights
            .auth
            .cluster
            .users
            .get(&user)
            .filter(|_| rights.of(&actor).is_ok());
        Ok(Response::new(WhoAmIReply {
            user,
            roles: known.into_iter().flat_map(|known| known.roles.clone()).collect(),
            mode: MODES[rights.auth.mode as usize].into(),
            warning: crate::security::exposure_warning(&self.0)
                .unwrap_or_default()
                .to_owned(),
        }))
    }

    async fn rights(&self, request: Request<RightsRequest>) -> Reply<RightsReply> {
        let (keyspace, rights) = (
            self.keyspace(request.into_inner().keyspace)?,
            self.0.security().rights(),
        );
        let realm = rights
            .auth
            .realm(keyspace.as_deref())
            .cloned()
            .unwrap_or_default();
        let built_in = ClusterRole::ALL
            .into_iter()
            .filter(|_| keyspace.is_none())
            .map(|role| RoleInfo {
                name: role.name().to_owned(),
                grants: Vec::new(),
                is_built_in: true,
            });
        let roles = realm.roles.into_iter().map(|(name, grants)| RoleInfo {
            name,
            grants: grants.into_iter().map(key_grant).collect(),
            is_built_in: false,
        });
        let users = realm.users.into_iter().map(|(name, user)| UserInfo {
            name,
            roles: user.roles.into_iter().collect(),
            has_password: user.password.is_some(),
        });
        Ok(Response::new(RightsReply {
            users: users.collect(),
            roles: built_in.chain(roles).collect(),
            revoked_serials: rights.auth.revoked.iter().cloned().collect(),
        }))
    }

    async fn change_rights(&self, request: Request<ChangeRightsRequest>) -> Reply<ChangeRightsReply> {
        let (_, extensions, ChangeRightsRequest { keyspace, change }) = request.into_parts();
        let change = self
            .translate(self.keyspace(keyspace)?, change.ok_or(Denied::Unknown)?)
            .await?;
        if let AuthChange::Revoke(serial) = &change {
            self.check_revocable(serial, extensions.get())?;
        }
        Ok(reply(self.0.change_auth(Actor::of(&extensions), change).await?))
    }

    async fn change_own_password(&self, request: Request<Secret>) -> Reply<ChangeRightsReply> {
        let actor = self.insist(&request, "change own password", Need::User)?;
        // Otherwise a stolen certificate could set a password that outlives its revocation.
        let user = actor.user().filter(|user| user.password_version.is_some());
        let user = user
            .ok_or_else(|| Status::failed_precondition("log in with the present password, or ask an admin"))?
            .name
            .clone();
        let password = self.hashed(Some(request.into_inner())).await?;
        Ok(reply(
            self.0
                .change_auth(
                    actor,
                    AuthChange::Realm(None, RealmChange::SetPassword { user, password }),
                )
                .await?,
        ))
    }

    async fn set_mode(&self, request: Request<SetModeRequest>) -> Reply<ChangeRightsReply> {
        // This proves that somebody can still administer the cluster afterwards.
        let actor = self.insist(&request, "set the security mode", Need::AdminUser)?;
        let position = MODES.iter().position(|mode| *mode == request.get_ref().mode());
        Ok(reply(
            crate::security::set_mode(&self.0, actor, Mode::ALL[position.ok_or(Denied::Unknown)?]).await?,
        ))
    }
}

impl SecurityService {
    /// A check that holds in every mode.
    fn insist<T>(&self, request: &Request<T>, action: &str, need: Need) -> Result<Actor, Denied> {
        let (actor, security) = (Actor::of(request.extensions()), self.0.security());
        security
            .rights()
            .check(&actor, need)
            .map_err(|denied| security.refuse(&actor, action, denied))?;
        Ok(actor)
    }

    /// Refuses what could not be undone: hosts that are cut off from each other commit nothing more.
    fn check_revocable(&self, serial: &String, caller: Option<&Arc<Connection>>) -> Result<(), Status> {
        let (auth, map) = (self.0.security().rights().auth.clone(), self.0.map());
        let is_lost = |used: &String| used == serial || auth.revoked.contains(used);
        let lost = map
            .placement
            .values()
            .filter(|host| auth.host_serials.get(host).is_some_and(is_lost));
        if 2 * lost.count() >= map.placement.len() {
            return Err(Status::failed_precondition(
                "the placement group would lose its quorum; give its hosts new certificates first",
            ));
        }
        match caller.and_then(|connection| connection.serial()) == Some(serial) {
            true => Err(Status::failed_precondition(
                "this call uses that certificate; renew it first, and revoke the old serial number",
            )),
            false => Ok(()),
        }
    }

    fn keyspace(&self, name: String) -> Result<Option<String>, Status> {
        if !self.0.is_member() {
            return Err(Status::unavailable(
                "this host is starting, or waits for `godwit init`",
            ));
        }
        match self
            .0
            .map()
            .keyspaces
            .values()
            .any(|known| known.settings.name == name)
        {
            true => Ok(Some(name)),
            false if name.is_empty() => Ok(None),
            false => Err(Status::not_found(AuthError::NoKeyspace.to_string())),
        }
    }

    async fn hashed(&self, password: Option<Secret>) -> Result<Option<auth::Secret>, Status> {
        let Some(Secret { text }) = password else {
            return Ok(None);
        };
        self.0
            .hash_password(text)
            .await
            .map(Some)
            .map_err(|error| Status::invalid_argument(error.to_string()))
    }

    async fn translate(&self, keyspace: Option<String>, change: Change) -> Result<AuthChange, Status> {
        let serial = |text: String| {
            godwit_tls::parse_serial(&text)
                .ok_or_else(|| Status::invalid_argument("a serial number is hexadecimal"))
        };
        if let (
            None,
            Change::GrantKeys(RoleGrant {
                grant: Some(keys), ..
            }),
        ) = (&keyspace, &change)
            && let Some(slip) =
                super::data::claims::misgranted(&self.0.map().collections, &keys.start, &keys.end)
        {
            return Err(Status::invalid_argument(slip));
        }
        let change = match change {
            // Seeded bug B112: a deleted user's name is given out again without the flag.
            Change::AddUser(user) if storage::seeded_bug::is_on("B112") => Change::AddUserReusingName(user),
            change => change,
        };
        let change = match change {
            Change::RevokeCertificate(text) => return serial(text).map(AuthChange::Revoke),
            Change::ReinstateCertificate(text) => return serial(text).map(AuthChange::Reinstate),
            Change::RevokeTokens(_) => return Ok(AuthChange::RevokeTokens),
            Change::AddUser(NewUser {
                user,
                password,
                roles,
            }) => RealmChange::AddUser {
                user,
                password: self.hashed(password).await?,
                roles,
            },
            Change::AddUserReusingName(NewUser {
                user,
                password,
                roles,
            }) => RealmChange::ReuseName {
                user,
                password: self.hashed(password).await?,
                roles,
            },
            Change::ReleaseKeyspaceName(name) => {
                placement::Keyspace::check_name(&name)
                    .map_err(|error| Status::invalid_argument(error.to_string()))?;
                return Ok(AuthChange::ReleaseKeyspace(name));
            }
            Change::SetPassword(NewPassword { user, password }) => RealmChange::SetPassword {
                user,
                password: self.hashed(password).await?,
            },
            Change::DeleteUser(user) => RealmChange::DeleteUser { user },
            Change::GrantRole(UserRole { user, role }) => RealmChange::GrantRole { user, role },
            Change::RevokeRole(UserRole { user, role }) => RealmChange::RevokeRole { user, role },
            Change::AddRole(role) => RealmChange::AddRole { role },
            Change::DeleteRole(role) => RealmChange::DeleteRole { role },
            Change::GrantKeys(RoleGrant { role, grant }) => RealmChange::GrantKeys {
                role,
                grant: grant_of(&grant.unwrap_or_default())?,
            },
            Change::RevokeKeys(RoleGrant { role, grant }) => RealmChange::RevokeKeys {
                role,
                keys: keys_of(&grant.unwrap_or_default()),
            },
        };
        Ok(AuthChange::Realm(keyspace, change))
    }
}

fn reply(Changed { revision, lagging }: Changed) -> Response<ChangeRightsReply> {
    Response::new(ChangeRightsReply {
        revision,
        lagging_hosts: lagging.into_iter().map(|host| host.0).collect(),
    })
}

fn keys_of(grant: &KeyGrant) -> KeyRange {
    KeyRange {
        start: grant.start.to_vec(),
        end: (!grant.end.is_empty()).then(|| grant.end.to_vec()),
    }
}

fn grant_of(grant: &KeyGrant) -> Result<Grant, Status> {
    let access = match (grant.read, grant.write) {
        (true, true) => Access::ReadWrite,
        (true, false) => Access::Read,
        (false, true) => Access::Write,
        (false, false) => {
            return Err(Status::invalid_argument(
                "a grant allows reading, writing or both",
            ));
        }
    };
    Ok(Grant {
        keys: keys_of(grant),
        access,
    })
}

fn key_grant(Grant { keys, access }: Grant) -> KeyGrant {
    KeyGrant {
        start: keys.start.into(),
        end: keys.end.unwrap_or_default().into(),
        read: access != Access::Write,
        write: access != Access::Read,
    }
}
