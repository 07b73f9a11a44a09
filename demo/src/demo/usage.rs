//! What a cluster and its machine have used, to tell a slow placement from a busy machine.

use std::time::Duration;

use client::Traffic;

use crate::report::RegionBytes;

/// Counters at one moment.
pub(super) struct Counters {
    /// The microseconds that each host has spent in stalled WAL syncs.
    stall_us: Vec<u64>,
    /// Of all hosts.
    cpu: Duration,
    machine: Ticks,
    traffic: Traffic,
}

/// The difference between two [`Counters`].
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// The most of one host. Hosts share a disk, so a sum would count one stall several times.
    pub(super) disk_stall_us: u64,
    pub(super) cpu: Duration,
    pub(super) region_bytes: RegionBytes,
    machine: Ticks,
}

/// Clock ticks of the CPUs on which this process may run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Ticks {
    busy: u64,
    all: u64,
}

impl Counters {
    /// Reads those of the processes and the machine. They are zero where `/proc` is missing.
    pub(super) fn read(stall_us: Vec<u64>, traffic: Traffic, pids: &[u32]) -> Self {
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        Self {
            stall_us,
            traffic,
            cpu: pids
                .iter()
                .filter_map(|pid| godwit_localcluster::cpu_time(*pid).ok())
                .sum(),
            machine: Ticks::parse(&stat, is_allowed),
        }
    }

    /// Takes over all of `now` but its traffic.
    pub(super) fn restart_timing(&mut self, now: Self) {
        (self.stall_us, self.cpu, self.machine) = (now.stall_us, now.cpu, now.machine);
    }

    pub(super) fn since(&self, earlier: &Self) -> Usage {
        let hosts = self.stall_us.iter().zip(&earlier.stall_us);
        let stalls = hosts.map(|(now, then)| now.saturating_sub(*then));
        Usage {
            disk_stall_us: stalls.max().unwrap_or(0),
            region_bytes: RegionBytes(self.traffic.since(&earlier.traffic).by_purpose()),
            cpu: self.cpu.saturating_sub(earlier.cpu),
            machine: Ticks {
                busy: self.machine.busy.saturating_sub(earlier.machine.busy),
                all: self.machine.all.saturating_sub(earlier.machine.all),
            },
        }
    }
}

impl Usage {
    pub(super) fn add(&mut self, other: &Self) {
        self.disk_stall_us += other.disk_stall_us;
        self.cpu += other.cpu;
        self.region_bytes.add(other.region_bytes);
        self.machine.busy += other.machine.busy;
        self.machine.all += other.machine.all;
    }

    /// The share of the CPUs' time that any process took, or the hypervisor.
    pub(super) fn machine_busy_percent(&self) -> u64 {
        100 * self.machine.busy / self.machine.all.max(1)
    }
}

#[cfg(target_os = "linux")]
fn is_allowed(cpu: usize) -> bool {
    use rustix::thread::{CpuSet, sched_getaffinity};
    cpu < CpuSet::MAX_CPU && sched_getaffinity(None).is_ok_and(|allowed| allowed.is_set(cpu))
}

#[cfg(not(target_os = "linux"))]
fn is_allowed(_: usize) -> bool {
    true
}

impl Ticks {
    /// Of a CPU's first eight figures, the fourth and fifth are idle time. Later ones repeat others (proc_stat(5)).
    fn parse(stat: &str, is_allowed: impl Fn(usize) -> bool) -> Self {
        let mut ticks = Self::default();
        for line in stat.lines() {
            let mut words = line.split_whitespace();
            let cpu = words
                .next()
                .and_then(|name| name.strip_prefix("cpu")?.parse().ok());
            if cpu.is_some_and(&is_allowed) {
                for (index, figure) in words
                    .take(8)
                    .map_while(|word| word.parse::<u64>().ok())
                    .enumerate()
                {
                    ticks.all += figure;
                    ticks.busy += if matches!(index, 3 | 4) { 0 } else { figure };
                }
            }
        }
        ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_allowed_cpus_count() {
        let stat =
            "cpu  9 9 9 9 9 9 9 9 9 9\ncpu0 70 0 10 10 5 0 0 5 50 0\ncpu1 0 0 0 100 0 0 0 0 0 0\nintr 1 2\n";
        assert_eq!(Ticks::parse(stat, |cpu| cpu == 0), Ticks { busy: 85, all: 100 });
        assert_eq!(Ticks::parse(stat, |_| true), Ticks { busy: 85, all: 200 });
        assert_eq!(Ticks::parse("", |_| true), Ticks::default());
    }
}
