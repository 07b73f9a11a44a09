//! The latest value of something, with one wait list.
//!
//! A waker stays registered until the next change, so polling an unchanged channel again takes no lock.

use std::future::poll_fn;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, Waker, ready};

use openraft_rt::watch::SendError;
use openraft_rt::{OptionalSend, OptionalSync, RecvError, Watch, WatchReceiver, WatchSender};
use tokio::task::coop;

/// The lowest bit of a version: all senders are gone.
const CLOSED: u64 = 1;
const VERSION_STEP: u64 = 2;

pub(crate) struct SmallWatch;
pub(crate) struct Sender<T>(Arc<Shared<T>>);

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
    waiting: Option<Registration>,
}

struct Registration {
    id: u64,
    /// The waker is in the wait list for as long as this is the channel's version.
    version: u64,
    waker: Waker,
}

struct Shared<T> {
    value: RwLock<T>,
    /// Changed only under the lock of `waiters`, which is emptied under the same lock.
    version: AtomicU64,
    waiters: Mutex<Waiters>,
    senders: AtomicUsize,
    receivers: AtomicUsize,
}

#[derive(Default)]
struct Waiters {
    next_id: u64,
    wakers: Vec<(u64, Waker)>,
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn waiters(&self) -> MutexGuard<'_, Waiters> {
        self.waiters.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Raises the version. The caller wakes the receivers once it holds no lock.
    fn advance(&self, step: u64) -> impl Iterator<Item = Waker> + use<T> {
        let mut waiters = self.waiters();
        self.version.fetch_add(step, SeqCst);
        std::mem::take(&mut waiters.wakers)
            .into_iter()
            .map(|(_, waker)| waker)
    }

    fn receiver(self: &Arc<Self>, seen: u64) -> Receiver<T> {
        self.receivers.fetch_add(1, SeqCst);
        Receiver {
            shared: self.clone(),
            seen,
            waiting: None,
        }
    }
}

impl Watch for SmallWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            waiters: Mutex::default(),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
        });
        let receiver = shared.receiver(0);
        (Sender(shared), receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<SmallWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(SeqCst) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        if !modify(&mut value) {
            return false;
        }
        let wakers = self.0.advance(VERSION_STEP);
        drop(value);
        wakers.for_each(Waker::wake);
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.0.receiver(self.0.version.load(SeqCst))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.senders.fetch_add(1, SeqCst);
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, SeqCst) == 1 {
            self.0.advance(CLOSED).for_each(Waker::wake);
        }
    }
}

impl<T> Receiver<T> {
    fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        if self.shared.version.load(SeqCst) == self.seen && self.register(cx.waker()) {
            return Poll::Pending;
        }
        ready!(coop::poll_proceed(cx)).made_progress();
        let version = self.shared.version.load(SeqCst) & !CLOSED;
        let has_changed = std::mem::replace(&mut self.seen, version) != version;
        Poll::Ready(if has_changed { Ok(()) } else { Err(RecvError(())) })
    }

    /// Returns `false` if the version has changed meanwhile.
    fn register(&mut self, waker: &Waker) -> bool {
        let version = self.seen;
        let current = self.waiting.as_ref().filter(|known| known.version == version);
        if current.is_some_and(|known| known.waker.will_wake(waker)) {
            return true;
        }
        self.unregister();
        let mut waiters = self.shared.waiters();
        if self.shared.version.load(SeqCst) != version {
            return false;
        }
        waiters.next_id += 1;
        let id = waiters.next_id;
        waiters.wakers.push((id, waker.clone()));
        self.waiting = Some(Registration {
            id,
            version,
            waker: waker.clone(),
        });
        true
    }

    fn unregister(&mut self) {
        if let Some(known) = self.waiting.take()
            && known.version == self.shared.version.load(SeqCst)
        {
            self.shared.waiters().wakers.retain(|(id, _)| *id != known.id);
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<SmallWatch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|cx| self.poll_changed(cx))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.version.load(SeqCst) & !CLOSED;
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.receiver(self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.unregister();
        self.shared.receivers.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wakeup_is_lost_between_threads() {
        let ((ping, mut pinged), (pong, mut ponged)) = (SmallWatch::channel(0), SmallWatch::channel(0));
        let echo = tokio::spawn(async move {
            while pinged.changed().await.is_ok() {
                pong.send(*pinged.borrow_watched()).expect("a receiver");
            }
        });
        for number in 1..20_000 {
            ping.send(number).expect("a receiver");
            assert_eq!(ponged.wait_until_ge(&number).await, Ok(number));
        }
        drop(ping);
        echo.await.expect("it ends with its sender");
    }

    #[test]
    fn a_dropped_receiver_leaves_no_waker() {
        let (sender, receiver) = SmallWatch::channel(0);
        assert_eq!(receiver.clone().changed().now_or_never(), None);
        assert!(sender.0.waiters().wakers.is_empty());
    }
}
