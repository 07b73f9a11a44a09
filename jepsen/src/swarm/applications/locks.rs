//! Locks: mutual exclusion, rising tokens and fenced writes.
//!
//! In each round all clients race for one lock. A holder increments a counter under its fence, often in another
//! shard. Some holders stall and never renew. A holder may lose its lock unawares, so exclusion in real time is
//! required only during the first TTL. After that the counter shows the order of the holders.

use std::time::Duration;

use anyhow::{anyhow, ensure};
use client::{Action, Client, Compare, KeyRange, LockError, Transaction};
use futures_util::future::join_all;

use super::run::{PLACES, Run, earliest_end};

const CLIENTS: usize = 3;
pub(super) const TTL: Duration = Duration::from_millis(1_500);
pub(super) const WAIT: Duration = Duration::from_secs(3);
const STALL_MS_MAX: usize = 3_000;

/// One acquisition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    token: u64,
    requested: Duration,
    acquired: Duration,
    /// Until its release was sent, or its lease could end. May precede `acquired`.
    certain_until: Duration,
    write: Fenced,
}

impl Hold {
    /// An acquisition by the client of another language, which may give the lock up after half of its TTL.
    pub(super) fn in_driver(token: u64, requested: Duration, acquired: Duration) -> Self {
        Self {
            token,
            requested,
            acquired,
            certain_until: acquired.min(requested + TTL / 2),
            write: Fenced::Unknown,
        }
    }

    /// A write has passed the fence, so the lock was still held when it was `sent`.
    pub(super) fn note_write(&mut self, sent: Duration, counter: i64) {
        self.certain_until = sent;
        self.write = Fenced::Applied(Some(counter));
    }
}

#[derive(Clone, Copy, Debug)]
enum Fenced {
    /// With the counter's new value, unless a retry lost it.
    Applied(Option<i64>),
    RefusedAt(Duration),
    Unknown,
}

pub(in crate::swarm) async fn work(run: &Run<'_>) {
    let Some(clients) = run.connect::<CLIENTS>().await else {
        return;
    };
    let mut holds = PLACES.map(|_| Vec::new());
    while run.is_on() {
        let place = run.below(PLACES.len());
        let round = join_all(clients.iter().map(|client| hold(run, client, place))).await;
        holds[place].extend(round.into_iter().flatten());
        run.pause(200).await;
    }
    for (place, holds) in holds.iter().enumerate() {
        let name = run.key(place, "lock");
        run.report(&name, check(holds));
        run.settle(&name, async || {
            let left = clients[0].count(KeyRange::prefix(name.clone())).await?;
            ensure!(left == 0, "{left} keys of holders or waiters remain");
            Ok(())
        })
        .await;
    }
}

async fn hold(run: &Run<'_>, client: &Client, place: usize) -> Option<Hold> {
    let (name, requested) = (run.key(place, "lock"), run.now());
    let lock = client.lock(name.clone()).with_ttl(TTL);
    let (token, guard) = if run.below(10) == 0 {
        (lock.claim(None, Some(WAIT)).await.ok()??, None)
    } else {
        let guard = lock.try_acquire(WAIT).await.ok()??;
        (guard.token(), Some(guard))
    };
    let acquired = run.now();
    run.count();
    run.pause(if guard.is_some() { 100 } else { STALL_MS_MAX }).await;
    let write = increment(run, client, place, token).await;
    let mut certain_until = earliest_end(requested, TTL);
    if let Some(guard) = guard {
        certain_until = certain_until.min(run.now());
        let released = guard.release().await;
        if released == Err(LockError::NotHeld) && run.now() < earliest_end(requested, TTL) {
            run.report(
                &name,
                Err(anyhow!(
                    "the release of token {token} reported a loss within its TTL"
                )),
            );
        }
        if matches!(released, Ok(()) | Err(LockError::NotHeld))
            && let Fenced::Applied(_) = increment(run, client, place, token).await
        {
            run.report(
                &name,
                Err(anyhow!("token {token} passed the fence after its release")),
            );
        }
    }
    Some(Hold {
        token,
        requested,
        acquired,
        certain_until,
        write,
    })
}

async fn increment(run: &Run<'_>, client: &Client, place: usize, token: u64) -> Fenced {
    let write = Transaction::new()
        .when(Compare::holds_lock(run.key(place, "lock"), token))
        .then(Action::add(run.key(0, format!("counter-{place}")), 1));
    match Box::pin(client.transact(write)).await {
        Ok(done) if done.succeeded => Fenced::Applied(done.results.and_then(|all| all.first()?.number())),
        Ok(_) => Fenced::RefusedAt(run.now()),
        Err(_) => Fenced::Unknown,
    }
}

pub(super) fn check(holds: &[Hold]) -> anyhow::Result<()> {
    let mut holds = holds.to_vec();
    holds.sort_by_key(|hold| hold.token);
    for (index, a) in holds.iter().enumerate() {
        if let Fenced::RefusedAt(at) = a.write {
            ensure!(
                at >= earliest_end(a.requested, TTL),
                "the fence refused the holder: {a:?}"
            );
        }
        for b in &holds[index + 1..] {
            ensure!(a.token != b.token, "a token was given twice: {a:?} and {b:?}");
            ensure!(
                a.certain_until <= b.acquired,
                "holders overlap, or tokens fall: {a:?} and {b:?}"
            );
            if let (Fenced::Applied(Some(first)), Fenced::Applied(Some(second))) = (a.write, b.write) {
                ensure!(
                    first < second,
                    "a former holder passed the fence: {a:?} after {b:?}"
                );
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(token: u64, times_ms: [u64; 3], write: Fenced) -> Hold {
        let [requested, acquired, certain_until] = times_ms.map(Duration::from_millis);
        Hold {
            token,
            requested,
            acquired,
            certain_until,
            write,
        }
    }

    #[test]
    fn holders_follow_each_other_in_the_order_of_their_tokens() {
        let wrote = |count| Fenced::Applied(Some(count));
        let refused = |ms| Fenced::RefusedAt(Duration::from_millis(ms));
        let one = held(5, [2_000, 2_010, 2_050], wrote(2));
        for (other, is_ok, case) in [
            (held(6, [2_000, 2_060, 2_090], wrote(3)), true, "a waiter"),
            (
                held(4, [0, 2_020, 1_410], refused(2_030)),
                true,
                "expired before the reply",
            ),
            (
                held(4, [0, 10, 1_410], wrote(3)),
                false,
                "a write after the expiry",
            ),
            (held(4, [0, 10, 30], refused(30)), false, "lost early"),
            (held(6, [2_000, 2_040, 2_090], wrote(3)), false, "two holders"),
            (
                held(5, [3_000, 3_010, 3_050], Fenced::Unknown),
                false,
                "the same token",
            ),
            (
                held(4, [3_000, 3_010, 3_050], Fenced::Unknown),
                false,
                "a lower token",
            ),
        ] {
            assert_eq!(check(&[one, other]).is_ok(), is_ok, "{case}");
        }
    }
}
