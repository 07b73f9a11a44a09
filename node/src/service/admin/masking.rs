//! Hides the ids of entities in the boundaries that viewers and operators see. Those roles read no data.

use client::proto::{Alarm, ShardStatus};
use tonic::Request;

use super::rpc::AdminService;
use crate::security::Actor;
use crate::service::data::authorize::Guard;

/// Whose rights count for a call that the console makes: it calls as a host, and shows the reply to every
/// viewer.
pub(super) fn viewer_of<T>(request: &Request<T>) -> Actor {
    let caller = Some(Actor::of(request.extensions()));
    caller.filter(|actor| !actor.is_host()).unwrap_or_default()
}

impl AdminService {
    pub(super) fn mask_shards(&self, actor: &Actor, shards: &mut [ShardStatus]) {
        let view = Guard::new(&self.host, actor).view(self.host.map());
        for shard in shards {
            view.mask(&mut shard.start);
            view.mask(&mut shard.end);
        }
    }

    pub(super) fn mask_alarms(&self, actor: &Actor, alarms: &mut [Alarm]) {
        let view = Guard::new(&self.host, actor).view(self.host.map());
        for shard in alarms.iter_mut().filter_map(|alarm| alarm.shard.as_mut()) {
            view.mask(&mut shard.start);
            view.mask(&mut shard.end);
        }
    }
}
