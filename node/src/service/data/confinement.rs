//! Keeps the names of confined keys out of the other shards of a transaction, which may lie in any region.
//!
//! A step names keys of other shards in three places. Hosts take care of two: the ranges of a commit's other
//! parts, and the entity that owns the request id. The third is the anchor, which all steps must agree on. So
//! the SDK chooses it, from the [`anchor_ranges`] that come with the shard map.

use client::proto::KeyRun;
use placement::KeyRange;
use placement::auth::KeySet;
use storage::shard::command::{Mutation, Operation};
use storage::shard::intents::StepKind;

use super::spread::Part;
use crate::host::{Host, LocalShard, ShardMap};

/// Call it once rights are checked and request ids are grouped, since both read the owner.
pub(super) fn withhold_names(host: &Host, local: &LocalShard, part: &mut Part) {
    for request in part.requests.iter_mut().filter(|it| it.step().is_some()) {
        let map = host.map();
        if !map.confined().is_empty() {
            request.change(|mutation| withhold(&map, local, mutation));
        }
    }
}

fn withhold(map: &ShardMap, local: &LocalShard, mutation: &mut Mutation) {
    if let Some(entity) = &mut mutation.entity
        && map.confined().contains(&entity.owner)
        && !local.store.range().contains(&entity.owner)
    {
        entity.owner.clear();
    }
    if let Some(Operation::Step(step)) = &mut mutation.operation
        && let Some(StepKind::Commit(commit)) = &mut step.kind
    {
        // Recovery resolves whole shards anyway.
        let shard_if_confined = |key: &[u8]| map.shard_of(key).filter(|_| map.confined().contains(key));
        for other in &mut commit.others {
            if let Some(route) = shard_if_confined(&other.start) {
                other.start = route.start.clone();
            }
            if let Some(route) = shard_if_confined(&other.end).filter(|route| route.start != other.end) {
                other.end = route.end.clone();
            }
        }
    }
}

/// The confined keys that a caller can use as anchors, which takes the right to write them.
pub(super) fn anchor_ranges(map: &ShardMap, writable: &KeySet) -> Vec<KeyRun> {
    let prefixes = map.collections.iter().map(|route| {
        let client::KeyRange { start, end } = client::KeyRange::prefix(format!("{}/", route.name));
        KeyRange {
            start: start.into(),
            end: Some(end.into()),
        }
    });
    // A grant for some entities does not cover the stored keys that it happens to contain.
    let mut barred = Vec::from_iter(prefixes.filter(|it| !writable.covers(&it.start, it.end.as_deref())));
    barred.extend(writable.gaps());
    let usable = map.confined().ranges().flat_map(|range| {
        let outside = KeySet::from_iter([range.clone()]).gaps();
        KeySet::from_iter(barred.iter().cloned().chain(outside)).gaps()
    });
    Vec::from_iter(usable.map(|range| KeyRun {
        start: range.start.into(),
        end: range.end.unwrap_or_default().into(),
    }))
}
