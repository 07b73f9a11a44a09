//! What a partial backup lacks, in words.

use client::KeyRange;
use godwit_backup::{Content, Manifest, Slot, Unavailable};

/// The slots, ranges, keyspaces and writes that a backup lacks; none if it is whole.
pub fn missing(manifest: &Manifest) -> Vec<String> {
    let mut missing = match &manifest.unavailable {
        Some(unavailable) => unavailable_parts(unavailable),
        None => {
            let shards = manifest.shards.iter();
            let shards = shards.filter(|shard| shard.content == Content::Missing);
            describe(shards.map(|shard| shard.range()), &manifest.missing_keyspaces)
        }
    };
    missing.extend_from_slice(&manifest.missing_writes);
    // They come from a file, and go to a terminal.
    Vec::from_iter(missing.iter().map(|text| text.replace(char::is_control, "?")))
}

pub(crate) fn unavailable_parts(unavailable: &Unavailable) -> Vec<String> {
    let mut parts = Vec::from_iter(unavailable.slots.iter().map(describe_slot));
    let directories = unavailable.directories.iter();
    parts.extend(directories.map(|name| format!("directory entries of the collection {name}")));
    parts.extend(describe(unavailable.ranges.iter(), &unavailable.keyspaces));
    let undecided = unavailable.undecided.iter();
    parts.extend(undecided.map(|range| format!("the writes of undecided transactions to {}", keys(&range))));
    parts
}

pub(crate) fn describe(ranges: impl Iterator<Item = KeyRange>, keyspaces: &[String]) -> Vec<String> {
    let keyspaces = keyspaces
        .iter()
        .map(|name| format!("keyspace {}", name.escape_debug()));
    ranges.map(|range| keys(&range)).chain(keyspaces).collect()
}

fn describe_slot(slot: &Slot) -> String {
    let share = if slot.is_whole { "" } else { "a part of " };
    format!(
        "{share}slot {} ({}) of the collection {}",
        slot.slot, slot.region, slot.collection
    )
}

fn keys(KeyRange { start, end }: &KeyRange) -> String {
    match end.is_empty() {
        true => format!("the keys from \"{}\" on", start.escape_ascii()),
        false => format!(
            "the keys from \"{}\" to \"{}\"",
            start.escape_ascii(),
            end.escape_ascii()
        ),
    }
}
