//! The shard map as this client knows it: which key range is which shard, and where that shard is led.
//!
//! The map may be out of date at any moment; nothing depends on its being right. A host that is asked for a shard it
//! does not lead, or by an old range version, refuses and says so, and the client corrects the one home it was told
//! of ([`Routes::correct_home`]) or fetches what has changed. Maps only ever go forward in version.
//! A refusal may also carry the routes of a split or a merge that no map has yet ([`Routes::amend`]).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use thiserror::Error;
use tokio::sync::watch;

use crate::proto::{HostAddress, ShardMapReply, ShardRoute};

/// An amendment gives way once operations have asked for the map this often: a forced recovery may have undone it.
const AMENDED_FETCHES_MAX: u64 = 4;

/// The current map; replaced as a whole.
pub(crate) struct Routes {
    /// The zone nearest to this client.
    zone: watch::Sender<String>,
    current: watch::Sender<Arc<RoutingTable>>,
}

/// One version of the map.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoutingTable {
    /// The cluster's version of the map.
    pub(crate) version: u64,
    /// Counts the answers this client has had: tells an operation whether somebody else has refreshed the map since
    /// it last looked.
    pub(crate) fetched: u64,
    /// In key order, covering all keys. Empty only before the first answer.
    shards: Vec<Arc<Shard>>,
    /// All hosts' addresses, in the order of their ids.
    pub(crate) hosts: Vec<Arc<str>>,
    /// The addresses of the hosts in each zone.
    pub(crate) zones: BTreeMap<String, Vec<Arc<str>>>,
    /// The hosts and the client's zone from which the shards' addresses were derived.
    pub(crate) listed_hosts: Vec<HostAddress>,
    zone: String,
    /// By shard whose home was corrected: the home that the map had named, and the right one.
    corrections: BTreeMap<u64, (Option<Arc<str>>, Arc<str>)>,
    /// The value of `fetched` when it last got ranges that are newer than `version`.
    amended_at: Option<u64>,
}

/// A host's answer to a request for the map.
pub(crate) enum Fetched {
    Whole(ShardMapReply),
    /// Only the shards that have changed, and the same hosts as before.
    Changes(ShardMapReply),
}

impl Fetched {
    pub(crate) fn reply(&self) -> &ShardMapReply {
        let (Self::Whole(reply) | Self::Changes(reply)) = self;
        reply
    }
}

/// A shard's range and whereabouts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Shard {
    pub(crate) id: u64,
    pub(crate) start: Bytes,
    /// Empty: to the end of the key space.
    pub(crate) end: Bytes,
    /// The range version.
    pub(crate) generation: u64,
    /// The address of the host that leads it, if known.
    pub(crate) home: Option<Arc<str>>,
    /// The addresses of the hosts with a voting replica.
    pub(crate) replicas: Vec<Arc<str>>,
    /// The first of them that lies in the client's zone, or else in its region.
    pub(crate) near: Option<Arc<str>>,
    /// Whether its read rule allows leases.
    pub(crate) lease_reads: bool,
    /// The holder of a read lease that is nearer than the home: in the client's zone, or else in its region.
    pub(crate) holder: Option<Arc<str>>,
}

/// A shard map that contradicts itself.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum MapError {
    #[error("the cluster has no shards yet")]
    Empty,
    #[error("the shard map does not cover the keys at shard {shard_id}")]
    Gap { shard_id: u64 },
}

impl ShardRoute {
    /// Whether this route is newer than each shard that it overlaps. `shards` are in key order, and `version` gives
    /// the first key and the range version of one.
    #[doc(hidden)]
    pub fn supersedes<T>(&self, shards: &[T], version: impl Fn(&T) -> (&Bytes, u64)) -> bool {
        let first = shards.partition_point(|shard| *version(shard).0 <= self.start);
        shards[first.saturating_sub(1)..]
            .iter()
            .map(version)
            .take_while(|(start, _)| self.end.is_empty() || **start < self.end)
            .all(|(_, generation)| generation < self.r#gen)
    }
}

impl Routes {
    /// No map yet, for a client in `zone`; empty: it does not say.
    pub(crate) fn new(zone: &str) -> Self {
        Self {
            zone: watch::Sender::new(zone.to_owned()),
            current: watch::Sender::new(Arc::default()),
        }
    }

    /// Changes the client's zone, from the next map on.
    pub(crate) fn move_to(&self, zone: &str) {
        self.zone.send_replace(zone.to_owned());
    }

    /// The version that changes can be applied to; `None` if the whole map is needed.
    pub(crate) fn base_version(&self) -> Option<u64> {
        let table = self.table();
        (!table.shards.is_empty() && table.amended_at.is_none() && table.zone == *self.zone.borrow())
            .then_some(table.version)
    }

    /// The table that an answer describes, without corrections.
    fn resolve(&self, fetched: Fetched) -> Result<RoutingTable, MapError> {
        let current = self.table();
        match fetched {
            Fetched::Whole(reply) => RoutingTable::parse(reply, &self.zone.borrow(), &[]),
            // A concurrent fetch has overtaken it.
            Fetched::Changes(reply)
                if reply.version < current.version
                    || current.amended_at.is_some()
                    || reply.hosts != current.listed_hosts =>
            {
                Ok((*current).clone())
            }
            Fetched::Changes(reply) => RoutingTable::parse(reply, &current.zone, &current.uncorrected()),
        }
    }

    pub(crate) fn table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.current.borrow())
    }

    /// The shard of `key`, and how many answers the map rests on. Only after the first answer.
    pub(crate) fn shard_of(&self, key: &[u8]) -> (Arc<Shard>, u64) {
        let table = self.current.borrow();
        (Arc::clone(table.shard_of(key)), table.fetched)
    }

    /// Takes over a map. An older one than the current counts as an answer, and changes nothing else.
    pub(crate) fn install(&self, fetched: Fetched) -> Result<(), MapError> {
        let fetched = self.resolve(fetched)?;
        self.current.send_modify(|current| {
            let count = current.fetched + 1;
            let newer = if fetched.version >= current.version && !current.is_ahead_of(&fetched) {
                fetched
            } else {
                (**current).clone()
            };
            *current = Arc::new(RoutingTable {
                fetched: count,
                ..newer
            });
        });
        Ok(())
    }

    /// Takes over a newer map that no operation has asked for. The map lags behind elections, so a home that
    /// was corrected stays so while the map repeats the wrong one.
    pub(crate) fn advance(&self, fetched: Fetched) -> Result<(), MapError> {
        let mut newer = self.resolve(fetched)?;
        self.current.send_modify(|current| {
            if newer.version <= current.version || current.is_ahead_of(&newer) {
                return;
            }
            for shard in &mut newer.shards {
                if let Some(correction @ (wrong, right)) = current.corrections.get(&shard.id)
                    && shard.home == *wrong
                {
                    Arc::make_mut(shard).home = Some(Arc::clone(right));
                    newer.corrections.insert(shard.id, correction.clone());
                }
            }
            newer.fetched = current.fetched;
            *current = Arc::new(newer);
        });
        Ok(())
    }

    /// Takes over those of `routes` that are newer than the shards they overlap, if they replace whole shards.
    pub(crate) fn amend(&self, mut routes: Vec<ShardRoute>) {
        self.current.send_if_modified(|current| {
            routes.retain(|route| route.supersedes(&current.shards, |it| (&it.start, it.generation)));
            if routes.is_empty() {
                return false;
            }
            let mut corrections = current.corrections.clone();
            corrections.retain(|id, _| routes.iter().all(|route| route.shard_id != *id));
            let reply = ShardMapReply {
                version: current.version,
                shards: routes,
                hosts: current.listed_hosts.clone(),
                ..ShardMapReply::default()
            };
            let Ok(amended) = RoutingTable::parse(reply, &current.zone, &current.shards) else {
                return false;
            };
            *current = Arc::new(RoutingTable {
                fetched: current.fetched + 1,
                corrections,
                amended_at: Some(current.fetched),
                ..amended
            });
            true
        });
    }

    /// Notes that shard `shard_id` is led at `address`, unless its range has changed since the route was looked up.
    pub(crate) fn correct_home(&self, shard_id: u64, range_version: u64, address: &str) {
        self.current.send_if_modified(|current| {
            let found = current
                .shards
                .iter()
                .position(|shard| shard.id == shard_id && shard.generation == range_version);
            let Some(index) = found else { return false };
            if current.shards[index].home.as_deref() == Some(address) {
                return false;
            }
            let table = Arc::make_mut(current);
            let right: Arc<str> = Arc::from(address);
            let before = Arc::make_mut(&mut table.shards[index])
                .home
                .replace(Arc::clone(&right));
            let wrong = table
                .corrections
                .remove(&shard_id)
                .map_or(before, |(wrong, _)| wrong);
            table.corrections.insert(shard_id, (wrong, right));
            true
        });
    }
}

impl RoutingTable {
    /// Checks that the shards cover all keys once, in order: everything after relies on it.
    /// Shards of `base` fill the ranges that the reply leaves out.
    fn parse(reply: ShardMapReply, zone: &str, base: &[Arc<Shard>]) -> Result<Self, MapError> {
        let hosts: BTreeMap<u64, Arc<str>> = reply
            .hosts
            .iter()
            .map(|host| (host.host_id, Arc::from(host.address.as_str())))
            .collect();
        let in_zone = |host: &&HostAddress| host.zone == zone && !zone.is_empty();
        let near: BTreeSet<u64> = reply
            .hosts
            .iter()
            .filter(in_zone)
            .map(|host| host.host_id)
            .collect();
        let region = reply.hosts.iter().find(in_zone).map(|host| &host.region);
        let in_region = reply.hosts.iter().filter(|host| Some(&host.region) == region);
        let in_region: BTreeSet<u64> = in_region.map(|host| host.host_id).collect();
        let mut zones: BTreeMap<String, Vec<Arc<str>>> = BTreeMap::new();
        for host in reply.hosts.iter().cloned() {
            zones.entry(host.zone).or_default().push(host.address.into());
        }
        let mut next = Some(Bytes::new());
        let mut shards = Vec::with_capacity(reply.shards.len());
        for route in reply.shards {
            keep_unchanged(base, Some(&route.start), &mut next, &mut shards);
            if next.as_ref() != Some(&route.start) || route.end == route.start && !route.end.is_empty() {
                return Err(MapError::Gap {
                    shard_id: route.shard_id,
                });
            }
            next = Some(route.end.clone()).filter(|end| !end.is_empty());
            shards.push(Arc::new(Shard::locate(route, &hosts, &near, &in_region)));
        }
        keep_unchanged(base, None, &mut next, &mut shards);
        match (shards.last(), next) {
            (None, _) => Err(MapError::Empty),
            (Some(last), Some(_)) => Err(MapError::Gap { shard_id: last.id }),
            (Some(_), None) => Ok(Self {
                version: reply.version,
                fetched: 0,
                shards,
                hosts: hosts.into_values().collect(),
                zones,
                listed_hosts: reply.hosts,
                zone: zone.to_owned(),
                corrections: BTreeMap::new(),
                amended_at: None,
            }),
        }
    }

    /// Whether `other` lacks an amendment.
    fn is_ahead_of(&self, other: &Self) -> bool {
        let is_newer = |shard: &Arc<Shard>| shard.generation > other.shard_of(&shard.start).generation;
        self.amended_at
            .is_some_and(|at| self.fetched <= at + AMENDED_FETCHES_MAX)
            && self.shards.iter().any(is_newer)
    }

    /// The shards as the map named them.
    fn uncorrected(&self) -> Vec<Arc<Shard>> {
        let mut shards = self.shards.clone();
        for shard in &mut shards {
            if let Some((named, _)) = self.corrections.get(&shard.id) {
                Arc::make_mut(shard).home.clone_from(named);
            }
        }
        shards
    }

    pub(crate) fn shard_of(&self, key: &[u8]) -> &Arc<Shard> {
        let after = self.shards.partition_point(|shard| *shard.start <= *key);
        assert!(
            after > 0,
            "a map is installed before the first operation, and starts at the empty key"
        );
        &self.shards[after - 1]
    }

    /// The shard of the last keys before `end`; empty: the end of the key space.
    pub(crate) fn shard_before(&self, end: &[u8]) -> &Arc<Shard> {
        &self.shards[self
            .shards
            .partition_point(|shard| end.is_empty() || *shard.start < *end)
            - 1]
    }

    /// The shards that begin within a range, after its start.
    pub(crate) fn boundaries_in(&self, range: &crate::KeyRange) -> usize {
        let later = &self.shards[self.shards.partition_point(|shard| shard.start <= range.start)..];
        later.partition_point(|shard| range.contains(&shard.start))
    }

    pub(crate) fn shard_ids(&self) -> impl ExactSizeIterator<Item = u64> {
        self.shards.iter().map(|shard| shard.id)
    }
}

/// Appends the shards of `base` from the one that starts at `next` up to the key `until`, and advances `next`.
fn keep_unchanged(
    base: &[Arc<Shard>],
    until: Option<&Bytes>,
    next: &mut Option<Bytes>,
    shards: &mut Vec<Arc<Shard>>,
) {
    let Some(Ok(first)) = next
        .as_ref()
        .map(|next| base.binary_search_by(|shard| shard.start.cmp(next)))
    else {
        return;
    };
    let count = base[first..].partition_point(|shard| until.is_none_or(|until| shard.start < until));
    let kept = &base[first..first + count];
    if let Some(last) = kept.last() {
        *next = Some(last.end.clone()).filter(|end| !end.is_empty());
    }
    shards.extend_from_slice(kept);
}

impl Shard {
    fn locate(
        route: ShardRoute,
        hosts: &BTreeMap<u64, Arc<str>>,
        near: &BTreeSet<u64>,
        in_region: &BTreeSet<u64>,
    ) -> Self {
        let readers = std::iter::once(&route.home).chain(&route.holders);
        let nearest = readers
            .filter(|id| in_region.contains(*id))
            .min_by_key(|id| !near.contains(*id));
        let holder = nearest
            .filter(|id| **id != route.home)
            .and_then(|id| hosts.get(id).cloned());
        let regional = route.hosts.iter().filter(|id| in_region.contains(*id));
        let near = regional.min_by_key(|id| !near.contains(*id));
        Self {
            near: near.and_then(|id| hosts.get(id).cloned()),
            lease_reads: route.lease_reads,
            holder,
            id: route.shard_id,
            start: route.start,
            end: route.end,
            generation: route.r#gen,
            home: hosts.get(&route.home).cloned(),
            replicas: route
                .hosts
                .iter()
                .filter_map(|id| hosts.get(id).cloned())
                .collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(shard_id: u64, start: &'static str, end: &'static str, home: u64) -> ShardRoute {
        ShardRoute {
            shard_id,
            start: start.into(),
            end: end.into(),
            r#gen: 1,
            home,
            hosts: vec![1, 2],
            ..ShardRoute::default()
        }
    }

    fn map(version: u64, shards: Vec<ShardRoute>) -> Fetched {
        let host = |host_id| HostAddress {
            host_id,
            address: format!("host{host_id}:1"),
            zone: format!("z{host_id}"),
            region: format!("r{host_id}"),
        };
        Fetched::Whole(ShardMapReply {
            collections: Vec::new(),
            confined: Vec::new(),
            cluster_id: "c".into(),
            version,
            shards,
            hosts: vec![host(1), host(2)],
        })
    }

    #[test]
    fn amended_ranges_outlast_older_maps_until_operations_keep_failing() {
        let routes = Routes::new("z2");
        let at = |r#gen, route| ShardRoute { r#gen, ..route };
        let ids = || routes.table().shard_ids().collect::<Vec<_>>();
        let (whole, last) = (route(1, "", "p", 1), at(5, route(2, "p", "", 1)));
        let halves = vec![at(2, route(1, "", "g", 1)), at(2, route(3, "g", "p", 1))];
        routes.install(map(1, vec![whole.clone(), last.clone()])).unwrap();
        routes.amend(halves[..1].to_vec());
        assert_eq!(ids(), [1, 2], "it would leave a gap");
        routes.amend(halves.clone());
        assert_eq!((ids(), routes.base_version()), (vec![1, 3, 2], None));

        routes.amend(vec![whole.clone()]);
        routes.amend(vec![at(3, route(3, "g", "", 1))]);
        routes.install(map(2, vec![whole.clone(), last.clone()])).unwrap();
        routes.advance(map(3, vec![whole, last.clone()])).unwrap();
        assert_eq!(ids(), [1, 3, 2]);

        routes.advance(map(4, [halves, vec![last]].concat())).unwrap();
        assert_eq!(routes.base_version(), Some(4));

        let whole = route(1, "", "", 1);
        routes.amend(vec![at(9, whole.clone())]);
        for _ in 0..=AMENDED_FETCHES_MAX {
            assert_eq!(routes.shard_of(b"a").0.generation, 9);
            routes.install(map(5, vec![at(7, whole.clone())])).unwrap();
        }
        assert_eq!(routes.shard_of(b"a").0.generation, 7);
    }

    #[test]
    fn changes_replace_the_ranges_that_they_overlap() {
        let routes = Routes::new("z2");
        let first = vec![route(1, "", "g", 1), route(2, "g", "p", 1), route(3, "p", "", 1)];
        routes.install(map(1, first)).unwrap();
        routes.correct_home(3, 1, "elsewhere:9");
        let after = |version, shards| {
            routes.install(Fetched::Changes(map(version, shards).reply().clone()))?;
            Ok(routes.table().shard_ids().collect::<Vec<_>>())
        };
        assert_eq!(after(1, vec![]), Ok(vec![1, 2, 3]));
        assert_eq!(home_of(&routes, "z").as_deref(), Some("host1:1"));
        assert_eq!(
            after(2, vec![route(2, "g", "k", 1), route(4, "k", "p", 2)]),
            Ok(vec![1, 2, 4, 3])
        );
        assert_eq!(
            after(4, vec![route(1, "", "g", 2), route(4, "k", "", 2)]),
            Ok(vec![1, 2, 4])
        );
        assert_eq!(home_of(&routes, "a").as_deref(), Some("host2:1"));
        assert_eq!(
            after(3, vec![route(3, "p", "", 2)]),
            Ok(vec![1, 2, 4]),
            "overtaken"
        );
        assert_eq!(
            after(5, vec![route(5, "h", "k", 2)]),
            Err(MapError::Gap { shard_id: 5 })
        );
        routes.move_to("z1");
        assert_eq!(routes.base_version(), None);
    }

    fn home_of(routes: &Routes, key: &str) -> Option<String> {
        routes
            .shard_of(key.as_bytes())
            .0
            .home
            .as_ref()
            .map(ToString::to_string)
    }

    #[test]
    fn keys_fall_into_the_shard_whose_range_holds_them() {
        let routes = Routes::new("z2");
        routes
            .install(map(
                1,
                vec![route(1, "", "g", 1), route(2, "g", "p", 2), route(3, "p", "", 1)],
            ))
            .unwrap();
        for (key, shard) in [
            ("", 1),
            ("a", 1),
            ("fzz", 1),
            ("g", 2),
            ("oz", 2),
            ("p", 3),
            ("zz", 3),
        ] {
            assert_eq!(routes.shard_of(key.as_bytes()).0.id, shard, "key {key:?}");
        }
    }

    #[test]
    fn the_replica_of_the_clients_zone_is_near() {
        let lone = ShardRoute {
            hosts: vec![1],
            ..route(2, "g", "", 1)
        };
        let shards = vec![route(1, "", "g", 1), lone];
        for (zone, near) in [("z2", Some("host2:1")), ("z9", None), ("", None)] {
            let routes = Routes::new(zone);
            routes.install(map(1, shards.clone())).unwrap();
            assert_eq!(routes.shard_of(b"a").0.near.as_deref(), near, "{zone}");
            assert_eq!(
                routes.shard_of(b"h").0.near,
                None,
                "{zone}: it has no replica there"
            );
        }
    }

    #[test]
    fn a_holder_is_used_where_it_is_nearer_than_the_home() {
        let host = |(host_id, region): (u64, &str)| HostAddress {
            host_id,
            address: format!("host{host_id}"),
            zone: format!("z{host_id}"),
            region: region.to_owned(),
        };
        let reply = ShardMapReply {
            hosts: (1..)
                .zip(["us", "us", "us", "eu", "eu", "ap"])
                .map(host)
                .collect(),
            shards: vec![ShardRoute {
                holders: vec![2, 4],
                ..route(1, "", "", 1)
            }],
            ..ShardMapReply::default()
        };
        for (zone, holder) in [
            ("z1", None),
            ("z2", Some("host2")),
            ("z3", None),
            ("z5", Some("host4")),
            ("z6", None),
            ("", None),
        ] {
            let table = RoutingTable::parse(reply.clone(), zone, &[]).unwrap();
            assert_eq!(table.shard_of(b"k").holder.as_deref(), holder, "{zone}");
        }
    }

    #[test]
    fn maps_with_gaps_overlaps_or_no_end_are_refused() {
        let gap = |shard_id| Err(MapError::Gap { shard_id });
        for (shards, expected) in [
            (vec![], Err(MapError::Empty)),
            (vec![route(1, "a", "", 1)], gap(1)),
            (vec![route(1, "", "g", 1), route(2, "h", "", 1)], gap(2)),
            (vec![route(1, "", "g", 1), route(2, "f", "", 1)], gap(2)),
            (
                vec![route(1, "", "g", 1), route(2, "g", "g", 1), route(3, "g", "", 1)],
                gap(2),
            ),
            (vec![route(1, "", "g", 1)], gap(1)),
            (vec![route(1, "", "", 1), route(2, "", "", 1)], gap(2)),
        ] {
            assert_eq!(
                Routes::new("z2").install(map(1, shards.clone())),
                expected,
                "{shards:?}"
            );
        }
    }

    #[test]
    fn an_older_map_is_counted_but_not_believed() {
        let routes = Routes::new("z2");
        routes.install(map(5, vec![route(1, "", "", 2)])).unwrap();
        routes.install(map(4, vec![route(1, "", "", 1)])).unwrap();
        assert_eq!(home_of(&routes, "k").as_deref(), Some("host2:1"));
        assert_eq!(routes.table().fetched, 2);
        routes.install(map(5, vec![route(1, "", "", 1)])).unwrap();
        assert_eq!(
            home_of(&routes, "k").as_deref(),
            Some("host1:1"),
            "the same version may know a newer home"
        );
    }

    #[test]
    fn a_hint_corrects_the_home_of_the_range_it_was_given_for() {
        let routes = Routes::new("z2");
        routes
            .install(map(1, vec![route(1, "", "g", 1), route(2, "g", "", 1)]))
            .unwrap();
        routes.correct_home(2, 1, "elsewhere:9");
        assert_eq!(home_of(&routes, "a").as_deref(), Some("host1:1"));
        assert_eq!(home_of(&routes, "h").as_deref(), Some("elsewhere:9"));
        routes.correct_home(1, 7, "elsewhere:9");
        assert_eq!(
            home_of(&routes, "a").as_deref(),
            Some("host1:1"),
            "a hint for another range version is ignored"
        );
    }

    #[test]
    fn a_map_from_the_background_does_not_undo_a_redirect() {
        let routes = Routes::new("");
        routes.install(map(1, vec![route(1, "", "", 1)])).unwrap();
        routes.correct_home(1, 1, "host2:1");
        for (version, mapped, used) in [
            (2, 1, "host2:1"),
            (3, 1, "host2:1"),
            (4, 2, "host2:1"),
            (5, 1, "host1:1"),
        ] {
            routes
                .advance(map(version, vec![route(1, "", "", mapped)]))
                .unwrap();
            assert_eq!(routes.shard_of(b"k").0.home.as_deref(), Some(used));
        }
    }
}
