//! Requests for an outdated version of a shard's range.
//!
//! During a split or a merge the range changes before the shard map does. A client that is refused then finds no better
//! route, and its backoff outlasts the change. So the refusal waits for the new map.

use std::time::Duration;

use tokio::time::timeout_at;

use super::admission::stale_route;
use super::spread::Part;
use super::waits::give_up_at;
use crate::host::{Host, ShardMap};

/// The longest wait: this host may be cut off, while others have the new map.
const MAP_WAIT: Duration = Duration::from_millis(250);

/// Refuses the requests once the map has caught up with `generation`, the version of the local replica's range.
pub(super) fn refuse(host: &Host, part: Part, generation: u64) {
    let shard = part.shard;
    let is_current = move |map: &ShardMap| map.route(shard).is_none_or(|route| route.r#gen >= generation);
    if is_current(&host.map()) {
        return part.answer(|request| stale_route(request.id));
    }
    let mut maps = host.maps();
    host.spawn(async move {
        let until = give_up_at(&part).min(part.received + MAP_WAIT);
        drop(timeout_at(until, maps.wait_for(|map| is_current(map))).await);
        part.answer(|request| stale_route(request.id));
    });
}
