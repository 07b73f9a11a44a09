//! How much memory this process may count on.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::config::HostConfig;

/// Of the machine's memory, the part that caches take unless the configuration says otherwise.
const CACHE_SHARE: u64 = 4;
/// What they take where nobody knows how much memory there is.
pub(crate) const CACHE_BYTES_MIN: u64 = 256 << 20;
/// Below this much memory, fixed costs leave room for only half that share.
const SMALL_BYTES: u64 = 1 << 30;
/// Memory that a host must have for each connection and each watch: about four times their cost.
const BYTES_PER_CONNECTION: u64 = 64 << 10;
const BYTES_PER_WATCH: u64 = 4 << 10;

/// Fits the default settings to `memory_bytes`; 0 if that is unknown.
pub(crate) fn defaults_for(memory_bytes: u64) -> HostConfig {
    let mut config = HostConfig::default();
    if memory_bytes == 0 {
        return config;
    }
    let share = if memory_bytes < SMALL_BYTES {
        2 * CACHE_SHARE
    } else {
        CACHE_SHARE
    };
    config.checkpoint.row_cache_bytes = memory_bytes / share;
    config.limits.memory_bytes_max = memory_bytes;
    let fit = |setting: &mut u64, divisor: u64, least: u64| {
        *setting = (memory_bytes / divisor).clamp(least, *setting)
    };
    fit(&mut config.log.tail_bytes, 32, 1 << 20);
    fit(&mut config.checkpoint.dirty_bytes_max, 32, 1 << 20);
    fit(&mut config.limits.connections_max, BYTES_PER_CONNECTION, 1_024);
    fit(&mut config.watch.host_watches_max, BYTES_PER_WATCH, 1_024);
    config
}

/// The settings that follow the memory limit. A running host has them in `Host::memory_sizes`, and not in its
/// configuration, which keeps those of its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// 0: unlimited.
    pub(crate) limit_bytes: u64,
    pub(crate) row_cache_bytes: u64,
    pub(crate) tail_bytes: u64,
    pub(crate) dirty_bytes_max: u64,
    pub(crate) connections_max: u64,
    pub(crate) watches_max: u64,
}

impl Sizes {
    pub(crate) fn of(config: &HostConfig) -> Self {
        Self {
            limit_bytes: config.limits.memory_bytes_max,
            row_cache_bytes: config.checkpoint.row_cache_bytes,
            tail_bytes: config.log.tail_bytes,
            dirty_bytes_max: config.checkpoint.dirty_bytes_max,
            connections_max: config.limits.connections_max,
            watches_max: config.watch.host_watches_max,
        }
    }

    /// What a host would start with that found `memory_bytes`. The settings that the operator has `given` stay.
    pub(crate) fn refitted(self, memory_bytes: u64, given: &BTreeSet<String>) -> Self {
        if given.contains("limits.memory_bytes_max") {
            return self;
        }
        let fitted = Self::of(&defaults_for(memory_bytes));
        let choose =
            |setting: &str, size: fn(Self) -> u64| size(if given.contains(setting) { self } else { fitted });
        Self {
            limit_bytes: memory_bytes,
            row_cache_bytes: choose("checkpoint.row_cache_bytes", |it| it.row_cache_bytes),
            tail_bytes: choose("log.tail_bytes", |it| it.tail_bytes),
            dirty_bytes_max: choose("checkpoint.dirty_bytes_max", |it| it.dirty_bytes_max),
            connections_max: choose("limits.connections_max", |it| it.connections_max),
            watches_max: choose("watch.host_watches_max", |it| it.watches_max),
        }
    }

    /// Bytes of commands that followers may apply ahead of their checkpoints, which hold further copies of them.
    pub(crate) fn unsaved_bytes_max(self) -> u64 {
        match self.limit_bytes {
            0 => u64::MAX,
            limit_bytes => limit_bytes / 16,
        }
    }
}

/// The lowest limit of the machine, this process's cgroup and that cgroup's ancestors; 0 if none is known.
pub(crate) fn available_bytes() -> u64 {
    lowest_limit(|path| fs::read_to_string(path).ok()).unwrap_or(0)
}

fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let mut limits = Vec::from_iter(read(Path::new("/proc/meminfo")).and_then(|text| total_of(&text)));
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let Some((controllers, group)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(":/"))
        else {
            continue;
        };
        let (mount, files): (&str, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            v1 if v1.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        for directory in Path::new(group)
            .ancestors()
            .map(|group| Path::new(mount).join(group))
        {
            limits.extend(
                files
                    .iter()
                    .filter_map(|file| read(&directory.join(file))?.trim().parse::<u64>().ok()),
            );
        }
    }
    limits.into_iter().min()
}

/// This process's memory, in bytes.
pub(crate) struct Usage {
    pub(crate) mapped: u64,
    pub(crate) resident: u64,
    /// The resident part that no file backs, which the kernel cannot reclaim.
    pub(crate) anonymous: u64,
}

/// `None` without Linux's `/proc`.
pub(crate) fn usage() -> Option<Usage> {
    let text = fs::read_to_string("/proc/self/statm").ok()?;
    let page = rustix::param::page_size() as u64;
    let mut sizes = text
        .split(' ')
        .map_while(|pages| Some(pages.parse::<u64>().ok()? * page));
    let (mapped, resident, shared) = (sizes.next()?, sizes.next()?, sizes.next()?);
    Some(Usage {
        mapped,
        resident,
        anonymous: resident.saturating_sub(shared),
    })
}

/// The machine's memory in bytes, from what `/proc/meminfo` says.
fn total_of(meminfo: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kibibytes << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_says_how_much_memory_it_has() {
        let said = "MemTotal:       24612340 kB\nMemFree:         1000 kB\n";
        assert_eq!(total_of(said), Some(24_612_340 << 10));
        assert_eq!(total_of("MemFree: 1000 kB\n"), None);
        assert_eq!(defaults_for(0).checkpoint.row_cache_bytes, CACHE_BYTES_MIN);
        assert_eq!(defaults_for(256 << 20).checkpoint.row_cache_bytes, 32 << 20);
    }

    #[test]
    fn sizes_follow_the_limit_unless_the_operator_gave_them() {
        let (large, small) = (8_u64 << 30, 256_u64 << 20);
        let after_shrinking = |field: &str, value: u64| {
            let setting = crate::config::Setting {
                field: field.to_owned(),
                source: "flag --set".to_owned(),
                text: value.to_string(),
            };
            let (config, given) =
                crate::config::load_given(defaults_for(large), None, [], &[setting]).unwrap();
            Sizes::of(&config).refitted(small, &given)
        };
        let [started, fitted] = [large, small].map(|bytes| Sizes::of(&defaults_for(bytes)));
        assert_eq!(after_shrinking("limits.key_bytes_max", 512), fitted);
        assert_eq!(after_shrinking("limits.memory_bytes_max", large), started);
        assert_eq!(
            after_shrinking("log.tail_bytes", started.tail_bytes),
            Sizes {
                tail_bytes: started.tail_bytes,
                ..fitted
            }
        );
        assert_eq!(fitted.refitted(large, &BTreeSet::new()), started);
    }

    #[test]
    fn the_lowest_limit_of_any_enclosing_cgroup_counts() {
        for (membership, limited) in [
            ("0::/", "memory.max"),
            (
                "0::/system.slice/godwit.service",
                "system.slice/godwit.service/memory.max",
            ),
            ("0::/system.slice/godwit.service", "system.slice/memory.high"),
            (
                "5:cpu:/x\n4:memory:/docker/1\n0::/",
                "memory/docker/1/memory.limit_in_bytes",
            ),
            ("4:memory:/docker/1", "memory/memory.limit_in_bytes"),
        ] {
            let read = |path: &Path| match path.to_str()? {
                "/proc/meminfo" => Some("MemTotal: 1000 kB".to_owned()),
                "/proc/self/cgroup" => Some(membership.to_owned()),
                _ if path == Path::new("/sys/fs/cgroup").join(limited) => Some("4096\n".to_owned()),
                _ => Some("max\n".to_owned()),
            };
            assert_eq!(lowest_limit(read), Some(4096), "{limited}");
        }
    }
}
