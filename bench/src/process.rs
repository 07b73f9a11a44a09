//! What a process has used, by `/proc`.

use std::fs;
use std::ops::{Add, Sub};

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// What processes have used since they started; the memory is what they hold now.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// Seconds of processor time, of user and kernel.
    pub cpu_s: f64,
    /// Bytes that were sent to the disk.
    pub written_bytes: u64,
    /// Resident memory. Pages of files that a process maps are among it, and so is most of etcd's database.
    pub resident_bytes: u64,
    /// The resident memory that is of no file.
    pub anonymous_bytes: u64,
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage {
            cpu_s: self.cpu_s + other.cpu_s,
            written_bytes: self.written_bytes + other.written_bytes,
            resident_bytes: self.resident_bytes + other.resident_bytes,
            anonymous_bytes: self.anonymous_bytes + other.anonymous_bytes,
        }
    }
}

impl Sub for Usage {
    type Output = Usage;

    /// What was used since `earlier`; the memory stays what it is now.
    fn sub(self, earlier: Usage) -> Usage {
        Usage {
            cpu_s: self.cpu_s - earlier.cpu_s,
            written_bytes: self.written_bytes.saturating_sub(earlier.written_bytes),
            resident_bytes: self.resident_bytes,
            anonymous_bytes: self.anonymous_bytes,
        }
    }
}

/// What the process `pid` has used, by `/proc`.
///
/// # Errors
/// When it has ended, or belongs to another user.
pub fn usage_of(pid: u32) -> anyhow::Result<Usage> {
    let read = |file: &str| {
        let path = format!("/proc/{pid}/{file}");
        fs::read_to_string(&path).with_context(|| path)
    };
    let cpu = godwit_localcluster::cpu_time(pid).with_context(|| format!("/proc/{pid}/stat"))?;
    let (resident_bytes, anonymous_bytes) = memory(&read("status")?);
    Ok(Usage {
        cpu_s: cpu.as_secs_f64(),
        written_bytes: field(&read("io")?, "write_bytes:").unwrap_or(0),
        resident_bytes,
        anonymous_bytes,
    })
}

/// Resident memory by `/proc/PID/status`, and what of it is of no file: all, where the system does not tell.
fn memory(status: &str) -> (u64, u64) {
    let resident = field(status, "VmRSS:").unwrap_or(0);
    let anonymous = field(status, "RssAnon:").unwrap_or(resident);
    (resident * 1024, anonymous * 1024)
}

/// The most memory that was ever resident of the process `pid`, in bytes.
///
/// # Errors
/// When it has ended, or belongs to another user.
pub fn peak_bytes_of(pid: u32) -> anyhow::Result<u64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).with_context(|| path.clone())?;
    let kib = field(&status, "VmHWM:").with_context(|| path)?;
    Ok(kib * 1024)
}

fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_mapped_files_are_told_apart() {
        let status = "VmRSS:\t    300 kB\nRssAnon:\t     100 kB\nRssFile:\t     200 kB\n";
        assert_eq!(memory(status), (300 << 10, 100 << 10));
        assert_eq!(memory("VmRSS:\t    300 kB\n"), (300 << 10, 300 << 10));
    }

    #[test]
    fn a_process_is_measured() {
        assert!(usage_of(std::process::id()).expect("it runs").resident_bytes > 0);
        assert!(peak_bytes_of(std::process::id()).expect("it runs") > 0);
        assert!(usage_of(u32::MAX).is_err());
    }
}
