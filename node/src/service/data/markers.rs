//! The host's part in keeping entities consistent: the marker check of reads, and the grouping of request ids.
//!
//! An entity's request ids begin with a digest of its name, so a move finds them in the shard's table. The host
//! sets that prefix, which keeps a user from reaching the ids of entities that the user may not write.

use client::entity::layout::{self, KeyKind, StoredKey};
use client::proto::request::Op;
use client::proto::{Code, Reply, Request, Validate, reply::Result as Answer};
use ring::digest::{SHA256, digest};
use storage::shard::command::Mutation;
use storage::shard::intents::StepOutcome;
use storage::shard::{EXPORTED_ID_BYTES, EXPORTED_IDS_MAX, ReadError, from_memory};

use super::authorize::REQUEST_NAME_BYTES;
use super::decoded::Decoded;
use super::spread::Part;
use super::{reply, steps};
use crate::host::LocalShard;

const PREFIX_BYTES: usize = 8;

/// Whether a read of `key` at `revision` was meant for an entity that was not here.
fn is_miss(local: &LocalShard, request: &Request, key: &[u8], revision: u64) -> Result<bool, ReadError> {
    Ok(request.in_entity
        && !(layout::parse(key).is_some() && local.store.find_marker(layout::marker_of(key), revision)?))
}

/// The reply to such a read; `None` if it was not.
pub(super) fn missed(local: &LocalShard, request: &Request, key: &[u8], revision: u64) -> Option<Reply> {
    match is_miss(local, request, key, revision) {
        Ok(is_miss) => is_miss.then(|| miss(request)),
        Err(error) => Some(reply::read_failed(request.id, &error)),
    }
}

/// Answers a guess at once if the entity is not here. Waiting for the quorum would only delay the lookup.
pub(super) fn wrong_guess(local: &LocalShard, request: &Request) -> Option<Reply> {
    let key = match request.op.as_ref().filter(|_| request.is_guess)? {
        Op::Get(get) => &get.key,
        Op::Scan(scan) => &scan.start,
        _ => return None,
    };
    let is_wrong = from_memory(|| is_miss(local, request, key, u64::MAX))?.ok()?
        && local.store.serves(request.r#gen)
        && local.group.is_established_leader();
    is_wrong.then(|| miss(request))
}

fn miss(request: &Request) -> Reply {
    steps::reply(request.id, 0, StepOutcome::Conflict { fence: 0 })
}

/// Gives request ids their entity's prefix, and refuses a move that carries those of another.
pub(super) fn group_request_ids(part: &mut Part) {
    part.refuse(|request| {
        let mut carried = request
            .mutation()?
            .entity
            .as_ref()?
            .request_ids
            .chunks(EXPORTED_ID_BYTES)
            .peekable();
        carried.peek()?;
        let are_own = owner_prefix(request).is_some_and(|prefix| carried.all(|id| id.starts_with(&prefix)));
        (!are_own).then(|| {
            reply::error(
                request.id,
                Code::Invalid,
                "the request ids belong to another entity",
            )
        })
    });
    for request in &mut part.requests {
        if let Some(mutation) = request.mutation().filter(|it| !it.request_id.is_empty())
            && let Some(id) = owner_prefix(request).and_then(|prefix| grouped(prefix, &mutation.request_id))
        {
            request.amend(&Mutation {
                request_id: id.into(),
                ..Mutation::default()
            });
        }
    }
}

/// Replaces a request's name by the prefix and a digest of the whole name, which may differ from others in any byte.
pub(super) fn grouped(prefix: [u8; PREFIX_BYTES], id: &[u8]) -> Option<Vec<u8>> {
    let (name, content) = id.split_at_checked(REQUEST_NAME_BYTES)?;
    let hash = digest(&SHA256, name);
    let shortened = &hash.as_ref()[..REQUEST_NAME_BYTES - PREFIX_BYTES];
    Some([&prefix[..], shortened, content].concat())
}

/// Outcomes include sums, so the span must be one that takes read access to the entity's keys.
pub(super) fn export_request_ids(local: &LocalShard, id: u64, asked: &Validate) -> Reply {
    let entity = asked
        .spans
        .first()
        .and_then(|span| layout::parse_range(&span.start, &span.end));
    let Some(entity) = entity.filter(|it| matches!(it.kind, KeyKind::Data { .. })) else {
        return reply::error(id, Code::Invalid, "the span is not an entity's keys");
    };
    match local.store.export_request_ids(prefix_of(entity)) {
        Some(ids) => Reply {
            id,
            revision: 0,
            result: Some(Answer::RequestIds(ids)),
        },
        None => reply::error(
            id,
            Code::TooLarge,
            format!("the entity has more than {EXPORTED_IDS_MAX} request ids"),
        ),
    }
}

fn owner_prefix(request: &Decoded) -> Option<[u8; PREFIX_BYTES]> {
    layout::parse(&request.mutation()?.entity.as_ref()?.owner).map(prefix_of)
}

/// Hosts of all releases must compute the same bytes.
pub(super) fn prefix_of(entity: StoredKey<'_>) -> [u8; PREFIX_BYTES] {
    let hash = digest(
        &SHA256,
        ["entity", entity.collection, entity.id].join("\0").as_bytes(),
    );
    *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_that_differ_in_any_byte_stay_distinct() {
        let (prefix, first) = ([7_u8; PREFIX_BYTES], [0_u8; 24]);
        for position in 0..first.len() {
            let mut other = first;
            other[position] = 1;
            let id = grouped(prefix, &other).unwrap();
            assert!(id.starts_with(&prefix) && id.len() == first.len());
            assert_ne!(id, grouped(prefix, &first).unwrap());
        }
        assert_eq!(grouped(prefix, b""), None);
    }
}
