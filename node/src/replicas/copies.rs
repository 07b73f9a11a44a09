//! Evidence that the rows of an absorbed replica exist elsewhere.
//!
//! A replica of a later generation holds the rows of its range, or its host keeps what it has absorbed until
//! it does. Only one that runs counts: the shard map and the placement state also list replicas that are down
//! or lost. It need not have a quorum, since a shard cannot be recovered before its merge has ended.

use std::collections::BTreeSet;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use godwit_control::inventory::CONFIRM_TIMEOUT;
use godwit_control::proto::InventoryRequest;
use placement::{FoundShard, HostId, KeyRange};
use storage::shard::ShardRange;

use super::Replicas;

impl Replicas {
    /// Whether each of `keys` is in a running replica of `generation_min` or later. Asks the voters of their
    /// shards, and `hosts`, since the map lists no standbys.
    pub(super) async fn has_later_copy(
        &self,
        keys: &KeyRange,
        generation_min: u64,
        mut hosts: BTreeSet<HostId>,
    ) -> bool {
        // A replica without members is empty, and waits for a snapshot.
        let later = |found: FoundShard| {
            (found.epoch.generation >= generation_min && !found.members.hosts.is_empty())
                .then_some(found.range)
        };
        let mut copies = Vec::new();
        for local in self
            .host
            .shards_where(|local| !local.is_keyspace && local.disk.failure().is_none())
        {
            let range = local.store.range();
            if range.r#gen >= generation_min
                && overlaps(keys, &range.start, range.end.as_deref())
                && !local.group.newest_members().hosts.is_empty()
            {
                copies.push(keys_of(range));
            }
        }
        if covers(&copies, keys) {
            return true;
        }
        let (map, mut shards) = (self.host.map(), Vec::new());
        for route in &map.shards {
            if overlaps(
                keys,
                &route.start,
                Some(&route.end[..]).filter(|end| !end.is_empty()),
            ) {
                shards.push(route.shard_id);
                hosts.extend(route.hosts.iter().copied().map(HostId));
            }
        }
        hosts.remove(&self.host.id());
        let mut replies = FuturesUnordered::new();
        for host in &hosts {
            if let Some(known) = map.hosts.get(host) {
                replies.push(self.replicas_at(&known.address, shards.clone()));
            }
        }
        while let Some(found) = replies.next().await {
            copies.extend(found.unwrap_or_default().into_iter().filter_map(later));
            if covers(&copies, keys) {
                return true;
            }
        }
        false
    }

    /// `None` if the host does not answer, or runs under another placement group.
    async fn replicas_at(&self, address: &str, shards: Vec<u64>) -> Option<Vec<FoundShard>> {
        let request = InventoryRequest {
            cluster_id: self.host.cluster_id()?,
            unconfirmed: shards,
        };
        let mut control = self.host.channels().control(address).ok()?;
        let reply = wire::stall_timeout(2 * CONFIRM_TIMEOUT, control.inventory(request)).await;
        let reply = reply.ok()?.ok()?.into_inner();
        (reply.era == self.host.era().0).then_some(reply.decode_holdings()?.shards)
    }
}

pub(super) fn keys_of(range: ShardRange) -> KeyRange {
    KeyRange {
        start: range.start.into(),
        end: range.end.map(Into::into),
    }
}

fn overlaps(keys: &KeyRange, start: &[u8], end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| keys.start.as_slice() < end) && keys.end.as_deref().is_none_or(|end| start < end)
}

/// Whether every key of `keys` lies in one of `ranges`.
fn covers(ranges: &[KeyRange], keys: &KeyRange) -> bool {
    let mut next = &keys.start;
    while keys.contains(next) {
        match ranges
            .iter()
            .find(|range| range.contains(next))
            .map(|range| &range.end)
        {
            None => return false,
            Some(None) => return true,
            Some(Some(end)) => next = end,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_must_leave_no_gap() {
        let range = |start: &str, end: Option<&str>| KeyRange {
            start: start.into(),
            end: end.map(Into::into),
        };
        let parts = [range("k", Some("t")), KeyRange::empty(), range("a", Some("m"))];
        assert!(covers(&parts, &range("c", Some("t"))));
        assert!(!covers(&parts, &range("c", Some("u"))));
        assert!(!covers(&parts, &range("c", None)));
        assert!(!covers(&parts[..2], &range("c", Some("t"))));
        assert!(covers(&[KeyRange::full()], &range("c", None)));
    }
}
