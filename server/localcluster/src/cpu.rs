//! The CPU time of other processes.

use std::io;
use std::time::Duration;

/// Fields of `/proc/PID/stat`, counted after the name.
const OWN_TICKS: usize = 11;
const CHILDREN_TICKS: usize = 13;

/// The user and system time of a process.
///
/// # Errors
/// When it has ended, or there is no `/proc`.
pub fn cpu_time(pid: u32) -> io::Result<Duration> {
    read(pid, OWN_TICKS)
}

/// The same of this process's children that have ended and were waited for.
///
/// # Errors
/// When there is no `/proc`.
pub fn children_cpu_time() -> io::Result<Duration> {
    read(std::process::id(), CHILDREN_TICKS)
}

fn read(pid: u32, user_field: usize) -> io::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let ticks = cpu_ticks(&stat, user_field).ok_or(io::ErrorKind::InvalidData)?;
    Ok(Duration::from_millis(
        1_000 * ticks / rustix::param::clock_ticks_per_second(),
    ))
}

/// The program's name may hold anything; it ends with the last `)`.
fn cpu_ticks(stat: &str, user_field: usize) -> Option<u64> {
    let (_, after_name) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let ticks = |field: usize| fields.get(field)?.parse::<u64>().ok();
    Some(ticks(user_field)? + ticks(user_field + 1)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_behind_any_name() {
        let stat = "7 (a) b) R 1 7 7 0 -1 4194304 1 0 0 0 250 50 0 0 20 0 1 0 1 1 1";
        assert_eq!(cpu_ticks(stat, OWN_TICKS), Some(300));
        assert_eq!(cpu_ticks("7 (a", OWN_TICKS), None);
    }
}
