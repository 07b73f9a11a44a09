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

/// The signals that this process ignores: one bit for each, from 1 on.
pub fn ignored_signals() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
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
    // Otherwise the allocator returns freed memory only in whole huge pages.
    mimalloc::option_set_enabled(mimalloc::sys::mi_option_allow_thp, false);
    Ok(())
}

/// Lets the allocator of a host with little memory return freed memory sooner, unless the operator has chosen a delay.
///
/// By default mimalloc keeps it for a second, which under large writes is more than such a host uses. Even 10 ms add
/// 60 MiB to a replica that is catching up.
pub(crate) fn fit_allocator_to(memory_bytes_max: u64) {
    const TINY_BYTES_MAX: u64 = 256 << 20;
    const SMALL_BYTES: u64 = 1 << 30;
    let delay_ms = match memory_bytes_max {
        0 | SMALL_BYTES.. => return,
        ..=TINY_BYTES_MAX => 0,
        _ => 10,
    };
    if std::env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, delay_ms);
    }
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

/// This program, up to the verb, as a single-threaded process of low priority. It gets about a tenth of a
/// contended core, so it finishes on a busy host too; in the idle class it would starve. Where `chrt` exists
/// it runs in the batch class, and does not preempt serving threads when it wakes.
///
/// # Errors
/// When it cannot be told where the program lies.
pub fn background_command() -> std::io::Result<tokio::process::Command> {
    let batch = ["chrt", "--batch", "0"];
    let has_batch = std::process::Command::new(batch[0])
        .args(&batch[1..])
        .arg("true")
        .output();
    let mut command = tokio::process::Command::new("nice");
    command.args(["-n", "10"]).env("RAYON_NUM_THREADS", "1");
    if has_batch.is_ok_and(|said| said.status.success()) {
        command.args(batch);
    }
    command.args(own_command()?);
    Ok(command)
}
