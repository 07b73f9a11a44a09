//! Signals to processes, by the ids that the standard library gives.

use std::io;

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process, kill_process_group};

/// Sends a signal to a process. The caller knows that it has not been reaped, since its id could then be another's.
///
/// # Errors
/// When there is no such process, or it is another user's.
pub fn signal_process(id: u32, signal: Signal) -> io::Result<()> {
    Ok(kill_process(pid(id)?, signal)?)
}

/// Sends a signal to the process group that `leader` leads.
///
/// # Errors
/// As [`signal_process`].
pub fn signal_group(leader: u32, signal: Signal) -> io::Result<()> {
    Ok(kill_process_group(pid(leader)?, signal)?)
}

/// Refuses zero and what would wrap to a negative number, which `kill(2)` takes for groups.
fn pid(id: u32) -> io::Result<Pid> {
    let pid = i32::try_from(id).ok().and_then(Pid::from_raw);
    pid.ok_or_else(|| io::ErrorKind::InvalidInput.into())
}
