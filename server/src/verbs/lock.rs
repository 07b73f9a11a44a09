//! `godwit lock`: mutual exclusion through one key that is attached to a lease.
//!
//! A lock is one key, so no split can divide it. Waiters race when it is deleted; there is no queue.
//! The holder stops its command when no renewal has been confirmed for a whole time to live.

use std::io::{self, IsTerminal, Write};
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::{Client, Expect, KeyRange, Lease, WatchFrom, WatchOptions};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::process::Command;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};

use super::kv::{unread, unwritten};
use super::text::{abridged, escaped};
use super::{VerbError, connect};
use crate::cli::{ConnectArgs, LockArgs};
use crate::output::notice;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The key is read this often even without an event, in case the watch has failed.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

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
        acquired = lock.acquire() => acquired?,
        signal = signals.next() => return Ok(signal_code(signal.as_raw())),
    };
    let Some((lease, revision)) = acquired else {
        notice(format!("timed out: the lock {} is held", abridged(&lock.key)));
        return Ok(2);
    };
    let code = lock.hold(&lease, revision, &mut signals, out).await;
    if let Err(error) = lease.revoke().await {
        notice(format!(
            "cannot release the lock, which will expire by itself: {error}"
        ));
    }
    code
}

struct Lock {
    client: Client,
    key: Bytes,
    ttl: Duration,
    args: LockArgs,
}

impl Lock {
    /// The lease and the revision at which the lock was taken; `None` after the timeout.
    async fn acquire(&self) -> Result<Option<(Lease, u64)>, VerbError> {
        let (started, mut announced) = (Instant::now(), false);
        loop {
            let found = self.client.get(self.key.clone()).await;
            let found = found.map_err(|error| unread(abridged(&self.key), error))?;
            match found.pair {
                Some(pair) if pair.lease == 0 => return Err(VerbError::NotALock(abridged(&self.key))),
                Some(_) => {}
                None => match self
                    .try_acquire()
                    .await
                    .map_err(|error| unwritten(&self.key, error))?
                {
                    None => continue,
                    acquired => return Ok(acquired),
                },
            }
            if self
                .args
                .timeout
                .is_some_and(|seconds| started.elapsed().as_secs() >= seconds)
            {
                return Ok(None);
            }
            if !std::mem::replace(&mut announced, true) {
                notice(format!("waiting for the lock {}", abridged(&self.key)));
            }
            self.wait_for_change(found.revision).await;
        }
    }

    async fn try_acquire(&self) -> Result<Option<(Lease, u64)>, client::MutationError> {
        let lease = self.client.lease(self.ttl);
        let holder = format!("process {}", std::process::id());
        let swapped = lease
            .compare_and_set(self.key.clone(), Expect::Absent, holder)
            .await?;
        if !swapped.applied {
            return lease.revoke().await.map(|()| None);
        }
        // A slow write may have used up the lease.
        lease.keep().await?;
        Ok(Some((lease, swapped.revision)))
    }

    async fn wait_for_change(&self, revision: u64) {
        let changed = async {
            let options = WatchOptions {
                from: WatchFrom::After(revision),
                previous: false,
            };
            let mut watch = self
                .client
                .watch(KeyRange::of(self.key.clone()..=self.key.clone()), options)
                .await
                .ok()?;
            while watch.next().await.ok()?.events.is_empty() {}
            Some(())
        };
        tokio::select! {
            Some(()) = changed => {}
            () = sleep(POLL_INTERVAL) => {}
        }
    }

    /// Renews the lease until the lock is lost.
    async fn lost(&self, lease: &Lease) -> VerbError {
        let removed = async {
            loop {
                match self.client.get(self.key.clone()).await {
                    Ok(found) if found.pair.as_ref().is_none_or(|pair| pair.lease != lease.id()) => return,
                    Ok(found) => self.wait_for_change(found.revision).await,
                    Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
        };
        tokio::select! {
            error = lease.keep_alive() => VerbError::LockExpired(error),
            () = removed => VerbError::LockRemoved,
        }
    }

    async fn hold(
        &self,
        lease: &Lease,
        revision: u64,
        signals: &mut Signals,
        out: &mut dyn Write,
    ) -> Result<u8, VerbError> {
        let Some((program, arguments)) = self.args.command.split_first() else {
            writeln!(out, "{}", escaped(&self.key))?;
            return tokio::select! {
                error = self.lost(lease) => Err(error),
                _ = signals.next() => Ok(0),
            };
        };
        let mut command = Command::new(program);
        command.args(arguments).env("GODWIT_LOCK_KEY", &self.args.name);
        command.env("GODWIT_LOCK_REVISION", revision.to_string());
        self.supervise(command, lease, signals).await
    }

    async fn supervise(
        &self,
        mut command: Command,
        lease: &Lease,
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
        let mut lost = Box::pin(self.lost(lease));
        let error = loop {
            tokio::select! {
                biased;
                error = &mut lost => break error,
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
