//! Reserving a shard for an entity. It takes the right to write the entity, as any move does.
//!
//! Own shards are few, so each holder gets only [a share](may_take_own_shard). A user with limited grants
//! holds those of all entities that it may write. For any other caller, the cluster's own moves included, the
//! holder is the collection.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::entity::layout;
use client::proto::{Code, CollectionRoute, ReserveShardRequest};
use placement::auth::KeySet;
use placement::{CollectionChange, Command, OwnShardChange, Response, may_take_own_shard};
use tonic::Status;

use super::authorize::Guard;
use crate::host::Host;
use crate::security::Actor;
use crate::sync;

const LOOKUP_DEADLINE: Duration = Duration::from_secs(3);
/// Longer than a reservation takes to reach the shard map.
const RECENT: Duration = Duration::from_secs(10);

/// An entity's collection and id.
type Name = (String, String);

/// The reservations that this host has admitted of late, and when. Concurrent ones would otherwise all see
/// the same map.
#[derive(Clone, Default)]
pub(super) struct Reservations(Arc<Mutex<BTreeMap<Name, Duration>>>);

impl Reservations {
    /// Whether a caller who may write the keys `writable` gets a shard for an entity, which then counts as
    /// taken.
    fn admit(&self, routes: &[CollectionRoute], name: &Name, writable: &KeySet, now: Duration) -> bool {
        let mut recent = sync::lock(&self.0);
        recent.retain(|_, admitted| *admitted + RECENT > now);
        let mut taken = BTreeSet::from_iter(recent.keys().map(|(collection, id)| (collection, id)));
        for route in routes {
            taken.extend(route.own_shards.iter().map(|own| (&route.name, &own.id)));
        }
        if taken.contains(&(&name.0, &name.1)) {
            return true;
        }
        let held = taken
            .iter()
            .filter(|(collection, id)| match is_unlimited(writable) {
                true => **collection == name.0,
                false => writable.contains(format!("{collection}/{id}").as_bytes()),
            });
        let is_admitted = may_take_own_shard(held.count(), taken.len());
        if is_admitted {
            recent.insert(name.clone(), now);
        }
        is_admitted
    }
}

fn is_unlimited(writable: &KeySet) -> bool {
    writable.covers(&[], None)
}

/// Returns the refusal, or an empty text.
pub(super) async fn reserve(
    host: &Host,
    reservations: &Reservations,
    actor: &Actor,
    request: ReserveShardRequest,
) -> Result<String, Status> {
    let ReserveShardRequest { collection, id, slot } = request;
    let locator = [&layout::locator_prefix(&collection), id.as_bytes()].concat();
    Guard::new(host, actor)
        .admit_move(&locator)
        .map_err(|error| match error.code() {
            Code::PermissionDenied => Status::permission_denied(error.message),
            _ => Status::unavailable(error.message),
        })?;
    let map = host.map();
    let mut routes = map.collections.iter();
    let is_new = !routes.any(|route| route.name == collection && route.own_shard(&id).is_some());
    if is_new && map.confined().contains(&locator) {
        return Ok(
            "its shard's boundaries would show its id to hosts outside the collection's regions".to_owned(),
        );
    }
    let client = host.connect_client(LOOKUP_DEADLINE).await.map_err(unavailable)?;
    let entity = client.entity(&collection, &id);
    let entity = entity.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let location = Box::pin(entity.passive().locate()).await.map_err(unavailable)?;
    // The caller's transaction will conflict.
    let Some(location) = location.filter(|location| location.slot == slot) else {
        return Ok(String::new());
    };
    let writable = match actor.is_host() {
        true => KeySet::all(),
        false => Guard::new(host, actor).writable(),
    };
    // A restore has brought its locator, and a backup may have more of them than the share.
    let is_restored = location.has_own_shard() && is_unlimited(&writable);
    let (name, map) = ((collection, id), host.map());
    let taken: usize = map.collections.iter().map(|route| route.own_shards.len()).sum();
    // The state machine would refuse one beyond the limit too, but each of its refusals enters the history.
    let is_admitted = reservations.admit(&map.collections, &name, &writable, host.uptime())
        || is_restored && may_take_own_shard(0, taken);
    if !is_admitted {
        return Ok("its collection or the caller has its share of the own shards".to_owned());
    }
    let (collection, id) = name;
    let change = CollectionChange::OwnShard {
        name: collection,
        slot: slot as usize,
        id,
        change: OwnShardChange::Reserve,
    };
    let command = Command::ChangeCollection {
        change,
        now_ms: host.now_ms(),
    };
    Ok(match host.propose(&command).await.map_err(unavailable)? {
        Response::Accepted(_) => String::new(),
        Response::Refused(refusal) => refusal.to_string(),
    })
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

#[cfg(test)]
mod tests {
    use placement::{KeyRange, OWN_SHARDS_SHARE};

    use super::*;

    /// How many of 300 reservations for `collection/prefixN` pass, none of which has reached the map.
    fn taken(reservations: &Reservations, collection: &str, prefix: &str, writable: &KeySet) -> usize {
        let names = (0..300).map(|number| (collection.to_owned(), format!("{prefix}{number}")));
        let admitted = names.filter(|name| reservations.admit(&[], name, writable, Duration::ZERO));
        admitted.count()
    }

    fn grant(start: &str, end: &str) -> KeySet {
        KeySet::from_iter([KeyRange {
            start: start.into(),
            end: Some(end.into()),
        }])
    }

    #[test]
    fn a_collection_leaves_own_shards_to_the_others() {
        let reservations = Reservations::default();
        let counts = ["a", "a", "b", "c"].map(|name| taken(&reservations, name, "", &KeySet::all()));
        assert_eq!(counts, [OWN_SHARDS_SHARE, OWN_SHARDS_SHARE, 28, 4]);
        let late = ("a".to_owned(), "late".to_owned());
        assert!(reservations.admit(&[], &late, &KeySet::all(), RECENT));
    }

    #[test]
    fn a_user_has_one_share_in_all_collections() {
        let (reservations, greedy) = (Reservations::default(), grant("a/", "b/m"));
        assert_eq!(taken(&reservations, "b", "g", &greedy), OWN_SHARDS_SHARE);
        assert_eq!(taken(&reservations, "a", "g", &greedy), 0);
        assert_eq!(taken(&reservations, "b", "z", &grant("b/m", "b0")), 28);
    }
}
