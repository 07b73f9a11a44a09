//! Changes of users, roles, certificates and the security mode.

use super::Outcome;
use crate::auth::{Auth, AuthChange, AuthError, Mode, Realm, RealmChange, Secret};
use crate::fact::Fact;
use crate::state::{About, Stamp};
use crate::{Accepted, ClusterVersion, EventKind, HostId, Keyspace, KeyspaceError, Placement, Refusal};

/// For each host. Certificates that are renewed this often have expired.
const EARLIER_SERIALS_MAX: usize = 32;

impl Placement {
    /// Users, roles and the security mode. It holds secrets, and is for hosts only.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    pub(super) fn change_auth(&mut self, stamp: Stamp, change: AuthChange, fresh_key: Secret) -> Outcome {
        let detail = Fact::of_auth(&change);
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
        let remembers = self.supports(ClusterVersion::GUARANTEES);
        let changed = |realm: Realm, change: RealmChange| {
            let deleted = match &change {
                RealmChange::DeleteUser { user } if remembers => Some(user.clone()),
                _ => None,
            };
            let mut realm = realm.changed(change, revision)?;
            if let Some(user) = deleted {
                realm.retire(&user);
            }
            Ok::<_, AuthError>(realm)
        };
        match change {
            AuthChange::Realm(None, change) => {
                self.auth.cluster = changed(self.auth.cluster.clone(), change)?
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
                self.auth.keyspaces.insert(name, changed(realm, change)?);
            }
            AuthChange::SetMode { from, to } if [from, to].contains(&self.auth.mode) => self.auth.mode = to,
            AuthChange::SetMode { .. } => return Err(AuthError::ModeChanged),
            AuthChange::Revoke(serial) => self.auth.revoked.extend([serial]),
            AuthChange::Reinstate(serial) => {
                drop(self.auth.revoked.take(&serial).ok_or(AuthError::NotRevoked)?)
            }
            AuthChange::HostSerial(host, serial) => {
                if let Some(replaced) = self.auth.host_serials.insert(host, serial).filter(|_| remembers) {
                    let earlier = self.auth.earlier_host_serials.entry(host).or_default();
                    earlier.retain(|known| *known != replaced);
                    earlier.push(replaced);
                    earlier.drain(..earlier.len().saturating_sub(EARLIER_SERIALS_MAX));
                }
            }
            AuthChange::RevokeTokens => {}
            AuthChange::OwnCas(host, names) if names.is_empty() => drop(self.auth.own_cas.remove(&host)),
            AuthChange::OwnCas(host, names) => drop(self.auth.own_cas.insert(host, names)),
            AuthChange::ReleaseKeyspace(name) => {
                self.auth
                    .cluster
                    .former_keyspaces
                    .entry(name)
                    .or_default()
                    .is_released = true
            }
        }
        Ok(())
    }

    /// Revokes the certificates of a host that has left, except those that a member shares.
    pub(super) fn retire_certificate(&mut self, stamp: Stamp, host: HostId) {
        if self.auth.own_cas.remove(&host).is_some() {
            self.auth.revision += 1;
        }
        let Some(present) = self.auth.host_serials.remove(&host) else {
            return;
        };
        self.auth.revision += 1;
        let earlier = self.auth.earlier_host_serials.remove(&host).unwrap_or_default();
        for serial in earlier.into_iter().chain([present]) {
            if self.auth.host_serials.values().all(|used| *used != serial) {
                self.auth.revoked.insert(serial.clone());
                self.record(
                    stamp,
                    EventKind::AuthChanged,
                    About::host(host),
                    Fact::of_auth(&AuthChange::Revoke(serial)),
                );
            }
        }
    }

    /// Refuses a name for which certificates of a former keyspace may exist, and an import that would take it.
    pub(super) fn check_name_is_free(&self, name: &str) -> Result<(), KeyspaceError> {
        let name = Keyspace::final_name(name);
        let is_retired = self.supports(ClusterVersion::GUARANTEES)
            && self.shard_named(name).is_none()
            && self.auth.is_keyspace_retired(name);
        match is_retired {
            true => Err(KeyspaceError::NameRetired(name.to_owned())),
            false => Ok(()),
        }
    }

    /// Retires the names again that were released for a restore which has not brought their keyspaces back.
    pub(super) fn retire_unused_names(&mut self, is_restored: impl Fn(&str) -> bool) {
        let present = Vec::from_iter(self.keyspaces().map(|(_, keyspace)| keyspace.name.clone()));
        for (name, former) in &mut self.auth.cluster.former_keyspaces {
            if former.is_released && is_restored(name) && !present.contains(name) {
                former.is_released = false;
                self.auth.revision += 1;
            }
        }
    }

    /// Records that a keyspace has given up its name, other than to the import that replaces its data.
    pub(super) fn retire_name(&mut self, name: &str) {
        if self.supports(ClusterVersion::GUARANTEES) && !name.ends_with(Keyspace::STAGING_SUFFIX) {
            let former = self
                .auth
                .cluster
                .former_keyspaces
                .entry(name.to_owned())
                .or_default();
            (former.count, former.is_released) = (former.count.saturating_add(1), false);
            self.auth.revision += 1;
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
        // A backup must not show the name of a present keyspace as retired.
        if let Some(former) = self.auth.cluster.former_keyspaces.get_mut(name)
            && !std::mem::replace(&mut former.is_released, true)
        {
            self.auth.revision += 1;
        }
        if self.auth.keyspaces.remove(name).is_some() || realm.is_some() {
            self.auth
                .keyspaces
                .extend(realm.map(|realm| (name.to_owned(), realm)));
            self.auth.revision += 1;
        }
    }
}
