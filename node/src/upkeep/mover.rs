//! Runs the queued moves at a bounded rate. Each is an ordinary transaction, so a host may stop at any point.

use std::time::Duration;

use client::Client;
use client::entity::Moved;
use tokio::time::{sleep, timeout};

use crate::host::Host;
use crate::host::entities::{MOVER_USER, Move, MoveQueue, Notice};

/// At most 200 moves a second.
const ROUND_PAUSE: Duration = Duration::from_millis(50);
const MOVES_PER_ROUND: usize = 10;
const MOVE_DEADLINE: Duration = Duration::from_secs(10);
/// An idle client would keep its connections and follow the shard map.
const CLIENT_IDLE_MAX: Duration = Duration::from_secs(60);

/// Moves entities for as long as the host runs.
pub(crate) async fn move_entities(host: Host) {
    let queue = MoveQueue(&host);
    loop {
        if queue.is_empty() {
            queue.added().await;
        }
        match host.connect_client_as(raft::Usage::Moves, MOVE_DEADLINE).await {
            Ok(client) => move_until_idle(&host, &client.with_user(MOVER_USER)).await,
            Err(error) => {
                tracing::warn!(%error, "cannot move entities");
                sleep(MOVE_DEADLINE).await;
            }
        }
    }
}

async fn move_until_idle(host: &Host, client: &Client) {
    let queue = MoveQueue(host);
    while !queue.is_empty() || timeout(CLIENT_IDLE_MAX, queue.added()).await.is_ok() {
        queue.start(MOVES_PER_ROUND, |next, notice| {
            host.spawn(move_entity(host.clone(), client.clone(), next, notice))
        });
        sleep(ROUND_PAUSE).await;
    }
}

async fn move_entity(host: Host, client: Client, next: Move, notice: Notice) {
    let moving = async {
        client
            .entity(&next.collection, &next.id)?
            .move_between(next.from, next.to)
            .await
    };
    let outcome = moving.await;
    tracing::debug!(?next, ?outcome, "tried to move an entity");
    if outcome == Ok(Moved::Done) {
        MoveQueue(&host).notify_region(&next, &notice);
    }
    MoveQueue(&host).finish(&next, outcome);
}
