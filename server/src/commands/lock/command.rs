//! `godwit lock`: runs a command under a [`client::Lock`].
//!
//! The holder stops its command when no renewal has been confirmed for a whole time to live.

use std::io::Write;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, LockError, LockGuard};
use rustix::process::Signal;
use tokio::time::timeout;

use super::flags::LockArgs;
use super::keeper::Keeper;
use super::supervise::{SUSPENDING, Signals, signal_code};
use crate::VerbError;
use crate::calls::connect;
use crate::cli::ConnectArgs;
use crate::commands::kv::command::{unread, unwritten};
use crate::output::notice;
use crate::text::{abridged, escaped};

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a waiter that gives up tries to leave the queue. Otherwise its place expires.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// After a suspension, the time in which the renewals notice that the lock has expired.
const RESUME_PAUSE: Duration = Duration::from_millis(200);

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
    let released = held.release().await;
    let _ = timeout(LEAVE_TIMEOUT, lock.client.flush()).await;
    match released {
        // The command may have ended before the loss was reported.
        Err(LockError::NotHeld) => code.and(Err(VerbError::LockRemoved)),
        Err(error) => {
            notice(format!(
                "cannot release the lock, which will expire by itself: {error}"
            ));
            code
        }
        Ok(()) => code,
    }
}

pub(crate) fn failed(key: &[u8], error: LockError) -> VerbError {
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
        if self.args.command.is_empty() {
            writeln!(out, "{}", escaped(&self.key))?;
            return tokio::select! {
                error = held.lost() => Err(failed(&self.key, error)),
                _ = signals.next() => Ok(0),
            };
        }
        let environment = [
            ("GODWIT_LOCK_KEY", self.args.name.clone().into()),
            ("GODWIT_LOCK_REVISION", held.token().to_string().into()),
        ];
        signals.listen_for(&SUSPENDING).map_err(VerbError::Process)?;
        let command = Keeper::start(&self.args.command, environment).map_err(VerbError::Process)?;
        self.supervise(command, held, signals).await
    }

    async fn supervise(
        &self,
        mut command: Keeper,
        held: &LockGuard,
        signals: &mut Signals,
    ) -> Result<u8, VerbError> {
        let mut lost = Box::pin(held.lost());
        let error = loop {
            let signal = tokio::select! {
                biased;
                error = &mut lost => break error,
                signal = signals.next() => signal,
                code = command.wait() => return code.map_err(VerbError::Process),
            };
            if !SUSPENDING.contains(&signal) {
                command.send(signal);
                continue;
            }
            command.suspend();
            match timeout(RESUME_PAUSE, &mut lost).await {
                Ok(error) => break error,
                Err(_) => command.send(Signal::CONT),
            }
        };
        // The home expires a lease an eighth of its time to live late. The command must be gone by then.
        command.stop(self.ttl / 16).await.map_err(VerbError::Process)?;
        Err(failed(&self.key, error))
    }
}
