//! The audit log: JSON lines in the data directory's `audit/`.
//!
//! Changes have a file and a queue of their own, so that a flood of refusals can neither displace them nor
//! rotate them away. No request waits for the disk: what does not fit a queue is dropped and counted.

use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use placement::{Command, Response};

use super::{Actor, Security};
use crate::host::{Host, ProposeFailure};

const QUEUED_MAX: usize = 4_096;
const FILE_BYTES_MAX: u64 = 16 << 20;
const ROTATED_MAX: u32 = 7;
const TEXT_CHARS_MAX: usize = 1_024;
/// Between two writes of accesses, which bounds what a flood takes from the disk.
const ACCESS_PAUSE: Duration = Duration::from_millis(100);

/// What an audit record is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A change of rights or placement was proposed.
    Change,
    /// A call that needs the role operator or admin was let in.
    AdminCall,
    /// A user proved who it is.
    Login,
    /// A password was not accepted.
    LoginFailure,
    /// A connection or request was refused.
    Refusal,
    /// It would have been, in the mode `require`.
    WouldRefuse,
    /// An access to keys was permitted.
    Access,
}

const EVENT_NAMES: [&str; 7] = [
    "change",
    "admin_call",
    "login",
    "login_failure",
    "refusal",
    "would_refuse",
    "access",
];

#[derive(Default)]
pub(crate) struct Audit {
    /// For changes, and for the rest. Simulated hosts have none.
    queues: OnceLock<[SyncSender<String>; 2]>,
    counts: [AtomicU64; EVENT_NAMES.len()],
    dropped: Arc<AtomicU64>,
}

impl Audit {
    /// Starts the writers, which end with the host. Files appear with their first record.
    pub(crate) fn start(&self, directory: &Path) {
        self.queues.get_or_init(|| {
            [("changes.jsonl", Duration::ZERO), ("access.jsonl", ACCESS_PAUSE)].map(|(name, pause)| {
                let (queue, lines) = sync_channel(QUEUED_MAX);
                let (path, dropped) = (directory.join(name), self.dropped.clone());
                std::thread::spawn(move || write_all(&path, &lines, pause, &dropped));
                queue
            })
        });
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        EVENT_NAMES
            .into_iter()
            .zip(self.counts.iter().map(|count| count.load(Relaxed)))
    }

    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Relaxed)
    }
}

impl Security {
    /// Adds a record. Neither text may hold a value, password, hash or token.
    pub fn record(&self, event: Event, actor: &Actor, action: &str, detail: &dyn Display) {
        self.audit.counts[event as usize].fetch_add(1, Relaxed);
        let Some([changes, accesses]) = self.audit.queues.get() else {
            return;
        };
        let record = serde_json::json!({
            "time": format!("{:.3}", jiff::Timestamp::now()),
            "event": EVENT_NAMES[event as usize],
            "principal": actor.principal.to_string(),
            "remote": actor.remote,
            "action": format!("{action:.TEXT_CHARS_MAX$}"),
            "detail": format!("{:.TEXT_CHARS_MAX$}", detail.to_string()),
        });
        let queue = if matches!(event, Event::Change | Event::AdminCall) {
            changes
        } else {
            accesses
        };
        if queue.try_send(format!("{record}\n")).is_err() {
            self.audit.dropped.fetch_add(1, Relaxed);
        }
    }
}

/// Proposes a command that a caller asked for, and records who that was.
pub(crate) async fn propose_for(
    host: &Host,
    actor: Actor,
    command: &Command,
) -> Result<Response, ProposeFailure> {
    let attributed = actor.user().is_some().then(|| Command::By {
        principal: actor.principal.to_string(),
        command: Box::new(command.clone()),
    });
    let action = match command {
        Command::ChangeAuth { change, .. } => change.to_string(),
        // Its ranges name keys.
        Command::ChangeRestore {
            change: placement::RestoreChange::Begin { restore, .. },
            ..
        } => format!("begin a restore of backup {}", restore.backup),
        Command::RestorePolicy { .. } => "restore rules, limits and models".to_owned(),
        Command::JoinHost { host, .. } => format!("join from {}", host.address),
        other => format!("{other:?}"),
    };
    let mut record = PendingChange {
        host,
        actor,
        action,
        outcome: "unknown outcome".to_owned(),
    };
    let proposed = match super::replicate::foreseen_refusal(host, command).await {
        Some(refusal) => Ok(Response::Refused(refusal)),
        None => {
            host.propose_to_leader(attributed.as_ref().unwrap_or(command))
                .await
        }
    };
    record.outcome = match &proposed {
        Ok(Response::Accepted(_)) => "applied".to_owned(),
        Ok(Response::Refused(refusal)) => format!("refused: {refusal}"),
        Err(failure) => failure.to_string(),
    };
    drop(record);
    proposed
}

/// Recorded when dropped, so that a caller cannot avoid the record by hanging up.
struct PendingChange<'a> {
    host: &'a Host,
    actor: Actor,
    action: String,
    outcome: String,
}

impl Drop for PendingChange<'_> {
    fn drop(&mut self) {
        self.host
            .security()
            .record(Event::Change, &self.actor, &self.action, &self.outcome);
    }
}

fn write_all(path: &Path, lines: &Receiver<String>, pause: Duration, dropped: &AtomicU64) {
    let mut is_failing = false;
    while let Ok(first) = lines.recv() {
        let batch = Vec::from_iter([first].into_iter().chain(lines.try_iter().take(QUEUED_MAX)));
        let written = open(path).and_then(|mut file| {
            file.write_all(batch.concat().as_bytes())
                .and_then(|()| file.sync_data())
        });
        if let Err(error) = &written {
            dropped.fetch_add(batch.len() as u64, Relaxed);
            if !is_failing {
                tracing::error!(path = %path.display(), %error, "cannot write the audit log");
            }
        }
        is_failing = written.is_err();
        std::thread::sleep(pause);
    }
}

/// Opened for each batch, so that other tools may move the file away.
fn open(path: &Path) -> io::Result<File> {
    if path.metadata().is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
        let rotated = |number: u32| -> PathBuf { path.with_extension(format!("{number}.jsonl")) };
        for number in (1..ROTATED_MAX).rev().filter(|number| rotated(*number).exists()) {
            std::fs::rename(rotated(number), rotated(number + 1))?;
        }
        std::fs::rename(path, rotated(1))?;
    }
    std::fs::create_dir_all(path.with_file_name(""))?;
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
}
