//! The host's part in appends: the names of their receipts.

use client::entity::layout::{self, KeyKind};
use storage::shard::command::Put;

use super::spread::Part;
use super::{authorize, markers};

/// Binds the receipts of the part's appends to their user and entity.
pub(super) fn bind_receipts(part: &mut Part) {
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
