//! A shard's queues on this host, which `admission` fills and `writes` and `reads` execute.

use std::sync::{Arc, Mutex};

use placement::ShardId;

use super::commit;
use super::contention::Contention;
use super::fresh::Freshness;
use super::lane::Lane;
use super::spread::Part;
use crate::host::{Extended, Host, LocalShard};

/// What waits for one shard.
#[derive(Default)]
pub(crate) struct Lanes {
    pub(super) mutations: Arc<Lane<Part>>,
    pub(super) reads_by_index: Arc<Lane<Part>>,
    pub(super) reads_by_lease: Arc<Lane<Part>>,
    pub(super) reads_by_rule: Arc<Lane<Part>>,
    pub(super) reads_anywhere: Arc<Lane<Part>>,
    pub(super) freshness: Freshness,
    pub(super) contention: Contention,
    /// A version of the map, and how many turns each lane has by it.
    turns: Mutex<Option<(u64, usize)>>,
}

impl Extended for LocalShard {
    type Extension = Lanes;
}

impl Lanes {
    pub(super) fn of(local: &LocalShard) -> &Self {
        local.queues.get_or_init(Box::default)
    }

    pub(super) fn turns_max(&self, host: &Host, shard: ShardId) -> usize {
        let (mut turns, version) = (crate::sync::lock(&self.turns), host.map().version);
        turns.take_if(|(known, _)| *known != version);
        let compute = || (version, commit::turns_max(host, shard));
        turns.get_or_insert_with(compute).1
    }
}

/// A replica that does not lead refuses at once: there is nothing to wait for.
pub(super) fn turns_at_home(host: &Host, local: &LocalShard) -> usize {
    match local.group.is_leader() {
        true => Lanes::of(local).turns_max(host, local.group.id()),
        false => usize::MAX,
    }
}
