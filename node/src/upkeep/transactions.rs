//! Recovery of transactions whose clients did not finish them.
//!
//! Replicas register here while they hold a prepared part or a commit record, so the cost does not grow with
//! idle shards. What stays for too long is finished through the SDK, whose requests also wake hibernating
//! shards. Any replica may do that at any time: timers decide when somebody gives up, never the outcome.

use std::time::Duration;

use client::proto::{OpenTransaction, ShardRoute};
use client::{Client, KeyRange, proto};
use storage::shard::command::KeyRun;
use storage::shard::intents::{Intent, Stage, TxnId};

use crate::host::{Host, LocalShard};
use crate::machine::Timer;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// From a prepare, or from its latest renewal.
const PART_TIMEOUT: Duration = Duration::from_secs(2);
/// An older part is not renewed, so that no client can keep keys locked.
const RENEWABLE_FOR: Duration = Duration::from_secs(120);
/// Shorter, since finishing a committed transaction harms nobody.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// Followers step in later, in case the shard has no leader and nothing else wakes it.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(10);
const RECOVERY_DEADLINE: Duration = Duration::from_secs(5);
/// Each takes a future and a request, and one record can need one for every shard.
const RESOLVES_PER_POLL_MAX: usize = 512;

pub(crate) async fn recover_transactions(host: Host) {
    let mut client = None;
    let mut used_at = host.uptime();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let overdue = overdue_intents(&host);
        if overdue.is_empty() {
            // An idle client would keep its connections and follow the shard map.
            client = client.filter(|_| host.uptime() < used_at + FOLLOWER_TIMEOUT);
            continue;
        }
        used_at = host.uptime();
        if client.is_none() {
            let connected = host.connect_client(RECOVERY_DEADLINE).await;
            client = connected
                .inspect_err(|error| tracing::warn!(%error, "cannot recover transactions"))
                .ok();
        }
        let Some(client) = &client else { continue };
        for intent in overdue {
            host.spawn(recover_intent(host.clone(), client.clone(), intent));
        }
    }
}

/// The parts and records of the shards that are led here, the oldest first.
pub(crate) fn open_transactions(host: &Host) -> Vec<OpenTransaction> {
    let (map, now, mut open) = (host.map(), host.uptime(), Vec::new());
    for local in shards_with_intents(host)
        .into_iter()
        .filter(|local| local.group.is_leader())
    {
        for Intent { id, stage, spans } in local.store.intents() {
            let shards = host.transactions().shards();
            let timer = shards
                .get(&local.group.id())
                .and_then(|shard| shard.timers.get(&(stage, id.clone())));
            open.push(OpenTransaction {
                shard_id: local.group.id().0,
                anchor_shard_id: map.shard_of(&id.anchor).map_or(0, |route| route.shard_id),
                nonce: id.nonce,
                committed: stage == Stage::Committed,
                locks: if stage == Stage::Prepared {
                    spans.len() as u64
                } else {
                    0
                },
                age_ms: timer.map_or(0, |timer| now.saturating_sub(timer.seen_at).as_millis() as u64),
            });
        }
    }
    open.sort_by_key(|open| std::cmp::Reverse(open.age_ms));
    open
}

/// Unregisters the others. A replica registers after it has changed, so none is lost.
fn shards_with_intents(host: &Host) -> Vec<LocalShard> {
    let mut found = Vec::new();
    host.transactions().shards().retain(|shard, tracked| {
        let Some(local) = host.shard(*shard).filter(|local| local.store.has_intents()) else {
            tracked.changed.notify_waiters();
            return false;
        };
        found.push(local);
        true
    });
    found
}

fn overdue_intents(host: &Host) -> Vec<Intent> {
    let (now, mut overdue) = (host.uptime(), Vec::new());
    let (map, mut resolves) = (host.map(), 0);
    let renewed = host.transactions().take_renewed();
    for local in shards_with_intents(host) {
        let (intents, leads) = (
            local.store.intents(),
            local.group.is_leader() && !local.store.is_frozen(),
        );
        let mut shards = host.transactions().shards();
        let timers = &mut shards.entry(local.group.id()).or_default().timers;
        let before = std::mem::take(timers);
        for mut intent in intents {
            let key = (intent.stage, intent.id.clone());
            let mut timer = before.get(&key).copied().unwrap_or(Timer {
                seen_at: now,
                renewed_at: Some(now),
                busy_until: now,
            });
            let name = intent.id.nonce.first_chunk().copied().map(u64::from_be_bytes);
            if name.is_some_and(|name| renewed.contains(&name)) && now < timer.seen_at + RENEWABLE_FOR {
                timer.renewed_at = timer.renewed_at.and(Some(now));
            }
            let since = timer.renewed_at.filter(|_| intent.stage == Stage::Prepared);
            let timeout = match intent.stage {
                _ if !leads => FOLLOWER_TIMEOUT,
                Stage::Prepared => PART_TIMEOUT,
                Stage::Committed => RECORD_TIMEOUT,
            };
            let due = since.unwrap_or(timer.seen_at) + timeout;
            if now >= timer.busy_until.max(due) && resolves < RESOLVES_PER_POLL_MAX {
                timer.busy_until = now + RECOVERY_DEADLINE;
                intent.spans = shards_touched(&map.shards, &intent.spans);
                resolves += intent.spans.len();
                overdue.push(intent);
            }
            timers.insert(key, timer);
        }
    }
    overdue
}

async fn recover_intent(host: Host, client: Client, intent: Intent) {
    let TxnId {
        anchor,
        fence,
        nonce,
        owner,
    } = intent.id;
    let id = proto::TxnId {
        anchor,
        fence,
        nonce,
        owner,
    };
    let ranges = Vec::from_iter(intent.spans.into_iter().map(|span| KeyRange {
        start: span.start,
        end: span.end,
    }));
    let recovered = match (intent.stage, ranges.first().cloned()) {
        // A resolve covers its whole shard. What a split has taken is recovered there.
        (Stage::Prepared, Some(first)) => client.recover_part(id, first).await,
        // The host has no shard map yet.
        (_, None) => return,
        (Stage::Committed, Some(_)) => client.recover_record(id, ranges).await,
    };
    match recovered {
        Ok(()) => host.metrics().transactions.recoveries.inc(),
        Err(error) => tracing::debug!(%error, "an abandoned transaction is not recovered yet"),
    }
}

/// The range of each shard in which a span begins or has keys, once. An outdated map still covers the spans.
fn shards_touched(shards: &[ShardRoute], spans: &[KeyRun]) -> Vec<KeyRun> {
    let mut runs = Vec::from_iter(spans.iter().map(|span| {
        let after_first = shards.partition_point(|shard| shard.start <= span.start);
        let end = shards.partition_point(|shard| span.end.is_empty() || shard.start < span.end);
        (after_first.saturating_sub(1), end.max(after_first))
    }));
    runs.sort_unstable();
    let (mut touched, mut next) = (Vec::new(), 0);
    for (first, end) in runs {
        touched.extend((first.max(next)..end).map(|at| KeyRun::new(&shards[at].start, &shards[at].end)));
        next = next.max(end);
    }
    touched
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_two_spans_give_each_of_their_shards_once() {
        let run = |start: &'static str, end: &'static str| KeyRun::new(&start.into(), &end.into());
        let ranges = [run("", "b"), run("b", "d"), run("d", "")];
        let shards = ranges.clone().map(|KeyRun { start, end }| ShardRoute {
            start,
            end,
            ..Default::default()
        });
        let keys = ["", "a", "b", "c", "d", "e"];
        let all = keys.map(|start| keys.map(|end| run(start, end))).concat();
        for spans in all
            .iter()
            .flat_map(|a| all.iter().map(|b| [a.clone(), b.clone()]))
        {
            let mut expected = ranges.to_vec();
            expected.retain(|range| {
                spans
                    .iter()
                    .any(|span| range.overlaps(span) || range.contains(&span.start))
            });
            assert_eq!(shards_touched(&shards, &spans), expected, "{spans:?}");
            assert_eq!(shards_touched(&[], &spans), []);
        }
    }
}
