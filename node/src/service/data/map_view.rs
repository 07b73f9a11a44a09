//! The shard map as a caller may see it: without the ids of entities that it has no right to.
//!
//! A boundary among such entities is *raised* to the next id that the caller is granted, or else to the end
//! of its slot or directory. Shards that become empty are left out. No key that the caller may use changes
//! its shard, so the view costs no redirect. The first key of each route still lies in its shard, which the
//! requests for leases rely on.
//!
//! A client keeps its view when it gains rights. [`is_misrouted`] refuses what would then get a wrong answer.

use std::sync::Arc;

use bytes::Bytes;
use client::proto::request::Op;
use client::proto::{Request, ShardMapReply, ShardRoute};
use placement::KeyRange;
use placement::auth::KeySet;
use prost::Message;

use crate::host::ShardMap;

/// What is hidden from one caller.
pub(in crate::service) struct MapView {
    map: Arc<ShardMap>,
    /// In key order: the keys and the names of entities that it may neither read nor write.
    denied: Vec<KeyRange>,
}

/// The parts of a boundary such as `users/at/007/ann`.
struct IdBoundary<'a> {
    /// `users/`
    collection: &'a [u8],
    /// `users/at/007/`
    prefix: &'a [u8],
    /// `ann`, which may be only the beginning of an id.
    id: &'a [u8],
}

impl MapView {
    pub(super) fn new(map: Arc<ShardMap>, granted: &KeySet) -> Self {
        let denied = granted.gaps();
        Self { map, denied }
    }

    /// Whether the caller gets other routes than the map has.
    pub(super) fn hides_boundaries(&self) -> bool {
        let mut starts = self.map.shards.iter().map(|route| &route.start);
        !self.denied.is_empty() && starts.any(|start| self.raised(start).is_some())
    }

    /// The whole map, for a caller from whom it [hides boundaries](Self::hides_boundaries).
    ///
    /// The changes that a host sends later would not fit these routes, if that host hides others or none. The
    /// SDK of every release fetches the whole map instead when the list of hosts differs, so this one repeats
    /// its last host.
    pub(super) fn whole(&self, known_version: u64) -> ShardMapReply {
        let mut reply = self.map.reply(known_version);
        reply.hosts.extend(reply.hosts.last().cloned());
        self.raise_routes(&mut reply.shards);
        reply
    }

    /// Leaves out the records of other entities' own shards.
    pub(super) fn hide_own_shards(&self, reply: &mut ShardMapReply) {
        for route in &mut reply.collections {
            let is_denied = |id: &str| self.gap_at(format!("{}/{id}", route.name).as_bytes()).is_some();
            route.own_shards.retain(|own| !is_denied(&own.id));
        }
    }

    /// For the encoded routes of a refusal.
    pub(super) fn encoded_routes(&self, routes: Bytes) -> Bytes {
        let mut reply = ShardMapReply::decode(routes).unwrap_or_default();
        self.raise_routes(&mut reply.shards);
        reply.encode_to_vec().into()
    }

    /// For a key by which the caller routes.
    pub(super) fn raise(&self, boundary: &mut Bytes) {
        if let Some(raised) = self.raised(boundary) {
            *boundary = raised.into();
        }
    }

    /// For lists that show every shard: replaces an id by the boundary's number, which keeps the order,
    /// unless the caller may use the whole collection.
    pub(in crate::service) fn mask(&self, boundary: &mut Bytes) {
        let Some(parts) = IdBoundary::parse(boundary) else {
            return;
        };
        let reaches_in =
            |gap: &KeyRange| gap.contains(parts.collection) || gap.start.starts_with(parts.collection);
        if self.denied.iter().any(reaches_in) {
            let number = self.map.shards.partition_point(|route| route.start < *boundary);
            *boundary = [parts.prefix, format!("#{number:05}").as_bytes()].concat().into();
        }
    }

    fn raise_routes(&self, routes: &mut Vec<ShardRoute>) {
        routes.retain_mut(|route| {
            self.raise(&mut route.start);
            self.raise(&mut route.end);
            route.end.is_empty() || route.start < route.end
        });
    }

    fn raised(&self, boundary: &[u8]) -> Option<Vec<u8>> {
        let IdBoundary {
            collection,
            prefix,
            id,
        } = IdBoundary::parse(boundary)?;
        let mut names = self.map.collections.iter().map(|route| route.name.as_bytes());
        // The boundaries of a deleted collection remain, and grants then name its stored keys.
        let (granted_under, name) = match names.any(|name| collection.strip_suffix(b"/") == Some(name)) {
            true => (collection, [collection, id].concat()),
            false => (prefix, boundary.to_vec()),
        };
        let next_granted = self.gap_at(&name)?.end.as_ref();
        Some(
            match next_granted.and_then(|next| next.strip_prefix(granted_under)) {
                Some(id) => [prefix, id].concat(),
                // '0' follows '/'.
                None => [&prefix[..prefix.len() - 1], b"0"].concat(),
            },
        )
    }

    fn gap_at(&self, name: &[u8]) -> Option<&KeyRange> {
        let after = self.denied.partition_point(|gap| gap.start[..] <= *name);
        self.denied[..after].last().filter(|gap| gap.contains(name))
    }
}

impl<'a> IdBoundary<'a> {
    fn parse(boundary: &'a [u8]) -> Option<Self> {
        let (collection, rest) = boundary.split_at(boundary.iter().position(|byte| *byte == b'/')? + 1);
        let tail = match rest {
            [
                b'a',
                b't',
                b'/',
                b'0'..=b'9',
                b'0'..=b'9',
                b'0'..=b'9',
                b'/',
                tail @ ..,
            ] => tail,
            _ => rest.strip_prefix(b"where/")?,
        };
        let id = tail.split(|byte| *byte < b' ').next()?;
        (!id.is_empty()).then(|| Self {
            collection,
            prefix: &boundary[..boundary.len() - tail.len()],
            id,
        })
    }
}

/// Whether the SDK has sent a read by a view that hid the end of its shard. Other requests check their keys
/// themselves.
///
/// A scan would skip the keys beyond that end. A validation only fails, and one that a split has overtaken
/// looks the same, but must get its answer. So every other one is refused, which is enough to make the client
/// fetch the map.
pub(super) fn is_misrouted(request: &Request, shard_end: impl FnOnce() -> Option<Bytes>) -> bool {
    let end = match request.op.as_ref().filter(|_| request.takes_routes) {
        Some(Op::Scan(scan)) => Some(&scan.end),
        Some(Op::Validate(validate)) if request.id % 2 == 1 => validate.spans.last().map(|span| &span.end),
        _ => None,
    };
    end.is_some_and(|end| shard_end().is_some_and(|own| own < *end && IdBoundary::parse(&own).is_some()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use client::proto::CollectionRoute;
    use storage::seed::SplitMix64;

    use super::*;

    const PREFIXES: [&str; 3] = ["t/at/000/", "t/at/001/", "t/where/"];

    fn id(chance: &mut SplitMix64, letters: &str) -> String {
        let length = 1 + chance.below(3);
        let letter = |_| char::from(letters.as_bytes()[chance.below(letters.len() as u64) as usize]);
        (0..length).map(letter).collect()
    }

    fn map_of(boundaries: BTreeSet<String>, collections: &[&str]) -> ShardMap {
        let starts = std::iter::once(String::new()).chain(boundaries.clone());
        let ranges = starts.zip(boundaries.into_iter().chain([String::new()]));
        let route = |(shard_id, (start, end)): (u64, (String, String))| ShardRoute {
            shard_id,
            start: start.into(),
            end: end.into(),
            ..ShardRoute::default()
        };
        let collection = |name: &&str| CollectionRoute {
            name: (*name).to_owned(),
            ..CollectionRoute::default()
        };
        ShardMap {
            version: 1,
            shards: (1..).zip(ranges).map(route).collect(),
            collections: collections.iter().map(collection).collect(),
            ..ShardMap::default()
        }
    }

    /// Grants name only ids of `a` and `c`, so any id with a `b` at its start is another's.
    #[test]
    fn a_view_covers_all_keys_routes_the_granted_ones_alike_and_shows_no_other_id() {
        for seed in 0..500 {
            let mut chance = SplitMix64::new(seed);
            let mut boundaries = BTreeSet::from(["t/at/001/".to_owned(), "u".to_owned()]);
            for _ in 0..chance.below(12) {
                let (prefix, end) = (PREFIXES[chance.below(3) as usize], chance.below(2) as usize);
                boundaries.insert(format!("{prefix}{}{}", id(&mut chance, "abc"), &"\x01"[..end]));
            }
            let granted = KeySet::from_iter((0..chance.below(4)).map(|_| {
                let start = format!("t/{}", id(&mut chance, "ac"));
                let end = format!("{start}{}", ["\0", "~"][chance.below(2) as usize]);
                KeyRange {
                    start: start.into(),
                    end: Some(end.into()),
                }
            }));
            let map = Arc::new(map_of(boundaries, &["t"]));
            let seen = ShardMap {
                shards: MapView::new(map.clone(), &granted).whole(0).shards,
                ..ShardMap::default()
            };
            let owner = |map: &ShardMap, key: &[u8]| map.shard_of(key).unwrap().shard_id;
            let mut next = Bytes::new();
            for route in &seen.shards {
                assert_eq!(route.start, next, "seed {seed}");
                assert_eq!(owner(&map, &route.start), route.shard_id, "seed {seed}");
                let shown = IdBoundary::parse(&route.start).map(|it| [it.collection, it.id].concat());
                assert!(shown.is_none_or(|name| granted.contains(&name)), "seed {seed}");
                next = route.end.clone();
            }
            assert!(next.is_empty(), "seed {seed}");
            let ids = (0..100).map(|_| id(&mut chance, "abc"));
            for id in ids.filter(|id| granted.contains(format!("t/{id}").as_bytes())) {
                for key in PREFIXES
                    .iter()
                    .flat_map(|at| ["", "\0k"].map(|end| format!("{at}{id}{end}")))
                {
                    let key = key.as_bytes();
                    assert_eq!(owner(&seen, key), owner(&map, key), "seed {seed}");
                }
            }
        }
    }

    #[test]
    fn the_ids_of_a_deleted_collection_stay_hidden_and_its_prefix_can_hold_plain_keys() {
        let boundaries = ["t/at/000/acme", "t/at/000/zed"].map(str::to_owned);
        let granted = KeySet::from_iter([KeyRange {
            start: "t/at/000/m".into(),
            end: Some("t/at/000/n".into()),
        }]);
        let routes = MapView::new(Arc::new(map_of(boundaries.into(), &[])), &granted).whole(0);
        let starts = routes.shards.iter().map(|route| &route.start);
        assert!(starts.eq(["", "t/at/000/m", "t/at/0000"].map(Bytes::from).iter()));
    }
}
