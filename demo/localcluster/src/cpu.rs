//! The CPU time of other processes, and the turns of tests that need the CPUs to themselves.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

/// The field of `/proc/PID/stat` with the user time, counted after the name. The system time follows.
const USER_TICKS: usize = 11;

/// The user and system time of a process.
///
/// # Errors
/// When it has ended, or there is no `/proc`.
pub fn cpu_time(pid: u32) -> io::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let ticks = cpu_ticks(&stat).ok_or(io::ErrorKind::InvalidData)?;
    Ok(Duration::from_millis(
        1_000 * ticks / rustix::param::clock_ticks_per_second(),
    ))
}

/// Waits until no other demanding test runs, and keeps them waiting while the file is open. A file is locked,
/// because the long tier runs each test in its own process. `directory` is cargo's `CARGO_TARGET_TMPDIR`.
///
/// # Errors
/// When the file cannot be created or locked.
pub fn demanding_turn(directory: impl AsRef<Path>) -> io::Result<File> {
    let file = File::create(directory.as_ref().join("demanding.lock"))?;
    file.lock()?;
    Ok(file)
}

/// The program's name may hold anything; it ends with the last `)`.
fn cpu_ticks(stat: &str) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let ticks = |field: usize| fields.get(field)?.parse::<u64>().ok();
    Some(ticks(USER_TICKS)? + ticks(USER_TICKS + 1)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_behind_any_name() {
        let stat = "7 (a) b) R 1 7 7 0 -1 4194304 1 0 0 0 250 50 0 0 20 0 1 0 1 1 1";
        assert_eq!(cpu_ticks(stat), Some(300));
        assert_eq!(cpu_ticks("7 (a"), None);
    }
}
