//! Names of origins, numbered, so that counting an access compares no text.
//!
//! A stream asks for its number once. Clients choose the names, so there is a cap: whoever comes after
//! it is counted under [`OTHER_ORIGIN`], and a client inventing names costs no memory. A full table drops
//! the names that a window did not use. The zones of the cluster's hosts always get a number, so invented
//! names cannot displace them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock};

use placement::Zone;

/// Most origins told apart on one host, beside the zones of hosts that come later.
pub const ORIGINS_MAX: usize = 64;

/// The origin of accesses beyond [`ORIGINS_MAX`] names, and of clients that name none.
pub const OTHER_ORIGIN: &str = "other";

/// The number of an origin, valid with the profiler that gave it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OriginId(u16);

impl OriginId {
    pub(super) fn index(self) -> usize {
        usize::from(self.0)
    }
}

#[derive(Debug)]
pub(super) struct Origins {
    /// An empty name marks a free number.
    names: RwLock<Vec<Zone>>,
    has_recycled: AtomicBool,
    host_zones: RwLock<BTreeSet<String>>,
}

impl Origins {
    pub(super) fn new() -> Self {
        Origins {
            names: RwLock::new(vec![Zone::from(OTHER_ORIGIN)]),
            has_recycled: AtomicBool::new(false),
            host_zones: RwLock::default(),
        }
    }

    pub(super) fn follow_hosts(&self, zones: BTreeSet<String>) {
        *self.host_zones.write().unwrap_or_else(PoisonError::into_inner) = zones;
    }

    pub(super) fn number(&self, name: &str) -> OriginId {
        if let Some(known) = find(&self.names.read().unwrap_or_else(PoisonError::into_inner), name) {
            return known;
        }
        let mut names = self.names.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = find(&names, name) {
            return known;
        }
        if let Some(free) = names.iter().position(|known| known.0.is_empty()) {
            names[free] = Zone::from(name);
            return OriginId(free as u16);
        }
        let host_zones = self.host_zones.read().unwrap_or_else(PoisonError::into_inner);
        if names.len() > ORIGINS_MAX && !host_zones.contains(name) {
            return OriginId(0);
        }
        names.push(Zone::from(name));
        OriginId((names.len() - 1) as u16)
    }

    /// Frees the numbers of unused names once the table has filled up, and returns them.
    pub(super) fn recycle(&self, is_used: impl Fn(&Zone) -> bool) -> Vec<usize> {
        let mut names = self.names.write().unwrap_or_else(PoisonError::into_inner);
        if names.len() <= ORIGINS_MAX {
            return Vec::new();
        }
        self.has_recycled.store(true, Ordering::Relaxed);
        let unused: Vec<usize> = (1..names.len())
            .filter(|index| !is_used(&names[*index]))
            .collect();
        unused.iter().for_each(|index| names[*index].0.clear());
        unused
    }

    /// Whether a number that a stream has cached may stand for another name by now.
    pub(super) fn has_recycled(&self) -> bool {
        self.has_recycled.load(Ordering::Relaxed)
    }

    pub(super) fn name(&self, origin: OriginId) -> Zone {
        let names = self.names.read().unwrap_or_else(PoisonError::into_inner);
        names
            .get(usize::from(origin.0))
            .filter(|name| !name.0.is_empty())
            .cloned()
            .unwrap_or_else(|| Zone::from(OTHER_ORIGIN))
    }
}

fn find(names: &[Zone], name: &str) -> Option<OriginId> {
    if name.is_empty() {
        return Some(OriginId(0));
    }
    names
        .iter()
        .position(|known| known.0 == name)
        .map(|index| OriginId(index as u16))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_their_numbers_and_are_bounded() {
        let origins = Origins::new();
        let east = origins.number("east");
        assert_eq!(
            (origins.number("east"), origins.name(east)),
            (east, Zone::from("east"))
        );
        assert_eq!(origins.name(origins.number("")), Zone::from(OTHER_ORIGIN));
        for i in 1..ORIGINS_MAX {
            assert_eq!(origins.name(origins.number(&format!("z{i}"))).0, format!("z{i}"));
        }
        assert_eq!(
            origins.name(origins.number("one too many")),
            Zone::from(OTHER_ORIGIN)
        );
        assert_eq!(origins.number("east"), east);
    }

    #[test]
    fn invented_names_do_not_displace_the_zone_of_a_host() {
        let origins = Origins::new();
        origins.follow_hosts(["east".to_owned()].into());
        for number in 0..2 * ORIGINS_MAX {
            origins.number(&number.to_string());
        }
        let counted_as = |name| origins.name(origins.number(name)).0;
        assert_eq!([counted_as("east"), counted_as("west")], ["east", OTHER_ORIGIN]);
    }
}
