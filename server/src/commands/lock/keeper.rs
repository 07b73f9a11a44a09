//! The keeper: a second process between `godwit lock` and its command.
//!
//! A process that gets SIGKILL can end nothing, and the kernel's parent-death signal reaches only its
//! children. So the lock's holder starts a keeper, which [supervises](super::supervise) the command and
//! adopts its orphans. The holder gives its orders as signals. If either process dies, the other kills all
//! descendants.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use rustix::process::{self, Signal};
use tokio::process::Child;
use tokio::time::timeout;

use super::supervise::{
    Signals, Supervised, adopt_orphans, exit_code, kill_orphans, own_program, pid_of, signal_code,
    tie_to_parent,
};
use crate::output::notice;

/// The first argument of a keeper. The holder's id and the command follow it.
pub(crate) const KEEP: &str = "--keep-for-parent";
/// The orders that stand for the two signals which the keeper could not catch.
const KILL_ORDER: Signal = Signal::URG;
const STOP_ORDER: Signal = Signal::TSTP;

/// The holder's handle on its keeper, and so on the command.
pub(crate) struct Keeper(Child);

impl Keeper {
    /// Call it on the main thread: the command is killed when the thread that started it ends.
    pub(crate) fn start(line: &[OsString], environment: [(&str, OsString); 2]) -> io::Result<Self> {
        adopt_orphans();
        own_program(KEEP, line)?.envs(environment).spawn().map(Self)
    }

    /// Signals the command and all its descendants.
    pub(crate) fn send(&self, signal: Signal) {
        if let Some(keeper) = pid_of(&self.0) {
            // An error means that it has exited.
            let _ = process::kill_process(keeper, signal);
        }
    }

    /// As [`Supervised::wait`].
    pub(crate) async fn wait(&mut self) -> io::Result<u8> {
        let status = self.0.wait().await?;
        if status.signal().is_some() {
            kill_orphans().await;
        }
        Ok(exit_code(status))
    }

    /// Stops the command and this process, and returns when this process is continued.
    pub(crate) fn suspend(&self) {
        self.send(STOP_ORDER);
        let _ = process::kill_process(process::getpid(), Signal::STOP);
    }

    /// Sends SIGTERM, and SIGKILL to what is left after `grace`.
    pub(crate) async fn stop(mut self, grace: Duration) -> io::Result<()> {
        self.send(Signal::TERM);
        if timeout(grace, self.wait()).await.is_err() {
            self.send(KILL_ORDER);
            // A keeper that got its order to stop before it could catch it is stopped itself.
            self.send(Signal::CONT);
        }
        self.wait().await.map(drop)
    }
}

/// The keeper's whole life. Returns the command's exit code.
pub(crate) fn run(holder: &OsString, line: &[OsString]) -> u8 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let kept = runtime.and_then(|runtime| runtime.block_on(keep(holder, line)));
    kept.unwrap_or_else(|error| {
        notice(format!("cannot run the command: {error}"));
        126
    })
}

async fn keep(holder: &OsString, line: &[OsString]) -> io::Result<u8> {
    let mut signals = Signals::listen()?;
    signals.listen_for(&[KILL_ORDER, STOP_ORDER, Signal::CONT])?;
    if !tie_to_parent(holder, KILL_ORDER) {
        return Ok(signal_code(Signal::KILL.as_raw()));
    }
    let mut command = Supervised::start(line)?;
    // A SIGKILL for the holder's process group must spare the keeper. Not earlier, since on a terminal the
    // command stays in that group.
    let _ = process::setpgid(None, None);
    loop {
        let signal = tokio::select! {
            biased;
            signal = signals.next() => signal,
            code = command.wait() => return code,
        };
        match signal {
            KILL_ORDER => return command.kill().await,
            STOP_ORDER => command.send(Signal::STOP),
            signal => command.send(signal),
        }
    }
}
