//! Renewal of prepared parts, so that hosts do not take a slow commit for an abandoned one.
//!
//! Every request for a sign of life lists the commits in progress. A lost renewal costs a retry, never an outcome.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;

use crate::cluster::Cluster;
use crate::proto::TxnId;

/// A quarter of the time for which a home keeps a part.
const INTERVAL: Duration = Duration::from_millis(500);
/// Followers recover parts much later, so the first rounds go to the homes alone.
const HOME_ROUNDS: u32 = 6;

/// A client's commits in progress, as `ClientFrame.committing` names them.
#[derive(Default)]
pub(crate) struct Committing(Mutex<BTreeSet<u64>>);

impl Committing {
    pub(crate) fn list(&self) -> Vec<u64> {
        self.lock().iter().copied().collect()
    }

    pub(crate) fn remove(&self, id: &TxnId) {
        self.lock().remove(&name(id));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// Lists a commit until it is dropped.
pub(super) struct Renewal<'a> {
    cluster: &'a Cluster,
    id: &'a TxnId,
    /// One of each part.
    keys: Vec<Bytes>,
    rounds: u32,
}

impl<'a> Renewal<'a> {
    pub(super) fn begin(cluster: &'a Cluster, id: &'a TxnId, keys: Vec<Bytes>) -> Self {
        if !keys.is_empty() {
            cluster.shared.committing.lock().insert(name(id));
        }
        Self {
            cluster,
            id,
            keys,
            rounds: 0,
        }
    }

    /// Renews the parts while a phase of the commit runs.
    pub(super) async fn during<T>(&mut self, phase: impl Future<Output = T>) -> T {
        let mut phase = Box::pin(phase);
        loop {
            tokio::select! {
                biased;
                outcome = &mut phase => return outcome,
                () = self.cluster.shared.config.clock.sleep(INTERVAL) => self.renew(),
            }
        }
    }

    fn renew(&mut self) {
        self.rounds += 1;
        let table = self.cluster.routes.table();
        let hosts = self.keys.iter().map(|key| table.shard_of(key)).flat_map(|shard| {
            let replicas = shard.replicas.iter().filter(|_| self.rounds > HOME_ROUNDS);
            shard.home.iter().chain(replicas)
        });
        for address in BTreeSet::from_iter(hosts) {
            if let Ok(link) = self.cluster.pool.link(address) {
                link.ask();
            }
        }
    }
}

impl Drop for Renewal<'_> {
    fn drop(&mut self) {
        self.cluster.shared.committing.remove(self.id);
    }
}

fn name(id: &TxnId) -> u64 {
    id.nonce.first_chunk().copied().map_or(0, u64::from_be_bytes)
}
