//! What a process asks of the system that it runs on.

use std::ffi::OsString;
use std::io;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use tokio::signal::unix::{SignalKind, signal};

/// Listens, from now on, for the signals that tell a process to end, SIGTERM and SIGINT. The future is ready once one came, with
/// its name.
///
/// # Errors
/// When the system takes no handler.
pub fn told_to_end() -> io::Result<impl Future<Output = &'static str> + Send> {
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = term.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    })
}

/// Raises the soft limit of open files to the hard one.
///
/// # Errors
/// When the system refuses.
pub fn raise_open_files_limit() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )?)
}

/// A clock that keeps counting while the machine is suspended.
pub(crate) fn boot_clock() -> std::time::Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    clock_gettime(clock).try_into().unwrap_or_default()
}

/// Memory comes in small pages from now on: with a huge page comes all that lies in it, used or not.
///
/// # Errors
/// When the system refuses.
pub fn do_without_huge_pages() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::thread::disable_transparent_huge_pages(true)?;
    Ok(())
}

/// How this very program is started again, up to the verb: programs that hold all of `godwit` have it as a verb of theirs.
///
/// # Errors
/// When it cannot be told where the program lies.
pub fn own_command() -> std::io::Result<Vec<OsString>> {
    let program = std::env::current_exe()?.into_os_string();
    let verb = std::env::args_os().nth(1).filter(|verb| verb == "godwit");
    Ok(std::iter::once(program).chain(verb).collect())
}

/// This very program, up to the verb, as a process of one thread that gets the processor only when nothing else wants it:
/// serving must not notice what can wait. Where the system has no such class (`chrt`), it is as nice as can be.
///
/// # Errors
/// When it cannot be told where the program lies.
pub fn background_command() -> std::io::Result<tokio::process::Command> {
    let idle = ["chrt", "--idle", "0"];
    let may_idle = std::process::Command::new(idle[0])
        .args(&idle[1..])
        .arg("true")
        .output();
    let mut command = tokio::process::Command::new("nice");
    command.args(["-n", "19"]).env("RAYON_NUM_THREADS", "1");
    if may_idle.is_ok_and(|said| said.status.success()) {
        command.args(idle);
    }
    command.args(own_command()?);
    Ok(command)
}
