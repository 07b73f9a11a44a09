//! Disk stalls that distort a result. An hour lasts for seconds, so one slow sync can outweigh a policy's whole gain.

use super::table::millis;
use super::{DemoReport, SCORED_HOURS, WindowPoint};

/// Stalls are named if their hours raise the mean latency by this factor.
const DISTORTION_MIN: f64 = 1.02;

impl DemoReport {
    /// A warning for each policy whose result the disk has distorted.
    pub(crate) fn stalls(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (policy, hours) in self.details.windows.iter() {
            let hours = self.scored(hours);
            warnings.extend(distortion(hours, |hour| hour.disk_stall_us > 0).map(|effect| {
                format!(
                    "DISK STALL under {policy}: slow WAL syncs took {} ms in {effect}. \
                     Repeat the run on an idle disk (--data-dir).",
                    hours.iter().map(|hour| hour.disk_stall_us).sum::<u64>() / 1_000,
                )
            }));
        }
        warnings
    }

    /// The hours that give a policy's result and price.
    pub(super) fn scored<'a>(&self, hours: &'a [WindowPoint]) -> &'a [WindowPoint] {
        match self.details.cold {
            Some(_) => &hours[hours.len().saturating_sub(SCORED_HOURS)..],
            None => hours,
        }
    }
}

fn distortion(hours: &[WindowPoint], is_affected: impl Fn(&WindowPoint) -> bool) -> Option<String> {
    let (affected, others): (Vec<_>, Vec<_>) = hours.iter().partition(|hour| is_affected(hour));
    let mean = latency_mean_us(hours)?;
    let without = match latency_mean_us(others) {
        Some(without) if mean <= DISTORTION_MIN * without => return None,
        Some(without) => format!(", and {} ms without those hours", millis(without)),
        None => String::new(),
    };
    Some(format!(
        "{} of {} measured hours. Mean latency is {} ms{without}",
        affected.len(),
        hours.len(),
        millis(mean)
    ))
}

fn latency_mean_us<'a>(hours: impl IntoIterator<Item = &'a WindowPoint>) -> Option<f64> {
    let (sum_us, accesses) = hours.into_iter().fold((0, 0), |(sum_us, accesses), hour| {
        (
            sum_us + hour.latency_mean_us * hour.accesses,
            accesses + hour.accesses,
        )
    });
    (accesses > 0).then(|| sum_us as f64 / accesses as f64)
}

#[cfg(test)]
mod tests {
    use controller::config::PolicyName;

    use super::*;
    use crate::report::ColdStart;

    /// One given hour, and then `quiet` ones at 10 ms.
    fn report(latency_mean_us: u64, disk_stall_us: u64, quiet: usize) -> DemoReport {
        let hour = WindowPoint {
            accesses: 100,
            latency_mean_us: 10_000,
            ..WindowPoint::default()
        };
        let mut hours = vec![hour; 1 + quiet];
        (hours[0].latency_mean_us, hours[0].disk_stall_us) = (latency_mean_us, disk_stall_us);
        let mut report = DemoReport::default();
        report.details.windows.insert(PolicyName::BurnModel, hours);
        report
    }

    #[test]
    fn a_stall_is_named_only_if_it_distorts_the_scored_hours() {
        let mut stalled = report(110_000, 500_000, 49);
        let warning = stalled.stalls().concat();
        for part in [
            "under burn-model",
            "500 ms in 1 of 50",
            "12.00 ms, and 10.00 ms without",
        ] {
            assert!(warning.contains(part), "{warning}");
        }
        assert_eq!(report(110_000, 500_000, 0).stalls().len(), 1);
        stalled.details.cold = Some(ColdStart::default());
        for sound in [stalled, report(11_000, 500_000, 49), report(110_000, 0, 49)] {
            assert_eq!(sound.stalls(), [""; 0]);
        }
    }
}
