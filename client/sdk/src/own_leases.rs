//! The [`Lease`]s of one client, by id. A write that names one by its id alone has it granted on the key's shard
//! first, so the application need not know where shards end.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};

use crate::lease::{Grants, Lease};
use crate::proto::action::Act;
use crate::{Client, MutationError};

#[derive(Debug, Clone, Default)]
pub(crate) struct OwnLeases(Arc<Mutex<BTreeMap<u64, Arc<Grants>>>>);

/// Lists a lease until it is dropped, so that no late write revives a revoked one.
#[derive(Debug)]
pub(crate) struct Registration(OwnLeases, u64);

impl OwnLeases {
    pub(crate) fn register(&self, id: u64, grants: &Arc<Grants>) -> Registration {
        self.by_id().insert(id, Arc::clone(grants));
        Registration(self.clone(), id)
    }

    fn by_id(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Grants>>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.by_id().remove(&self.1);
    }
}

impl Client {
    /// Grants each lease at its key, if it is one of this client's.
    pub(crate) async fn grant_own(&self, mut uses: Vec<(u64, Bytes)>) -> Result<(), MutationError> {
        // The future of a grant is large.
        uses.retain(|(id, _)| self.shared().leases.by_id().contains_key(id));
        let grants = Vec::from_iter(uses.into_iter().map(|(id, key)| self.grant_if_own(id, key)));
        try_join_all(grants).await.map(drop)
    }

    fn grant_if_own(&self, id: u64, key: Bytes) -> BoxFuture<'_, Result<(), MutationError>> {
        let grants = self.shared().leases.by_id().get(&id).cloned();
        Box::pin(async move {
            let Some(grants) = grants else { return Ok(()) };
            match Lease::sharing(self, id, grants).grant(&key).await {
                // The write itself was not sent.
                Err(
                    MutationError::UnknownOutcome { attempts, cause }
                    | MutationError::SessionExpired { attempts, cause },
                ) => Err(MutationError::Deadline { attempts, cause }),
                granted => granted,
            }
        })
    }
}

/// The lease that an action attaches a key to, and that key.
pub(crate) fn lease_use(act: &Act) -> Option<(u64, Bytes)> {
    match act {
        Act::Put(put) if put.lease != 0 => Some((put.lease, put.key.clone())),
        _ => None,
    }
}
