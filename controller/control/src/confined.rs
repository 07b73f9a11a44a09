//! The keys whose names some host of the cluster must not learn.
//!
//! The controller and the archive of windows can be on any host. So a name from here leaves its shard's hosts
//! only as a boundary. A jurisdiction that includes every host hides nothing, and keeps all of the
//! placement's features.

use std::collections::{BTreeMap, BTreeSet};

use placement::{HostState, KeyRange, Placement, Region, ShardId};
use serde::{Deserialize, Serialize};

type Regions = BTreeSet<Region>;

/// The ranges and keyspaces whose jurisdiction excludes a host, each with its regions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confined {
    /// In key order, without overlaps.
    ranges: Vec<(KeyRange, Regions)>,
    keyspaces: BTreeMap<ShardId, Regions>,
}

impl Confined {
    /// What the rules confine, given the present hosts.
    pub fn of(placement: &Placement) -> Self {
        let (intent, hosts) = (placement.intent(), placement.hosts().values());
        let present = hosts.filter(|host| host.state != HostState::Removed);
        let excluding = |regions: Option<&Regions>| {
            let excludes = |it: &&Regions| present.clone().any(|host| !it.contains(&host.region));
            regions.filter(excludes).cloned()
        };
        let bounds = BTreeSet::from_iter(intent.bounds());
        let ends = bounds.iter().skip(1).cloned().map(Some).chain([None]);
        let ranges = bounds.iter().cloned().zip(ends).filter_map(|(start, end)| {
            let regions = excluding(intent.rule_at(&start).regions)?;
            Some((KeyRange { start, end }, regions))
        });
        let keyspaces = placement
            .keyspaces()
            .filter_map(|(shard, _)| Some((shard.id, excluding(placement.rule_of(shard).regions)?)));
        Self {
            ranges: ranges.collect(),
            keyspaces: keyspaces.collect(),
        }
    }

    /// Whether every host may learn every name.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty() && self.keyspaces.is_empty()
    }

    /// The native keys, in key order. One jurisdiction holds for each range.
    pub fn ranges(&self) -> impl Iterator<Item = &KeyRange> {
        self.ranges.iter().map(|(range, _)| range)
    }

    /// Whether a native key is confined.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.regions_at(key).is_some()
    }

    /// Whether a native key must stay out of `region`.
    pub fn bars(&self, key: &[u8], region: &Region) -> bool {
        self.regions_at(key).is_some_and(|it| !it.contains(region))
    }

    /// Whether any key or keyspace must stay out of `region`.
    pub fn bars_any(&self, region: &Region) -> bool {
        let native = self.ranges.iter().map(|(_, regions)| regions);
        native
            .chain(self.keyspaces.values())
            .any(|it| !it.contains(region))
    }

    /// Whether `keys` has a confined key.
    pub fn overlaps(&self, keys: &KeyRange) -> bool {
        self.contains(&keys.start) || self.ranges().any(|range| keys.contains(&range.start))
    }

    /// Whether a shard holds a confined keyspace.
    pub fn has_keyspace(&self, shard: ShardId) -> bool {
        self.keyspaces.contains_key(&shard)
    }

    /// As hosts send it to each other.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain fields make a document")
    }

    /// `None` for the empty field of an earlier release.
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        serde_json::from_slice(encoded).ok()
    }

    fn regions_at(&self, key: &[u8]) -> Option<&Regions> {
        let after = self.ranges.partition_point(|(range, _)| range.start[..] <= *key);
        let (range, regions) = self.ranges[..after].last()?;
        range.contains(key).then_some(regions)
    }
}

#[cfg(test)]
impl Confined {
    /// The keys from `start` to `end`, and the keyspace in a shard, are confined to `eu`.
    pub(crate) fn to_eu(start: &str, end: &str, keyspace: ShardId) -> Self {
        let (start, end) = (start.into(), Some(end.into()));
        let regions = Regions::from([Region("eu".to_owned())]);
        Self {
            ranges: vec![(KeyRange { start, end }, regions.clone())],
            keyspaces: BTreeMap::from([(keyspace, regions)]),
        }
    }
}
