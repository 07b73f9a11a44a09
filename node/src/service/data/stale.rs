//! Requests for an outdated version of a shard's range.
//!
//! During a split or a merge the range changes before the shard map does. A client that is refused then finds no better
//! route, and its backoff outlasts the change. So the refusal waits until this host knows the new routes, from its own
//! replicas or from the map, and carries them.

use std::time::Duration;

use bytes::Bytes;
use client::proto::{Code, Reply, ShardMapReply, ShardRoute};
use prost::Message;

use super::authorize::Guard;
use super::reply;
use super::spread::{Caller, Part, give_up_at};
use crate::host::{Host, LocalShard, ShardMap};

/// The longest wait, beside the round trips of a merge: this host may be cut off, while others have the new map.
const ROUTES_WAIT: Duration = Duration::from_millis(250);
const MERGE_ROUND_TRIPS: u32 = 6;

/// Refuses the requests once the keys of `local` are served again.
pub(super) fn refuse(host: &Host, local: &LocalShard, part: Part) {
    if let Some(routes) = current_routes(host, local) {
        let routes = visible(host, &part.caller, routes);
        return part.answer(|request| stale_route(request.id, routes.clone()));
    }
    let (owner, local) = (host.clone(), local.clone());
    let limit = ROUTES_WAIT + host.longest_round_trip() * MERGE_ROUND_TRIPS;
    host.spawn(async move {
        let until = give_up_at(&part).min(part.received + limit);
        let routes = tokio::time::timeout_at(until, await_routes(&owner, &local)).await;
        let routes = visible(&owner, &part.caller, routes.unwrap_or_default());
        part.answer(|request| stale_route(request.id, routes.clone()));
    });
}

/// Submits requests for the upper half of a split once its replica is open.
pub(super) fn await_successor(host: &Host, part: Part) {
    let owner = host.clone();
    host.spawn(async move {
        loop {
            let settled = owner.successions().settled.notified();
            if !owner.successions().is_pending(part.shard) {
                return super::admission::submit(&owner, part);
            }
            if tokio::time::timeout_at(give_up_at(&part), settled).await.is_err() {
                return part.answer(|request| reply::not_home(request.id, None));
            }
        }
    });
}

/// The refusal of a request that cannot wait.
pub(super) fn refusal(host: &Host, local: &LocalShard, caller: &Caller, id: u64) -> Reply {
    let routes = current_routes(host, local).unwrap_or_default();
    stale_route(id, visible(host, caller, routes))
}

fn visible(host: &Host, caller: &Caller, routes: Bytes) -> Bytes {
    Guard::new(host, &caller.actor)
        .view(host.map())
        .encoded_routes(routes)
}

fn stale_route(id: u64, routes: Bytes) -> Reply {
    let problem = reply::problem(Code::StaleRoute, "the shard's range has another version");
    reply::failure(id, client::proto::Error { routes, ..problem })
}

async fn await_routes(host: &Host, local: &LocalShard) -> Bytes {
    let mut maps = host.maps();
    loop {
        let (merged, split) = (host.neighbours().changed(), host.successions().settled.notified());
        if let Some(routes) = current_routes(host, local) {
            return routes;
        }
        tokio::select! {
            biased;
            () = merged => {}
            () = split => {}
            Ok(()) = maps.changed() => {}
        }
    }
}

/// The encoded routes of the shards that own the first key of `local` and the key after its last. `None` while a
/// split or a merge leaves one of them without an owner.
fn current_routes(host: &Host, local: &LocalShard) -> Option<Bytes> {
    let (map, range) = (host.map(), local.store.range());
    let owner = |key: &Bytes| {
        let mapped = map.shard_of(key)?;
        // A neighbor's versions are unrelated to this shard's.
        let overlaps = range.end.as_ref().is_none_or(|end| mapped.start < end);
        match overlaps && mapped.r#gen < range.r#gen {
            true => local_route(host, local, key, mapped).filter(|route| supersedes(route, &map)),
            false => Some(mapped.clone()),
        }
    };
    let keys = std::iter::once(&range.start).chain(&range.end);
    let mut shards: Vec<ShardRoute> = keys.map(owner).collect::<Option<_>>()?;
    shards.dedup();
    let routes = ShardMapReply {
        shards,
        ..ShardMapReply::default()
    };
    Some(routes.encode_to_vec().into())
}

/// False if a forced recovery has given some of the route's keys to a newer group.
fn supersedes(route: &ShardRoute, map: &ShardMap) -> bool {
    route.supersedes(&map.shards, |mapped| (&mapped.start, mapped.r#gen))
}

/// The route of the replica that has taken `key` over from `outdated`. Splits and merges keep the hosts.
fn local_route(host: &Host, previous: &LocalShard, key: &Bytes, outdated: &ShardRoute) -> Option<ShardRoute> {
    let owns = |local: &LocalShard| {
        let range = local.store.range();
        range.r#gen > outdated.r#gen
            && range.contains(key)
            && !local.store.is_frozen()
            && !local.store.limits().is_keyspace()
    };
    let heir = previous
        .store
        .heirs()
        .into_iter()
        .find(|heir| heir.range.contains(key));
    let (shard_id, range, home) = match heir {
        // Clients need both routes before they use the lower half, which must not wait for the new replica's file.
        Some(heir) => (heir.shard_id, heir.range.clone(), None),
        None => {
            let owner = host.shards_where(owns).pop()?;
            (owner.group.id().0, owner.store.range(), owner.group.leader_host())
        }
    };
    let home = home.or(previous.group.leader_host());
    Some(ShardRoute {
        shard_id,
        start: range.start,
        end: range.end.unwrap_or_default(),
        r#gen: range.r#gen,
        home: home.map_or(outdated.home, |home| home.0),
        holders: Vec::new(),
        ..outdated.clone()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use client::{Client, ClientConfig};
    use placement::{ReplicaId, ShardId};
    use storage::failpoint::{Action, Failpoints, Firing};
    use storage::shard::{Absorb, Freeze, MergeStep, Split, Successor, encode_merge_step, encode_split};
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::serve::testing::Served;

    #[test]
    fn a_replica_does_not_claim_keys_that_were_recovered_elsewhere() {
        let route = |start: &'static str, end: &'static str, r#gen| ShardRoute {
            start: start.into(),
            end: end.into(),
            r#gen,
            ..ShardRoute::default()
        };
        let map = ShardMap {
            shards: vec![route("", "m", 2), route("m", "", 1_000_000)],
            ..ShardMap::default()
        };
        assert!(supersedes(&route("", "m", 3), &map));
        assert!(!supersedes(&route("", "", 3), &map));
    }

    /// The entries bypass the controller, so the map never learns of them.
    #[tokio::test(flavor = "multi_thread")]
    async fn clients_follow_a_split_and_a_merge_that_the_map_lacks() {
        let (failpoints, (release, released)) = (Failpoints::new(1), std::sync::mpsc::channel::<()>());
        let released = std::sync::Mutex::new(released);
        failpoints.when_fired(move |_| assert!(released.lock().unwrap().recv().is_err()));
        failpoints.arm(0, "shard.split.before_write", Action::Continue, Firing::Nth(1));
        let served = Served::start_with(&Arc::new(SimDisk::new(1)), failpoints.host(0), |_, _| {}).await;
        served.init().await;
        let host = &served.host;
        let client = Client::connect(ClientConfig::new([host.address()]))
            .await
            .unwrap();
        client.put("z", "before").await.unwrap();
        let lower = host.shards().remove(0);
        let (id, generation) = (lower.group.id(), lower.store.generation());
        let split = Split {
            r#gen: generation,
            key: "m".into(),
            shard: 90,
            successors: vec![Successor {
                of: lower.group.replica().0,
                replica: 90,
            }],
            mark: raft::founding_mark(&[(ReplicaId(90), host.id())].into()),
        };
        let now_ms = || host.entry_timestamp_ms(id);
        lower.group.propose(encode_split(now_ms(), split)).await.unwrap();
        client.put("a", "split").await.unwrap();
        assert!(
            host.shard(ShardId(90)).is_none(),
            "the lower half does not wait for the upper"
        );
        drop(release);
        assert!(client.put("z", "split").await.unwrap().existed);
        assert_eq!(client.locate(b"z").shard_id, 90);

        let upper = host.shard(ShardId(90)).unwrap();
        let freeze = MergeStep::Freeze(Freeze {
            r#gen: upper.store.generation(),
        });
        upper
            .group
            .propose(encode_merge_step(now_ms(), freeze))
            .await
            .unwrap();
        let absorb = MergeStep::Absorb(Absorb {
            r#gen: lower.store.generation(),
            shard: 90,
            shard_gen: upper.store.generation(),
        });
        let (read, merged) = tokio::join!(
            client.get("z"),
            lower.group.propose(encode_merge_step(now_ms(), absorb))
        );
        merged.unwrap();
        assert_eq!(read.unwrap().pair.unwrap().value, "split");
        assert_eq!(client.locate(b"z").shard_id, id.0);
        assert_eq!(host.map().route(id).unwrap().r#gen, generation);
        served.stop().await;
    }
}
