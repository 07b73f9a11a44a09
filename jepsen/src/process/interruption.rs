//! Being told to end while a cluster runs.
//!
//! Hosts and the switch have process groups of their own. In that of this process they would get a terminal's
//! interrupt, too, and a host that ends of one looks like a host that failed. So nobody but this process ends them, and
//! whatever it is told, it has to live on until it has.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

static LISTENS: AtomicBool = AtomicBool::new(false);

/// The process group for what this process starts: one of its own if this process sees to its end whatever it is told, or
/// else this one's, so that an interrupt ends it, too.
pub(crate) fn process_group() -> Option<i32> {
    LISTENS.load(Ordering::Relaxed).then_some(0)
}

/// What this process was told since it listens.
#[derive(Debug)]
pub(crate) struct Interruption {
    /// Cancelled with the first signal, whichever it is.
    pub(crate) asked: CancellationToken,
    /// Cancelled with the second interrupt; or when the process is terminated or loses its terminal, since whoever does
    /// that does not wait for long.
    pub(crate) at_once: CancellationToken,
    listening: JoinHandle<()>,
}

impl Interruption {
    /// Listens from now on. The signals end this process no more, not even when this value is gone.
    ///
    /// # Errors
    /// When the system takes no handler.
    pub(crate) fn listen() -> io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mut hangup = match outlives_terminal(&status) {
            true => None,
            false => Some(signal(SignalKind::hangup())?),
        };
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let at_once = CancellationToken::new();
        let asked = at_once.child_token();
        LISTENS.store(true, Ordering::Relaxed);
        let (first, last) = (asked.clone(), at_once.clone());
        let listening = tokio::spawn(async move {
            let interrupted_twice = async {
                interrupt.recv().await;
                first.cancel();
                eprintln!("interrupted: faults end, the last look follows; once more ends all at once");
                interrupt.recv().await;
            };
            let hung_up = async {
                match &mut hangup {
                    Some(hangup) => hangup.recv().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = interrupted_twice => {}
                _ = terminate.recv() => {}
                _ = hung_up => {}
            }
            last.cancel();
        });
        Ok(Self {
            asked,
            at_once,
            listening,
        })
    }
}

impl Drop for Interruption {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

/// Whether the process with this status ignores that its terminal is gone, as below `nohup`: a handler would undo that.
fn outlives_terminal(status: &str) -> bool {
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    // The lowest bit is for signal 1, which is SIGHUP.
    ignored.is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use godwit_localcluster::{Signal, signal_process};

    use super::*;

    #[tokio::test]
    async fn the_first_interrupt_asks_and_the_second_insists() {
        let interruption = Interruption::listen().unwrap();
        let interrupt = || signal_process(std::process::id(), Signal::INT).unwrap();
        interrupt();
        interruption.asked.cancelled().await;
        assert!(!interruption.at_once.is_cancelled());
        interrupt();
        interruption.at_once.cancelled().await;
    }

    #[test]
    fn who_ignores_hangups_goes_on_ignoring_them() {
        assert!(outlives_terminal("SigBlk:\t0000\nSigIgn:\t1001\n"));
        assert!(!outlives_terminal("SigBlk:\t0001\nSigIgn:\t1000\n"));
    }
}
