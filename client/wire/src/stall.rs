//! Timeouts that follow progress, for I/O whose bytes a library hides: handshakes and gRPC replies.
//!
//! Such a future is woken when something arrives for it, so each wake-up restarts the timer. A future that retries
//! or polls on a timer of its own would never time out, and must not be passed here.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::time::{error::Elapsed, timeout};

/// Like [`timeout`], but `limit` applies to each pause of `io`.
pub async fn stall_timeout<F: Future>(limit: Duration, io: F) -> Result<F::Output, Elapsed> {
    let outcome = unless_stalled(|| timeout(limit, pending::<!>()), io).await;
    outcome.map_err(|Err(elapsed)| elapsed)
}

/// Runs `io` until a timer ends. A new one is started whenever `io` has made progress without finishing.
pub async fn unless_stalled<F: Future, T: Future>(
    mut start_timer: impl FnMut() -> T,
    io: F,
) -> Result<F::Output, T::Output> {
    let (mut io, mut timer) = (Box::pin(io), pin!(start_timer()));
    let was_woken = Arc::new(AtomicBool::new(false));
    poll_fn(|cx| {
        let has_progressed = was_woken.swap(false, SeqCst);
        let waker = Waker::from(Arc::new(Recording {
            was_woken: was_woken.clone(),
            task: cx.waker().clone(),
        }));
        if let Poll::Ready(output) = io.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Poll::Ready(Ok(output));
        }
        if has_progressed {
            timer.set(start_timer());
        }
        timer.as_mut().poll(cx).map(Err)
    })
    .await
}

/// Runs `io` to its end, and calls `report` whenever it has made progress without finishing.
pub async fn with_progress<F: Future>(mut report: impl FnMut(), io: F) -> F::Output {
    let mut has_begun = false;
    let endless = || {
        if std::mem::replace(&mut has_begun, true) {
            report();
        }
        pending::<!>()
    };
    let Ok(output) = unless_stalled(endless, io).await;
    output
}

/// Separates the wake-ups of one future from the others of its task.
struct Recording {
    was_woken: Arc<AtomicBool>,
    task: Waker,
}

impl Wake for Recording {
    fn wake(self: Arc<Self>) {
        self.was_woken.store(true, SeqCst);
        self.task.wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_limit_runs_from_the_last_byte_whatever_else_the_task_does() {
        let ((mut near, mut far), second) = (duplex(64), Duration::from_secs(1));
        let began = Instant::now();
        let reading = async {
            assert!(stall_timeout(2 * second, near.read_u64()).await.is_err());
            assert_eq!(began.elapsed(), 7 * second);
        };
        let writing = async {
            for byte in 0..20 {
                sleep(second).await;
                if byte < 5 {
                    far.write_u8(byte).await.unwrap();
                }
            }
        };
        tokio::join!(reading, writing);
    }
}
