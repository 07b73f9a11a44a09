//! The alarm NOSPACE: what adds data is refused before the disk is full.
//!
//! A host looks at what it takes of its disk. Above its quota, or with less left free than it is to leave, it has no space:
//! it tells the hosts that share shards with it, again and again until it has, and each of them refuses what adds data to a
//! shard of which that host has a voter. A notice that is not repeated counts for nothing after a while, so a host that dies
//! without space, or is cut off, holds up nobody for long: its replica gets nothing then either.
//!
//! It is not part of any log. Whether there is space is a matter of one disk and of a moment, and a refusal comes before the
//! proposal, so replicas need not agree on it. What was proposed before the alarm is applied after it.
//!
//! Limits: what is written between two looks comes on top of the quota; the copying of a snapshot to a host without space is
//! not refused.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use placement::{HostId, ShardId};

use crate::config::StorageConfig;
use crate::host::Host;
use crate::sync;

/// How long a notice counts.
pub(super) const NOTICE_LIFE: Duration = Duration::from_secs(5);
/// The alarm ends once this share of the limit, in percent, is as it should be: it would come and go otherwise.
const MARGIN_PERCENT: u64 = 5;

/// What a host knows of its own space and of that of others.
#[derive(Debug, Default)]
pub(crate) struct Space {
    /// Whether any host is known to have none: asked for every mutation.
    any: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The newest look, and since when there is no space, by the wall clock.
    own: Look,
    short_since_ms: Option<u64>,
    /// Until when the notice of another host counts, on this host's own clock.
    others: BTreeMap<HostId, Duration>,
}

/// What a host saw of its disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Look {
    /// Bytes that the shards' files and the log take.
    pub(crate) used_bytes: u64,
    /// Bytes that the disk still takes.
    pub(crate) free_bytes: u64,
}

impl Look {
    /// Bytes that can be added before the alarm; `None` before the first measurement.
    pub(crate) fn room_bytes(self, config: &StorageConfig) -> Option<u64> {
        let within_quota = match config.quota_bytes {
            0 => u64::MAX,
            quota => quota.saturating_sub(self.used_bytes),
        };
        let on_disk = self.free_bytes.saturating_sub(config.free_bytes_min);
        (self != Self::default()).then_some(on_disk.min(within_quota))
    }

    /// Whether the alarm is near, or raised. Free space counts half, since that of a removed file comes back slowly.
    pub(crate) fn is_scarce(self, config: &StorageConfig) -> bool {
        let free_bytes = self.free_bytes / 2;
        Look { free_bytes, ..self }.is_short(true, config)
    }

    /// Whether there is too little space, given whether there was.
    fn is_short(self, was_short: bool, config: &StorageConfig) -> bool {
        let StorageConfig {
            quota_bytes,
            free_bytes_min,
        } = *config;
        let share = |limit: u64| match was_short {
            true => u64::try_from(u128::from(limit) * u128::from(MARGIN_PERCENT) / 100).unwrap_or(limit),
            false => 0,
        };
        let above_quota = quota_bytes > 0 && self.used_bytes > quota_bytes - share(quota_bytes);
        let below_floor =
            free_bytes_min > 0 && self.free_bytes < free_bytes_min.saturating_add(share(free_bytes_min));
        above_quota || below_floor
    }
}

/// Whether the host's space has come or gone with a look.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    Raised,
    Cleared,
    Same,
}

impl Space {
    /// What this host saw last, and since when it has no space.
    pub(crate) fn own(&self) -> (Look, Option<u64>) {
        let state = sync::lock(&self.state);
        (state.own, state.short_since_ms)
    }

    pub(crate) fn note_own(&self, look: Look, config: &StorageConfig, now_ms: u64) -> Turn {
        let mut state = sync::lock(&self.state);
        let was_short = state.short_since_ms.is_some();
        let is_short = look.is_short(was_short, config);
        state.own = look;
        match (was_short, is_short) {
            (false, true) => state.short_since_ms = Some(now_ms),
            (true, false) => state.short_since_ms = None,
            _ => return Turn::Same,
        }
        self.publish(&state);
        if is_short { Turn::Raised } else { Turn::Cleared }
    }

    /// Takes another host's notice, at `now` on this host's clock.
    pub(crate) fn note_other(&self, host: HostId, is_short: bool, now: Duration) {
        let mut state = sync::lock(&self.state);
        match is_short {
            true => drop(state.others.insert(host, now + NOTICE_LIFE)),
            false => drop(state.others.remove(&host)),
        }
        self.publish(&state);
    }

    pub(crate) fn forget_old(&self, now: Duration) {
        let mut state = sync::lock(&self.state);
        state.others.retain(|_, until| *until > now);
        self.publish(&state);
    }

    /// The first host among these, or this one, that has no space.
    fn first_short(&self, here: HostId, hosts: &[u64], now: Duration) -> Option<HostId> {
        let state = sync::lock(&self.state);
        if state.short_since_ms.is_some() {
            return Some(here);
        }
        let others = state.others.iter().filter(|(_, until)| **until > now);
        let mut others = others.map(|(host, _)| *host);
        others.find(|host| hosts.contains(&host.0))
    }

    fn publish(&self, state: &State) {
        let any = state.short_since_ms.is_some() || !state.others.is_empty();
        self.any.store(any, Ordering::Relaxed);
    }
}

impl Host {
    /// A host on which a shard, which has a replica here, has no space left.
    pub fn short_of_space(&self, shard: ShardId) -> Option<HostId> {
        self.first_short_of(&self.shared.resources.space, shard)
    }

    pub(super) fn first_short_of(&self, space: &Space, shard: ShardId) -> Option<HostId> {
        if !space.any.load(Ordering::Relaxed) {
            return None;
        }
        self.with_voters(shard, |voters| {
            space.first_short(self.id(), voters, self.uptime())
        })
    }

    pub(super) fn with_voters<T>(&self, shard: ShardId, look: impl FnOnce(&[u64]) -> T) -> T {
        let map = self.map();
        // A shard that was just split off has its parent's voters.
        let parent = || map.shard_of(&self.native_shard(shard)?.store.range().start);
        let route = map.route(shard).or_else(parent);
        let voters = route.map_or(&[][..], |route| &route.hosts);
        look(voters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: HostId = HostId(1);
    const LIMITS: StorageConfig = StorageConfig {
        quota_bytes: 1_000,
        free_bytes_min: 100,
    };

    fn look(used_bytes: u64, free_bytes: u64) -> Look {
        Look {
            used_bytes,
            free_bytes,
        }
    }

    #[test]
    fn the_alarm_ends_a_little_below_where_it_began() {
        let space = Space::default();
        let note = |used, free| space.note_own(look(used, free), &LIMITS, 7);
        assert_eq!(note(1_000, 100), Turn::Same);
        assert_eq!(note(1_001, 100), Turn::Raised);
        assert_eq!(note(951, 200), Turn::Same);
        assert_eq!(note(950, 200), Turn::Cleared);
        assert_eq!(note(950, 99), Turn::Raised);
        assert_eq!(note(0, 104), Turn::Same);
        assert_eq!(note(0, 105), Turn::Cleared);
    }

    #[test]
    fn space_is_scarce_before_it_is_short() {
        assert!(!look(950, 210).is_scarce(&LIMITS));
        for near in [look(951, 210), look(950, 209)] {
            assert!(near.is_scarce(&LIMITS) && !near.is_short(false, &LIMITS));
        }
    }

    #[test]
    fn without_limits_there_is_always_space() {
        let none = StorageConfig {
            quota_bytes: 0,
            free_bytes_min: 0,
        };
        assert!(!look(u64::MAX, 0).is_short(false, &none));
        assert!(!look(u64::MAX, 0).is_short(true, &none));
    }

    #[test]
    fn another_host_counts_where_it_has_a_voter_and_while_it_repeats_itself() {
        let space = Space::default();
        let at = Duration::from_secs;
        space.note_other(HostId(2), true, at(10));
        assert!(space.any.load(Ordering::Relaxed));
        assert_eq!(space.first_short(HERE, &[1, 2, 3], at(14)), Some(HostId(2)));
        assert_eq!(space.first_short(HERE, &[1, 3], at(14)), None);
        assert_eq!(space.first_short(HERE, &[1, 2, 3], at(15)), None, "not repeated");
        space.forget_old(at(15));
        assert!(!space.any.load(Ordering::Relaxed));
        space.note_other(HostId(2), true, at(20));
        space.note_other(HostId(2), false, at(21));
        assert_eq!(space.first_short(HERE, &[1, 2, 3], at(21)), None);
        space.note_own(look(2_000, 500), &LIMITS, 7);
        assert_eq!(space.first_short(HERE, &[1, 2, 3], at(22)), Some(HERE));
    }
}
