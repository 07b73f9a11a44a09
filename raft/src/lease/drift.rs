//! Clock-rate check: compares this host's monotonic clock with those in the replies to its pings.
//!
//! A peer read its clock at some moment of the round trip, so two pings give an interval for the ratio of the rates.
//! Only an interval wholly outside the tolerance counts: delays never raise an alarm. A host blames itself if most of
//! its peers differ from it in the same direction.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Half of the difference that leases bear.
const TOLERANCE: f64 = 0.05;
/// The span over which rates are compared.
const WINDOW: Duration = Duration::from_secs(30);
/// Over a shorter span, the clocks' resolution could matter.
const SPAN_MIN: Duration = Duration::from_secs(2);

/// One ping: this host's uptime before and after it, and the peer's in between.
#[derive(Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) sent: Duration,
    pub(crate) peer: Duration,
    pub(crate) received: Duration,
}

#[derive(Default)]
pub(crate) struct Drift {
    /// By host, oldest first.
    samples: BTreeMap<u64, VecDeque<Sample>>,
    /// By host: when the stream to it was established.
    connected_at: BTreeMap<u64, Duration>,
    percent: Option<i64>,
}

impl Drift {
    /// By how much this host's clock is at least fast (positive) or slow, if that is beyond the tolerance.
    pub(crate) fn percent(&self) -> Option<i64> {
        self.percent
    }

    /// Discards a peer's earlier samples: it may have restarted, and its uptime with it.
    pub(crate) fn note_connected(&mut self, host: u64, now: Duration) {
        self.connected_at.insert(host, now);
    }

    pub(crate) fn record(&mut self, host: u64, sample: Sample) {
        self.samples.entry(host).or_default().push_back(sample);
        let oldest = sample.received.saturating_sub(WINDOW);
        self.samples.retain(|host, samples| {
            let oldest = self.connected_at.get(host).map_or(oldest, |at| oldest.max(*at));
            samples.retain(|sample| sample.sent >= oldest);
            !samples.is_empty()
        });
        let mut drifts: Vec<f64> = self
            .samples
            .values()
            .map(|samples| proven_drift(samples).unwrap_or(0.0))
            .collect();
        drifts.sort_by(f64::total_cmp);
        let middle = drifts.len() / 2;
        let fast = drifts
            .iter()
            .rev()
            .nth(middle)
            .filter(|drift| **drift > TOLERANCE);
        let slow = drifts.get(middle).filter(|drift| **drift < -TOLERANCE);
        self.percent = fast.or(slow).map(|drift| (drift * 100.0).round() as i64);
    }
}

/// The smallest relative difference of the rates that explains the samples.
fn proven_drift(samples: &VecDeque<Sample>) -> Option<f64> {
    let (first, last) = (samples.front()?, samples.back()?);
    let there = last
        .peer
        .checked_sub(first.peer)
        .filter(|span| *span >= SPAN_MIN)?;
    let least = last.sent.saturating_sub(first.received).div_duration_f64(there);
    let most = last.received.saturating_sub(first.sent).div_duration_f64(there);
    Some(least.max(1.0).min(most) - 1.0)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Pings peers whose clocks have these rates once a second. The delays are up to 0.2 s and lopsided.
    fn ping(drift: &mut Drift, seconds: Range<u64>, rates: &[f64]) -> Option<i64> {
        for second in seconds {
            let sent = Duration::from_secs(second);
            let read = sent + Duration::from_millis(second * 37 % 200);
            let received = read + Duration::from_millis(second * 71 % 50);
            for (host, rate) in (0..).zip(rates) {
                drift.record(
                    host,
                    Sample {
                        sent,
                        peer: read.mul_f64(*rate),
                        received,
                    },
                );
            }
        }
        drift.percent()
    }

    #[test]
    fn a_host_blames_itself_only_if_most_peers_differ_in_one_direction() {
        let sign = |rates: &[f64]| ping(&mut Drift::default(), 0..40, rates).map(i64::signum);
        assert_eq!(sign(&[0.93, 0.93]), Some(1));
        assert_eq!(sign(&[1.07, 1.0, 1.07]), Some(-1));
        assert_eq!(sign(&[1.0, 2.0]), None);
        assert_eq!(sign(&[0.8, 1.2]), None);
    }

    #[test]
    fn delays_raise_no_alarm() {
        for rate in [0.96, 1.0, 1.04] {
            let mut drift = Drift::default();
            assert!((0..100).all(|second| ping(&mut drift, second..second + 1, &[rate]).is_none()));
        }
    }

    #[test]
    fn the_alarm_ends_with_the_drift_and_samples_do_not_span_a_restart() {
        let mut drift = Drift::default();
        assert!(ping(&mut drift, 0..10, &[0.5]).is_some());
        assert_eq!(ping(&mut drift, 10..45, &[1.0]), None);
        assert!(ping(&mut drift, 45..80, &[0.5]).is_some());
        drift.note_connected(0, Duration::from_secs(80));
        assert_eq!(ping(&mut drift, 80..85, &[1.0]), None);
    }
}
