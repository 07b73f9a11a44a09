//! Runs the queued moves at a bounded rate. Each is an ordinary transaction, so a host may stop at any point.

use std::time::Duration;

use client::Client;
use client::entity::Moved;
use client::entity::layout::slot_prefix;
use placement::HostId;
use tokio::time::{sleep, timeout};

use super::table::Move;
use crate::host::Host;

/// Marks the mover's own requests, which are not counted as accesses.
pub(in crate::host) const MOVER_USER: &str = "godwit-mover";
/// At most 200 moves a second.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
const MOVES_PER_ROUND: usize = 10;
const MOVE_DEADLINE: Duration = Duration::from_secs(10);
/// An idle client would keep its connections and follow the shard map.
const CLIENT_IDLE_MAX: Duration = Duration::from_secs(60);

impl Host {
    /// Moves entities for as long as the host runs.
    pub(crate) async fn move_entities(self) {
        let queued = &self.shared.entities.queued;
        loop {
            if !self.has_queued_moves() {
                queued.notified().await;
            }
            match self.connect_client(MOVE_DEADLINE).await {
                Ok(client) => self.move_until_idle(&client.with_user(MOVER_USER)).await,
                Err(error) => {
                    tracing::warn!(%error, "cannot move entities");
                    sleep(MOVE_DEADLINE).await;
                }
            }
        }
    }

    fn has_queued_moves(&self) -> bool {
        self.tracker().table.has_queued()
    }

    async fn move_until_idle(&self, client: &Client) {
        let queued = &self.shared.entities.queued;
        while self.has_queued_moves() || timeout(CLIENT_IDLE_MAX, queued.notified()).await.is_ok() {
            let (map, mut notices) = (self.map(), std::mem::take(&mut self.tracker().table.proofs));
            let due = std::iter::from_fn(|| self.tracker().table.start(self.uptime_ms()));
            for (next, notice) in due.take(MOVES_PER_ROUND) {
                // It arrives before the entity, whose move takes several round trips.
                let target =
                    map.shard_of(&[&slot_prefix(&next.collection, next.to), next.id.as_bytes()].concat());
                notices.extend(target.map(|shard| (HostId(shard.home), notice)));
                self.spawn(self.clone().move_entity(client.clone(), next));
            }
            super::exchange::send(self, notices);
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn move_entity(self, client: Client, next: Move) {
        let moving = async {
            client
                .entity(&next.collection, &next.id)?
                .move_between(next.from, next.to)
                .await
        };
        let outcome = moving.await;
        tracing::debug!(?next, ?outcome, "tried to move an entity");
        let mut tracker = self.tracker();
        if let Some(usage) = tracker
            .usage
            .iter_mut()
            .find(|usage| usage.name == next.collection)
        {
            match outcome {
                Ok(Moved::Done) => usage.moves += 1,
                Ok(Moved::Pinned) => usage.pinned += 1,
                Ok(Moved::TooLarge) => usage.too_large += 1,
                Ok(Moved::AlreadyThere | Moved::Absent) => {}
                Err(_) => usage.failed += 1,
            }
        }
        tracker.table.finish(&next, outcome.ok(), self.uptime_ms());
    }
}
