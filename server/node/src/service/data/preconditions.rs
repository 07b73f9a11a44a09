//! Refusals that depend on the host and not on the shard, and so must precede the proposal.

use client::Feature;
use client::proto::{Code, Reply};
use prost::Message;
use storage::shard::command::Operation;
use storage::shard::{LEASES_FORMER_DEFAULT, Rules};

use super::decoded::Decoded;
use super::reply;
use super::spread::Part;
use crate::host::{Host, LocalShard};

/// The part of the memory limit for each lease of a shard. A lease takes about a third of it with its timer and its
/// copy in a checkpoint, so one shard's leases cannot raise NOMEMORY.
const BYTES_PER_LEASE: u64 = 4 << 10;

pub(super) fn check(host: &Host, local: &LocalShard, part: &mut Part) {
    if local.rules(host) < Rules::V7 {
        part.refuse(|request| missing_feature(host, request));
    }
    if host.has_collections() {
        let map = host.map();
        part.refuse(|request| super::claims::plain_write(&map.collections, request));
    }
    part.refuse(|request| super::claims::orphan(host, request));
    part.refuse(|request| no_memory_for_lease(host, local, request));
}

fn missing_feature(host: &Host, request: &Decoded) -> Option<Reply> {
    let feature = match &request.mutation()?.entity {
        Some(entity) if entity.encoded_len() > 0 => Feature::Entities,
        _ => request.operation()?.puts().find_map(|put| match put.add {
            Some(_) => Some(Feature::Add),
            None => (put.ttl_ms > 0 || put.expires_at_ms > 0).then_some(Feature::Ttl),
        })?,
    };
    let (name, version) = (feature.name(), feature.cluster_version());
    // Once the version is announced, a retry will soon succeed.
    let code = match host.prepared_version().0 >= version {
        true => Code::Overloaded,
        false => Code::Unimplemented,
    };
    let message = format!("`{name}` needs cluster version {version}: finish the upgrade");
    Some(reply::error(request.id, code, message))
}

fn no_memory_for_lease(host: &Host, local: &LocalShard, request: &Decoded) -> Option<Reply> {
    let Operation::GrantLease(grant) = request.operation()? else {
        return None;
    };
    let memory_bytes = host.config().limits.memory_bytes_max;
    let limit = (memory_bytes / BYTES_PER_LEASE).max(LEASES_FORMER_DEFAULT);
    let owner = &request.mutation()?.user;
    let is_full =
        memory_bytes > 0 && local.group.is_leader() && local.store.exceeds_leases(grant, owner, limit);
    is_full.then(|| {
        let message = format!(
            "the shard has reached the limit of {limit} leases, which follows from limits.memory_bytes_max; \
             a put with a TTL needs no lease"
        );
        reply::error(request.id, Code::NoSpace, message)
    })
}
