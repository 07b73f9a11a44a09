//! The time since a shard's last stamp, as one replica can prove it.
//!
//! A replica that has applied the stamp measures with its monotonic clock. That misses the time in which the
//! replica was down or cut off, so wall clocks give a second measure: from an upper bound on the Unix time of
//! the stamp to a lower bound on the present. Both hold although one clock is wrong ([`ClockOrigin`]), and
//! the longer measure counts.
//!
//! The upper bound travels in the stamp's `run`, which the state machine stores and compares only for
//! equality:
//!
//! ```text
//! bits 48 to 63   the low bits of the host's id
//! bit  47         whether the rest is a bound
//! bits  0 to 46   a Unix time in ms, no earlier than that of uptime 0; without a bound, any that names the
//! run ```

use std::time::Duration;

use placement::HostId;
use raft::ClockOrigin;
use storage::shard::ttl::{ExpiryStatus, Observation, Reading, TTL_MS_MAX};

const HOST_SHIFT: u32 = 48;
const IS_BOUND: u64 = 1 << 47;
const TIME_MASK: u64 = IS_BOUND - 1;
/// Added to every uptime, so that an observation can precede the host's start. A run whose uptimes are lower
/// has no bound, whatever its bits are.
const UPTIME_BASE_MS: u64 = TTL_MS_MAX;
/// A new bound has this much room in both directions. Changing it begins a new run, which loses a little
/// time.
const HEADROOM_MS: u64 = 150;
/// A logged bound that is off by more is replaced at once, even if that wakes an idle shard.
const LOGGED_ERROR_MS_MAX: u64 = 2_000;

/// A host's clocks at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clocks {
    pub(super) host: HostId,
    pub(super) uptime: Duration,
    pub(super) unix_ms: u64,
    pub(super) origin: Option<ClockOrigin>,
}

impl Clocks {
    fn uptime_ms(&self) -> u64 {
        UPTIME_BASE_MS + self.uptime.as_millis() as u64
    }

    fn run(&self, low_bits: u64) -> u64 {
        (self.host.0 << HOST_SHIFT) | low_bits
    }

    /// The upper bound on the Unix time of uptime 0, if a run can hold it.
    fn bound_ms(&self) -> Option<u64> {
        let latest_ms = u64::try_from(self.origin?.latest_ms).ok()?;
        (latest_ms + HEADROOM_MS <= TIME_MASK).then_some(latest_ms)
    }

    /// An uptime that is no earlier than `stamped`, by the wall clocks.
    fn uptime_ms_at(&self, stamped: Reading) -> Option<u64> {
        let since_origin_ms = stamped.uptime_ms.checked_sub(UPTIME_BASE_MS)?;
        let unix_ms = bound_ms(stamped.run)?.saturating_add(since_origin_ms);
        let based_ms = unix_ms.saturating_add(UPTIME_BASE_MS);
        Some(based_ms.saturating_add_signed(self.origin?.earliest_ms.saturating_neg()))
    }
}

/// One replica's view of its shard's stamps.
#[derive(Debug, Default)]
pub(super) struct Stopwatch {
    run: Option<u64>,
    /// Whether the log has had a stamp of this stopwatch, and not only of an earlier one on this host.
    has_logged: bool,
    /// When this replica first saw the latest stamp.
    seen: Option<Observation>,
}

impl Stopwatch {
    /// The time for a new stamp.
    pub(super) fn read(&mut self, clocks: &Clocks) -> Reading {
        Reading {
            run: *self.run.get_or_insert(clocks.run(clocks.unix_ms & TIME_MASK)),
            uptime_ms: clocks.uptime_ms(),
        }
    }

    /// Begins a new run if the bound of the present one no longer holds, or has become loose.
    pub(super) fn calibrate(&mut self, clocks: &Clocks) {
        let Some(needed_ms) = clocks.bound_ms() else {
            return;
        };
        let acceptable = needed_ms..=needed_ms + 2 * HEADROOM_MS;
        if !self
            .run
            .and_then(bound_ms)
            .is_some_and(|ms| acceptable.contains(&ms))
        {
            self.run = Some(clocks.run(IS_BOUND | (needed_ms + HEADROOM_MS)));
        }
    }

    pub(super) fn has_time_bound(&self) -> bool {
        self.run.and_then(bound_ms).is_some()
    }

    /// The earliest uptime that is certainly not before the latest stamp. Read `clocks` after `status`.
    pub(super) fn observe(&mut self, status: &ExpiryStatus, clocks: &Clocks) -> Observation {
        let (ticks, uptime_ms) = (status.ticks, clocks.uptime_ms());
        self.has_logged |= status.stamped.is_some_and(|it| Some(it.run) == self.run);
        self.seen.take_if(|seen| seen.ticks != ticks);
        let seen_ms = self
            .seen
            .get_or_insert(Observation { ticks, uptime_ms })
            .uptime_ms;
        let stamped_ms = match status.stamped {
            Some(stamped) if Some(stamped.run) == self.run => Some(stamped.uptime_ms),
            Some(stamped) if !self.is_own(stamped, clocks) => clocks.uptime_ms_at(stamped),
            // A leader that runs needs no wall clocks, and so is immune even to a step of all of them.
            _ => None,
        };
        Observation {
            ticks,
            uptime_ms: stamped_ms.map_or(seen_ms, |ms| ms.min(seen_ms)),
        }
    }

    /// The time that has certainly passed since the latest stamp.
    pub(super) fn unlogged_ms(&mut self, status: &ExpiryStatus, clocks: &Clocks) -> u64 {
        let since_ms = self.observe(status, clocks).uptime_ms;
        clocks.uptime_ms().saturating_sub(since_ms)
    }

    /// Whether wall clocks may show more time since the latest stamp than this replica has seen pass.
    pub(super) fn needs_wall_clocks(&self, status: &ExpiryStatus, clocks: &Clocks) -> bool {
        status.stamped.is_some_and(|it| {
            !self.is_own(it, clocks) && it.uptime_ms >= UPTIME_BASE_MS && bound_ms(it.run).is_some()
        })
    }

    /// Whether a leader should log a stamp now, since the latest one is another's, or has no good bound.
    pub(super) fn is_log_outdated(&self, status: &ExpiryStatus, clocks: &Clocks) -> bool {
        let Some(stamped) = status.stamped.filter(|it| self.is_own(*it, clocks)) else {
            return true;
        };
        clocks.bound_ms().is_some_and(|needed_ms| {
            bound_ms(stamped.run).is_none_or(|logged_ms| logged_ms.abs_diff(needed_ms) > LOGGED_ERROR_MS_MAX)
        })
    }

    fn is_own(&self, stamped: Reading, clocks: &Clocks) -> bool {
        self.has_logged && (stamped.run ^ clocks.run(0)) >> HOST_SHIFT == 0
    }
}

fn bound_ms(run: u64) -> Option<u64> {
    (run & IS_BOUND != 0).then_some(run & TIME_MASK)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH_MS: i64 = 1_800_000_000_000;
    const HOUR_MS: i64 = 3_600_000;
    const EXACT: Option<(i64, i64)> = Some((0, 0));

    /// A host that started at `start_s` and looks at `now_s`. Its bounds are ahead of the truth by
    /// `errors_ms`.
    fn clocks(host: u64, start_s: u64, now_s: u64, errors_ms: Option<(i64, i64)>) -> Clocks {
        let origin_ms = EPOCH_MS + 1_000 * start_s as i64;
        Clocks {
            host: HostId(host),
            uptime: Duration::from_secs(now_s - start_s),
            unix_ms: EPOCH_MS as u64 + 1_000 * now_s,
            origin: errors_ms.map(|(earliest, latest)| ClockOrigin {
                earliest_ms: origin_ms + earliest,
                latest_ms: origin_ms + latest,
            }),
        }
    }

    fn logged(stamped: Option<Reading>) -> ExpiryStatus {
        ExpiryStatus {
            ticks: 1,
            due_in_ms: 0,
            stamped,
        }
    }

    fn stamp(stopwatch: &mut Stopwatch, clocks: &Clocks) -> ExpiryStatus {
        stopwatch.calibrate(clocks);
        logged(Some(stopwatch.read(clocks)))
    }

    #[test]
    fn downtime_counts_as_far_as_the_bounds_before_and_after_it_prove() {
        let downtime_ms = 20_000 - HEADROOM_MS;
        for (before, after, expected_ms) in [
            (EXACT, EXACT, downtime_ms),
            (Some((-HOUR_MS, 0)), Some((0, HOUR_MS)), downtime_ms),
            (Some((0, 3_000)), Some((-2_000, 0)), downtime_ms - 5_000),
            (Some((0, HOUR_MS)), EXACT, 0),
            (EXACT, Some((-HOUR_MS, 0)), 0),
            (Some((0, i64::MAX / 2)), EXACT, 0),
            (None, EXACT, 0),
            (EXACT, None, 0),
        ] {
            let status = stamp(&mut Stopwatch::default(), &clocks(1, 0, 100, before));
            for host in [1, 2] {
                let measured_ms = Stopwatch::default().unlogged_ms(&status, &clocks(host, 118, 120, after));
                assert_eq!(measured_ms, expected_ms, "{before:?}, {after:?}, host {host}");
            }
        }
    }

    #[test]
    fn a_stamp_without_a_bound_is_timed_from_when_it_was_seen() {
        let of_release_0_6 = Reading {
            run: IS_BOUND | 1,
            uptime_ms: 100_000,
        };
        for status in [logged(Some(of_release_0_6)), logged(None)] {
            let mut stopwatch = Stopwatch::default();
            assert_eq!(stopwatch.unlogged_ms(&status, &clocks(1, 118, 120, EXACT)), 0);
            assert_eq!(stopwatch.unlogged_ms(&status, &clocks(1, 118, 123, EXACT)), 3_000);
            assert!(stopwatch.is_log_outdated(&status, &clocks(1, 118, 123, EXACT)));
        }
    }

    #[test]
    fn a_leader_that_was_paused_before_it_saw_its_stamp_counts_the_pause() {
        let mut leader = Stopwatch::default();
        let status = stamp(&mut leader, &clocks(1, 0, 100, None));
        assert_eq!(leader.unlogged_ms(&status, &clocks(1, 0, 120, None)), 20_000);
    }

    #[test]
    fn a_leader_ignores_a_step_of_all_clocks_and_logs_a_new_bound() {
        let (mut leader, before) = (Stopwatch::default(), clocks(1, 0, 100, EXACT));
        let status = stamp(&mut leader, &before);
        assert_eq!(leader.unlogged_ms(&status, &before), 0);
        assert!(!leader.is_log_outdated(&status, &before));
        let after = clocks(1, 0, 101, Some((HOUR_MS, HOUR_MS)));
        assert_eq!(leader.unlogged_ms(&status, &after), 1_000);
        assert!(leader.is_log_outdated(&status, &after));
        let status = stamp(&mut leader, &after);
        assert!(!leader.is_log_outdated(&status, &after));
    }
}
