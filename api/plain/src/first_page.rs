//! Concurrent reads, of which a response takes as many as fit, in their order.
//!
//! Results that overtake an earlier one have to wait for it. Those that the response cannot take any more are dropped at
//! once, so a call holds little more than one response.

use std::collections::BTreeMap;

use client::grpc::{MESSAGE_BYTES_MAX, PageBudget};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use prost::Message;

/// Fails only if a read does whose result would have been next.
pub(crate) async fn first_page<T: Message, E>(
    reads: Vec<impl Future<Output = Result<T, E>>>,
) -> Result<Vec<T>, E> {
    let (mut end, mut held, mut held_bytes) = (reads.len(), BTreeMap::new(), 0);
    let mut running = FuturesUnordered::new();
    for (index, read) in reads.into_iter().enumerate() {
        running.push(read.map(move |result| (index, result)));
    }
    let (mut page, mut budget) = (Vec::new(), PageBudget::default());
    while page.len() < end
        && let Some((index, result)) = running.next().await
    {
        if index < end {
            let bytes = result.as_ref().map_or(0, T::encoded_len);
            held_bytes += bytes;
            held.insert(index, (result, bytes));
        }
        while let Some((result, _)) = held.remove(&page.len()) {
            match result? {
                next if budget.admit(&next) => page.push(next),
                _ => return Ok(page),
            }
        }
        while held_bytes > MESSAGE_BYTES_MAX
            && let Some((index, (_, bytes))) = held.pop_last()
        {
            (end, held_bytes) = (index, held_bytes - bytes);
        }
    }
    Ok(page)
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
            Ok::<_, !>(Bytes::from_owner(Arc::clone(&value)))
        };
        let page = first_page((0..128).map(read).collect()).await.unwrap();
        assert!((2..16).contains(&page.len()), "{}", page.len());
    }

    #[tokio::test(start_paused = true)]
    async fn small_results_keep_their_order_and_the_first_failure_counts() {
        let reads = |failing_from: u64| {
            Vec::from_iter((0..5).map(move |index| async move {
                tokio::time::sleep(Duration::from_secs(5 - index)).await;
                if index < failing_from {
                    Ok(index)
                } else {
                    Err(index)
                }
            }))
        };
        assert_eq!(first_page(reads(5)).await, Ok(vec![0, 1, 2, 3, 4]));
        assert_eq!(first_page(reads(2)).await, Err(2));
    }
}
