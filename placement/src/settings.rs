//! The part of the placement state that a backup saves: what operators chose, without hosts or replicas.
//!
//! The token key and the hosts' certificates are left out. They belong to one cluster, and the key would let the
//! reader of a backup sign tokens.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::auth::{Auth, Mode, Realm};
use crate::{Boundary, Hours, Intent, KeyRange, Limits, ModelRecord, Placement, Rules, Splitting};

/// A cluster's settings. They include password hashes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Every host has these.
    pub rights: SavedRights,
    /// `None` if no replica of the placement group could be read.
    pub policy: Option<SavedPolicy>,
}

/// Who may do what.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedRights {
    /// What was enforced.
    pub mode: Mode,
    /// Serial numbers of revoked certificates.
    pub revoked: BTreeSet<String>,
    /// The cluster's users and roles.
    pub cluster: Realm,
    /// Those of keyspaces, by name.
    pub keyspaces: BTreeMap<String, Realm>,
    /// Whether password hashes were withheld.
    pub lacks_passwords: bool,
}

/// Rules, limits and models.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedPolicy {
    /// The replication factor and the spread.
    pub rules: Rules,
    /// The survival goal and the prefix rules.
    pub intent: Intent,
    /// The rules for splits.
    pub splitting: Splitting,
    /// The limits of rebalancing.
    pub limits: Limits,
    /// The retention period and the size limits. A restore only compares them.
    pub shard_limits: BTreeMap<String, u64>,
    /// The maintenance windows.
    pub hours: Vec<Hours>,
    /// The registered models.
    pub models: Vec<ModelRecord>,
    /// The version of the active one.
    pub active_model: Option<String>,
    /// Why shards were split off, which decides whether they may be merged again.
    pub boundaries: Vec<(KeyRange, Boundary)>,
}

impl SavedRights {
    /// The part of `auth` that is saved.
    pub fn of(auth: &Auth) -> Self {
        Self {
            mode: auth.mode,
            revoked: auth.revoked.clone(),
            cluster: auth.cluster.clone(),
            keyspaces: auth.keyspaces.clone(),
            lacks_passwords: false,
        }
    }

    /// Removes all password hashes.
    pub fn withhold_passwords(&mut self) {
        let realms = self.keyspaces.values_mut().chain([&mut self.cluster]);
        for user in realms.flat_map(|realm| realm.users.values_mut()) {
            self.lacks_passwords |= user.password.take().is_some();
        }
    }

    /// The realm to restore a keyspace with. One that was dropped during the backup admits only `root`.
    pub fn keyspace(&self, name: &str) -> Realm {
        match self.keyspaces.get(name) {
            Some(realm) if *realm == Realm::locked() => Realm::root_only(),
            realm => realm.cloned().unwrap_or_default(),
        }
    }
}

impl SavedPolicy {
    /// The part of `state` that is saved.
    pub fn of(state: &Placement) -> Self {
        let boundaries = state
            .native_shards()
            .filter_map(|shard| Some((shard.range.clone(), shard.boundary.clone()?)));
        Self {
            rules: state.rules.clone(),
            intent: state.intent.clone(),
            splitting: state.splitting.clone(),
            limits: state.limits.clone(),
            shard_limits: state.shard_limits_in_force(),
            hours: state.hours.values().cloned().collect(),
            models: state
                .models
                .kept()
                .values()
                .map(|kept| kept.record.clone())
                .collect(),
            active_model: state.models.active().map(|kept| kept.record.version.clone()),
            boundaries: boundaries.collect(),
        }
    }
}
