//! Which writes add to users' data, and which are bookkeeping. A host that lacks space or memory refuses only
//! the former.
//!
//! | Write | Adds data |
//! |---|---|
//! | A put, add, append or swap, in either branch of a transaction | Yes |
//! | A lease; the keys or request ids that a move brings | Yes |
//! | A deletion, a compaction, a session, the renewal or end of a lease, a step without writes | No |
//! | The tombstone of an entity that exists | No |
//! | That of an absent entity, which is a new key until it expires | Beyond a full host's allowance |
//! | A locator that replaces that of an existing entity: a pin, or the directory's part of a move | No |
//!
//! Overwriting a key adds data, since its old version is retained. What must hold: bookkeeping stores no
//! value that its sender has chosen, and adds no key that lasts.

use bytes::Bytes;
use client::entity::layout::{self, KeyKind, Listing};
use client::proto::CollectionRoute;
use storage::shard::command::{Mutation, Operation, Put};
use storage::shard::from_memory;

use super::admission;
use super::decoded::Decoded;
use super::spread::Part;
use crate::host::{Host, LocalShard};

/// Whether a request adds to users' data. Its puts do, unless [`recognize`] has found otherwise.
pub(super) fn adds_data(request: &Decoded) -> bool {
    request.is_bookkeeping != Some(true) && request.mutation().is_some_and(stores)
}

/// Marks the requests whose puts are all bookkeeping. If only the shard's file can tell, and the answer
/// matters, the request is taken out, and submitted again afterwards.
pub(super) fn recognize(host: &Host, local: &LocalShard, part: &mut Part) {
    let is_open = |request: &Decoded| {
        request.is_bookkeeping.is_none() && request.mutation().is_some_and(|it| it.entity.is_some())
    };
    for request in part.requests.iter_mut().filter(|request| is_open(request)) {
        let added = from_memory(|| tombstones_added(host, local, request));
        request.is_bookkeeping = added.map(|added| is_bookkeeping(host, local, added));
    }
    if part.requests.iter().any(is_open)
        && host.is_full(local)
        && let Some(open) = part.split_off(is_open)
    {
        host.spawn(recognize_from_file(host.clone(), local.clone(), open));
    }
}

async fn recognize_from_file(host: Host, local: LocalShard, mut part: Part) {
    let (owner, mut requests) = (host.clone(), std::mem::take(&mut part.requests));
    let reading = host.blocking(move || {
        for request in &mut requests {
            let added = tombstones_added(&owner, &local, request);
            request.is_bookkeeping = Some(is_bookkeeping(&owner, &local, added));
        }
        requests
    });
    part.requests = reading.await;
    admission::submit(&host, part);
}

/// Takes the answer of [`tombstones_added`]. While there is room, new keys are charged like any write.
fn is_bookkeeping(host: &Host, local: &LocalShard, added: Option<usize>) -> bool {
    added.is_some_and(|count| count == 0 || host.is_full(local) && host.admit_tombstones(count))
}

/// How many tombstones of absent entities a request writes; `None` if it stores more than bookkeeping.
fn tombstones_added(host: &Host, local: &LocalShard, request: &Decoded) -> Option<usize> {
    let stored = |key: &[u8]| Some(local.store.get(key).ok()??.value);
    // Only transactions over shards write the directory.
    let mutation = request.mutation().filter(|_| request.step().is_some())?;
    directory_growth(mutation, &host.map().collections, &stored)
}

fn stores(mutation: &Mutation) -> bool {
    match &mutation.operation {
        Some(Operation::CompareAndSet(_) | Operation::GrantLease(_)) => true,
        Some(operation @ (Operation::Put(_) | Operation::Transaction(_) | Operation::Step(_))) => {
            operation.puts().next().is_some() || brings_entity(mutation)
        }
        Some(
            Operation::Delete(_)
            | Operation::OpenSession(_)
            | Operation::Compact(_)
            | Operation::SkipRevisions(_)
            | Operation::KeepLease(_)
            | Operation::RevokeLease(_),
        )
        | None => false,
    }
}

fn brings_entity(mutation: &Mutation) -> bool {
    let mark = mutation.entity.as_ref();
    mark.is_some_and(|it| it.staged.is_some() || !it.request_ids.is_empty())
}

/// The number of tombstones of absent entities, if each other put replaces the locator of an entity that
/// exists. `stored` reads a key's value.
fn directory_growth(
    mutation: &Mutation,
    collections: &[CollectionRoute],
    stored: &dyn Fn(&[u8]) -> Option<Bytes>,
) -> Option<usize> {
    if brings_entity(mutation) {
        return None;
    }
    let growth = |put: &Put| -> Option<usize> {
        let written = listing(put, collections)?;
        match stored(&put.key).and_then(Listing::of) {
            Some(Listing::Live) => Some(0),
            _ => (written == Listing::Tombstone).then_some(1),
        }
    };
    let puts = mutation.operation.iter().flat_map(Operation::puts);
    puts.map(growth).sum()
}

/// What a put writes into a collection's directory, if it is exactly as the SDK makes it.
fn listing(put: &Put, collections: &[CollectionRoute]) -> Option<Listing> {
    let key = layout::parse(&put.key).filter(|key| key.kind == KeyKind::Locator)?;
    let listing = Listing::of(put.value.clone())?;
    let usual = Put {
        key: put.key.clone(),
        value: put.value.clone(),
        ttl_ms: match listing {
            Listing::Live => 0,
            Listing::Tombstone => layout::TOMBSTONE_TTL.as_millis() as u64,
        },
        ..Put::default()
    };
    (*put == usual && collections.iter().any(|route| route.name == key.collection)).then_some(listing)
}

#[cfg(test)]
mod tests {
    use storage::shard::command::{Act, Action, Delete, GrantLease, RevokeLease, Transaction};

    use super::*;

    const TOMBSTONE_MS: u64 = 360_000;

    fn put(key: &'static str, value: &'static str, ttl_ms: u64) -> Act {
        Act::Put(Put {
            key: key.into(),
            value: value.into(),
            ttl_ms,
            ..Put::default()
        })
    }

    fn mutation(operation: Operation) -> Mutation {
        Mutation {
            operation: Some(operation),
            ..Mutation::default()
        }
    }

    fn transaction(then: Vec<Act>, otherwise: Vec<Act>) -> Mutation {
        let actions = |acts: Vec<Act>| acts.into_iter().map(|act| Action { act: Some(act) }).collect();
        mutation(Operation::Transaction(Transaction {
            compares: Vec::new(),
            then: actions(then),
            otherwise: actions(otherwise),
        }))
    }

    fn is_update(mutation: &Mutation) -> bool {
        growth(mutation).is_some()
    }

    /// The entity `ann` exists, and `bob` has a tombstone.
    fn growth(mutation: &Mutation) -> Option<usize> {
        let collections = [CollectionRoute {
            name: "u".to_owned(),
            ..CollectionRoute::default()
        }];
        let stored = |key: &[u8]| match key {
            b"u/where/ann" => Some(Bytes::from("001")),
            b"u/where/bob" => Some(Bytes::from("001 deleted")),
            _ => None,
        };
        directory_growth(mutation, &collections, &stored)
    }

    #[test]
    fn what_removes_or_ends_stores_nothing() {
        let (put, delete) = (|| put("k", "v", 0), || Act::Delete(Delete::default()));
        assert!(stores(&mutation(Operation::Put(Put::default()))));
        assert!(stores(&mutation(Operation::GrantLease(GrantLease::default()))));
        assert!(stores(&transaction(vec![delete(), put()], Vec::new())));
        assert!(stores(&transaction(Vec::new(), vec![put()])));
        assert!(!stores(&transaction(vec![delete()], vec![delete()])));
        assert!(!stores(&mutation(Operation::Delete(Delete::default()))));
        assert!(!stores(&mutation(Operation::RevokeLease(RevokeLease::default()))));
    }

    #[test]
    fn bookkeeping_stores_no_chosen_value_and_no_lasting_key() {
        for (key, value, ttl_ms, is_bookkeeping) in [
            ("u/where/ann", "001 deleted", TOMBSTONE_MS, true),
            ("u/where/new", "001 deleted", TOMBSTONE_MS, true),
            ("u/where/ann", "001 pinned", 0, true),
            ("u/where/ann", "001 in 002", 0, true),
            ("u/where/new", "001", 0, false),
            ("u/where/bob", "001", 0, false),
            ("u/where/new", "001 deleted", 0, false),
            ("u/where/new", "001 deleted", TOMBSTONE_MS + 1, false),
            ("u/where/ann", "001 and a value", 0, false),
            ("u/at/001/ann", "", 0, false),
            ("u/at/001/ann\0k", "001 deleted", TOMBSTONE_MS, false),
            ("plain/where/ann", "001 deleted", TOMBSTONE_MS, false),
        ] {
            let alone = transaction(vec![put(key, value, ttl_ms)], Vec::new());
            assert_eq!(is_update(&alone), is_bookkeeping, "{key:?} {value:?} {ttl_ms}");
        }
    }

    #[test]
    fn only_the_tombstones_of_absent_entities_are_counted() {
        let tombstones =
            ["u/where/ann", "u/where/bob", "u/where/new"].map(|key| put(key, "001 deleted", TOMBSTONE_MS));
        assert_eq!(growth(&transaction(tombstones.into(), Vec::new())), Some(2));
    }

    #[test]
    fn no_data_passes_beside_a_tombstone() {
        let tombstone = || put("u/where/ann", "001 deleted", TOMBSTONE_MS);
        assert!(!is_update(&transaction(
            vec![tombstone(), put("k", "v", 0)],
            Vec::new()
        )));
        let mut unpacking = transaction(vec![tombstone()], Vec::new());
        unpacking.entity.get_or_insert_default().staged = Some(Default::default());
        assert!(!is_update(&unpacking));
    }
}
