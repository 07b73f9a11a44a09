//! Whom the work of a shard's replica is charged to.

use std::sync::{Arc, OnceLock};

use godwit_budget::{Account, Budget};
use placement::ShardId;
use tokio::sync::watch;

use super::{NATIVE_TENANT, keyspace_tenant};
use crate::host::{Host, ShardMap};

/// The account of the holder of a shard's data. A keyspace's replica may start before the map names its keyspace.
pub struct ShardAccount {
    shard: ShardId,
    budget: Arc<Budget>,
    maps: watch::Receiver<Arc<ShardMap>>,
    keyspace: OnceLock<Account>,
    native: OnceLock<Account>,
}

impl ShardAccount {
    /// Opens no account until one is needed.
    pub fn new(host: &Host, shard: ShardId) -> Self {
        Self::over(host.budget().clone(), host.maps(), shard)
    }

    fn over(budget: Arc<Budget>, maps: watch::Receiver<Arc<ShardMap>>, shard: ShardId) -> Self {
        Self {
            shard,
            budget,
            maps,
            keyspace: OnceLock::new(),
            native: OnceLock::new(),
        }
    }

    /// The keyspace's once the map has named one, and else that of the native keys.
    pub fn current(&self) -> &Account {
        if let Some(account) = self.keyspace.get() {
            return account;
        }
        let map = self.maps.borrow();
        let tenant = map
            .keyspaces
            .get(&self.shard)
            .map(|it| keyspace_tenant(&it.settings.name));
        drop(map);
        match tenant {
            Some(tenant) => self.keyspace.get_or_init(|| self.budget.open(&tenant, None)),
            None => self.native.get_or_init(|| self.budget.open(NATIVE_TENANT, None)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::KeyspaceRoute;

    #[tokio::test]
    async fn a_keyspace_is_charged_once_the_map_names_it() {
        let (budget, maps) = (
            Budget::new(0, 0),
            watch::Sender::new(Arc::new(ShardMap::default())),
        );
        let account = ShardAccount::over(budget.clone(), maps.subscribe(), ShardId(3));
        account.current().pay(1).await;
        let keyspace = KeyspaceRoute {
            settings: placement::Keyspace::named("k.importing"),
            route: client::proto::ShardRoute::default(),
        };
        maps.send_replace(Arc::new(ShardMap {
            keyspaces: [(ShardId(3), keyspace)].into(),
            ..ShardMap::default()
        }));
        account.current().pay(2).await;
        let work = |tenant: &str| budget.open(tenant, None).work();
        assert_eq!((work(NATIVE_TENANT), work(&keyspace_tenant("k"))), (1, 2));
    }
}
