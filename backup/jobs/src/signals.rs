//! The signals that end a job, which first removes its unfinished files.

use std::io;

use futures_util::future::select_all;
use tokio::signal::unix::{SignalKind, signal};

/// Catches the signals from this call on. The future returns the number of the first.
pub(crate) fn first() -> io::Result<impl Future<Output = i32> + Send + use<>> {
    let optional = [SignalKind::hangup(), SignalKind::quit()]
        .into_iter()
        .filter(|kind| is_fatal(*kind));
    let mut arrivals = Vec::new();
    for kind in optional.chain([SignalKind::interrupt(), SignalKind::terminate()]) {
        let mut signals = signal(kind)?;
        arrivals.push(Box::pin(async move {
            signals.recv().await;
            kind.as_raw_value()
        }));
    }
    Ok(async { select_all(arrivals).await.0 })
}

/// Whether a signal is known not to be ignored. A handler for an ignored one would undo `nohup`.
fn is_fatal(kind: SignalKind) -> bool {
    godwit_node::process::ignored_signals().is_some_and(|mask| mask & (1 << (kind.as_raw_value() - 1)) == 0)
}
