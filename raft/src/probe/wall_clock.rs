//! Wall-clock check: compares this host's Unix time with those in the replies to its pings.
//!
//! A peer's clock is kept as the Unix time at which this host's uptime was zero. So a step of this host's own clock
//! shows at once, without a new ping.

use std::collections::BTreeMap;
use std::time::Duration;

use placement::HostId;

/// Well above the error of a sample, which is half of a ping's timeout.
const OFFSET_MS_MAX: u64 = 5_000;
const SAMPLE_LIFE: Duration = Duration::from_secs(10);
/// Bounds come from younger samples, since each is widened by the drift that its age allows.
const BOUNDING_SAMPLE_LIFE: Duration = Duration::from_secs(3);
/// Monotonic clocks differ in rate by at most one part in so many.
const DRIFT_DIVISOR: u32 = 10;
/// So many clocks that agree outvote the others, if they are the majority.
const AGREEING_MIN: usize = 3;

/// Bounds on the Unix time at which this host's uptime was zero.
///
/// They enclose at least two hosts' clocks, so they hold although one clock is wrong by any amount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOrigin {
    /// The lower bound.
    pub earliest_ms: i64,
    /// The upper bound.
    pub latest_ms: i64,
}

/// One reading of a clock.
#[derive(Clone, Copy)]
struct Sample {
    origin_ms: i64,
    /// This host's uptime in the middle of the ping.
    at: Duration,
    /// Half of the ping's round trip.
    error: Duration,
}

impl Sample {
    fn can_bound(&self, now: Duration) -> bool {
        now < self.at + BOUNDING_SAMPLE_LIFE
    }

    fn error_ms(&self, now: Duration) -> i64 {
        (self.error + now.saturating_sub(self.at) / DRIFT_DIVISOR).as_millis() as i64
    }
}

#[derive(Default)]
pub(super) struct PeerClocks {
    samples: BTreeMap<HostId, Sample>,
    /// The lower and the upper median of the origins, and the uptime of the last sample.
    medians: Option<(i64, i64, Duration)>,
}

impl PeerClocks {
    pub(super) fn record(&mut self, peer: HostId, unix_ms: u64, sent: Duration, received: Duration) {
        let at = (sent + received) / 2;
        let sample = Sample {
            origin_ms: origin_ms(unix_ms, at),
            at,
            error: at.saturating_sub(sent),
        };
        self.samples.insert(peer, sample);
        self.samples.retain(|_, sample| at < sample.at + SAMPLE_LIFE);
        let mut origins = Vec::from_iter(self.samples.values().map(|sample| sample.origin_ms));
        origins.sort_unstable();
        self.medians = Some((origins[(origins.len() - 1) / 2], origins[origins.len() / 2], at));
    }

    /// By how much `own_ms` is ahead of, or behind, more than half of the peers, if that is beyond the tolerance.
    pub(super) fn offset_ms(&self, own_ms: u64, now: Duration) -> Option<i64> {
        let (lower, upper, _) = self.medians.filter(|(.., at)| now < *at + SAMPLE_LIFE)?;
        let own = origin_ms(own_ms, now);
        Some(own.saturating_sub(own.clamp(lower, upper)))
            .filter(|offset| offset.unsigned_abs() > OFFSET_MS_MAX)
    }

    /// The median of all clocks if the own one is wrong. A single peer does not outvote it.
    pub(super) fn agreed_ms(&self, own_ms: u64, now: Duration) -> u64 {
        let offset_ms = self.offset_ms(own_ms, now).filter(|_| self.samples.len() > 1);
        own_ms.saturating_add_signed(offset_ms.map_or(0, i64::saturating_neg))
    }

    /// Whether the peer's clock takes part in [`Self::origin`].
    pub(super) fn knows(&self, peer: HostId, now: Duration) -> bool {
        self.samples
            .get(&peer)
            .is_some_and(|sample| sample.can_bound(now))
    }

    /// Encloses the own clock and the peers', except for those that are outvoted.
    pub(super) fn origin(&self, own_ms: u64, now: Duration) -> Option<ClockOrigin> {
        let mut clocks = Vec::from_iter(self.samples.values().copied().filter(|it| it.can_bound(now)));
        if clocks.is_empty() {
            return None;
        }
        clocks.push(Sample {
            origin_ms: origin_ms(own_ms, now),
            at: now,
            error: Duration::ZERO,
        });
        clocks.sort_unstable_by_key(|clock| clock.origin_ms);
        let median_ms = clocks[clocks.len() / 2].origin_ms;
        let agrees = |clock: &Sample| clock.origin_ms.abs_diff(median_ms) <= OFFSET_MS_MAX;
        if clocks.iter().copied().filter(agrees).count() >= AGREEING_MIN.max(clocks.len() / 2 + 1) {
            clocks.retain(agrees);
        }
        let earliest = clocks
            .iter()
            .map(|it| it.origin_ms.saturating_sub(it.error_ms(now)));
        let latest = clocks
            .iter()
            .map(|it| it.origin_ms.saturating_add(it.error_ms(now)));
        Some(ClockOrigin {
            earliest_ms: earliest.min()?,
            latest_ms: latest.max()?,
        })
    }
}

fn origin_ms(unix_ms: u64, uptime: Duration) -> i64 {
    i64::try_from(unix_ms).unwrap_or(i64::MAX) - uptime.as_millis() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn a_clock_is_wrong_if_most_peers_differ_in_one_direction_and_corrected_if_they_outvote_it() {
        for (own, peers, offset, agreed) in [
            (4_000, &[0, 0][..], None, 4_000),
            (HOUR_MS, &[0, 10], Some(HOUR_MS - 10), 10),
            (-HOUR_MS, &[0, 0, HOUR_MS], Some(-HOUR_MS), 0),
            (0, &[HOUR_MS, 0], None, 0),
            (0, &[HOUR_MS, -HOUR_MS], None, 0),
            (HOUR_MS, &[0], Some(HOUR_MS), HOUR_MS),
            (HOUR_MS, &[], None, HOUR_MS),
        ] {
            let (mut clocks, at) = (PeerClocks::default(), Duration::from_secs(7));
            for (peer, ahead_ms) in (1..).zip(peers) {
                clocks.record(HostId(peer), NOW_MS.saturating_add_signed(*ahead_ms), at, at);
            }
            let (later_ms, later) = (NOW_MS + 2_000, at + Duration::from_secs(2));
            let own_ms = later_ms.saturating_add_signed(own);
            assert_eq!(clocks.offset_ms(own_ms, later), offset, "{own}, {peers:?}");
            assert_eq!(
                clocks.agreed_ms(own_ms, later),
                later_ms.saturating_add_signed(agreed)
            );
            assert_eq!(clocks.offset_ms(own_ms, at + SAMPLE_LIFE), None);
        }
    }

    /// How far the bounds are ahead of the true time, for clocks that are so far ahead. The first is the own
    /// one.
    fn bounds(ahead_ms: &[i64]) -> Option<(i64, i64)> {
        let (mut clocks, at) = (PeerClocks::default(), Duration::ZERO);
        for (peer, ahead_ms) in (1..).zip(&ahead_ms[1..]) {
            clocks.record(HostId(peer), NOW_MS.saturating_add_signed(*ahead_ms), at, at);
        }
        let origin = clocks.origin(NOW_MS.saturating_add_signed(ahead_ms[0]), at)?;
        Some((
            origin.earliest_ms - NOW_MS as i64,
            origin.latest_ms - NOW_MS as i64,
        ))
    }

    #[test]
    fn the_bounds_hold_with_any_one_wrong_clock_and_ignore_it_if_three_others_agree() {
        assert_eq!(bounds(&[0]), None);
        assert_eq!(bounds(&[HOUR_MS, HOUR_MS, 0]), Some((0, HOUR_MS)));
        for count in 2..=7 {
            for wrong in 0..count {
                for ahead_ms in [-HOUR_MS, -5_001, -3_000, 0, 3_000, 5_001, HOUR_MS] {
                    let mut clocks = vec![0; count];
                    clocks[wrong] = ahead_ms;
                    let expected = match count > 3 && ahead_ms.abs() > 5_000 {
                        true => (0, 0),
                        false => (ahead_ms.min(0), ahead_ms.max(0)),
                    };
                    assert_eq!(bounds(&clocks), Some(expected), "{clocks:?}");
                }
            }
        }
    }

    #[test]
    fn a_slow_ping_and_an_old_sample_widen_the_bounds() {
        let (mut clocks, at) = (PeerClocks::default(), Duration::from_secs);
        clocks.record(HostId(1), NOW_MS + 1_000, at(0), at(2));
        let origin = clocks.origin(NOW_MS + 3_000, at(3)).unwrap();
        assert_eq!(origin.earliest_ms, NOW_MS as i64 - 1_200);
        assert_eq!(origin.latest_ms, NOW_MS as i64 + 1_200);
        assert_eq!(clocks.origin(NOW_MS + 4_000, at(4)), None);
    }
}
