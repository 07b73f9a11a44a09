//! Lookup of routes by shard id, and the differences between versions of the shard map.
//!
//! A host compares each map that it publishes with the one before. It may skip versions, and so miss a home
//! that moved away and back; that costs a client one redirect. It cannot miss a change of a range, since
//! generations only rise.

use std::collections::HashMap;
use std::sync::Arc;

use client::proto::{ShardMapReply, ShardRoute};
use placement::ShardId;

use super::map::ShardMap;

/// What a host derives from a map when it publishes it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RouteIndex {
    /// Each shard's position in the map; shared until a split or a merge.
    positions: Arc<HashMap<u64, usize>>,
    /// By position: the first version seen here in which the route was as it is now.
    changed_at: Vec<u64>,
}

impl ShardMap {
    /// Builds the index. `previous` is the map that this one replaces.
    pub(super) fn index_after(&mut self, previous: &Self) {
        let id = |route: &ShardRoute| route.shard_id;
        let has_same_shards = self.shards.len() == previous.index.positions.len()
            && self.shards.iter().map(id).eq(previous.shards.iter().map(id));
        let changed_at = |route: &ShardRoute| {
            let position = previous.index.positions.get(&route.shard_id);
            let unchanged = position.filter(|position| previous.shards[**position] == *route);
            unchanged.map_or(self.version, |position| previous.index.changed_at[*position])
        };
        self.index = RouteIndex {
            changed_at: self.shards.iter().map(changed_at).collect(),
            positions: match has_same_shards {
                true => previous.index.positions.clone(),
                false => Arc::new(self.shards.iter().map(id).zip(0..).collect()),
            },
        };
    }

    /// A map that was never published has no index, and is searched.
    pub(super) fn native_route(&self, shard: ShardId) -> Option<&ShardRoute> {
        let indexed = self
            .index
            .positions
            .get(&shard.0)
            .and_then(|position| self.shards.get(*position));
        indexed
            .into_iter()
            .chain(&self.shards)
            .find(|route| route.shard_id == shard.0)
    }

    /// All hosts, and the routes that have changed after `version`.
    pub(crate) fn changes_since(&self, version: u64) -> ShardMapReply {
        let has_changed = |position: &usize| {
            self.index
                .changed_at
                .get(*position)
                .is_none_or(|at| *at > version)
        };
        ShardMapReply {
            cluster_id: self.cluster_id.clone(),
            version: self.version,
            collections: self.collections.clone(),
            shards: (0..self.shards.len())
                .filter(has_changed)
                .map(|position| self.shards[position].clone())
                .collect(),
            hosts: self.hosts.keys().filter_map(|host| self.address(*host)).collect(),
            confined: Vec::new(),
        }
    }
}

/// Replaces the routes that `changes` overlap. Both are in key order.
pub(crate) fn apply_changes(routes: &mut Vec<ShardRoute>, changes: Vec<ShardRoute>) {
    for changed in changes {
        let first = routes.partition_point(|route| route.start < changed.start);
        let count =
            routes[first..].partition_point(|route| changed.end.is_empty() || route.start < changed.end);
        routes.splice(first..first + count, [changed]);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// Splits, merges or moves one shard.
    fn change(map: &mut ShardMap, random: &mut StdRng) {
        map.version += 1;
        let key = Bytes::from(vec![random.random::<u8>()]);
        let position = map.shards.partition_point(|route| route.start < key) - 1;
        let mut route = ShardRoute {
            r#gen: map.version,
            ..map.shards[position].clone()
        };
        match random.random_range(0..4) {
            0 | 1 if route.end != key => {
                let upper = ShardRoute {
                    shard_id: map.version,
                    start: key.clone(),
                    ..route.clone()
                };
                map.shards.insert(position + 1, upper);
                route.end = key;
            }
            2 if !route.end.is_empty() => route.end = map.shards.remove(position + 1).end,
            _ => route.home = map.version,
        }
        map.shards[position] = route;
    }

    #[test]
    fn changes_bring_any_earlier_version_up_to_date() {
        let mut random = StdRng::seed_from_u64(1);
        let mut map = ShardMap {
            shards: vec![ShardRoute::default()],
            ..ShardMap::default()
        };
        let (mut history, mut published) = (Vec::new(), ShardMap::default());
        for _ in 0..100 {
            for _ in 0..3 {
                history.push(map.clone());
                change(&mut map, &mut random);
            }
            map.index_after(&published);
            assert!(map.changes_since(published.version).shards.len() <= 6);
            published = map.clone();
            let mut earlier = history[random.random_range(0..history.len())].clone();
            apply_changes(&mut earlier.shards, map.changes_since(earlier.version).shards);
            assert_eq!(earlier.shards, map.shards, "from {}", earlier.version);
            assert!(
                map.shards
                    .iter()
                    .all(|route| map.route(ShardId(route.shard_id)) == Some(route))
            );
        }
    }
}
