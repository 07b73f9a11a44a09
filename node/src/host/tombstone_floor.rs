//! Pruning the list of destroyed replicas.
//!
//! Replica ids only grow. While no migration runs, an id that was issued and is in no shard can never be needed
//! again. So a floor and the ids that are live below it replace all older tombstones.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::host::Orders;

/// Every replica id below `below` counts as destroyed, except the spared ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Floor {
    below: u64,
    spared: BTreeSet<u64>,
}

impl Floor {
    fn covers(&self, replica: u64) -> bool {
        replica < self.below && !self.spared.contains(&replica)
    }
}

impl Orders {
    pub(crate) fn is_destroyed(&self, replica: u64) -> bool {
        self.tombstones.contains(&replica) || self.floor.covers(replica)
    }

    pub(crate) fn prune(&mut self, below: u64, mut spared: BTreeSet<u64>) {
        if below >= self.floor.below {
            spared.retain(|replica| !self.floor.covers(*replica));
            self.floor = Floor { below, spared };
            self.tombstones.retain(|replica| !self.floor.covers(*replica));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pruning_revives_nothing_and_spares_the_living() {
        let mut orders = Orders {
            tombstones: [1, 2, 4, 7].into(),
            ..Orders::default()
        };
        let living = |orders: &Orders| Vec::from_iter((1..9).filter(|id| !orders.is_destroyed(*id)));
        orders.prune(6, [3, 4].into());
        assert_eq!(orders.tombstones, [4, 7].into());
        assert_eq!(living(&orders), [3, 6, 8]);
        // Delayed requests.
        orders.prune(2, [1].into());
        orders.prune(6, [2, 3, 4].into());
        assert_eq!(living(&orders), [3, 6, 8]);
    }
}
