//! Collections as the page shows them: the names of their shards, and their entities by region.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use client::entity::layout;
use client::proto::{CollectionRoute, CollectionUsage, EntityMoves, ShardStatus};
use serde_json::{Value, json};

use crate::api::key_text;
use crate::state::{HostSample, State};
use crate::wording;

/// How long a count is reused, or its failure.
const CENSUS_LIFE: Duration = Duration::from_secs(60);

/// Of the list of entities' latest moves.
const ROUTES_MAX: usize = 10;

/// The counts of a collection's entities. Times count from the console's start.
#[derive(Default)]
pub(crate) struct Census {
    /// When the last attempt ended.
    pub(crate) at: Duration,
    pub(crate) error: Option<String>,
    /// The last count that succeeded, by slot, and its time.
    pub(crate) counted: Option<(Duration, Vec<u64>)>,
}

/// What each host last reported of each collection, so that the sums do not fall with a host that is lost or restarts.
#[derive(Default)]
pub(crate) struct Usages(BTreeMap<(String, u64), Reported>);

#[derive(Default)]
struct Reported {
    at: Duration,
    last: CollectionUsage,
    /// The [`counts`] before the host's restarts.
    carried: [u64; 4],
}

impl Usages {
    pub(crate) fn update(
        &mut self,
        now: Duration,
        hosts: &BTreeMap<u64, HostSample>,
        routes: &[CollectionRoute],
    ) {
        for (host, sample) in hosts {
            for usage in &sample.usage.collections {
                let known = self.0.entry((usage.name.clone(), *host)).or_default();
                let before = counts(&known.last);
                if before
                    .iter()
                    .zip(counts(usage))
                    .any(|(before, now)| now < *before)
                {
                    known.carried = std::array::from_fn(|at| known.carried[at] + before[at]);
                }
                (known.at, known.last) = (now, usage.clone());
            }
        }
        self.0
            .retain(|(name, _), _| routes.iter().any(|route| route.name == *name));
    }

    fn of(&self, name: &str) -> impl Iterator<Item = &Reported> + Clone {
        let hosts = self.0.range((name.to_owned(), 0)..=(name.to_owned(), u64::MAX));
        hosts.map(|(_, reported)| reported)
    }
}

fn counts(usage: &CollectionUsage) -> [u64; 4] {
    [
        usage.local_accesses,
        usage.remote_accesses,
        usage.moves,
        usage.too_large,
    ]
}

/// The collection whose count is missing, or else the most overdue.
pub(crate) fn next_to_count(state: &State, now: Duration) -> Option<String> {
    let names = state.collections.iter().map(|route| &route.name);
    let (at, name) = names
        .map(|name| (state.censuses.get(name).map(|it| it.at), name))
        .min()?;
    at.is_none_or(|at| at + CENSUS_LIFE <= now).then(|| name.clone())
}

/// The collection and the id, if a search is for an entity and not for a stored key.
pub(crate) fn entity_named(state: &State, query: &[u8]) -> Option<(String, String)> {
    let (route, id) = owner_of(state, query)?;
    let is_key = id.is_empty() || id.starts_with(b"at/") || id.starts_with(b"where/");
    (!is_key).then(|| (route.name.clone(), String::from_utf8_lossy(id).into_owned()))
}

/// What a shard holds, if it lies within one slot or within a directory.
pub(crate) fn shard_name(state: &State, shard: &ShardStatus) -> Option<String> {
    let (
        CollectionRoute {
            name,
            slots,
            own_shards,
        },
        _,
    ) = owner_of(state, &shard.start)?;
    for own in own_shards {
        let marker = [&layout::slot_prefix(name, own.slot), own.id.as_bytes()].concat();
        if shard.start == marker && shard.end.strip_suffix(&[1]) == Some(&marker[..]) {
            let region = &slots.get(own.region_slot as usize)?.region;
            return Some(format!("{name}/{} in {region}", key_text(own.id.as_bytes())));
        }
    }
    // The directory's range begins where the next slot would.
    let start_of = |slot: usize| layout::slot_prefix(name, slot as u32);
    let slot = (1..=slots.len())
        .rfind(|slot| start_of(*slot) <= shard.start)
        .unwrap_or(0);
    let (holds, prefix, end) = match slots.get(slot) {
        Some(route) => {
            let closed = if route.closed { " (closed)" } else { "" };
            (
                format!("in {}{closed}", route.region),
                start_of(slot),
                start_of(slot + 1),
            )
        }
        None => (
            "directory".to_owned(),
            layout::locator_prefix(name),
            format!("{name}0").into(),
        ),
    };
    if shard.end.is_empty() || shard.end > end {
        return None;
    }
    // A rule for the collection's prefix begins a shard before the first slot.
    if shard.end <= prefix {
        return Some(format!("{name}, unused range"));
    }
    Some(
        match shard.start.strip_prefix(&prefix[..]).map(layout::marker_of) {
            None | Some([]) => format!("{name} {holds}"),
            Some(id) => format!("{name} {holds} from {}", key_text(id)),
        },
    )
}

/// Accesses and moves are sums over the hosts, since each was started.
pub(crate) fn rows(state: &State, now: Duration) -> Value {
    let age_s = |at: Duration| now.saturating_sub(at).as_secs();
    Value::from_iter(state.collections.iter().map(|route| {
        let usages = state.usages.of(&route.name);
        let sum = |at: usize| {
            usages
                .clone()
                .map(|it| it.carried[at] + counts(&it.last)[at])
                .sum::<u64>()
        };
        let [local, remote, moves, too_large] = std::array::from_fn(sum);
        let census = state.censuses.get(&route.name);
        let counted = census.and_then(|it| it.counted.as_ref());
        json!({
            "name": route.name,
            "regions": counted.map(|(_, by_slot)| regions(route, by_slot)),
            "count_age_s": counted.map(|(at, _)| age_s(*at)),
            "count_error": census.and_then(|it| it.error.as_ref()),
            "local": local,
            "remote": remote,
            "moves": moves,
            "own_shards": route.own_shards.len(),
            "too_large": too_large,
            "rule": usages.clone().max_by_key(|it| it.at).map(|it| wording::mover_rule(&it.last.rule)),
        })
    }))
}

/// The hosts that do not answer, with the age of what they last said of collections.
pub(crate) fn silent_hosts(state: &State, now: Duration) -> Value {
    let silent = state
        .view
        .hosts
        .iter()
        .filter(|host| !state.hosts.contains_key(&host.host_id));
    Value::from_iter(silent.map(|host| {
        let reported = state.usages.0.iter().find(|((_, id), _)| *id == host.host_id);
        let age_s = reported.map(|(_, it)| now.saturating_sub(it.at).as_secs());
        json!({"host_id": host.host_id, "age_s": age_s})
    }))
}

/// The automatic moves of entities by collection and pair of regions, the latest first.
pub(crate) fn latest_moves(state: &State) -> Value {
    let mut routes = BTreeMap::<_, (u64, u64)>::new();
    for ((name, _), reported) in &state.usages.0 {
        for EntityMoves {
            from,
            to,
            moves,
            last_ms,
        } in &reported.last.routes
        {
            let (latest_ms, sum) = routes.entry((name, from, to)).or_default();
            (*latest_ms, *sum) = (*last_ms.max(latest_ms), *sum + moves);
        }
    }
    let mut routes = Vec::from_iter(routes);
    routes.sort_by_key(|(_, latest)| Reverse(*latest));
    Value::from_iter(routes.into_iter().take(ROUTES_MAX).map(|((name, from, to), (at_ms, moves))| {
        json!({"collection": name, "from": from, "to": to, "at_ms": at_ms, "moves": moves})
    }))
}

/// A closed region shows while it still has entities.
fn regions(route: &CollectionRoute, by_slot: &[u64]) -> Value {
    let slots = route.slots.iter().zip(by_slot);
    let shown = slots.filter(|(slot, count)| !slot.closed || **count > 0);
    Value::from_iter(
        shown.map(|(slot, count)| json!({"region": slot.region, "closed": slot.closed, "entities": count})),
    )
}

/// The collection that a key lies under, and the rest of the key.
fn owner_of<'s, 'k>(state: &'s State, key: &'k [u8]) -> Option<(&'s CollectionRoute, &'k [u8])> {
    let rest = |route: &CollectionRoute| key.strip_prefix(route.name.as_bytes())?.strip_prefix(b"/");
    state
        .collections
        .iter()
        .find_map(|route| Some((route, rest(route)?)))
}

#[cfg(test)]
mod tests {
    use client::proto::SlotRoute;

    use super::*;

    fn state() -> State {
        let slot = |region: &str| SlotRoute {
            region: region.into(),
            ..SlotRoute::default()
        };
        let mut state = State::default();
        state.collections.push(CollectionRoute {
            name: "users".into(),
            slots: vec![slot("eu"), slot("us")],
            own_shards: vec![client::proto::OwnShardRoute {
                id: "big".into(),
                region_slot: 1,
                ..Default::default()
            }],
        });
        state
    }

    #[test]
    fn shards_are_named_by_what_they_hold() {
        for (start, end, name) in [
            ("users/", "users/at/001/", Some("users in eu")),
            ("users/at/000/", "users/at/001/", Some("users in eu")),
            ("users/at/001/m", "users/at/002/", Some("users in us from m")),
            (
                "users/at/000/big",
                "users/at/000/big\x01",
                Some("users/big in us"),
            ),
            ("users/at/002/", "users0", Some("users directory")),
            ("users/where/m", "users0", Some("users directory from m")),
            ("users/", "users/at/000/", Some("users, unused range")),
            ("users/at/000/", "users0", None),
            ("users/at/002/", "", None),
            ("users0", "v", None),
        ] {
            let shard = ShardStatus {
                start: start.into(),
                end: end.into(),
                ..ShardStatus::default()
            };
            assert_eq!(shard_name(&state(), &shard).as_deref(), name, "{start}");
        }
    }

    #[test]
    fn stored_keys_are_not_taken_for_entities() {
        let id = |query: &str| entity_named(&state(), query.as_bytes()).map(|(_, id)| id);
        assert_eq!(id("users/at").as_deref(), Some("at"));
        for key in ["users/", "users/at/000/ann", "users/where/ann", "users2/ann"] {
            assert_eq!(id(key), None, "{key}");
        }
    }

    #[test]
    fn a_count_is_reused_for_a_minute() {
        let mut state = state();
        assert!(next_to_count(&state, Duration::ZERO).is_some());
        let census = Census {
            at: Duration::from_secs(5),
            error: None,
            counted: Some((Duration::from_secs(5), vec![2, 0])),
        };
        state.censuses.insert("users".into(), census);
        let is_due = |now_s| next_to_count(&state, Duration::from_secs(now_s)).is_some();
        assert_eq!((is_due(64), is_due(65)), (false, true));
        let row = &rows(&state, Duration::from_secs(45))[0];
        assert_eq!(
            (&row["regions"][0]["entities"], &row["count_age_s"]),
            (&2.into(), &40.into())
        );
    }

    #[test]
    fn sums_keep_what_lost_and_restarted_hosts_have_served() {
        let mut state = state();
        for (now_s, remote, total) in [
            (1, Some(30), 30),
            (2, None, 30),
            (3, Some(0), 30),
            (4, Some(5), 35),
        ] {
            let sample = remote.map(|remote_accesses| {
                let mut sample = HostSample {
                    usage: Default::default(),
                    load: None,
                    counts: None,
                };
                let name = "users".to_owned();
                sample.usage.collections.push(CollectionUsage {
                    name,
                    remote_accesses,
                    ..Default::default()
                });
                (1, sample)
            });
            let now = Duration::from_secs(now_s);
            state.update_hosts(now, sample.into_iter().collect());
            assert_eq!(rows(&state, now)[0]["remote"], total);
        }
    }
}
