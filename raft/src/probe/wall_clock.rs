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

#[derive(Default)]
pub(super) struct PeerClocks {
    /// By peer: the origin of its clock, and this host's uptime when it was read.
    origins_ms: BTreeMap<HostId, (i64, Duration)>,
    /// The lower and the upper median of the origins, and the uptime of the last sample.
    medians: Option<(i64, i64, Duration)>,
}

impl PeerClocks {
    pub(super) fn record(&mut self, peer: HostId, unix_ms: u64, at: Duration) {
        self.origins_ms.insert(peer, (origin_ms(unix_ms, at), at));
        self.origins_ms.retain(|_, (_, read)| at < *read + SAMPLE_LIFE);
        let mut origins = Vec::from_iter(self.origins_ms.values().map(|(origin, _)| *origin));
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
        let offset_ms = self.offset_ms(own_ms, now).filter(|_| self.origins_ms.len() > 1);
        own_ms.saturating_add_signed(offset_ms.map_or(0, i64::saturating_neg))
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
                clocks.record(HostId(peer), NOW_MS.saturating_add_signed(*ahead_ms), at);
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
}
