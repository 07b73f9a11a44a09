//! The accepting hosts of each zone by fullness, so that a search for one shard visits zones instead of hosts.

use std::collections::BTreeSet;

use super::topology::{HostIx, Topology, ZoneIx};

pub(super) struct Ranking {
    zones: Vec<BTreeSet<(u128, HostIx)>>,
    hosts: Vec<(ZoneIx, u128)>,
}

impl Ranking {
    /// All hosts begin empty.
    pub(super) fn of(topology: &Topology) -> Self {
        let hosts = Vec::from_iter((0..topology.hosts.len()).map(|host| (topology.zone_of(host), 0)));
        let mut zones = vec![BTreeSet::new(); topology.zones.len()];
        for host in (0..hosts.len()).filter(|host| topology.hosts[*host].1.accepts()) {
            zones[topology.zone_of(host)].insert((0, host));
        }
        Self { zones, hosts }
    }

    pub(super) fn update(&mut self, host: HostIx, fullness: u128) {
        let (zone, known) = &mut self.hosts[host];
        if self.zones[*zone].remove(&(std::mem::replace(known, fullness), host)) {
            self.zones[*zone].insert((fullness, host));
        }
    }

    /// The emptiest free host of each zone. Among equals it is the first from `start` on, wrapping around.
    pub(super) fn emptiest(&self, start: HostIx, is_free: impl Fn(HostIx) -> bool) -> Vec<HostIx> {
        let best = self.zones.iter().filter_map(|hosts| {
            let first = hosts.iter().find(|(_, host)| is_free(*host))?;
            let mut equals = hosts.range((first.0, start)..=(first.0, HostIx::MAX));
            Some(equals.find(|(_, host)| is_free(*host)).unwrap_or(first).1)
        });
        best.collect()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_search_visits_two_hosts_of_a_zone_however_many_it_has() {
        let zones = vec![(0..1_000).map(|host| (0, host)).collect()];
        let mut ranking = Ranking {
            zones,
            hosts: vec![(0, 0); 1_000],
        };
        ranking.update(500, 1);
        let visits = Cell::new(0);
        let found = ranking.emptiest(500, |_| {
            visits.set(visits.get() + 1);
            true
        });
        assert_eq!((found, visits.get()), (vec![501], 2));
        assert_eq!(ranking.emptiest(999, |host| host == 7 || host == 500), [7]);
    }
}
