//! The users and roles of an import. A source with Auth on never gives a copy with Auth off.

use godwit_backup::Progress;
use godwit_etcd::admin::Admin;
use godwit_etcd::copy::{Loader, fetch_realm};
use godwit_etcd::{Client, Code, Endpoint, pb};
use godwit_node::security::{BCRYPT_COST_MAX, HashScheme};
use placement::auth::Realm;

use super::ImportedUsers;
use crate::KeyspaceError;

pub(crate) struct Users {
    /// The target has Auth on, and so keeps its own users.
    is_target_protected: bool,
    /// The users of a target with Auth off.
    earlier_users: Vec<String>,
    /// The source's, if they are known.
    realm: Option<Realm>,
    fetched: Option<AuthState>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum AuthState {
    Off {
        revision: u64,
    },
    On {
        revision: u64,
    },
    /// etcd 3.4 has no such call, and later ones may keep it for root.
    Unknown,
}

impl Users {
    pub(crate) async fn for_target(admin: &Admin, name: &str) -> Result<Self, KeyspaceError> {
        let (mut is_target_protected, mut earlier_users) = (false, Vec::new());
        if let Some(target) = admin.find(name).await? {
            let target = admin.open(target.shard);
            is_target_protected = target.call(pb::AuthStatusRequest {}).await?.enabled;
            // They only go into a warning, so an operator who may not list them can still import.
            if !is_target_protected && let Ok(listed) = target.call(pb::UserListRequest {}).await {
                earlier_users = listed.users;
            }
        }
        Ok(Self {
            is_target_protected,
            earlier_users,
            realm: None,
            fetched: None,
        })
    }

    pub(crate) fn adopt(&mut self, realm: Option<Realm>) {
        self.realm = realm;
    }

    /// Reads those of a running etcd, unless they are unchanged.
    pub(crate) async fn fetch(&mut self, etcd: &Client) -> Result<(), KeyspaceError> {
        let state = match etcd.call(pb::AuthStatusRequest {}).await {
            Ok(status) if status.enabled => AuthState::On {
                revision: status.auth_revision,
            },
            Ok(status) => AuthState::Off {
                revision: status.auth_revision,
            },
            Err(status) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => {
                AuthState::Unknown
            }
            Err(status) => return Err(KeyspaceError::Users(status)),
        };
        if self.fetched == Some(state) {
            return Ok(());
        }
        self.realm = match fetch_realm(etcd).await {
            Ok(realm) => Some(realm),
            Err(status) if matches!(state, AuthState::Off { .. }) => match status.code() {
                // The source would provide them, so going on would lose them.
                Code::Internal | Code::DataLoss | Code::Unavailable if !self.is_target_protected => {
                    let what = "etcd's users and roles".to_owned();
                    return Err(KeyspaceError::Source { what, status });
                }
                _ => None,
            },
            // It takes effect only if the target is dropped or opened meanwhile.
            Err(_) if self.is_target_protected => Some(Realm::root_only()),
            Err(status) => return Err(KeyspaceError::Users(status)),
        };
        self.fetched = Some(state);
        Ok(())
    }

    pub(crate) async fn protect(&self, loader: &mut Loader) -> Result<(), KeyspaceError> {
        Ok(loader.protect(self.realm.clone().unwrap_or_default()).await?)
    }

    /// While the target's Auth was off, any of its clients could add users.
    pub(crate) fn warn_of_kept_users(&self, tell: Progress<'_>) {
        let Some(realm) = self.realm.as_ref().filter(|realm| realm.is_enabled) else {
            return;
        };
        for name in self
            .earlier_users
            .iter()
            .filter(|name| !realm.users.contains_key(*name))
        {
            tell(format!(
                "warning: the user {name:?} was added here while Auth was off, and keeps its roles; \
                 `etcdctl user delete` removes it"
            ));
        }
    }

    /// Counts what was copied, and warns of what did not come along.
    pub(crate) fn report(&self, tell: Progress<'_>) -> ImportedUsers {
        let copied = self
            .realm
            .clone()
            .filter(|_| !self.is_target_protected)
            .unwrap_or_default();
        if !self.is_target_protected && self.realm.is_none() {
            let gap = "the source does not provide its users and roles, and the keyspace's Auth is off";
            tell(format!("warning: {gap}"));
        }
        for (name, user) in &copied.users {
            if user
                .password
                .as_ref()
                .is_some_and(|hash| HashScheme::of(hash).is_none())
            {
                tell(format!(
                    "warning: set the password of {name:?} again: its hash is not bcrypt of cost {BCRYPT_COST_MAX} or less"
                ));
            }
        }
        ImportedUsers {
            users: copied.users.len(),
            roles: copied.roles.len(),
            is_auth_enabled: self.is_target_protected || copied.is_enabled,
            keeps_own: self.is_target_protected,
        }
    }
}
