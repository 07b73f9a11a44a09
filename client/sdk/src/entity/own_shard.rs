//! The client's part in the move of an entity that keeps its keys, and whose shard moves instead.
//!
//! The move is a transaction that writes the region into the locator, so it is ordered with copies, pins and deletions.
//! The cluster follows the locators of the entities for which a shard is reserved.

use std::time::Duration;

use tonic::Code;

use super::Entity;
use super::layout::Locator;
use crate::error::{End, Failure};
use crate::proto::ReserveShardRequest;
use crate::proto::kv_client::KvClient;
use crate::retry::Backoff;
use crate::seam::within;
use crate::setback::Refusal;
use crate::transport::describe;
use crate::txn::Deadline;

const POLL_PAUSE: Duration = Duration::from_millis(250);

impl Entity {
    /// Ends as uncopyable if the cluster has no shard to spare. Repeating it does no harm.
    pub(super) async fn reserve_shard(&self, deadline: &Deadline, slot: u32) -> Result<(), Failure> {
        let (cluster, config) = (&self.client.cluster, self.client.config());
        let request = ReserveShardRequest {
            collection: self.collection().to_owned(),
            id: self.id().to_owned(),
            slot,
        };
        // The nearest first, since a region that is lost would use up the deadline.
        let (zone, mut hosts) = (
            self.client.shared().origin.borrow().clone(),
            cluster.routes.table().listed_hosts.clone(),
        );
        hosts.sort_by_key(|host| host.zone != zone);
        let (mut backoff, mut attempts) = (Backoff::new(self.client.shared()), 0);
        let mut cause = "no host has answered".to_owned();
        while !deadline.left().is_zero() && !hosts.is_empty() {
            let address = &hosts[attempts as usize % hosts.len()].address;
            attempts += 1;
            if let Ok(link) = cluster.pool.link(address) {
                let mut host = KvClient::new(link.channel());
                let limit = deadline.left().min(2 * config.retry.attempt_timeout);
                match within(
                    &config.clock,
                    limit,
                    Box::pin(host.reserve_shard(request.clone())),
                )
                .await
                {
                    Ok(Ok(reply)) if reply.get_ref().refused.is_empty() => return Ok(()),
                    Ok(Ok(reply)) => {
                        return Err(Failure {
                            end: End::Uncopyable,
                            attempts,
                            cause: reply.into_inner().refused,
                        });
                    }
                    Ok(Err(status)) => match status.code() {
                        Code::PermissionDenied | Code::Unauthenticated => {
                            return Err(Failure::refused(Refusal::Denied, status.message()));
                        }
                        _ => cause = format!("{address}: {}", describe(&status)),
                    },
                    Err(_) => {}
                }
            }
            deadline.sleep(backoff.next().min(deadline.left())).await;
        }
        Err(Failure {
            end: End::Deadline,
            attempts,
            cause: format!("no shard was reserved for the entity: {cause}"),
        })
    }

    /// Has the cluster look at a committed locator, and waits for the shard until the deadline. No failure undoes the move.
    pub(super) async fn await_shard(&self, deadline: &Deadline, listed: Locator) {
        // Whether the shard is on its way; `None` until the cluster knows where to.
        let progress = || {
            let route = self.client.cluster.directory.find(self.collection())?;
            let own = route.own_shard(self.id())?;
            (own.slot == listed.slot && own.region_slot == listed.region_slot()).then_some(own.on_its_way)
        };
        if progress().is_none() && self.reserve_shard(deadline, listed.slot).await.is_err() {
            return;
        }
        while progress() != Some(false) && deadline.left() > POLL_PAUSE {
            deadline.sleep(POLL_PAUSE).await;
            drop(deadline.caller().refresh_map().await);
        }
    }
}
