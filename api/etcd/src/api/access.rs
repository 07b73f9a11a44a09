//! Who a keyspace's caller is, and what each request needs. No match over requests has a default case.

use std::sync::Arc;

use godwit_budget::Account;
use godwit_node::host::Host;
use godwit_node::security::Verb::{self, Read, Write};
use godwit_node::security::{Actor, Connection, Denied, Event, Rights, User};
use http::HeaderMap;
use placement::auth::{ClusterRole, Mode, Permissions};
use storage::shard::keyspace::{self, Interval, leases_of};

use crate::error::Error;
use crate::pb::{self, alarm_request::AlarmAction, request_op::Request as Op};
use crate::rpc::Request;

/// A caller's credentials. Its rights are looked up anew for every message.
pub(crate) struct Access {
    pub(super) host: Host,
    pub(crate) account: Account,
    pub(super) keyspace: String,
    /// The principal of the connection.
    certified: Actor,
    token: Option<Result<Actor, Denied>>,
    /// `None` for a call through the admin service, where the cluster's roles count.
    pub(super) connection: Option<Arc<Connection>>,
}

/// The state of a keyspace's Auth.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Auth {
    Off,
    On,
}

impl Access {
    pub(crate) fn of_client(
        host: &Host,
        keyspace: &str,
        connection: &Arc<Connection>,
        certified: Actor,
        headers: &HeaderMap,
    ) -> Self {
        let header = ["token", "authorization", "grpc-metadata-token"]
            .into_iter()
            .find_map(|name| headers.get(name));
        let token = header.filter(|value| !value.is_empty()).map(|value| {
            let text = value.to_str().unwrap_or_default();
            let user = host.verify_token(text.strip_prefix("Bearer ").unwrap_or(text), Some(keyspace))?;
            connection.mark_authenticated();
            Ok(certified.as_user(user))
        });
        Self {
            host: host.clone(),
            keyspace: keyspace.to_owned(),
            certified,
            token,
            account: connection.account(host, &godwit_node::host::keyspace_tenant(keyspace)),
            connection: Some(connection.clone()),
        }
    }

    pub(crate) fn of_operator(host: &Host, keyspace: String, certified: Actor, account: Account) -> Self {
        Self {
            host: host.clone(),
            keyspace,
            certified,
            account,
            token: None,
            connection: None,
        }
    }

    pub(super) fn actor(&self) -> &Actor {
        self.token.iter().flatten().next().unwrap_or(&self.certified)
    }

    fn permissions(&self) -> Result<Arc<Permissions>, Error> {
        let rights = self.host.security().rights();
        let is_required = rights.auth.mode == Mode::Require;
        if self.connection.is_none() {
            // Grants are on the native keys, and mean nothing here.
            return Ok(if is_required {
                Arc::new(rights.of(&self.certified)?.without_grants())
            } else {
                rights.unrestricted.clone()
            });
        }
        let is_enabled = rights
            .auth
            .keyspaces
            .get(&self.keyspace)
            .is_some_and(|realm| realm.is_enabled);
        self.client_permissions(&rights, if is_enabled { Auth::On } else { Auth::Off })
    }

    /// Whether a new keyspace would admit this client.
    pub(crate) fn is_admitted_without_auth(&self) -> bool {
        self.client_permissions(&self.host.security().rights(), Auth::Off)
            .is_ok()
    }

    /// A keyspace with a client CA, on any host, is served only by listeners that check it.
    pub(super) fn check_listener(&self, rights: &Rights) -> Result<(), Denied> {
        let has_own_ca = || {
            let mut local = self.host.config().etcd.with_own_ca();
            local.any(|name| name == self.keyspace) || rights.auth.has_own_ca(&self.keyspace)
        };
        match &self.connection {
            Some(connection) if !connection.has_own_ca() && has_own_ca() => {
                Err(Denied::OwnCa(self.keyspace.clone()))
            }
            _ => Ok(()),
        }
    }

    fn client_permissions(&self, rights: &Rights, auth: Auth) -> Result<Arc<Permissions>, Error> {
        self.check_listener(rights)?;
        let (is_enabled, is_required) = (auth == Auth::On, rights.auth.mode == Mode::Require);
        // A host's certificate is no user, so that no gateway or proxy on a host lends its rights.
        match (self.token.as_ref().filter(|_| is_enabled), self.certified.user()) {
            (Some(token), _) => {
                let user = token
                    .as_ref()
                    .ok()
                    .and_then(Actor::user)
                    .ok_or(Error::InvalidToken)?;
                self.in_keyspace(rights, user, Error::InvalidToken)
            }
            (None, Some(user))
                if rights
                    .of_user(user, None)
                    .is_ok_and(|held| held.has(ClusterRole::Admin)) =>
            {
                Ok(rights.unrestricted.clone())
            }
            (None, Some(user)) if is_enabled => {
                self.in_keyspace(rights, user, keyspace::Error::PermissionDenied.into())
            }
            (None, None) if is_enabled => Err(Error::UserEmpty),
            (None, _) if rights.is_stale => Err(Denied::Stale.into()),
            (None, Some(user)) if user.keyspace.as_ref() == Some(&self.keyspace) => {
                Ok(rights.unrestricted.clone())
            }
            (None, _) if is_required => Err(Error::NoKeyspaceCertificate(self.keyspace.clone())),
            (None, _) => {
                if rights.auth.mode == Mode::Observe {
                    let error = Error::NoKeyspaceCertificate(self.keyspace.clone());
                    self.host
                        .security()
                        .record(Event::WouldRefuse, self.actor(), "etcd request", &error);
                }
                Ok(rights.unrestricted.clone())
            }
        }
    }

    fn in_keyspace(&self, rights: &Rights, user: &User, otherwise: Error) -> Result<Arc<Permissions>, Error> {
        rights
            .of_user(user, Some(&self.keyspace))
            .cloned()
            .map_err(|denied| match denied {
                // etcd has no words for these, which name their remedy.
                Denied::ClusterUser(_) | Denied::NameRetired(_) => denied.into(),
                _ if denied.is_temporary() => denied.into(),
                _ => otherwise,
            })
    }

    /// Runs a check. The audit log gets the cause of a refusal, and the client gets etcd's words.
    fn check(&self, action: &str, check: impl FnOnce(Check<'_>) -> Result<(), Denied>) -> Result<(), Error> {
        let permissions = self
            .permissions()
            .inspect_err(|error| self.record_refusal(action, error))?;
        check(Check {
            access: self,
            permissions: &permissions,
        })
        .map_err(|denied| {
            self.record_refusal(action, &denied);
            keyspace::Error::PermissionDenied.into()
        })
    }

    pub(super) fn record_refusal(&self, action: &str, cause: &dyn std::fmt::Display) {
        let action = format!("{action} in keyspace {}", self.keyspace);
        self.host
            .security()
            .record(Event::Refusal, self.actor(), &action, cause);
    }

    /// As in etcd, whoever can connect may read metrics. Only a secure cluster asks for credentials.
    pub(crate) fn authorize_metrics(&self) -> Result<(), Error> {
        self.check_listener(&self.host.security().rights())?;
        if self.host.security().mode() < Mode::Require || self.is_admitted_without_auth() {
            return Ok(());
        }
        self.require_user("/metrics")
    }

    pub(super) fn require_user(&self, action: &str) -> Result<(), Error> {
        self.check(action, |_| Ok(()))
    }

    pub(super) fn authorize(&self, action: &str, request: &Request) -> Result<(), Error> {
        // A stream checks each watch by itself, since one refusal must not end the others.
        if let Request::Authenticate(_) | Request::Watch(_) = request {
            return Ok(());
        }
        self.check(action, |check| check.request(request))
    }

    pub(crate) fn authorize_watch(&self, watch: &pb::WatchCreateRequest) -> Result<(), Error> {
        self.check("Watch", |check| check.keys(Read, &watch.key, &watch.range_end))
    }

    pub(super) fn authorize_listing(&self, lease: &pb::LeaseTimeToLiveResponse) -> Result<(), Error> {
        self.check("LeaseTimeToLive", |check| {
            lease.keys.iter().try_for_each(|key| check.keys(Read, key, &[]))
        })
    }

    /// Has the state machine refuse a command whose lease holds a key that the caller may not write.
    pub(super) fn confine(&self, command: &mut pb::Command) -> Result<(), Error> {
        if command
            .write
            .as_ref()
            .is_some_and(|write| !leases_of(write).is_empty())
        {
            let gaps = self.permissions()?.write.gaps().into_iter();
            command.unwritable = gaps
                .map(|gap| pb::KeySpan {
                    start: gap.start.into(),
                    end: gap.end.unwrap_or_default().into(),
                })
                .collect();
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct Check<'a> {
    access: &'a Access,
    permissions: &'a Permissions,
}

impl Check<'_> {
    fn request(self, request: &Request) -> Result<(), Denied> {
        use Request::*;
        match request {
            Range(range) => self.keys(Read, &range.key, &range.range_end),
            Put(put) => self.change(&put.key, &[], put.prev_kv),
            DeleteRange(delete) => self.change(&delete.key, &delete.range_end, delete.prev_kv),
            Txn(txn) => self.txn(txn),
            LeaseGrant(_) | LeaseRevoke(_) | LeaseKeepAlive(_) => (!self.permissions.write.is_empty())
                .then_some(())
                .ok_or(Denied::Lease(Write)),
            LeaseLeases(_) => self.keys(Read, &[0], &[0]),
            // Its keys are checked in the response.
            LeaseTimeToLive(_) => Ok(()),
            // Each request that these make for the caller is checked.
            Lock(_) | Unlock(_) | Campaign(_) | Proclaim(_) | Leader(_) | Observe(_) | Resign(_) => Ok(()),
            MemberList(_) | Status(_) | AuthStatus(_) | Authenticate(_) | Watch(_) => Ok(()),
            Alarm(alarm) if alarm.action == AlarmAction::Get as i32 => Ok(()),
            UserGet(get) if self.own_name() == Some(&get.name) => Ok(()),
            RoleGet(get) if self.has_role(&get.role) => Ok(()),
            Compact(_) | Alarm(_) | Defragment(_) | Hash(_) | HashKV(_) | Snapshot(_) | MoveLeader(_) => {
                self.root()
            }
            AuthEnable(_)
            | AuthDisable(_)
            | UserAdd(_)
            | UserGet(_)
            | UserList(_)
            | UserDelete(_)
            | UserChangePassword(_)
            | UserGrantRole(_)
            | UserRevokeRole(_) => self.root(),
            RoleAdd(_)
            | RoleGet(_)
            | RoleList(_)
            | RoleDelete(_)
            | RoleGrantPermission(_)
            | RoleRevokePermission(_) => self.root(),
        }
    }

    /// The decoder has bounded the depth.
    fn txn(self, txn: &pb::TxnRequest) -> Result<(), Denied> {
        txn.compare
            .iter()
            .try_for_each(|compare| self.keys(Read, &compare.key, &compare.range_end))?;
        txn.success
            .iter()
            .chain(&txn.failure)
            .filter_map(|op| op.request.as_ref())
            .try_for_each(|op| match op {
                Op::RequestRange(range) => self.keys(Read, &range.key, &range.range_end),
                Op::RequestPut(put) => self.change(&put.key, &[], put.prev_kv),
                Op::RequestDeleteRange(delete) => self.change(&delete.key, &delete.range_end, delete.prev_kv),
                Op::RequestTxn(nested) => self.txn(nested),
            })
    }

    fn change(self, key: &[u8], range_end: &[u8], returns_previous: bool) -> Result<(), Denied> {
        self.keys(Write, key, range_end)?;
        if returns_previous {
            self.keys(Read, key, range_end)
        } else {
            Ok(())
        }
    }

    fn keys(self, verb: Verb, key: &[u8], range_end: &[u8]) -> Result<(), Denied> {
        let keys = Interval::new(key, range_end);
        self.access.host.security().check_keys(
            self.access.actor(),
            self.permissions,
            verb,
            keys.start,
            keys.end(),
        )
    }

    fn root(self) -> Result<(), Denied> {
        self.permissions
            .has(ClusterRole::Admin)
            .then_some(())
            .ok_or(Denied::Role(ClusterRole::Admin))
    }

    fn own_name(&self) -> Option<&String> {
        self.access
            .connection
            .as_ref()
            .and(self.access.actor().user())
            .map(|user| &user.name)
    }

    fn has_role(self, role: &str) -> bool {
        let rights = self.access.host.security().rights();
        let user = self
            .own_name()
            .and_then(|name| rights.auth.keyspaces.get(&self.access.keyspace)?.users.get(name));
        user.is_some_and(|user| user.roles.contains(role))
    }
}
