//! The prefixes that collections claim: what may be read and written there, and which grants apply.
//!
//! An empty end of a range is the end of the key space, and a range that ends where it starts is that one key.

use client::entity::layout::{self, KeyKind, StoredKey};
use client::proto::request::Op;
use client::proto::{Code, CollectionRoute, Reply};
use storage::shard::command::{Act, Action, Operation};
use storage::shard::is_hidden;

use super::decoded::Decoded;
use super::spread::Part;
use super::{closure, reply};
use crate::host::{Host, LocalShard};

/// What a grant must name for some stored keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Subject<'a> {
    /// The key `collection/id`.
    Entity(String),
    /// The same, for the marker or the locator, which writers must read too.
    Bookkeeping(String),
    /// The keys themselves, and the whole prefixes of these collections. Otherwise a grant for the ids that begin
    /// with "a" would cover every slot.
    Keys(Vec<&'a str>),
}

pub(super) fn subject<'a>(collections: &'a [CollectionRoute], start: &[u8], end: &[u8]) -> Subject<'a> {
    let touched = Vec::from_iter(touched(collections, start, end));
    let Some(key) = entity_of(start, end).filter(|_| !touched.is_empty()) else {
        return Subject::Keys(touched);
    };
    let name = format!("{}/{}", key.collection, key.id);
    match (key.kind, end.strip_prefix(start)) {
        (KeyKind::Locator | KeyKind::Marker { .. }, Some([] | [0])) => Subject::Bookkeeping(name),
        _ => Subject::Entity(name),
    }
}

/// Answers and takes out the plain reads and writes that have no place in a collection.
pub(super) fn refuse_plain(host: &Host, local: &LocalShard, part: &mut Part) {
    if host.has_collections() {
        let map = host.map();
        part.refuse(|request| {
            plain_write(&map.collections, request).or_else(|| plain_read(&map.collections, local, request))
        });
    }
}

/// Refuses a write under a collection's prefix, unless it is marked as an entity's and stays within one. A
/// marker or a locator changes only together with the other, which takes a step, or in a restore.
fn plain_write(collections: &[CollectionRoute], request: &Decoded) -> Option<Reply> {
    let is_marked = request.mutation()?.entity.is_some();
    let is_allowed = |key: StoredKey<'_>| {
        matches!(key.kind, KeyKind::Data { .. })
            || request.step().is_some()
            || closure::restore_id(request).is_some()
    };
    let range = |start: &[u8], end: &[u8]| {
        let name = touched(collections, start, end).next()?;
        (!is_marked || !entity_of(start, end).is_some_and(is_allowed)).then_some(name)
    };
    let action = |action: &Action| match action.act.as_ref()? {
        Act::Put(put) => range(&put.key, &put.key),
        Act::Delete(delete) => range(&delete.key, &delete.key),
        Act::DeleteRange(keys) => range(&keys.start, &keys.end),
        Act::Get(_) | Act::Scan(_) => None,
    };
    let name = match request.operation()? {
        Operation::Put(put) => range(&put.key, &put.key),
        Operation::Delete(delete) => range(&delete.key, &delete.key),
        Operation::CompareAndSet(swap) => range(&swap.key, &swap.key),
        Operation::Transaction(it) => it.then.iter().chain(&it.otherwise).find_map(action),
        Operation::Step(step) => step.part()?.writes.iter().find_map(action),
        Operation::OpenSession(_)
        | Operation::Compact(_)
        | Operation::SkipRevisions(_)
        | Operation::GrantLease(_)
        | Operation::KeepLease(_)
        | Operation::RevokeLease(_) => None,
    }?;
    let message = format!("the prefix {name}/ belongs to a collection; write its keys through an entity");
    Some(reply::error(request.id, Code::Invalid, message))
}

/// Refuses a read of keys that look like an entity's, and that can never exist.
fn plain_read(collections: &[CollectionRoute], local: &LocalShard, request: &Decoded) -> Option<Reply> {
    let range = |start: &[u8], end: &[u8]| misread(collections, local, start, end);
    let action = |action: &Action| match action.act.as_ref()? {
        Act::Get(get) => range(&get.key, &get.key),
        Act::Scan(scan) => range(&scan.start, &scan.end),
        Act::Put(_) | Act::Delete(_) | Act::DeleteRange(_) => None,
    };
    let message = match (request.op.as_ref()?, request.operation()) {
        (Op::Get(get), _) => range(&get.key, &get.key),
        (Op::History(history), _) => range(&history.key, &history.key),
        (Op::Scan(scan), _) => range(&scan.start, &scan.end),
        (_, Some(Operation::Transaction(it))) => {
            let compared = it
                .compares
                .iter()
                .find_map(|compare| range(&compare.key, &compare.key));
            compared.or_else(|| it.then.iter().chain(&it.otherwise).find_map(action))
        }
        _ => None,
    }?;
    Some(reply::error(request.id, Code::Invalid, message))
}

/// Why a read or watch of these keys is a slip. One that begins or ends with the shard may be a piece of a wider one.
pub(super) fn misread(
    collections: &[CollectionRoute],
    local: &LocalShard,
    start: &[u8],
    end: &[u8],
) -> Option<String> {
    let advice = naming_advice(collections, start, end)?;
    let shard = local.store.range();
    (shard.start != start && shard.end.as_deref() != Some(end)).then_some(advice)
}

/// How to name the entity that these keys look like.
pub(super) fn naming_advice(collections: &[CollectionRoute], start: &[u8], end: &[u8]) -> Option<String> {
    misnamed(collections, start, end).map(|(name, id)| {
        format!(
            "{name}/ is a collection, so no plain key lies at or under {name}/{id}; name the entity instead: \
             `--entity {name}/{id}` on the command line, `entity({name:?}, {id:?})` in Rust and Python, or the \
             field `entity` of EntityGet, EntityScan and EntityWatch"
        )
    })
}

/// Why a grant on these keys would allow nothing.
pub(in crate::service) fn misgranted(
    collections: &[CollectionRoute],
    start: &[u8],
    end: &[u8],
) -> Option<String> {
    let (name, id) = misnamed(collections, start, end)?;
    (start.len() > name.len() + 1 + id.len()).then(|| {
        format!(
            "{name}/ is a collection, so a grant under {name}/{id}/ would allow nothing; a grant names the whole \
             entity, as the single key {name}/{id}"
        )
    })
}

/// The collection and the id, if the keys are the key or prefix `COLLECTION/ID` or all lie under `COLLECTION/ID/`,
/// outside the layout.
fn misnamed<'k>(collections: &[CollectionRoute], start: &'k [u8], end: &[u8]) -> Option<(&'k str, &'k str)> {
    let mut words = start.splitn(3, |byte| *byte == b'/');
    let name = words
        .next()
        .filter(|name| collections.iter().any(|it| it.name.as_bytes() == *name))?;
    let id = words.next().filter(|id| !matches!(*id, b"" | b"at" | b"where"))?;
    let is_within = match words.next() {
        // '0' follows '/'.
        Some(_) => matches!(
            end.strip_prefix(&start[..name.len() + 1 + id.len()])?,
            [b'/', ..] | [b'0']
        ),
        None if matches!(end.strip_prefix(start), Some([] | [0])) => true,
        None => {
            let is_of_layout = b"at".starts_with(id) || b"where".starts_with(id);
            !is_of_layout && client::KeyRange::prefix(start.to_vec()).end == end
        }
    };
    is_within.then_some((str::from_utf8(name).ok()?, str::from_utf8(id).ok()?))
}

/// Refuses to create an entity in a collection that does not exist, as a client with an old shard map would.
///
/// Only a step creates a marker, and every other write needs one. A closed slot is no reason to refuse: its entities
/// stay reachable, and a tombstone may lead there.
pub(super) fn orphan(host: &Host, request: &Decoded) -> Option<Reply> {
    let (Some(_), Operation::Step(step)) = (&request.mutation()?.entity, request.operation()?) else {
        return None;
    };
    let is_unknown = |name: &&str| host.map().collections.iter().all(|route| route.name != *name);
    let name = step
        .part()?
        .writes
        .iter()
        .filter_map(created_in)
        .find(is_unknown)?;
    Some(reply::error(
        request.id,
        Code::Invalid,
        format!("there is no collection {name:?}"),
    ))
}

/// Refuses a hidden key that is no chunk of a staged move, and staged keys for anything but an entity. Grants do not see those.
pub(super) fn misstaged(host: &Host, request: &Decoded) -> Option<Reply> {
    let (mark, operation) = (request.mutation()?.entity.as_ref(), request.operation()?);
    let kind_of = |key| {
        let key = layout::parse(key)?;
        let is_known = host.map().collections.iter().any(|it| it.name == key.collection);
        is_known.then_some(key.kind)
    };
    let has_forged_key = match operation {
        Operation::Put(put) if mark.is_some_and(|it| it.markers.is_empty()) && put.ttl_ms > 0 => {
            is_hidden(&put.key) && !matches!(kind_of(&put.key), Some(KeyKind::Data { .. }))
        }
        Operation::CompareAndSet(swap) => is_hidden(&swap.key),
        _ => operation.puts().any(|put| is_hidden(&put.key)),
    };
    let message = match mark.filter(|it| it.staged.is_some()) {
        _ if has_forged_key => r"keys that end in \xff\x00godwit-staged are reserved",
        Some(mark) if !matches!(kind_of(&mark.owner), Some(KeyKind::Marker { .. })) => {
            "only an entity can have staged keys"
        }
        _ => return None,
    };
    Some(reply::error(request.id, Code::Invalid, message))
}

/// The collection in which an action puts a marker.
fn created_in(action: &Action) -> Option<&str> {
    let Act::Put(put) = action.act.as_ref()? else {
        return None;
    };
    let key = layout::parse(&put.key)?;
    let is_empty = put.value.is_empty() && put.add.is_none();
    (is_empty && matches!(key.kind, KeyKind::Marker { .. })).then_some(key.collection)
}

fn touched<'a>(
    collections: &'a [CollectionRoute],
    start: &[u8],
    end: &[u8],
) -> impl Iterator<Item = &'a str> {
    collections
        .iter()
        .map(|route| route.name.as_str())
        .filter(move |name| {
            let compare = |key: &[u8], last| key.iter().copied().cmp(name.bytes().chain([last]));
            // '0' follows '/'.
            compare(start, b'0').is_lt()
                && (compare(start, b'/').is_ge() || end.is_empty() || compare(end, b'/').is_gt())
        })
}

fn entity_of<'k>(start: &'k [u8], end: &[u8]) -> Option<StoredKey<'k>> {
    match start == end {
        true => layout::parse(start),
        false => layout::parse_range(start, end),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_names_an_entity_or_its_whole_collection() {
        let collections = [CollectionRoute {
            name: "u".to_owned(),
            slots: Vec::new(),
            own_shards: Vec::new(),
        }];
        let (entity, bookkeeping) = (Subject::Entity("u/x".into()), Subject::Bookkeeping("u/x".into()));
        let (whole, plain) = (Subject::Keys(vec!["u"]), Subject::Keys(Vec::new()));
        for (start, end, expected) in [
            ("u/at/001/x\0k", "u/at/001/x\0k", &entity),
            ("u/at/001/x", "u/at/001/x\x01", &entity),
            ("u/at/001/x", "u/at/001/x\0", &bookkeeping),
            ("u/where/x", "u/where/x", &bookkeeping),
            ("u/at/001/x", "u/at/001/y", &whole),
            ("u/at/001/x", "", &whole),
            ("u/a", "u/b", &whole),
            ("u/", "u/", &whole),
            ("", "", &whole),
            ("a", "u/", &plain),
            ("u0", "", &plain),
            ("v/where/x", "v/where/x", &plain),
        ] {
            let found = subject(&collections, start.as_bytes(), end.as_bytes());
            assert_eq!(found, *expected, "{start:?} to {end:?}");
        }
    }

    #[test]
    fn only_keys_that_name_one_entity_are_a_slip() {
        let collections = [CollectionRoute {
            name: "u".to_owned(),
            slots: Vec::new(),
            own_shards: Vec::new(),
        }];
        for (start, end, is_slip, is_void_grant) in [
            ("u/x/k", "u/x/k", true, true),
            ("u/x/", "u/x0", true, true),
            ("u/x/a", "u/x/b", true, true),
            ("u/x", "u/x\0", true, false),
            ("u/x", "u/y", true, false),
            ("u/x", "u/z", false, false),
            ("u/a", "u/b", false, false),
            ("u/wh", "u/wi", false, false),
            ("u/x/", "u/y/", false, false),
            ("u/x/", "", false, false),
            ("u/", "u0", false, false),
            ("u/at/", "u/at0", false, false),
            ("u/where/x", "u/where/x", false, false),
            ("v/x/k", "v/x/k", false, false),
        ] {
            let (from, to) = (start.as_bytes(), end.as_bytes());
            assert_eq!(
                misnamed(&collections, from, to),
                is_slip.then_some(("u", "x")),
                "{start:?}"
            );
            assert_eq!(
                misgranted(&collections, from, to).is_some(),
                is_void_grant,
                "{start:?}"
            );
        }
    }

    #[test]
    fn placement_and_the_sdk_agree_on_slots() {
        for slot in [0, 7, 63] {
            let range = placement::Collections::slot_range("u", slot as usize);
            assert_eq!(range.start, layout::slot_prefix("u", slot));
        }
    }
}
