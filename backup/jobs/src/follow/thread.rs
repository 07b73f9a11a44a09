//! A thread for a future that blocks on files, so that it does not hold up the others.

use std::io;
use std::thread::{Builder, JoinHandle};

use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// As the main thread has.
const STACK_BYTES: usize = 8 << 20;

/// Runs the future that `work` makes. Dropping the result cancels it, and waits until it has been dropped too.
pub(crate) async fn on_own_thread<T: Send + 'static, F: Future<Output = T>>(
    work: impl FnOnce() -> F + Send + 'static,
) -> io::Result<T> {
    let (runtime, (mut done, result)) = (Handle::current(), oneshot::channel());
    let thread = Builder::new().stack_size(STACK_BYTES).spawn(move || {
        runtime.block_on(async {
            tokio::select! {
                () = done.closed() => {}
                output = Box::pin(work()) => drop(done.send(output)),
            }
        });
    })?;
    let mut running = Running {
        result,
        thread: Some(thread),
    };
    (&mut running.result).await.map_err(io::Error::other)
}

struct Running<T> {
    result: oneshot::Receiver<T>,
    thread: Option<JoinHandle<()>>,
}

impl<T> Drop for Running<T> {
    fn drop(&mut self) {
        self.result.close();
        drop(self.thread.take().map(JoinHandle::join));
    }
}
