//! Limits in the terms of an entity's user, who sees neither the prefix of its keys nor its marker and locator.
//!
//! Shards judge the [stored layout](layout). Every API reaches them through the SDK's, so all get these messages.

use client::entity::layout::{self, KeyKind, Listing};
use client::proto::CollectionRoute;
use storage::shard::admission::Field;
use storage::shard::command::{Act, Action, Mutation, Operation, Put};
use storage::shard::intents::Part;

/// Restates that `field` has `size` and not at most `limit`. `None` if the layout added nothing to the size.
pub(super) fn restate(mutation: &Mutation, field: Field, size: u64, limit: u64) -> Option<String> {
    let operation = mutation.entity.as_ref().and(mutation.operation.as_ref())?;
    let part = match operation {
        Operation::Step(step) => step.part(),
        _ => None,
    };
    match field {
        Field::Key | Field::Bound => {
            let mut keys = keys(operation).into_iter();
            too_long(keys.find(|key| key.len() as u64 == size)?, field, limit)
        }
        Field::Writes => {
            let counted = ("writes", "creating or destroying entities");
            too_many(counted, size, added_writes(part?), limit)
        }
        Field::Reads => {
            let counted = ("reads of keys and ranges", "finding its entities");
            too_many(counted, size, added_reads(part?), limit)
        }
        _ => None,
    }
}

fn too_long(stored: &[u8], field: Field, limit: u64) -> Option<String> {
    let own = match layout::parse(stored)?.kind {
        KeyKind::Data { key, .. } => key.len(),
        KeyKind::Marker { .. } | KeyKind::Locator => 0,
    };
    let added = (stored.len() - own) as u64;
    let (subject, source) = match field {
        Field::Key => ("the key", " (limits.key_bytes_max)"),
        _ => ("the start or end of a range", ""),
    };
    Some(match limit.checked_sub(added) {
        Some(left) => format!(
            "{subject} has {own} bytes; the limit is {left} in this entity, whose collection and id take {added} of \
             {limit}{source}"
        ),
        None => format!(
            "the entity's collection and id take {added} bytes of a key; the limit is {limit}{source}"
        ),
    })
}

fn too_many((what, cause): (&str, &str), size: u64, added: usize, limit: u64) -> Option<String> {
    let added = Some(added as u64).filter(|added| *added > 0)?;
    let own = size.saturating_sub(added);
    Some(match limit.checked_sub(added) {
        Some(left) => format!(
            "the transaction has {own} {what} in one shard; the limit is {left}, since {cause} takes {added} of {limit}"
        ),
        None => format!(
            "the transaction has too many entities: {cause} takes {added} {what} in one shard; the limit is {limit}"
        ),
    })
}

/// The deletion of a whole entity is the user's own write.
fn added_writes(part: &Part) -> usize {
    let acts = part.writes.iter().flat_map(|action| &action.act);
    acts.filter(|act| matches!(act, Act::Put(put) if is_internal(&put.key)))
        .count()
}

fn added_reads(part: &Part) -> usize {
    let reads = part.reads.iter();
    reads
        .filter(|read| {
            is_internal(&read.start) && matches!(read.end.strip_prefix(&read.start[..]), Some([0]))
        })
        .count()
}

fn is_internal(stored: &[u8]) -> bool {
    layout::parse(stored).is_some_and(|key| !matches!(key.kind, KeyKind::Data { .. }))
}

/// Whether a put writes a marker or a locator of one of the collections, with a value that the SDK gives it.
pub(super) fn is_marker_or_locator(put: &Put, collections: &[CollectionRoute]) -> bool {
    let Some(key) = layout::parse(&put.key) else {
        return false;
    };
    let is_usual = match key.kind {
        KeyKind::Marker { .. } => put.value.is_empty(),
        KeyKind::Locator => Listing::of(put.value.clone()).is_some(),
        KeyKind::Data { .. } => false,
    };
    let is_plain = put.add.is_none() && put.append.is_none();
    is_usual && is_plain && collections.iter().any(|route| route.name == key.collection)
}

/// The keys and bounds of what an entity's user can send.
fn keys(operation: &Operation) -> Vec<&[u8]> {
    let mut keys: Vec<&[u8]> = Vec::new();
    let mut actions: Vec<&Action> = Vec::new();
    match operation {
        Operation::Put(put) => keys.push(&put.key),
        Operation::Delete(delete) => keys.push(&delete.key),
        Operation::Transaction(transaction) => {
            keys.extend(transaction.compares.iter().map(|compare| &compare.key[..]));
            actions.extend(transaction.then.iter().chain(&transaction.otherwise));
        }
        Operation::Step(step) => {
            keys.push(&step.id.anchor);
            if let Some(part) = step.part() {
                actions.extend(&part.writes);
                keys.extend(
                    part.reads
                        .iter()
                        .flat_map(|read| [&read.start[..], &read.end[..]]),
                );
            }
        }
        _ => {}
    }
    for act in actions.into_iter().flat_map(|action| &action.act) {
        match act {
            Act::Put(put) => keys.push(&put.key),
            Act::Delete(delete) => keys.push(&delete.key),
            Act::Get(get) => keys.push(&get.key),
            Act::Scan(scan) => keys.extend([&scan.start[..], &scan.end[..]]),
            Act::DeleteRange(range) => keys.extend([&range.start[..], &range.end[..]]),
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use storage::shard::intents::ReadSpan;

    use super::*;

    #[test]
    fn only_the_reads_of_markers_and_locators_are_the_layouts() {
        let read = |(start, end): (&'static str, &'static str)| ReadSpan {
            start: start.into(),
            end: end.into(),
            revision: 1,
        };
        let spans = [
            ("u/at/001/x", "u/at/001/x\0"),
            ("u/at/001/x\0k", "u/at/001/x\0k\0"),
            ("u/at/001/y", "u/at/001/y\x01"),
            ("u/where/z", "u/where/z\0"),
            ("v", "v\0"),
        ];
        let part = Part {
            reads: spans.map(read).into(),
            writes: Vec::new(),
        };
        assert_eq!(added_reads(&part), 2);
    }

    #[test]
    fn a_marker_or_locator_has_a_collection_and_no_data() {
        let collections = [CollectionRoute {
            name: "u".to_owned(),
            slots: Vec::new(),
            own_shards: Vec::new(),
        }];
        for (key, value, expected) in [
            ("u/at/001/x", "", true),
            ("u/where/x", "001", true),
            ("u/where/x", "001 deleted", true),
            ("u/where/x", "001 in 002 pinned", true),
            ("u/at/001/x", "data", false),
            ("u/where/x", "001 data", false),
            ("u/at/001/x\0k", "", false),
            ("v/where/x", "001", false),
        ] {
            let put = Put {
                key: key.into(),
                value: value.into(),
                ..Put::default()
            };
            assert_eq!(
                is_marker_or_locator(&put, &collections),
                expected,
                "{key:?} {value:?}"
            );
        }
    }

    #[test]
    fn a_limit_that_the_layout_alone_exceeds_is_blamed_on_it() {
        let many = too_many(("writes", "creating"), 200, 200, 128).unwrap();
        assert!(
            many.contains("too many entities: creating takes 200 writes"),
            "{many}"
        );
        let long = too_long(b"users/where/ann", Field::Key, 8).unwrap();
        assert!(long.contains("take 15 bytes of a key; the limit is 8"), "{long}");
        assert_eq!(too_many(("writes", "creating"), 129, 0, 128), None);
        assert_eq!(too_long(b"a plain key", Field::Key, 8), None);
    }
}
