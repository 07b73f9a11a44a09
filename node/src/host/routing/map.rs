//! The shard map as a host knows it: every range, its epoch, its home and its voters, and every host's address.
//!
//! A host with a placement replica derives it from the applied state; any other follows a placement replica's stream.
//! It is a hint: a stale map costs a redirect, never a wrong answer, since a shard's own group decides who leads and
//! its own machine checks the range. A replica that holds the writes of a restore is served only under a map that knows
//! of that restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use client::proto::{CollectionRoute, HostAddress, OwnShardRoute, ShardMapReply, ShardRoute, SlotRoute};
use godwit_control::confined::Confined;
use godwit_control::proto::{KeyspaceUpdate, MapUpdate, PlacementMember};
use placement::{HostId, Placement, ReplicaId, ShardId};
use prost::Message;

use super::map_changes::RouteIndex;
use crate::host::{Host, HostFailure};
use crate::sync;

/// A host in the map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MapHost {
    /// Where it is reached.
    pub address: String,
    /// Its zone.
    pub zone: String,
    /// Its region.
    pub region: String,
}

/// One version of the map.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ShardMap {
    /// Grows with every change.
    pub version: u64,
    /// The cluster.
    pub cluster_id: String,
    /// In key order.
    pub shards: Vec<ShardRoute>,
    /// The keyspaces. The SDK does not get them.
    pub keyspaces: BTreeMap<ShardId, KeyspaceRoute>,
    /// The collections of entities.
    pub collections: Vec<CollectionRoute>,
    /// Whether hosts must leave entities where they are.
    pub is_mover_paused: bool,
    /// What collections have learned about moving their entities. The SDK does not get it.
    pub mover_choices: BTreeMap<String, placement::MoverChoice>,
    /// What is closed for a restore. The SDK does not get it.
    pub restores: placement::Restores,
    /// The limits that were changed since `init`. The SDK does not get them.
    pub data_limits: placement::DataLimits,
    /// Read it through [`Self::confined`]. `None` if the map comes from a host of release 0.6. It can change
    /// within a version.
    pub confined: Option<Confined>,
    /// Every host that was not removed.
    pub hosts: BTreeMap<HostId, MapHost>,
    /// The voters and learners of the placement group.
    pub placement: BTreeMap<ReplicaId, HostId>,
    /// Hosts that were decommissioned and have left for good.
    pub decommissioned: BTreeSet<HostId>,
    /// Empty until the map is published.
    pub index: RouteIndex,
}

impl ShardMap {
    /// The map that the placement state describes.
    pub fn of(placement: &Placement) -> Self {
        let (gone, hosts): (Vec<_>, Vec<_>) = placement
            .hosts()
            .values()
            .partition(|host| host.state == placement::HostState::Removed);
        let group = placement.shard(ShardId::PLACEMENT);
        Self {
            version: placement.version(),
            index: RouteIndex::default(),
            cluster_id: placement.cluster_id().unwrap_or_default().to_owned(),
            shards: placement
                .native_shards()
                .map(|shard| route(placement, shard))
                .collect(),
            keyspaces: placement
                .keyspaces()
                .map(|keyspace| keyspace_route(placement, keyspace))
                .collect(),
            collections: placement
                .collections()
                .iter()
                .map(|it| collection_route(placement, it))
                .collect(),
            is_mover_paused: placement.is_mover_paused(),
            mover_choices: placement.mover_choices().clone(),
            restores: placement.restores().clone(),
            data_limits: placement.data_limits().clone(),
            confined: Some(Confined::of(placement)),
            decommissioned: gone.into_iter().map(|host| host.id).collect(),
            hosts: hosts
                .into_iter()
                .map(|host| {
                    let known = MapHost {
                        address: host.address.clone(),
                        zone: host.zone.0.clone(),
                        region: host.region.0.clone(),
                    };
                    (host.id, known)
                })
                .collect(),
            placement: group
                .map(|shard| {
                    shard
                        .replicas
                        .iter()
                        .map(|(id, replica)| (*id, replica.host))
                        .collect()
                })
                .unwrap_or_default(),
        }
        .in_key_order()
    }

    fn in_key_order(mut self) -> Self {
        self.shards.sort_by(|a, b| a.start.cmp(&b.start));
        self
    }

    /// The keys whose names some host must not learn.
    pub fn confined(&self) -> &Confined {
        static NOTHING: LazyLock<Confined> = LazyLock::new(Confined::default);
        self.confined.as_ref().unwrap_or(&NOTHING)
    }

    /// What other hosts may learn in place of a key that `shard` has served, if that key is confined.
    pub(crate) fn stand_in(&self, shard: ShardId, key: &[u8]) -> Option<Vec<u8>> {
        match self.keyspaces.contains_key(&shard) {
            true => self.confined().has_keyspace(shard).then(Vec::new),
            false if self.confined().contains(key) => Some(
                self.shard_of(key)
                    .map(|route| route.start.to_vec())
                    .unwrap_or_default(),
            ),
            false => None,
        }
    }

    /// The shard that holds a key.
    pub fn shard_of(&self, key: &[u8]) -> Option<&ShardRoute> {
        let after = self.shards.partition_point(|route| route.start <= key);
        self.shards.get(after.checked_sub(1)?)
    }

    /// A shard's route.
    pub fn route(&self, shard: ShardId) -> Option<&ShardRoute> {
        let keyspace = self.keyspaces.get(&shard).map(|keyspace| &keyspace.route);
        keyspace.or_else(|| self.native_route(shard))
    }

    /// The routes of all shards, keyspaces included.
    pub(crate) fn routes(&self) -> impl Iterator<Item = &ShardRoute> {
        self.shards
            .iter()
            .chain(self.keyspaces.values().map(|keyspace| &keyspace.route))
    }

    /// Whether a majority of a shard's voters is in the region of `host`.
    pub fn has_quorum_near(&self, shard: ShardId, host: HostId) -> bool {
        let (Some(route), Some(here)) = (self.route(shard), self.hosts.get(&host)) else {
            return false;
        };
        let near = route.hosts.iter().filter(|voter| {
            let voter = self.hosts.get(&HostId(**voter));
            voter.is_some_and(|voter| voter.region == here.region)
        });
        near.count() * 2 > route.hosts.len()
    }

    /// A host as clients are told of it.
    pub fn address(&self, host: HostId) -> Option<HostAddress> {
        let known = self.hosts.get(&host)?;
        Some(HostAddress {
            host_id: host.0,
            address: known.address.clone(),
            zone: known.zone.clone(),
            region: known.region.clone(),
        })
    }

    /// The map as clients get it; empty but for its version when they have it already.
    pub fn reply(&self, known_version: u64) -> ShardMapReply {
        let mut reply = ShardMapReply {
            cluster_id: self.cluster_id.clone(),
            version: self.version,
            ..ShardMapReply::default()
        };
        if known_version != self.version {
            reply.collections = self.collections.clone();
            reply.shards = self.shards.clone();
            reply.hosts = self.hosts.keys().filter_map(|host| self.address(*host)).collect();
        }
        reply
    }

    /// The map as other hosts get it.
    pub fn update(&self) -> MapUpdate {
        self.update_with(&self.reply(u64::MAX))
    }

    /// The same with only the routes of `reply`.
    pub(crate) fn update_with(&self, reply: &ShardMapReply) -> MapUpdate {
        let member = |(replica, host): (&ReplicaId, &HostId)| PlacementMember {
            replica_id: replica.0,
            host_id: host.0,
        };
        MapUpdate {
            map: reply.encode_to_vec().into(),
            is_mover_paused: self.is_mover_paused,
            mover_choices: match self.mover_choices.is_empty() {
                true => Default::default(),
                false => serde_json::to_vec(&self.mover_choices).unwrap_or_default().into(),
            },
            restores: match self.restores.map_version {
                0 => Default::default(),
                _ => serde_json::to_vec(&self.restores)
                    .expect("plain fields make a document")
                    .into(),
            },
            data_limits: match self.data_limits.changes {
                0 => Default::default(),
                _ => serde_json::to_vec(&self.data_limits).unwrap_or_default().into(),
            },
            confined: self
                .confined
                .as_ref()
                .map(Confined::encode)
                .unwrap_or_default()
                .into(),
            placement: self.placement.iter().map(member).collect(),
            keyspaces: self.keyspaces.values().map(KeyspaceRoute::update).collect(),
            decommissioned: self.decommissioned.iter().map(|host| host.0).collect(),
        }
    }

    /// Reads an update.
    pub fn from_update(update: MapUpdate) -> Result<Self, prost::DecodeError> {
        let map = ShardMapReply::decode(update.map)?;
        let host = |host: HostAddress| {
            (
                HostId(host.host_id),
                MapHost {
                    address: host.address,
                    zone: host.zone,
                    region: host.region,
                },
            )
        };
        Ok(Self {
            version: map.version,
            index: RouteIndex::default(),
            cluster_id: map.cluster_id,
            shards: map.shards,
            collections: map.collections,
            is_mover_paused: update.is_mover_paused,
            mover_choices: serde_json::from_slice(&update.mover_choices).unwrap_or_default(),
            restores: serde_json::from_slice(&update.restores).unwrap_or_default(),
            data_limits: serde_json::from_slice(&update.data_limits).unwrap_or_default(),
            confined: Confined::decode(&update.confined),
            keyspaces: update
                .keyspaces
                .into_iter()
                .filter_map(KeyspaceRoute::from_update)
                .collect(),
            hosts: map.hosts.into_iter().map(host).collect(),
            placement: update
                .placement
                .into_iter()
                .map(|member| (ReplicaId(member.replica_id), HostId(member.host_id)))
                .collect(),
            decommissioned: update.decommissioned.into_iter().map(HostId).collect(),
        }
        .in_key_order())
    }
}

fn collection_route(
    placement: &Placement,
    (name, slots): (&str, &[placement::RegionSlot]),
) -> CollectionRoute {
    let slots = slots.iter().map(|slot| SlotRoute {
        region: slot.region.0.clone(),
        home_region: slot.home.0.clone(),
        closed: slot.is_closed,
    });
    let own_shards = placement.own_shards().filter(|own| own.collection == name);
    let mut own_shards = Vec::from_iter(own_shards.map(|own| OwnShardRoute {
        id: own.id.clone(),
        slot: own.slot as u32,
        region_slot: own.region_slot as u32,
        on_its_way: own.is_on_its_way,
    }));
    own_shards.sort_by(|a, b| a.id.cmp(&b.id));
    CollectionRoute {
        name: name.to_owned(),
        slots: slots.collect(),
        own_shards,
    }
}

fn keyspace_route(
    placement: &Placement,
    (shard, settings): (&placement::Shard, &placement::Keyspace),
) -> (ShardId, KeyspaceRoute) {
    let (settings, route) = (settings.clone(), route(placement, shard));
    (shard.id, KeyspaceRoute { settings, route })
}

fn route(placement: &Placement, shard: &placement::Shard) -> ShardRoute {
    ShardRoute {
        shard_id: shard.id.0,
        start: Bytes::copy_from_slice(&shard.range.start),
        end: shard
            .range
            .end
            .as_deref()
            .map(Bytes::copy_from_slice)
            .unwrap_or_default(),
        r#gen: shard.epoch.generation,
        conf_ver: shard.epoch.conf_ver,
        home: shard.home_host().map_or(0, |host| host.0),
        hosts: shard.voters().map(|(_, host)| host.0).collect(),
        lease_reads: placement.read_rule(shard) != placement::ReadRule::Index,
        holders: placement.holders(shard).iter().map(|host| host.0).collect(),
    }
}

impl ShardMap {
    /// Reads a map that [`encode`](Self::encode) wrote; `None` if it is not one.
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let update = MapUpdate::decode(encoded).ok()?;
        Self::from_update(update).ok()
    }

    /// The map as bytes.
    pub fn encode(&self) -> Vec<u8> {
        self.update().encode_to_vec()
    }

    fn same_peers(&self, other: &Self) -> bool {
        self.hosts == other.hosts
            && self.collections == other.collections
            && self.restores == other.restores
            && self.confined == other.confined
            && self.placement == other.placement
            && self.decommissioned == other.decommissioned
            && self.keyspace_settings().eq(other.keyspace_settings())
    }

    fn keyspace_settings(&self) -> impl Iterator<Item = (&ShardId, &placement::Keyspace)> {
        self.keyspaces
            .iter()
            .map(|(shard, keyspace)| (shard, &keyspace.settings))
    }
}

impl Host {
    /// Takes a newer map; an older one is ignored. A map that says that this host was decommissioned ends it.
    pub(crate) fn set_map(&self, mut map: ShardMap) {
        // Seeded bug B82: a host that wakes does not learn of its removal from a map either.
        if storage::seeded_bug::is_on("B82") && map.decommissioned.contains(&self.id()) {
            return;
        }
        let _updating = sync::lock(&self.shared.routing.updating_map);
        if map.version >= self.map().version {
            self.apply_moves(&mut map);
            self.publish_map(map);
        }
    }

    /// The caller holds `updating_map`.
    pub(super) fn publish_map(&self, mut map: ShardMap) {
        let known = self.map();
        map.index_after(&known);
        if let Some(raft) = self.raft() {
            for (host, at) in &map.hosts {
                raft.set_address(*host, at.address.clone());
            }
        }
        self.forget_gone(&known, &map);
        if !map.same_peers(&known)
            && let Err(e) = self.folder().write_peers(&map.encode())
        {
            tracing::warn!(error = %e, "the shard map was not saved");
        }
        let is_member = !map.decommissioned.contains(&self.id());
        self.shared.routing.note_restores(&map);
        self.shared.routing.map.send_replace(Arc::new(map));
        self.follow_collections();
        self.follow_host_zones();
        if self.map().collections != known.collections {
            self.shared.routing.collection_changes.send_replace(());
        }
        if !is_member {
            self.fail(HostFailure::Decommissioned(self.id()));
        }
    }

    /// Forgets where the hosts are that have left for good. Their addresses may be others' by now.
    fn forget_gone(&self, known: &ShardMap, map: &ShardMap) {
        let gone = known
            .hosts
            .iter()
            .filter(|(host, _)| map.decommissioned.contains(host));
        for (host, at) in gone {
            if let Some(raft) = self.raft() {
                raft.forget_address(*host);
            }
            if map.hosts.values().all(|other| other.address != at.address) {
                self.channels().forget(&at.address);
            }
        }
    }
}

/// A keyspace in the shard map.
#[derive(Debug, Clone, PartialEq)]
pub struct KeyspaceRoute {
    /// Its settings.
    pub settings: placement::Keyspace,
    /// Its shard's home and voters.
    pub route: ShardRoute,
}

impl KeyspaceRoute {
    fn update(&self) -> KeyspaceUpdate {
        KeyspaceUpdate {
            settings: serde_json::to_vec(&self.settings)
                .expect("plain fields make a document")
                .into(),
            route: self.route.encode_to_vec().into(),
        }
    }

    fn from_update(update: KeyspaceUpdate) -> Option<(ShardId, Self)> {
        let route = ShardRoute::decode(update.route).ok()?;
        let settings = serde_json::from_slice(&update.settings).ok()?;
        Some((ShardId(route.shard_id), Self { settings, route }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map() -> ShardMap {
        let route = |shard_id, start: &'static str, end: &'static str| ShardRoute {
            shard_id,
            start: Bytes::from_static(start.as_bytes()),
            end: Bytes::from_static(end.as_bytes()),
            ..ShardRoute::default()
        };
        let host = MapHost {
            address: "a:1".into(),
            zone: "z".into(),
            region: "r".into(),
        };
        ShardMap {
            version: 3,
            index: RouteIndex::default(),
            cluster_id: "c".into(),
            shards: vec![route(2, "", "m"), route(1, "m", "")],
            keyspaces: BTreeMap::from([(
                ShardId(3),
                KeyspaceRoute {
                    settings: placement::Keyspace::named("k"),
                    route: route(3, "", ""),
                },
            )]),
            hosts: BTreeMap::from([(HostId(1), host)]),
            placement: BTreeMap::from([(ReplicaId(1), HostId(1))]),
            decommissioned: BTreeSet::from([HostId(2)]),
            collections: vec![collection_route(&Placement::default(), ("users", &[]))],
            is_mover_paused: true,
            confined: Some(Confined::default()),
            restores: placement::Restores {
                map_version: 2,
                ..Default::default()
            },
            mover_choices: [("users".to_owned(), Default::default())].into(),
            data_limits: placement::DataLimits::default()
                .changed(&[("retention_ms".to_owned(), 7)].into(), &[].into()),
        }
    }

    #[test]
    fn a_key_is_found_at_both_sides_of_a_boundary() {
        let shard = |key: &[u8]| map().shard_of(key).map(|route| route.shard_id);
        assert_eq!(
            (shard(b""), shard(b"lz"), shard(b"m"), shard(b"z")),
            (Some(2), Some(2), Some(1), Some(1))
        );
        assert_eq!(ShardMap::default().shard_of(b"a"), None);
    }

    #[test]
    fn a_quorum_is_near_where_most_voters_share_the_region() {
        let host = |region: &str| MapHost {
            address: "a:1".into(),
            zone: "z".into(),
            region: region.into(),
        };
        let near = |regions: &[&str], voters: &[u64]| {
            let hosts = (1..).map(HostId).zip(regions.iter().map(|region| host(region)));
            let route = ShardRoute {
                shard_id: 1,
                hosts: voters.to_vec(),
                ..ShardRoute::default()
            };
            let map = ShardMap {
                hosts: hosts.collect(),
                shards: vec![route],
                ..map()
            };
            map.has_quorum_near(ShardId(1), HostId(1))
        };
        assert!(near(&["r", "r", "s"], &[1, 2, 3]));
        assert!(!near(&["r", "s", "s"], &[1, 2, 3]));
        assert!(!near(&["r", "r", "s", "s"], &[1, 2, 3, 4]), "half is no majority");
        assert!(!near(&["r"], &[7, 8, 9]), "of unknown hosts nothing is known");
        assert!(!map().has_quorum_near(ShardId(9), HostId(1)));
    }

    #[test]
    fn an_update_reads_back() {
        assert_eq!(ShardMap::from_update(map().update()).unwrap(), map());
    }

    #[test]
    fn a_client_that_is_up_to_date_gets_the_version_alone() {
        assert!(map().reply(3).shards.is_empty());
        assert_eq!(map().reply(2).shards.len(), 2);
    }
}
