//! Collections as the page shows them: the names of their shards, and their entities by region.

use std::time::Duration;

use client::entity::layout;
use client::proto::{CollectionRoute, CollectionUsage, ShardStatus};
use serde_json::{Value, json};

use crate::api::key_text;
use crate::state::State;

/// How long a count is reused, or its failure.
const CENSUS_LIFE: Duration = Duration::from_secs(60);

/// The last count of a collection's entities.
pub(crate) struct Census {
    /// When it ended, from the console's start.
    pub(crate) at: Duration,
    pub(crate) by_slot: Result<Vec<u64>, String>,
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
    let (CollectionRoute { name, slots }, _) = owner_of(state, &shard.start)?;
    // The directory's range begins where the next slot would.
    let start_of = |slot: usize| layout::slot_prefix(name, slot as u32);
    let slot = (1..=slots.len())
        .rfind(|slot| start_of(*slot) <= shard.start)
        .unwrap_or(0);
    let (holds, prefix, end) = match slots.get(slot) {
        Some(route) => (format!("in {}", route.region), start_of(slot), start_of(slot + 1)),
        None => (
            "directory".to_owned(),
            layout::locator_prefix(name),
            format!("{name}0").into(),
        ),
    };
    if shard.end.is_empty() || shard.end > end {
        return None;
    }
    Some(
        match shard.start.strip_prefix(&prefix[..]).map(layout::marker_of) {
            None | Some([]) => format!("{name} {holds}"),
            Some(id) => format!("{name} {holds} from {}", key_text(id)),
        },
    )
}

/// Accesses and moves are sums over the hosts that answer, since each was started.
pub(crate) fn rows(state: &State) -> Value {
    Value::from_iter(state.collections.iter().map(|route| {
        let usages = state.hosts.values().flat_map(|host| &host.usage.collections);
        let usages = usages.filter(|it| it.name == route.name);
        let sum = |count: fn(&CollectionUsage) -> u64| usages.clone().map(count).sum::<u64>();
        let counts = state.censuses.get(&route.name).map(|census| &census.by_slot);
        json!({
            "name": route.name,
            "regions": counts.and_then(|it| it.as_ref().ok()).map(|by_slot| regions(route, by_slot)),
            "count_error": counts.and_then(|it| it.as_ref().err()),
            "local": sum(|row| row.local_accesses),
            "remote": sum(|row| row.remote_accesses),
            "moves": sum(|row| row.moves),
            "too_large": sum(|row| row.too_large),
            "rule": usages.clone().map(|row| &row.rule).find(|rule| !rule.is_empty()),
        })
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
        });
        state
    }

    #[test]
    fn shards_are_named_by_what_they_hold() {
        for (start, end, name) in [
            ("users/", "users/at/001/", Some("users in eu")),
            ("users/at/000/", "users/at/001/", Some("users in eu")),
            ("users/at/001/m", "users/at/002/", Some("users in us from m")),
            ("users/at/002/", "users0", Some("users directory")),
            ("users/where/m", "users0", Some("users directory from m")),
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
            by_slot: Ok(vec![2, 0]),
        };
        state.censuses.insert("users".into(), census);
        let is_due = |now_s| next_to_count(&state, Duration::from_secs(now_s)).is_some();
        assert_eq!((is_due(64), is_due(65)), (false, true));
        assert_eq!(rows(&state)[0]["regions"][0]["entities"], 2);
    }
}
