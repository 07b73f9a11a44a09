//! The demo's last lines, for a reader who knows nothing of Godwit.

use controller::config::PolicyName;

use super::table::bytes;
use super::{DemoReport, WindowPoint};

impl DemoReport {
    /// What moved and why, the latencies, the price, what was left out, and whether anything was lost.
    pub(crate) fn summary(&self) -> Vec<String> {
        let mut lines = self.moves().unwrap_or_default();
        lines.extend(self.headline());
        lines.extend(self.overhead());
        lines.extend(self.omissions());
        lines.extend(self.stalls());
        let killed = self.details.killed_host;
        lines.extend(killed.map(|host| format!("Host {host} was then killed under load, and restarted.")));
        lines.push(self.safety().join(" "));
        lines
    }

    fn moves(&self) -> Option<Vec<String>> {
        let model = self.policies.get(PolicyName::BurnModel)?;
        let fixed = self.policies.get(PolicyName::StaticMajority)?;
        let hours = self.details.windows.get(PolicyName::BurnModel)?;
        self.details.cold.is_none().then(|| {
            let mut lines = causes(hours, model.home_moves);
            lines.extend([
                format!(
                    "So {:.0}% of the operations were served in the client's own zone, against {:.0}% without moves.",
                    100.0 * model.local_access_ratio,
                    100.0 * fixed.local_access_ratio
                ),
                "Under every policy, operations rest for the first seconds of each replayed hour, when moves are made.".to_owned(),
            ]);
            lines
        })
    }

    fn overhead(&self) -> Option<String> {
        let used = |policy| {
            let hours = self.scored(self.details.windows.get(policy)?);
            let cpu_ms: u64 = hours.iter().map(|hour| hour.cpu_ms).sum();
            let sent = self.details.prices.get(policy)?.region_bytes.0.iter().sum();
            Some((cpu_ms as f64 / 1e3, bytes(sent)))
        };
        let (model, fixed) = (used(PolicyName::BurnModel)?, used(PolicyName::StaticMajority)?);
        Some(format!(
            "The hosts also used {:.0} s of CPU instead of {:.0}, and sent {} between regions instead of {}.",
            model.0, fixed.0, model.1, fixed.1
        ))
    }

    /// What the latencies do not include.
    pub(super) fn omissions(&self) -> Option<String> {
        let (settings, saturation) = (&self.details.settings, self.details.saturation);
        let mut parts = Vec::new();
        if settings.shards_left_out > 0 {
            let all = settings.shards + settings.shards_left_out;
            parts.push(format!(
                "{} of {all} shards, chosen by hash",
                settings.shards_left_out
            ));
        }
        if saturation.saturated_hours > 0 && !saturation.prevents_verdict {
            let (saturated, hours) = (saturation.saturated_hours, saturation.hours);
            parts.push(format!("{saturated} of {hours} hours, with saturated CPUs"));
        }
        (!parts.is_empty()).then(|| format!("Left out for every policy: {}.", parts.join("; ")))
    }
}

/// What the model did, and what was done without it: a model that forecasts badly is replaced or suspended.
fn causes(hours: &[WindowPoint], home_moves: u64) -> Vec<String> {
    let forecast = hours.iter().filter(|hour| hour.has_model).count();
    let in_advance: u64 = hours.iter().map(|hour| hour.model_home_moves).sum();
    if forecast == 0 && in_advance == 0 {
        return vec![
            "No model forecast, so Godwit followed the recent use of each shard (a range of keys)."
                .to_owned(),
            format!("It moved a shard's home, the replica that serves it, {home_moves} times."),
        ];
    }
    let when = match forecast == hours.len() {
        true => "Every hour".to_owned(),
        false => format!("In {forecast} of {} hours", hours.len()),
    };
    let mut lines = vec![
        format!("{when}, a model forecast which region would use each shard (a range of keys) next."),
        format!(
            "Godwit moved the shard's home, the replica that serves it, there in advance: {in_advance} times."
        ),
    ];
    if let others @ 1.. = home_moves.saturating_sub(in_advance) {
        lines.push(format!(
            "It moved a home {others} more times, to follow clients or to balance the hosts."
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::causes;
    use crate::report::figures::tests::sample;
    use crate::report::{Saturation, WindowPoint};

    #[test]
    fn the_model_is_credited_only_with_its_own_hours_and_moves() {
        let text = |has_model: [bool; 2]| {
            let hour = |has_model| WindowPoint {
                has_model,
                model_home_moves: 5 * u64::from(has_model),
                ..WindowPoint::default()
            };
            causes(&has_model.map(hour), 10).concat()
        };
        let always = text([true, true]);
        assert!(always.starts_with("Every hour, a model") && always.ends_with("in advance: 10 times."));
        let once = text([true, false]);
        for part in ["In 1 of 2 hours", "in advance: 5 times", "5 more times"] {
            assert!(once.contains(part), "{part}: {once}");
        }
        let never = text([false, false]);
        assert!(never.starts_with("No model") && never.ends_with(" 10 times."));
        assert!(!never.contains("in advance"), "{never}");
    }

    #[test]
    fn omissions_are_named_and_a_saturated_run_has_no_ratio() {
        let mut report = sample();
        assert!(!report.summary().concat().contains("Left out"));
        report.details.settings.shards_left_out = 72;
        report.details.saturation = Saturation {
            hours: 48,
            saturated_hours: 30,
            prevents_verdict: false,
        };
        let text = report.summary().concat();
        for part in [
            "200 times",
            "65% of",
            "ratio 0.97",
            "72 of 200 shards",
            "30 of 48 hours",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }

        report.details.saturation.prevents_verdict = true;
        let text = [report.summary(), report.findings()].concat().concat();
        assert!(
            text.contains("NO VERDICT") && text.contains("none lost"),
            "{text}"
        );
        assert!(
            !text.contains("ratio 0") && !text.contains("as clients saw"),
            "{text}"
        );
    }
}
