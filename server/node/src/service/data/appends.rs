//! The host's part in appends: the names of their receipts, and the gate of their cluster version, which lanes share.

use client::Feature;
use client::entity::layout::{self, KeyKind};
use client::proto::Code;
use placement::ClusterVersion;
use storage::shard::command::Put;
use storage::shard::{Rules, is_numbered};

use super::spread::Part;
use super::{authorize, markers, reply};
use crate::host::{Host, LocalShard};

/// Refuses what the shard's next entry would misread, and binds the receipts of the rest.
pub(super) fn admit(host: &Host, local: &LocalShard, part: &mut Part) {
    part.refuse(|request| {
        let feature = match request.mutation()? {
            mutation if mutation.needs_appends() => Feature::Append,
            mutation if is_numbered(&mutation.request_id) => Feature::Lanes,
            _ => return None,
        };
        let is_early = local.newest_rules(host) < Rules::V9;
        // A host that has just restarted knows only the announced version.
        let code = || match host.prepared_version() < ClusterVersion::GUARANTEES {
            true => Code::Invalid,
            false => Code::Unavailable,
        };
        let message = || format!("`{}` needs cluster version 9: finish the upgrade", feature.name());
        is_early.then(|| reply::error(request.id, code(), message()))
    });
    let user = part.caller.actor.user().map(|user| user.name.as_str());
    let has_receipt = |put: &Put| put.append.as_ref().is_some_and(|it| !it.receipt.is_empty());
    for request in &mut part.requests {
        if request.operation().is_some_and(|it| it.puts().any(has_receipt)) {
            request.change_puts(|put| bind_receipt(put, user));
        }
    }
}

/// A receipt is read as a request id. So it is bound to its user in the same way, and moves with its entity.
fn bind_receipt(put: &mut Put, user: Option<&str>) {
    let Some(append) = &mut put.append else { return };
    if let Some(id) = user.and_then(|user| authorize::bound_request_id(user, &append.receipt)) {
        append.receipt = id;
    }
    let entity = layout::parse(&put.key).filter(|key| matches!(key.kind, KeyKind::Data { .. }));
    if let Some(id) = entity.and_then(|entity| markers::grouped(markers::prefix_of(entity), &append.receipt))
    {
        append.receipt = id.into();
    }
}
