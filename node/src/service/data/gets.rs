//! Batching of ReadIndex gets across shards.
//!
//! Left to their shards' lanes, the gets of one frame take a task each, and end up in different rounds of
//! confirmation and so in different reply frames. Here they wait for the previous batch, enter their lanes together,
//! and are served by one task. This decides only when a get enters its lane: `reads` confirms and serves it as ever.

use std::sync::Arc;
use std::time::Duration;

use client::proto::request::Op;
use client::proto::{ReadMode, Request};
use futures_util::stream::{FuturesUnordered, StreamExt};
use placement::ShardId;

use super::admission::submit;
use super::claims;
use super::commit::TURNS_NEAR;
use super::lane::{Lane, Turn};
use super::queues::Lanes;
use super::reads::read_in_turn;
use super::spread::Part;
use crate::host::{Host, LocalShard};

/// How long a batch holds up the next. Shards that take longer continue in a task of their own.
const BATCH_WAIT: Duration = Duration::from_millis(1);
/// For Fibonacci hashing. The ids of the shards that a host leads often have a fixed stride.
const GOLDEN_RATIO: u64 = 0x9E37_79B9_7F4A_7C15;

/// One queue for each worker thread, so that gets can use every core.
#[derive(Clone)]
pub(super) struct GetQueues(Arc<[Arc<Lane<Part>>]>);

impl GetQueues {
    pub(super) fn new() -> Self {
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        Self((0..workers).map(|_| Arc::new(Lane::default())).collect())
    }

    /// Like [`submit`], which gets every part that has other requests.
    pub(super) fn submit(&self, host: &Host, part: Part) {
        if !part.requests.iter().all(|request| is_index_get(request)) {
            return submit(host, part);
        }
        let hash = (part.shard.0.wrapping_mul(GOLDEN_RATIO) >> 32) as usize;
        if let Some(turn) = self.0[hash % self.0.len()].push(part, 1) {
            host.spawn(serve_batches(host.clone(), turn));
        }
    }
}

fn is_index_get(request: &Request) -> bool {
    matches!(request.op, Some(Op::Get(_))) && request.read_mode() == ReadMode::Index && !request.in_snapshot
}

async fn serve_batches(host: Host, mut turn: Turn<Part>) {
    while let Some(mut parts) = turn.take(u64::MAX, |_| 0) {
        parts.sort_by_key(|part| part.shard);
        let (mut parts, shards) = (parts.into_iter(), FuturesUnordered::new());
        while let Some(shard) = parts.as_slice().first().map(|part| part.shard) {
            let count = parts.as_slice().partition_point(|part| part.shard == shard);
            if let Some((local, turn)) = enter_lane(&host, shard, parts.by_ref().take(count)) {
                shards.push(read_in_turn(host.clone(), local, turn));
            }
        }
        let mut served = shards.collect::<()>();
        if tokio::time::timeout(BATCH_WAIT, &mut served).await.is_err() {
            host.spawn(served);
        }
    }
}

/// Queues the gets of one shard, and returns the lane's turn if that was free. Gets that will be refused, or
/// confirmed from far away, leave the batch.
fn enter_lane(
    host: &Host,
    shard: ShardId,
    parts: impl Iterator<Item = Part>,
) -> Option<(LocalShard, Turn<Part>)> {
    let local = host
        .native_shard(shard)
        .filter(|local| local.group.is_leader() && Lanes::of(local).turns_max(host, shard) == TURNS_NEAR);
    let mut turn = None;
    for mut part in parts {
        match &local {
            Some(local) if part.requests.iter().all(|get| local.store.serves(get.r#gen)) => {
                claims::refuse_plain(host, local, &mut part);
                if !part.requests.is_empty() {
                    let free = Lanes::of(local).reads_by_index.push(part, TURNS_NEAR);
                    turn = turn.or(free);
                }
            }
            _ => submit(host, part),
        }
    }
    local.zip(turn)
}
