//! Concurrent reads, of which a response takes as many as fit, in their order.
//!
//! Results that overtake an earlier one have to wait for it. Those that the response cannot take any more are dropped at
//! once, so a call holds little more than one response.
//!
//! Each read has a reservation, which its result keeps. Only the first read waits for one, while the call
//! holds none: a call that waited beside its own results could wait for them.

use std::collections::BTreeMap;

use client::grpc::{MESSAGE_BYTES_MAX, PageBudget};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use godwit_budget::{Account, Exhausted, Reservation, Stage};
use prost::Message;

/// Why a page ends before a read.
enum Stop<E> {
    Failed(E),
    /// For a result of this size.
    NoRoom(usize),
}

/// Runs the first reads whose `estimates` have room, and at least one. `read` makes the one with an index,
/// and also returns the memory that its result takes. Fails only if a read does whose result would have been
/// next.
pub(crate) async fn first_with_room<
    T: Message,
    E: From<Exhausted>,
    F: Future<Output = Result<(T, usize), E>>,
>(
    account: &Account,
    estimates: &[usize],
    read: impl Fn(usize) -> F,
) -> Result<Vec<T>, E> {
    let Some(mut first_bytes) = estimates.first().copied() else {
        return Ok(Vec::new());
    };
    loop {
        let room = account.reserve(Stage::Response, first_bytes).await?;
        let mut reads = vec![within(room, read(0))];
        for (index, bytes) in estimates.iter().enumerate().skip(1) {
            match account.try_reserve(Stage::Response, *bytes) {
                Ok(room) => reads.push(within(room, read(index))),
                Err(Exhausted) => break,
            }
        }
        match first_page(reads).await {
            (_, Some(Stop::Failed(error))) => return Err(error),
            (page, Some(Stop::NoRoom(bytes))) if page.is_empty() => first_bytes = bytes,
            (page, _) => return Ok(page),
        }
    }
}

/// Fits the reservation to the result.
async fn within<T, E>(
    mut room: Reservation,
    read: impl Future<Output = Result<(T, usize), E>>,
) -> Result<(T, Reservation), Stop<E>> {
    let (result, bytes) = read.await.map_err(Stop::Failed)?;
    match bytes.saturating_sub(room.bytes()) {
        0 => room.resize(bytes),
        more => room.try_grow(more).map_err(|Exhausted| Stop::NoRoom(bytes))?,
    }
    Ok((result, room))
}

/// Keeps each result's guard for as long as it holds the result. Also returns the failure of the read that
/// was next.
async fn first_page<T: Message, G, E>(
    reads: Vec<impl Future<Output = Result<(T, G), E>>>,
) -> (Vec<T>, Option<E>) {
    let (mut end, mut held, mut held_bytes) = (reads.len(), BTreeMap::new(), 0);
    let mut running = FuturesUnordered::new();
    for (index, read) in reads.into_iter().enumerate() {
        running.push(read.map(move |result| (index, result)));
    }
    let (mut page, mut guards, mut budget) = (Vec::new(), Vec::new(), PageBudget::default());
    while page.len() < end
        && let Some((index, result)) = running.next().await
    {
        if index < end {
            let bytes = result.as_ref().map_or(0, |(result, _)| result.encoded_len());
            held_bytes += bytes;
            held.insert(index, (result, bytes));
        }
        while let Some((result, _)) = held.remove(&page.len()) {
            let (next, guard) = match result {
                Ok(found) => found,
                Err(error) => return (page, Some(error)),
            };
            if !budget.admit(&next) {
                return (page, None);
            }
            page.push(next);
            guards.push(guard);
        }
        while held_bytes > MESSAGE_BYTES_MAX
            && let Some((index, (_, bytes))) = held.pop_last()
        {
            (end, held_bytes) = (index, held_bytes - bytes);
        }
    }
    (page, None)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn results_that_cannot_fit_do_not_wait_for_a_slow_first_one() {
        let value: Arc<[u8]> = vec![0; MESSAGE_BYTES_MAX / 16].into();
        let read = async |index: u64| {
            tokio::time::sleep(Duration::from_secs(128 - index)).await;
            let held = Arc::strong_count(&value) - 1;
            assert!(held <= 16, "{held} results are held");
            Ok::<_, !>((Bytes::from_owner(Arc::clone(&value)), ()))
        };
        let (page, _) = first_page((0..128).map(read).collect()).await;
        assert!((2..16).contains(&page.len()), "{}", page.len());
    }

    #[tokio::test(start_paused = true)]
    async fn small_results_keep_their_order_and_the_first_failure_counts() {
        let reads = |failing_from: u64| {
            Vec::from_iter((0..5).map(move |index| async move {
                tokio::time::sleep(Duration::from_secs(5 - index)).await;
                if index < failing_from {
                    Ok((index, ()))
                } else {
                    Err(index)
                }
            }))
        };
        assert_eq!(first_page(reads(5)).await, (vec![0, 1, 2, 3, 4], None));
        assert_eq!(first_page(reads(2)).await, (vec![0, 1], Some(2)));
    }

    #[tokio::test(start_paused = true)]
    async fn results_are_charged_while_they_wait_and_those_without_room_are_left_out() {
        const MIB: usize = 1 << 20;
        let account = &godwit_budget::Budget::new(100 * MIB, usize::MAX).open("ann", None);
        let read = |index: usize| async move {
            if index == 0 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                assert!((4 * MIB..8 * MIB).contains(&account.held_bytes(Stage::Response)));
            }
            Ok::<_, Exhausted>((index as u64, 2 * MIB))
        };
        // The later results leave the first no room, so it runs again, with its size reserved.
        let page = first_with_room(account, &[64 << 10; 16], read).await.unwrap();
        assert!((1..4).contains(&page.len()), "{page:?}");
        assert!(page.iter().copied().eq(0..page.len() as u64), "{page:?}");
        assert_eq!(account.held_bytes(Stage::Response), 0);
    }
}
