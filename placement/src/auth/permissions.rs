//! What a user's roles add up to.

use super::KeySet;

/// A built-in role of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterRole {
    /// Everything, in keyspaces too.
    Admin,
    /// Changes placement, and reads no data.
    Operator,
    /// Reads all data.
    Backup,
    /// Sees the cluster's state, and reads no data.
    Viewer,
    /// Scrapes metrics.
    Monitor,
}

impl ClusterRole {
    /// All of them.
    pub const ALL: [Self; 5] = [
        Self::Admin,
        Self::Operator,
        Self::Backup,
        Self::Viewer,
        Self::Monitor,
    ];

    /// The name by which it is granted.
    pub fn name(self) -> &'static str {
        ["admin", "operator", "backup", "viewer", "monitor"][self as usize]
    }

    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    fn implies(self, other: Self) -> bool {
        match other {
            Self::Monitor => true,
            Self::Viewer => self != Self::Monitor,
            Self::Admin | Self::Operator | Self::Backup => self == other || self == Self::Admin,
        }
    }
}

/// The rights of one user, within that user's realm.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    /// The keys that it may read.
    pub read: KeySet,
    /// The keys that it may write.
    pub write: KeySet,
    pub(super) roles: Vec<ClusterRole>,
}

impl Permissions {
    /// The rights that built-in roles give.
    pub fn of(roles: impl IntoIterator<Item = ClusterRole>) -> Self {
        let mut permissions = Self {
            roles: Vec::from_iter(roles),
            ..Self::default()
        };
        if permissions.has(ClusterRole::Backup) {
            permissions.read = KeySet::all();
        }
        if permissions.has(ClusterRole::Admin) {
            permissions.write = KeySet::all();
        }
        permissions
    }

    /// Whether it has `role` or a stronger one. A keyspace's `root` is the admin of that realm.
    pub fn has(&self, role: ClusterRole) -> bool {
        self.roles.iter().any(|held| held.implies(role))
    }

    /// What remains without grants on keys.
    #[must_use]
    pub fn without_grants(&self) -> Self {
        Self::of(self.roles.iter().copied())
    }
}
