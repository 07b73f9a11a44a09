//! The order in which sessions expire and are evicted.
//!
//! Eviction takes from the user who has the most sessions, so a flood of new ones displaces only its own.

use std::collections::{BTreeMap, BTreeSet};

use super::fingerprint::Fingerprint;

/// A digest of the name of the user who opened a session; 0 for anonymous callers and before cluster version 6.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Owner(pub(super) u64);

/// When a session was last active, and its id.
pub(super) type Activity = (u64, u64);

/// The open sessions, least recently used first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SessionOrder {
    all: BTreeSet<Activity>,
    /// No set is empty.
    by_owner: BTreeMap<Owner, BTreeSet<Activity>>,
}

impl Owner {
    pub(super) const NONE: Self = Self(0);

    pub(super) fn named(user: &[u8]) -> Self {
        match user {
            [] => Self::NONE,
            name => Self(Fingerprint::new().bytes(name).finish()),
        }
    }
}

impl SessionOrder {
    pub(super) fn insert(&mut self, owner: Owner, activity: Activity) {
        self.all.insert(activity);
        self.by_owner.entry(owner).or_default().insert(activity);
    }

    pub(super) fn remove(&mut self, owner: Owner, activity: Activity) {
        self.all.remove(&activity);
        if let Some(own) = self.by_owner.get_mut(&owner)
            && own.remove(&activity)
            && own.is_empty()
        {
            self.by_owner.remove(&owner);
        }
    }

    pub(super) fn idlest(&self) -> Option<Activity> {
        self.all.first().copied()
    }

    /// The idlest session of whoever would have the most after `opener` got another. The opener loses a tie.
    pub(super) fn victim(&self, opener: Owner) -> Option<(Owner, Activity)> {
        let (owner, own) = self.by_owner.iter().max_by_key(|(owner, own)| {
            let is_opener = **owner == opener;
            (own.len() + usize::from(is_opener), is_opener)
        })?;
        Some((*owner, *own.first()?))
    }
}
