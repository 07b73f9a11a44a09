//! The moves that repair, drains and balance still need. Only the next few of them are ever proposed.

use crate::{Origin, Placement, Readings, ShardId};

/// A number of moves, and what they copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Moves of replicas; for balance also those of homes.
    pub moves: u64,
    /// The bytes that they copy.
    pub bytes: u64,
}

impl Work {
    pub(crate) fn add(&mut self, moves: usize, bytes_each: u64) {
        self.moves += moves as u64;
        self.bytes = self.bytes.saturating_add(bytes_each.saturating_mul(moves as u64));
    }
}

/// What is left by origin, moves in progress included. `balance` is the planner's estimate of those not yet proposed.
pub fn backlog(state: &Placement, readings: &Readings, mut balance: Work) -> [(Origin, Work); 3] {
    let bytes = |shard: ShardId| readings.shard_bytes.get(&shard).copied().unwrap_or(0);
    let (mut repair, mut drain) = (Work::default(), Work::default());
    let hosts = state.hosts().values().filter(|host| host.stays()).count();
    for shard in state.data_shards() {
        let sound = || {
            shard
                .voters()
                .filter(|(_, host)| !state.host_is_lost(*host) && !shard.is_missing_on(*host))
        };
        // A cluster that has never had enough hosts has nothing to repair.
        let wanted = (state.voters_wanted(shard) as usize).min(hosts.max(shard.voter_count()));
        repair.add(wanted.saturating_sub(sound().count()), bytes(shard.id));
        drain.add(
            sound().filter(|(_, host)| state.gives_away(*host)).count(),
            bytes(shard.id),
        );
        drain.add(
            shard
                .standbys()
                .filter(|(_, host)| state.gives_away(*host))
                .count(),
            0,
        );
    }
    for active in state
        .active_migrations()
        .filter(|m| m.origin == Origin::Balance && m.dst.is_some())
    {
        balance.add(
            1,
            if active.kind.copies() {
                bytes(active.shard)
            } else {
                0
            },
        );
    }
    [
        (Origin::Repair, repair),
        (Origin::Drain, drain),
        (Origin::Balance, balance),
    ]
}
