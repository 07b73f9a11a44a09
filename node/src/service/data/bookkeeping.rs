//! Which writes add to users' data, and which are bookkeeping. A host that lacks space or memory refuses only
//! the former.
//!
//! | Write | Adds data |
//! |---|---|
//! | A put, add, append or swap, in either branch of a transaction | Yes |
//! | A lease; the keys or request ids that a move brings | Yes |
//! | A deletion, a compaction, a session, the renewal or end of a lease, a step without writes | No |
//! | An entity's tombstone, which expires | No |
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
        request.is_bookkeeping = from_memory(|| is_bookkeeping(host, local, request));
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
            request.is_bookkeeping = Some(is_bookkeeping(&owner, &local, request));
        }
        requests
    });
    part.requests = reading.await;
    admission::submit(&host, part);
}

fn is_bookkeeping(host: &Host, local: &LocalShard, request: &Decoded) -> bool {
    let stored = |key: &[u8]| Some(local.store.get(key).ok()??.value);
    // Only transactions over shards write the directory.
    request.step().is_some()
        && request
            .mutation()
            .is_some_and(|mutation| only_updates_directory(mutation, &host.map().collections, &stored))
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

/// Whether each put is a tombstone, or replaces the locator of an entity that exists. `stored` reads a key's
/// value.
fn only_updates_directory(
    mutation: &Mutation,
    collections: &[CollectionRoute],
    stored: &dyn Fn(&[u8]) -> Option<Bytes>,
) -> bool {
    let is_update = |put: &Put| match listing(put, collections) {
        Some(Listing::Tombstone) => true,
        Some(Listing::Live) => stored(&put.key).and_then(Listing::of) == Some(Listing::Live),
        None => false,
    };
    let mut puts = mutation.operation.iter().flat_map(Operation::puts);
    !brings_entity(mutation) && puts.all(is_update)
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

    /// The entity `ann` exists, and `bob` has a tombstone.
    fn is_update(mutation: &Mutation) -> bool {
        let collections = [CollectionRoute {
            name: "u".to_owned(),
            ..CollectionRoute::default()
        }];
        let stored = |key: &[u8]| match key {
            b"u/where/ann" => Some(Bytes::from("001")),
            b"u/where/bob" => Some(Bytes::from("001 deleted")),
            _ => None,
        };
        only_updates_directory(mutation, &collections, &stored)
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
