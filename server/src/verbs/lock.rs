//! `godwit lock`: runs a command under a [`client::Lock`].
//!
//! The holder stops its command when no renewal has been confirmed for a whole time to live.

use std::io::{self, IsTerminal, Write};
use std::ops::ControlFlow::{self, Break, Continue};
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, LockError, LockGuard};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Command;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use super::kv::{unread, unwritten};
use super::text::{abridged, escaped};
use super::{VerbError, connect};
use crate::cli::{ConnectArgs, LockArgs};
use crate::output::notice;

pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a waiter that gives up tries to leave the queue. Otherwise its place expires.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes the lock, runs the command, releases the lock, and returns the exit code.
pub(crate) async fn lock(
    connect: &ConnectArgs,
    args: LockArgs,
    out: &mut dyn Write,
) -> Result<u8, VerbError> {
    let lock = Lock {
        key: args.encoding.decode(&args.name)?,
        client: connect::client_of(connect, None, CALL_TIMEOUT).await?,
        ttl: Duration::from_millis(args.ttl_ms),
        args,
    };
    let mut signals = Signals::listen().map_err(VerbError::Process)?;
    let acquired = tokio::select! {
        acquired = lock.acquire() => acquired,
        signal = signals.next() => Ok(Break(signal_code(signal.as_raw()))),
    };
    if !matches!(acquired, Ok(Continue(_))) {
        let _ = timeout(LEAVE_TIMEOUT, lock.client.flush()).await;
    }
    let held = match acquired? {
        Continue(held) => held,
        Break(code) => return Ok(code),
    };
    let code = lock.hold(&held, &mut signals, out).await;
    if let Err(error) = held.release().await {
        notice(format!(
            "cannot release the lock, which will expire by itself: {error}"
        ));
    }
    code
}

pub(super) fn failed(key: &[u8], error: LockError) -> VerbError {
    match error {
        LockError::NotALock => VerbError::NotALock(abridged(key)),
        LockError::NotHeld => VerbError::LockRemoved,
        LockError::Expired(error) => VerbError::LockExpired(error),
        LockError::Read(error) => unread(abridged(key), error),
        LockError::Write(error) => unwritten(key, error),
        other => VerbError::Lock(other),
    }
}

struct Lock {
    client: Client,
    key: Bytes,
    ttl: Duration,
    args: LockArgs,
}

impl Lock {
    /// Breaks with the exit code after the timeout.
    async fn acquire(&self) -> Result<ControlFlow<u8, LockGuard>, VerbError> {
        let value = match &self.args.value {
            Some(value) => self.args.encoding.decode(value)?,
            None => format!("process {}", std::process::id()).into(),
        };
        let lock = self
            .client
            .lock(self.key.clone())
            .with_ttl(self.ttl)
            .with_value(value);
        let mut held = lock.try_acquire(Duration::ZERO).await;
        if matches!(held, Ok(None)) && self.args.timeout != Some(0) {
            notice(format!("waiting for the lock {}", abridged(&self.key)));
            held = match self.args.timeout {
                Some(seconds) => lock.try_acquire(Duration::from_secs(seconds)).await,
                None => lock.acquire().await.map(Some),
            };
        }
        let Some(held) = held.map_err(|error| failed(&self.key, error))? else {
            notice(format!("timed out: the lock {} is held", abridged(&self.key)));
            return Ok(Break(2));
        };
        Ok(Continue(held))
    }

    async fn hold(
        &self,
        held: &LockGuard,
        signals: &mut Signals,
        out: &mut dyn Write,
    ) -> Result<u8, VerbError> {
        let Some((program, arguments)) = self.args.command.split_first() else {
            writeln!(out, "{}", escaped(&self.key))?;
            return tokio::select! {
                error = held.lost() => Err(failed(&self.key, error)),
                _ = signals.next() => Ok(0),
            };
        };
        let mut command = Command::new(program);
        command.args(arguments).env("GODWIT_LOCK_KEY", &self.args.name);
        command.env("GODWIT_LOCK_REVISION", held.token().to_string());
        self.supervise(command, held, signals).await
    }

    async fn supervise(
        &self,
        mut command: Command,
        held: &LockGuard,
        signals: &mut Signals,
    ) -> Result<u8, VerbError> {
        // In a process group of its own, signals reach the command's children, but it cannot read a terminal.
        let is_group = !io::stdin().is_terminal();
        if is_group {
            command.process_group(0);
        }
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => {
                notice(format!(
                    "cannot run {}: {error}",
                    command.as_std().get_program().display()
                ));
                return Ok(if error.kind() == io::ErrorKind::NotFound {
                    127
                } else {
                    126
                });
            }
        };
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let kill = if is_group {
            kill_process_group
        } else {
            kill_process
        };
        // An error means that the process has exited.
        let send = |signal| {
            let _ = pid.map(|pid| kill(pid, signal));
        };
        let mut lost = Box::pin(held.lost());
        let error = loop {
            tokio::select! {
                biased;
                error = &mut lost => break failed(&self.key, error),
                signal = signals.next() => send(signal),
                status = child.wait() => {
                    let status = status.map_err(VerbError::Process)?;
                    let code = status.code().and_then(|code| u8::try_from(code).ok());
                    return Ok(code.or(status.signal().map(signal_code)).unwrap_or(1));
                }
            }
        };
        // The home expires a lease an eighth of its time to live late. The command must be gone by then.
        send(Signal::TERM);
        if timeout(self.ttl / 16, child.wait()).await.is_err() || is_group {
            send(Signal::KILL);
        }
        child.wait().await.map_err(VerbError::Process)?;
        Err(error)
    }
}

struct Signals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    hangup: unix::Signal,
}

impl Signals {
    fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: unix::signal(SignalKind::interrupt())?,
            terminate: unix::signal(SignalKind::terminate())?,
            hangup: unix::signal(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.interrupt.recv() => Signal::INT,
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.hangup.recv() => Signal::HUP,
        }
    }
}

/// The shell's exit code for a process that a signal ended.
fn signal_code(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}
