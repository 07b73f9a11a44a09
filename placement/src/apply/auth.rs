//! Changes of users, roles, certificates and the security mode.

use super::Outcome;
use crate::auth::{Auth, AuthChange, AuthError, Mode, Realm, RealmChange, Secret};
use crate::state::{About, Stamp};
use crate::{Accepted, EventKind, HostId, Keyspace, Placement, Refusal};

impl Placement {
    /// Users, roles and the security mode. It holds secrets, and is for hosts only.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    pub(super) fn change_auth(&mut self, stamp: Stamp, change: AuthChange, fresh_key: Secret) -> Outcome {
        let detail = change.to_string();
        let ends_tokens = matches!(
            change,
            AuthChange::RevokeTokens
                | AuthChange::SetMode {
                    to: Mode::Require,
                    ..
                }
        );
        self.edit_auth(change).map_err(Refusal::Auth)?;
        if ends_tokens || self.auth.token_key.0.is_empty() {
            self.auth.token_key = fresh_key;
        }
        self.auth.revision += 1;
        self.record(stamp, EventKind::AuthChanged, About::default(), detail);
        Ok(Accepted::AuthChanged(self.auth.revision))
    }

    fn edit_auth(&mut self, change: AuthChange) -> Result<(), AuthError> {
        let revision = self.auth.revision + 1;
        match change {
            AuthChange::Realm(None, change) => {
                self.auth.cluster = self.auth.cluster.clone().changed(change, revision)?
            }
            AuthChange::Realm(Some(name), change) => {
                let is_staged = || {
                    self.shard_named(&format!("{name}{}", Keyspace::STAGING_SUFFIX))
                        .is_some()
                };
                let realm = match self.shard_named(&name) {
                    Some(_) => self.auth.keyspaces.get(&name).cloned().unwrap_or_default(),
                    // Hosts must enforce the realm before their shard maps give the name to the data.
                    None if matches!(change, RealmChange::Restore(_)) && is_staged() => Realm::default(),
                    None => return Err(AuthError::NoKeyspace),
                };
                self.auth.keyspaces.insert(name, realm.changed(change, revision)?);
            }
            AuthChange::SetMode { from, to } if [from, to].contains(&self.auth.mode) => self.auth.mode = to,
            AuthChange::SetMode { .. } => return Err(AuthError::ModeChanged),
            AuthChange::Revoke(serial) => self.auth.revoked.extend([serial]),
            AuthChange::Reinstate(serial) => {
                drop(self.auth.revoked.take(&serial).ok_or(AuthError::NotRevoked)?)
            }
            AuthChange::HostSerial(host, serial) => drop(self.auth.host_serials.insert(host, serial)),
            AuthChange::RevokeTokens => {}
        }
        Ok(())
    }

    /// Revokes the certificate of a host that has left, unless a member shares it.
    pub(super) fn retire_certificate(&mut self, stamp: Stamp, host: HostId) {
        let Some(serial) = self.auth.host_serials.remove(&host) else {
            return;
        };
        self.auth.revision += 1;
        if self.auth.host_serials.values().all(|used| *used != serial) {
            self.auth.revoked.insert(serial.clone());
            self.record(
                stamp,
                EventKind::AuthChanged,
                About::host(host),
                AuthChange::Revoke(serial).to_string(),
            );
        }
    }

    /// Takes the users away from a name that its keyspace gives up. The name stays locked, since a host may
    /// learn of this before its shard map loses the keyspace.
    pub(super) fn lock_realm(&mut self, name: &str) -> Option<Realm> {
        let realm = std::mem::replace(self.auth.keyspaces.get_mut(name)?, Realm::locked());
        self.auth.revision += 1;
        Some(realm)
    }

    pub(super) fn set_realm(&mut self, name: &str, realm: Option<Realm>) {
        if self.auth.keyspaces.remove(name).is_some() || realm.is_some() {
            self.auth
                .keyspaces
                .extend(realm.map(|realm| (name.to_owned(), realm)));
            self.auth.revision += 1;
        }
    }
}
