//! Addresses at which members were found, which override the shard map until the placement log has caught up.

use godwit_control::proto::IdentifyReply;

use crate::host::{Host, ShardMap};
use crate::sync;

pub(super) struct Moved {
    recorded: String,
    found: String,
}

impl Host {
    /// Corrects a new map, and forgets the moves that it has caught up with.
    pub(super) fn apply_moves(&self, map: &mut ShardMap) {
        sync::lock(&self.shared.routing.moved).retain(|host, moved| {
            let outdated = map
                .hosts
                .get_mut(host)
                .filter(|known| known.address == moved.recorded);
            outdated
                .map(|known| known.address.clone_from(&moved.found))
                .is_some()
        });
    }

    /// Overrides the addresses of the members that have answered from another.
    pub(crate) fn follow_moves(&self, members: &[IdentifyReply]) {
        let _updating = sync::lock(&self.shared.routing.updating_map);
        let mut map = (*self.map()).clone();
        for (host, known) in map.hosts.iter_mut().filter(|(host, _)| **host != self.id()) {
            // A cached connection may lead to the host that had this name before.
            self.channels().forget(&known.address);
            let running = members
                .iter()
                .filter(|member| member.is_member && member.host_id == host.0);
            let found = running
                .map(|member| &member.address)
                .max_by_key(|address| **address == known.address);
            let Some(found) = found.filter(|found| **found != known.address).cloned() else {
                continue;
            };
            tracing::info!(%host, address = found, "found a member at a new address");
            let previous = std::mem::replace(&mut known.address, found.clone());
            let moved = &mut sync::lock(&self.shared.routing.moved);
            let recorded = moved.remove(host).map_or(previous, |earlier| earlier.recorded);
            if recorded != found {
                moved.insert(*host, Moved { recorded, found });
            }
        }
        if map.hosts != self.map().hosts {
            self.publish_map(map);
        }
    }

    /// The addresses that the placement log still has for the members that have moved.
    pub(crate) fn outdated_addresses(&self) -> Vec<String> {
        let moved = sync::lock(&self.shared.routing.moved);
        moved.values().map(|moved| moved.recorded.clone()).collect()
    }
}
