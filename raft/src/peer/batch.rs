//! Collecting the messages of many groups for one write to a socket.

use tokio::sync::mpsc;

/// Messages taken off a queue at a time.
const BATCH_MAX: usize = 1024;

/// Waits for a message, and takes it with all that runnable tasks add. Returns `false` once the queue is closed.
pub(super) async fn collect<T>(queue: &mut mpsc::Receiver<T>, batch: &mut Vec<T>) -> bool {
    if queue.recv_many(batch, BATCH_MAX).await == 0 {
        return false;
    }
    // tokio runs a woken task right after its waker, so each message would get a system call of its own.
    tokio::task::yield_now().await;
    let room = BATCH_MAX - batch.len();
    batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(room));
    true
}
