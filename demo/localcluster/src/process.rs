//! A child process that logs to a file and does not outlive its owner's value.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use crate::{Signal, signal_process};

/// Lines of the log that [`ProcessError::Exited`] quotes.
const TAIL_LINES: usize = 20;

/// Why a process could not be started or controlled.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// Its log file cannot be opened.
    #[error("{}: {source}", path.display())]
    Log {
        /// The log file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Its program cannot be run.
    #[error("cannot start {}: {source}", program.display())]
    Start {
        /// The program.
        program: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// It cannot be signalled or waited for.
    #[error("cannot signal or wait for process {pid}: {source}")]
    Control {
        /// Its id.
        pid: u32,
        /// The cause.
        source: io::Error,
    },
    /// It should be running, and is not.
    #[error("a process ended with {status}; the end of {}:\n{tail}", log.display())]
    Exited {
        /// How it ended.
        status: ExitStatus,
        /// Its log file.
        log: PathBuf,
        /// The last lines of that file.
        tail: String,
    },
}

/// A child process. Dropping it sends SIGKILL and reaps it.
#[derive(Debug)]
pub struct Process {
    command: Command,
    log: PathBuf,
    child: Child,
}

impl Process {
    /// Runs `command` with its output appended to `log`, whose directory is created. `RUST_LOG` is not
    /// inherited: it would change what hosts log, and how long that takes.
    pub fn start(mut command: Command, log: &Path) -> Result<Self, ProcessError> {
        command.env_remove("RUST_LOG").stdin(Stdio::null());
        Ok(Self {
            child: spawn(&mut command, log)?,
            command,
            log: log.to_owned(),
        })
    }

    /// Runs the same command again, after killing the process if it still runs.
    pub fn restart(&mut self) -> Result<(), ProcessError> {
        self.kill()?;
        self.child = spawn(&mut self.command, &self.log)?;
        Ok(())
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// How it ended; `None` while it runs.
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>, ProcessError> {
        self.child.try_wait().map_err(|source| self.failed(source))
    }

    /// Whether it runs, paused or not.
    pub fn is_running(&mut self) -> bool {
        matches!(self.try_wait(), Ok(None))
    }

    /// Fails with the end of its log if it has exited.
    pub fn check_running(&mut self) -> Result<(), ProcessError> {
        let Some(status) = self.try_wait()? else {
            return Ok(());
        };
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        Err(ProcessError::Exited {
            status,
            log: self.log.clone(),
            tail: lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n"),
        })
    }

    /// Sends SIGKILL and waits. Succeeds for a process that has already ended.
    pub fn kill(&mut self) -> Result<(), ProcessError> {
        let ended = self.child.kill().and_then(|()| self.child.wait());
        ended.map(drop).map_err(|source| self.failed(source))
    }

    /// Sends a signal. The process must not have been reaped, since its id could then be another's.
    pub fn signal(&self, signal: Signal) -> Result<(), ProcessError> {
        signal_process(self.id(), signal).map_err(|source| self.failed(source))
    }

    fn failed(&self, source: io::Error) -> ProcessError {
        let pid = self.id();
        ProcessError::Control { pid, source }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.kill());
    }
}

fn spawn(command: &mut Command, log: &Path) -> Result<Child, ProcessError> {
    let open = || {
        log.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        File::options().create(true).append(true).open(log)
    };
    let unwritable = |source| ProcessError::Log {
        path: log.to_owned(),
        source,
    };
    command.stdout(open().map_err(unwritable)?);
    command.stderr(open().map_err(unwritable)?);
    command.spawn().map_err(|source| ProcessError::Start {
        program: command.get_program().into(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn a_process_is_signalled_restarted_and_killed_on_drop() {
        let directory = tempfile::tempdir().unwrap();
        let mut command = Command::new("sleep");
        command.arg("600");
        let mut process = Process::start(command, &directory.path().join("new/log")).unwrap();
        process.signal(Signal::TERM).unwrap();
        assert_eq!(process.child.wait().unwrap().signal(), Some(15));
        assert!(!process.is_running());
        process.restart().unwrap();
        let entry = PathBuf::from(format!("/proc/{}", process.id()));
        assert!(process.is_running());
        drop(process);
        assert!(!entry.exists());
    }

    #[test]
    fn a_missing_program_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let command = Command::new(directory.path().join("absent"));
        let error = Process::start(command, &directory.path().join("log")).unwrap_err();
        assert!(error.to_string().contains("/absent: "), "{error}");
    }
}
