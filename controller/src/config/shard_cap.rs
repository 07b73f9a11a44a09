//! The cap on shards, which follows from the hosts unless it is set.

use placement::{Placement, SHARDS_MAX};

use super::ShardsConfig;

/// The replicas that a host counts for, whatever its capacity.
const REPLICAS_MIN: u64 = 2_048;
const REPLICAS_MAX: u64 = 4_096;

impl ShardsConfig {
    /// The number of shards at which automatic splits stop.
    pub fn shards_max(&self, state: &Placement) -> u64 {
        let hosts = state.hosts().values().filter(|host| host.stays());
        let capacities = Vec::from_iter(hosts.map(|host| host.capacity_bytes));
        match self.count_max {
            0 => shards_for(
                &capacities,
                self.lowest_bytes_max(),
                state.rules().replication_factor,
            ),
            set => set,
        }
    }
}

/// Enough shards to fill the hosts when each has just been split.
fn shards_for(capacities: &[u64], shard_bytes_max: u64, replication_factor: u32) -> u64 {
    let replicas = |bytes: &u64| {
        bytes
            .checked_div(shard_bytes_max / 2)
            .unwrap_or(0)
            .clamp(REPLICAS_MIN, REPLICAS_MAX)
    };
    let shards = capacities.iter().map(replicas).sum::<u64>() / u64::from(replication_factor.max(1));
    shards.clamp(REPLICAS_MIN, SHARDS_MAX as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cap_grows_with_the_hosts_and_their_disks() {
        let cap = |(hosts, gib): (usize, u64)| shards_for(&vec![gib << 30; hosts], 512 << 20, 3);
        assert_eq!(
            [(1, 100), (9, 100), (3, 750), (100, 100)].map(cap),
            [2_048, 6_144, 3_000, 16_384]
        );
    }
}
