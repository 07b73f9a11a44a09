//! The stage of a follower that reads its chain back, so that damage is found before a restore needs the chain.

use std::time::Duration;

use godwit_bucket::{Repository, RepositoryError};
use tokio::time::sleep;

use super::pipeline::Follower;

/// Between two objects, which limits the rate of requests.
const OBJECT_PAUSE: Duration = Duration::from_millis(10);
/// Between two passes, as a multiple of `--every` or of what a pass takes at its rate, whichever is longer.
const PASS_PAUSE: u32 = 10;

impl Follower<'_> {
    pub(crate) async fn read_back(&self) -> ! {
        loop {
            let mut cost = Duration::ZERO;
            if let Some(head) = self.head.get() {
                match Box::pin(self.read_chain_back(head, &mut cost)).await {
                    // The objects of an earlier chain may have been pruned.
                    Err(_) if self.head.get() != Some(head) => {}
                    Err(error) if error.is_damage() => self.end_chain(&error),
                    Err(error) => self.warn("the chain was not read back", &error),
                    Ok(()) => {}
                }
            }
            sleep(cost.max(self.job.every).saturating_mul(PASS_PAUSE)).await;
        }
    }

    async fn read_chain_back(&self, head: u64, cost: &mut Duration) -> Result<(), RepositoryError> {
        let catalog = self.repository.catalog().await?;
        if catalog.last_number() < head {
            return Ok(());
        }
        let objects = self
            .repository
            .check_chain(&catalog, catalog.last_number(), &mut |_, _| ())
            .await?;
        for (point, stored) in objects {
            if self.head.get() != Some(head) {
                break;
            }
            self.repository.read_back(&point, stored).await?;
            *cost += Repository::read_back_time(stored.bytes) + OBJECT_PAUSE;
            sleep(OBJECT_PAUSE).await;
        }
        Ok(())
    }
}
