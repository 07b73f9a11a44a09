//! The command of `godwit lock`, which must not outlive the lock.
//!
//! Every signal that would end this process and can be caught goes to the command instead. For the others, the command
//! starts through [`exec`], which asks the kernel to kill it when this process dies. The process that does
//! all this is the [keeper](super::keeper).

use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::ExitStatus;
use std::task::Poll;
use std::time::Duration;

use godwit_node::process::ignored_signals;
use rustix::process::{self, Pid, Signal, WaitOptions};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use crate::output::notice;

/// The first argument of the process that becomes the command. The parent's id and the command follow it.
pub(crate) const EXEC: &str = "--exec-for-parent";
const GROUP_POLL: Duration = Duration::from_millis(20);
const ORPHAN_POLL: Duration = Duration::from_secs(1);
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// They would stop the renewals, and not a command in a process group of its own.
pub(crate) const SUSPENDING: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];
const ENDING: [Signal; 3] = [Signal::INT, Signal::TERM, Signal::HUP];
/// The other signals whose default action ends a process.
const OTHERS: &[Signal] = &[
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::VTALARM,
    Signal::PROF,
    Signal::XCPU,
    Signal::XFSZ,
    Signal::IO,
    Signal::ABORT,
    Signal::TRAP,
    Signal::SYS,
    #[cfg(target_os = "linux")]
    Signal::POWER,
    #[cfg(target_os = "linux")]
    Signal::STKFLT,
];
/// Real-time signals have no name to send them by, and are forwarded as SIGTERM.
const REAL_TIME: std::ops::RangeInclusive<i32> = 34..=64;

/// Catches the signals whose default action ends a process.
pub(crate) struct Signals(Vec<(Signal, tokio::signal::unix::Signal)>);

impl Signals {
    pub(crate) fn listen() -> io::Result<Self> {
        // A handler would make the command die of a signal that it should inherit as ignored.
        let ignored = ignored_signals().unwrap_or(0);
        let is_heeded = |raw: i32| ignored >> (raw - 1) & 1 == 0;
        let listen = |raw, sent| Ok((sent, signal(SignalKind::from_raw(raw))?));
        let named = ENDING
            .iter()
            .chain(OTHERS.iter().filter(|it| is_heeded(it.as_raw())));
        let named = named.map(|it| listen(it.as_raw(), *it));
        // The C library keeps some for itself, and not every system has them.
        let real_time = REAL_TIME
            .filter(|raw| is_heeded(*raw))
            .map(|raw| listen(raw, Signal::TERM));
        named
            .chain(real_time.filter(io::Result::is_ok))
            .collect::<io::Result<_>>()
            .map(Self)
    }

    /// Also catches these.
    pub(crate) fn listen_for(&mut self, signals: &[Signal]) -> io::Result<()> {
        for &it in signals {
            self.0.push((it, signal(SignalKind::from_raw(it.as_raw()))?));
        }
        Ok(())
    }

    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut all = self.0.iter_mut();
            let caught = all.find_map(|(sent, caught)| caught.poll_recv(context).is_ready().then_some(*sent));
            caught.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

/// A running command.
pub(crate) struct Supervised {
    child: Child,
    pid: Pid,
    /// A process group gets a signal atomically, even while it forks, but only the foreground one can read a terminal.
    is_group: bool,
    was_signaled: bool,
}

impl Supervised {
    /// Call it on the main thread: the command is killed when the thread that started it ends.
    pub(crate) fn start(line: &[OsString]) -> io::Result<Self> {
        let mut command = own_program(EXEC, line)?;
        let is_group = !io::stdin().is_terminal();
        if is_group {
            command.process_group(0);
        }
        adopt_orphans();
        let child = command.spawn()?;
        Ok(Self {
            pid: pid_of(&child).ok_or(io::ErrorKind::NotFound)?,
            child,
            is_group,
            was_signaled: false,
        })
    }

    /// Signals the command and all its descendants. Errors mean that a process has exited.
    pub(crate) fn send(&mut self, signal: Signal) {
        self.was_signaled |= signal != Signal::STOP && signal != Signal::CONT;
        let mut targets = descendants_of(process::getpid());
        if targets.is_empty() {
            // Without `/proc`, only the command is known.
            targets.extend(self.child.id().map(|_| self.pid));
        }
        if self.is_group {
            targets.retain(|pid| process::getpgid(Some(*pid)) != Ok(self.pid));
            let _ = process::kill_process_group(self.pid, signal);
        }
        for pid in targets {
            let _ = process::kill_process(pid, signal);
        }
    }

    /// Returns the command's exit code. After a signal it also waits for the command's children: a shell may die of one
    /// that its service handles. Cancel safe.
    pub(crate) async fn wait(&mut self) -> io::Result<u8> {
        let status = loop {
            match timeout(ORPHAN_POLL, self.child.wait()).await {
                Ok(status) => break status?,
                Err(_) => self.reap_orphans(),
            }
        };
        let mut notice_at = Some(Instant::now() + ORPHAN_POLL);
        while self.was_signaled && self.has_survivors() {
            if notice_at.take_if(|at| *at <= Instant::now()).is_some() {
                let ids = descendants_of(process::getpid())
                    .into_iter()
                    .map(|pid| pid.as_raw_nonzero());
                notice(format!(
                    "holding the lock until these processes end: {:?}",
                    Vec::from_iter(ids)
                ));
            }
            sleep(GROUP_POLL).await;
        }
        Ok(exit_code(status))
    }

    fn reap_orphans(&self) {
        for child in children_of(process::getpid()) {
            if child != self.pid {
                let _ = process::waitpid(Some(child), WaitOptions::NOHANG);
            }
        }
    }

    fn has_survivors(&self) -> bool {
        while let Ok(Some(_)) = process::wait(WaitOptions::NOHANG) {}
        process::wait(WaitOptions::NOHANG).is_ok()
            || self.is_group && process::test_kill_process_group(self.pid).is_ok()
    }

    /// Sends SIGKILL to the command and all its descendants, and returns its exit code.
    pub(crate) async fn kill(mut self) -> io::Result<u8> {
        let mut has_ended = false;
        // A process that forks meanwhile escapes one round.
        let deadline = Instant::now() + KILL_TIMEOUT;
        while !has_ended && Instant::now() < deadline {
            self.send(Signal::KILL);
            has_ended = timeout(GROUP_POLL, self.wait()).await.is_ok();
        }
        self.child.wait().await.map(exit_code)
    }
}

/// This program, with `role` as its first argument, followed by this process's id and the command.
pub(crate) fn own_program(role: &str, line: &[OsString]) -> io::Result<Command> {
    let own = godwit_node::process::own_command()?;
    // The file may have been replaced while this process waited for the lock.
    let mut command = match std::fs::exists("/proc/self/exe") {
        Ok(true) => Command::new("/proc/self/exe"),
        _ => Command::new(&own[0]),
    };
    command.args(&own[1..]).arg(role);
    command.arg(std::process::id().to_string()).args(line);
    Ok(command)
}

/// Keeps orphans this process's descendants, so that it can signal them and wait for them.
pub(crate) fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = process::set_child_subreaper(Some(process::getpid()));
}

/// Kills all descendants of a process that has no child left to wait for.
pub(crate) async fn kill_orphans() {
    let deadline = Instant::now() + KILL_TIMEOUT;
    while let orphans @ [_, ..] = &descendants_of(process::getpid())[..]
        && Instant::now() < deadline
    {
        for orphan in orphans {
            let _ = process::kill_process(*orphan, Signal::KILL);
        }
        sleep(GROUP_POLL).await;
        while let Ok(Some(_)) = process::wait(WaitOptions::NOHANG) {}
    }
}

/// `None` once the child has been waited for.
pub(crate) fn pid_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(child.id()?.cast_signed())
}

fn children_of(parent: Pid) -> Vec<Pid> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero()));
    let threads = threads.into_iter().flatten().flatten();
    let lists = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok());
    let ids = lists.collect::<Vec<_>>().join(" ");
    ids.split_whitespace()
        .filter_map(|id| Pid::from_raw(id.parse().ok()?))
        .collect()
}

/// Parents come before their children.
fn descendants_of(ancestor: Pid) -> Vec<Pid> {
    let mut found = children_of(ancestor);
    let mut next = 0;
    while let Some(&parent) = found.get(next) {
        found.extend(children_of(parent));
        next += 1;
    }
    found
}

/// Replaces this process with a command that dies with its parent. Returns the shell's exit code if that fails.
///
/// Setting the parent-death signal between `fork` and `exec` would need `unsafe`.
pub(crate) fn exec(parent: &OsString, program: &OsString, arguments: &[OsString]) -> u8 {
    if !tie_to_parent(parent, Signal::KILL) {
        return signal_code(Signal::KILL.as_raw());
    }
    let error = std::process::Command::new(program).args(arguments).exec();
    notice(format!("cannot run {}: {error}", program.display()));
    match error.kind() {
        io::ErrorKind::NotFound => 127,
        _ => 126,
    }
}

/// Asks the kernel for `signal` when the parent dies. False if that has already happened.
pub(crate) fn tie_to_parent(parent: &OsString, signal: Signal) -> bool {
    #[cfg(target_os = "linux")]
    if let Err(error) = process::set_parent_process_death_signal(Some(signal)) {
        notice(format!("the command would survive a kill of godwit: {error}"));
    }
    parent.to_str() == Some(&std::os::unix::process::parent_id().to_string())
}

/// The code that a shell would report.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.or(status.signal().map(signal_code)).unwrap_or(1)
}

/// The shell's exit code for a process that a signal ended.
pub(crate) fn signal_code(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}
