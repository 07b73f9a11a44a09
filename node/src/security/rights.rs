//! One revision of the users and roles, prepared for lookups.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use placement::auth::{Auth, CLUSTER_USER_ROLE, ClusterRole, Mode, Permissions, Realm};

use super::methods::Need;
use super::{Actor, Denied, Event, Principal, Security, User};

const QUOTED_KEY_BYTES_MAX: usize = 128;

/// What is done with keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names say it all")]
pub enum Verb {
    Read,
    Write,
}

impl Verb {
    fn name(self) -> &'static str {
        ["read", "write"][self as usize]
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// By user name; each is computed when that user first calls.
type Computed = BTreeMap<String, OnceLock<Arc<Permissions>>>;

/// The users, roles and mode that a host goes by.
pub struct Rights {
    /// As the placement group has them.
    pub auth: Arc<Auth>,
    /// Whether `security.stale_max_ms` has passed without a confirmation.
    pub is_stale: bool,
    /// The permissions of hosts.
    pub unrestricted: Arc<Permissions>,
    cluster: Computed,
    keyspaces: BTreeMap<String, Computed>,
}

impl Rights {
    pub(super) fn new(auth: Arc<Auth>, is_stale: bool) -> Arc<Self> {
        let slots = |realm: &Realm| -> Computed {
            realm
                .users
                .keys()
                .map(|name| (name.clone(), OnceLock::new()))
                .collect()
        };
        Arc::new(Self {
            unrestricted: Arc::new(Permissions::of([ClusterRole::Admin])),
            cluster: slots(&auth.cluster),
            keyspaces: auth
                .keyspaces
                .iter()
                .map(|(name, realm)| (name.clone(), slots(realm)))
                .collect(),
            auth,
            is_stale,
        })
    }

    /// Fails for the placeholder that a host with certificates starts with, which knows only root. Clients
    /// take a refusal of their credentials as final, and would not try another host.
    pub(super) fn check_adopted(&self) -> Result<(), Denied> {
        match self.auth.revision == 0 && self.auth.mode > Mode::Off {
            true => Err(Denied::Joining),
            false => Ok(()),
        }
    }

    /// What `user` may do in a keyspace, or in the cluster.
    pub fn of_user(&self, user: &User, keyspace: Option<&str>) -> Result<&Arc<Permissions>, Denied> {
        if let Some(own) = user.keyspace.as_deref().filter(|own| Some(*own) != keyspace) {
            return Err(Denied::Confined(own.to_owned()));
        }
        let found = self
            .auth
            .realm(keyspace)
            .and_then(|realm| Some((realm, realm.users.get(&user.name)?)));
        let Some((realm, known)) = found else {
            self.check_adopted()?;
            return Err(Denied::NoUser(user.name.clone()));
        };
        if user
            .password_version
            .is_some_and(|version| version != known.password_version)
        {
            return Err(Denied::PasswordChanged);
        }
        if user.password_version.is_none() && realm.retired.contains(&user.name) {
            return Err(Denied::NameRetired(user.name.clone()));
        }
        if user.keyspace.is_none() && keyspace.is_some() {
            self.of_user(user, None)?;
            if !known.roles.contains(CLUSTER_USER_ROLE) {
                return Err(Denied::ClusterUser(user.name.clone()));
            }
        }
        let computed = keyspace.map_or(&self.cluster, |name| &self.keyspaces[name]);
        let permissions = computed[&user.name].get_or_init(|| Arc::new(realm.permissions(known)));
        match self.is_stale && (keyspace.is_some() || !permissions.has(ClusterRole::Admin)) {
            true => Err(Denied::Stale),
            false => Ok(permissions),
        }
    }

    /// What a caller may do in the cluster.
    pub fn of(&self, actor: &Actor) -> Result<&Arc<Permissions>, Denied> {
        match &*actor.principal {
            Principal::Anonymous => Err(Denied::Anonymous),
            Principal::Host(_) => Ok(&self.unrestricted),
            Principal::User(user) => self.of_user(user, None),
        }
    }

    pub(crate) fn check(&self, actor: &Actor, need: Need) -> Result<(), Denied> {
        let (holds, denied) = match need {
            Need::Nothing => return Ok(()),
            Need::User => return self.of(actor).map(drop),
            Need::Role(role) => (self.of(actor)?.has(role), Denied::Role(role)),
            Need::AdminUser => (
                self.of(actor)?.has(ClusterRole::Admin) && !actor.is_host(),
                Denied::Role(ClusterRole::Admin),
            ),
            Need::Host | Need::JoiningHost => (actor.is_host(), Denied::NotHost),
        };
        holds.then_some(()).ok_or(denied)
    }
}

impl Security {
    /// Checks an access to `start` and all later keys before `end`.
    pub fn check_keys(
        &self,
        actor: &Actor,
        permissions: &Permissions,
        verb: Verb,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<(), Denied> {
        let granted = match verb {
            Verb::Read => &permissions.read,
            Verb::Write => &permissions.write,
        };
        if !granted.covers(start, end) {
            return Err(Denied::Keys(verb, describe(start, end)));
        }
        if self.config.audit_accesses {
            self.record(Event::Access, actor, verb.name(), &describe(start, end));
        }
        Ok(())
    }
}

fn describe(start: &[u8], end: Option<&[u8]>) -> String {
    let quoted = |key: &[u8]| {
        format!(
            "\"{}\"",
            key[..key.len().min(QUOTED_KEY_BYTES_MAX)].escape_ascii()
        )
    };
    match end {
        None if start.is_empty() => "all keys".to_owned(),
        None => format!("all keys from {}", quoted(start)),
        Some(end) if matches!(end.strip_prefix(start), Some([] | [0])) => format!("key {}", quoted(start)),
        Some(end) => format!("all keys from {} to {}", quoted(start), quoted(end)),
    }
}
